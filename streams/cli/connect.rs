//! The flags and environment variables that name a cluster and a login. They are those of `flowstone`.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use flowstone_client::{Client, ErrorCode, Login, Secret, Tls};
use flowstone_streams::admin::{Exit, Failure, Outcome};
use flowstone_streams::cli::{parse_span, say};

pub(crate) const COMMON: &str = "Common options";
const LOGIN: &str = "TLS and login";
const DEFAULT_SERVER: &str = "127.0.0.1:7070";

#[derive(Args)]
pub(crate) struct Connection {
    /// Addresses of the cluster's brokers; one that answers is enough [env: FLOWSTONE_SERVER] [default: 127.0.0.1:7070]
    #[arg(long, global = true, value_name = "HOST:PORT[,...]", help_heading = COMMON)]
    server: Option<String>,

    /// How long to try before giving up: 10s, 500ms, 1m
    #[arg(long, global = true, value_name = "SPAN", default_value = "10s", value_parser = parse_span,
          help_heading = COMMON)]
    timeout: Duration,

    /// Use TLS, and trust the certificate authorities in this PEM file [env: FLOWSTONE_CA]
    #[arg(long, global = true, value_name = "FILE", help_heading = LOGIN)]
    ca: Option<PathBuf>,

    /// Use TLS, and trust the system's certificate authorities [env: FLOWSTONE_TLS]
    #[arg(long, global = true, help_heading = LOGIN)]
    tls: bool,

    /// Log in as this user [env: FLOWSTONE_USER]
    #[arg(long, global = true, value_name = "NAME", help_heading = LOGIN)]
    user: Option<String>,

    /// File with the password of --user [env: FLOWSTONE_PASSWORD_FILE, or the password itself in FLOWSTONE_PASSWORD]
    #[arg(long, global = true, value_name = "FILE", help_heading = LOGIN)]
    password_file: Option<PathBuf>,

    /// Log in with the client certificate in this PEM file [env: FLOWSTONE_CERT]
    #[arg(long, global = true, value_name = "FILE", help_heading = LOGIN)]
    cert: Option<PathBuf>,

    /// File with the private key of --cert [env: FLOWSTONE_KEY]
    #[arg(long = "key", id = "private_key", global = true, value_name = "FILE", help_heading = LOGIN)]
    key: Option<PathBuf>,

    /// Log in with the OIDC token in this file [env: FLOWSTONE_TOKEN_FILE]
    #[arg(long, global = true, value_name = "FILE", conflicts_with = "user", help_heading = LOGIN)]
    token_file: Option<PathBuf>,

    /// From `FLOWSTONE_PASSWORD`.
    #[arg(skip)]
    password: Option<String>,
}

impl Connection {
    /// Returns the client, and the longest wait for an answer.
    pub(crate) async fn open(mut self) -> Outcome<(Client, Duration)> {
        self.add_variables()?;
        let server = self.server.as_deref().unwrap_or(DEFAULT_SERVER);
        let builder = Client::builder(server).client_id("flowstone-streams").on_wait(|wait| say(&wait.to_string()));
        let mut builder = builder.connect_timeout(self.timeout).request_timeout(self.timeout);
        if let Some(tls) = self.tls()? {
            builder = builder.tls(tls);
        }
        if let Some(login) = self.login()? {
            builder = builder.login(login);
        }
        match builder.connect().await {
            Ok(client) => Ok((client, self.timeout)),
            Err(error) if error.is_unreachable() => {
                Err(Failure::from(error).advising("--server or FLOWSTONE_SERVER names another address"))
            }
            Err(error) if error.code() == ErrorCode::InvalidRequest => Err(usage(Failure::from(error).message)),
            Err(error) => Err(error.into()),
        }
    }

    /// Takes from the environment what the flags leave open. A password or private key is not taken if the environment
    /// has it for another user or certificate.
    fn add_variables(&mut self) -> Outcome {
        let path = |name: &str| variable(name).map(PathBuf::from);
        if self.server.is_none() {
            self.server = text("FLOWSTONE_SERVER")?;
        }
        if self.server.is_none() && variable("FLOWSTONE_PROFILE").is_some() {
            return Err(usage("FLOWSTONE_PROFILE is set, but this program reads no profiles; use --server"));
        }
        if self.ca.is_none() && !self.tls {
            self.ca = path("FLOWSTONE_CA");
            self.tls = match text("FLOWSTONE_TLS")?.map(|value| value.to_ascii_lowercase()).as_deref() {
                None | Some("false" | "no" | "off" | "0") => false,
                Some("true" | "yes" | "on" | "1") => true,
                Some(_) => return Err(usage("the value of FLOWSTONE_TLS is invalid; write `true` or `false`")),
            };
        }
        let (user, cert) = (text("FLOWSTONE_USER")?, path("FLOWSTONE_CERT"));
        if self.user.is_none() && self.cert.is_none() && self.token_file.is_none() {
            (self.user, self.cert, self.token_file) = (user.clone(), cert.clone(), path("FLOWSTONE_TOKEN_FILE"));
        }
        if self.password_file.is_none() && (user.is_none() || user == self.user) {
            (self.password_file, self.password) = (path("FLOWSTONE_PASSWORD_FILE"), text("FLOWSTONE_PASSWORD")?);
        }
        if self.key.is_none() && (cert.is_none() || cert == self.cert) {
            self.key = path("FLOWSTONE_KEY");
        }
        Ok(())
    }

    fn tls(&self) -> Outcome<Option<Tls>> {
        let tls = self.ca.clone().map_or_else(Tls::system_roots, Tls::ca);
        match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => Ok(Some(tls.with_certificate(cert, key))),
            (Some(_), None) => Err(usage("a client certificate needs its private key; add --key FILE")),
            (None, _) => Ok((self.tls || self.ca.is_some()).then_some(tls)),
        }
    }

    fn login(&self) -> Outcome<Option<Login>> {
        match (&self.user, &self.token_file) {
            (Some(_), Some(_)) => Err(usage("both a user and a token file are set; choose one")),
            (Some(user), None) => match (&self.password_file, &self.password) {
                (Some(path), _) => Ok(Some(Login::password(user, secret_in("password", path)?))),
                (None, Some(password)) => Ok(Some(Login::password(user, Secret::new(password)))),
                (None, None) => Err(usage("a password is needed; use --password-file FILE, or set FLOWSTONE_PASSWORD")),
            },
            (None, Some(path)) => Ok(Some(Login::token(secret_in("token", path)?))),
            (None, None) => Ok(None),
        }
    }
}

fn usage(message: impl Into<String>) -> Failure {
    Failure::new(Exit::Usage, message)
}

/// An empty variable counts as not set.
fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

fn text(name: &str) -> Outcome<Option<String>> {
    variable(name).map(OsString::into_string).transpose().map_err(|_| usage(format!("{name} is not UTF-8")))
}

/// The client reads a regular file for each login. A pipe can be read only once, which happens here.
fn secret_in(what: &str, path: &Path) -> Outcome<Secret> {
    /// More than any password or token has. A wrong path may lead to a file without an end.
    const BYTES_MAX: usize = 1 << 20;
    match File::open(path).and_then(|file| io::read_to_string(file.take(BYTES_MAX as u64 + 1))) {
        Ok(text) if text.len() > BYTES_MAX => Err(usage(format!("{} is too large for a {what}", path.display()))),
        Ok(_) if path.is_file() => Ok(Secret::file(path)),
        Ok(text) => Ok(Secret::new(text.trim_matches(['\r', '\n']))),
        Err(error) => Err(usage(format!("cannot read the {what} from {}: {error}", path.display()))),
    }
}
