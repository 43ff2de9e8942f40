//! Prepares the TLS configuration and the password or token with which clients connect. This happens once per command,
//! so the user is asked for a password only once, however many clients the command creates.

use crate::connect::credentials::Credentials;
use crate::connect::password;
use crate::failure::{Failure, Outcome};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use flowstone_client::{ClientBuilder, Login, Secret, Tls};
use flowstone_mirror::source::SourceSettings;
use std::path::Path;

/// Whether a command may wait for a password, which the user types or another program writes to a pipe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asking {
    Allowed,
    /// The command never waits for a password. Used for completions in the shell, and where a login is optional.
    Never,
}

/// The TLS settings and the login that all clients of one command use.
#[derive(Clone, Debug, Default)]
pub(crate) struct Prepared {
    /// TLS and login settings, merged from command-line flags, environment variables and the CLI profile.
    pub(crate) credentials: Credentials,
    tls: Option<Tls>,
    /// Secret with which to log in: a password if a user name is set, or else a login token. `None` if neither is used.
    secret: Option<Secret>,
}

impl Prepared {
    /// Checks that the TLS and login settings are complete and that the files they name exist. Then reads or asks for
    /// the password or token.
    ///
    /// # Errors
    /// A usage error if a setting is missing or a file cannot be read.
    pub(crate) fn new(credentials: Credentials, asking: Asking) -> Outcome<Self> {
        let tls = tls(&credentials)?;
        let secret = match (&credentials.user, &credentials.token_file) {
            (Some(_), Some(_)) => return Err(Failure::usage("both a user and a token file are set; choose one")),
            (Some(user), None) => Some(password_of(user, &credentials, asking)?),
            (None, Some(path)) => Some(secret_in("token", path, asking)?),
            (None, None) => None,
        };
        Ok(Prepared { credentials, tls, secret })
    }

    /// Gives a client the settings for TLS and login.
    pub(crate) fn apply(&self, mut builder: ClientBuilder) -> ClientBuilder {
        if let Some(tls) = &self.tls {
            builder = builder.tls(tls.clone());
        }
        match (self.secret.clone(), &self.credentials.user) {
            (Some(password), Some(user)) => builder.login(Login::password(user, password)),
            (Some(token), None) => builder.login(Login::token(token)),
            (None, _) => builder,
        }
    }

    /// Gives a client of Kafka's protocol the settings for TLS and login. A password is sent with `mechanism`.
    pub(crate) fn apply_to_kafka(&self, mut settings: SourceSettings, mechanism: &str) -> Outcome<SourceSettings> {
        if let Some(tls) = &self.tls {
            settings = settings.with_tls(tls.clone())?;
        }
        let unknown = || Failure::usage(format!("`{mechanism}` is no mechanism for passwords"));
        match (self.secret.clone(), &self.credentials.user) {
            (Some(password), Some(user)) => settings.with_password(user, password, mechanism).ok_or_else(unknown),
            (Some(token), None) => Ok(settings.with_token(token)),
            (None, _) => Ok(settings),
        }
    }

    /// Returns the login as a value for the HTTP header `Authorization`, or `None` without a password or token.
    pub(crate) async fn http_authorization(&self) -> Option<String> {
        let secret = self.secret.as_ref()?.reveal().await.ok()?;
        match &self.credentials.user {
            Some(user) => Some(format!("Basic {}", BASE64.encode(format!("{user}:{secret}")))),
            None => (!secret.contains(char::is_control)).then(|| format!("Bearer {secret}")),
        }
    }
}

fn tls(credentials: &Credentials) -> Outcome<Option<Tls>> {
    let must_exist = |what: &str, path: &Path| {
        let found = std::fs::metadata(path).map(drop);
        found.map_err(|error| Failure::usage(format!("cannot read the {what} from {}: {error}", path.display())))
    };
    if !credentials.uses_tls() {
        return Ok(None);
    }
    let tls = match &credentials.ca {
        Some(ca) => must_exist("CA", ca).map(|()| Tls::ca(ca))?,
        None => Tls::system_roots(),
    };
    match (&credentials.cert, &credentials.key) {
        (Some(cert), Some(key)) => {
            must_exist("client certificate", cert)?;
            must_exist("private key", key)?;
            Ok(Some(tls.with_certificate(cert, key)))
        }
        (Some(_), None) => Err(Failure::usage("a client certificate needs its private key; add --key FILE")),
        (None, _) => Ok(Some(tls)),
    }
}

fn password_of(user: &str, credentials: &Credentials, asking: Asking) -> Outcome<Secret> {
    const REMEDY: &str = "use --password-file FILE, or set FLOWSTONE_PASSWORD";
    match (&credentials.password_file, &credentials.password, asking) {
        (Some(path), _, _) => secret_in("password", path, asking),
        (None, Some(password), _) => Ok(Secret::new(password.expose())),
        (None, None, Asking::Allowed) => {
            Ok(Secret::new(password::ask(&format!("Password of {user}"), REMEDY)?.expose()))
        }
        (None, None, Asking::Never) => Err(Failure::usage(format!("a password is needed; {REMEDY}"))),
    }
}

/// Returns the password or token that is stored at `path`. `what` names that secret in error messages.
///
/// If `path` is a regular file, the client reads it again for each login, so a long-running command picks up a renewed
/// token. A pipe is read only once, by this call, and is an error if `asking` forbids waiting.
fn secret_in(what: &str, path: &Path, asking: Asking) -> Outcome<Secret> {
    if path.is_file() {
        return password::read(what, path).map(|_| Secret::file(path));
    }
    match asking {
        Asking::Allowed => Ok(Secret::new(password::read(what, path)?.expose())),
        Asking::Never => Err(Failure::usage(format!("{} is not a regular file", path.display()))),
    }
}
