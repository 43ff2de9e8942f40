//! Logs in at the source with the SASL mechanism PLAIN, SCRAM or OAUTHBEARER.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest};
use flowstone_security::scram::{self, ClientLogin, Hash, SaltedPassword};
use flowstone_security::{Secret, oauth, plain};
use tokio::time::Instant;

use super::answers::{ErrorKind, Result, SourceError};
use super::connection::{Connection, blocking};
use super::refusals::quoted;
use super::tokens::{Credential, Tokens, read};

/// A SASL mechanism for passwords.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mechanism {
    Plain,
    Scram(Hash),
}

/// How the copier logs in at the source.
#[derive(Debug)]
pub(crate) enum Login {
    Password(Password),
    /// With the extensions that are sent beside each token.
    Token(Tokens, BTreeMap<String, String>),
}

/// The copier's user at the source.
#[derive(Debug)]
pub(crate) struct Password {
    user: String,
    file: flowstone_client::Secret,
    mechanism: Mechanism,
    /// The password that the source accepted last. Locked only briefly.
    accepted: Mutex<Option<Arc<Secret>>>,
    /// Locked while the password is hashed, on a thread that may block.
    salted: Arc<Mutex<SaltedPassword>>,
}

/// What a connection must do before its login ends.
#[derive(Clone, Copy, Debug)]
pub(super) enum Expiry {
    /// It logs in again at this time (KIP-368).
    RenewAt(Instant),
    /// It is closed at this time. The broker takes no second login, but its authorizer may deny all requests once the
    /// token has expired, which would look like missing topics and groups.
    CloseAt(Instant),
}

impl Login {
    pub(crate) fn new(user: String, file: flowstone_client::Secret, mechanism: Mechanism) -> Self {
        Self::Password(Password { user, file, mechanism, accepted: Mutex::default(), salted: Arc::default() })
    }

    pub(super) fn mechanism(&self) -> &'static str {
        match self {
            Self::Password(Password { mechanism: Mechanism::Plain, .. }) => plain::MECHANISM,
            Self::Password(Password { mechanism: Mechanism::Scram(hash), .. }) => hash.mechanism(),
            Self::Token(..) => oauth::MECHANISM,
        }
    }

    /// Returns the current token, or the passwords to try. There are several if the password's file has white space that
    /// may or may not be part of the password.
    pub(super) async fn credentials(&self) -> Result<Vec<Credential>> {
        let password = match self {
            Self::Password(password) => password,
            Self::Token(tokens, _) => return Ok(vec![tokens.current().await?]),
        };
        let mut read = read(&password.file).await?;
        let accepted = password.accepted.lock().unwrap_or_else(PoisonError::into_inner).clone();
        read.sort_by_key(|password| Some(password) != accepted.as_ref());
        Ok(read.into_iter().map(|secret| Credential { secret, ends: None }).collect())
    }

    /// Returns the same login for a Flowstone cluster's client port.
    pub(super) async fn for_client(&self) -> Result<flowstone_client::Login> {
        Ok(match self {
            Self::Password(Password { user, file, mechanism, .. }) => {
                let login = flowstone_client::Login::password(user, file.clone());
                if *mechanism == Mechanism::Scram(Hash::Sha512) { login.scram_sha_512() } else { login }
            }
            Self::Token(tokens, _) => flowstone_client::Login::token(flowstone_client::Secret::new(
                tokens.current().await?.secret.expose().trim(),
            )),
        })
    }

    /// Logs in. Returns `None` if the login does not end.
    pub(super) async fn log_in(&self, connection: &mut Connection, credential: &Credential) -> Result<Option<Expiry>> {
        let began = Instant::now();
        self.choose_mechanism(connection).await?;
        let last = match self {
            Self::Password(password) => self.prove(connection, password, &credential.secret).await?,
            Self::Token(tokens, extensions) => {
                let presented = self.present(connection, &credential.secret, extensions).await;
                if presented.as_ref().is_err_and(|error| error.kind == ErrorKind::Denied) {
                    tokens.refused().await;
                }
                presented?
            }
        };
        Ok(match u64::try_from(last.session_lifetime_ms) {
            Ok(ms @ 1..) => began.checked_add(Duration::from_millis(ms / 4 * 3)).map(Expiry::RenewAt),
            _ => credential.ends.map(|ends| Expiry::CloseAt(ends - ends.saturating_duration_since(began) / 10)),
        })
    }

    async fn prove(
        &self,
        connection: &mut Connection,
        Password { user, mechanism, accepted, salted, .. }: &Password,
        password: &Arc<Secret>,
    ) -> Result<SaslAuthenticateResponse> {
        let last = match *mechanism {
            Mechanism::Plain => self.send(connection, plain::message(user, password)).await?,
            Mechanism::Scram(hash) => {
                let (login, first) = ClientLogin::start(hash, user, password, &scram::nonce());
                let challenge = self.send(connection, first).await?.auth_bytes;
                let salted = salted.clone();
                let prove =
                    move || login.prove_cached(&challenge, &mut salted.lock().unwrap_or_else(PoisonError::into_inner));
                let (proof, message) = blocking(prove).await?.map_err(|why| self.refused(connection, &why))?;
                let last = self.send(connection, message).await?;
                proof.finish(&last.auth_bytes).map_err(|why| self.refused(connection, &why))?;
                last
            }
        };
        *accepted.lock().unwrap_or_else(PoisonError::into_inner) = Some(password.clone());
        Ok(last)
    }

    async fn present(
        &self,
        connection: &mut Connection,
        token: &Secret,
        extensions: &BTreeMap<String, String>,
    ) -> Result<SaslAuthenticateResponse> {
        let message = oauth::message(token, extensions).map_err(|why| self.refused(connection, &why))?;
        let answer = self.send(connection, message).await?;
        // Kafka refuses a token with a challenge that has no error code (RFC 7628, 3.2.2).
        if !answer.auth_bytes.is_empty() {
            return Err(self.refused_by_broker(connection, &String::from_utf8_lossy(&answer.auth_bytes)));
        }
        Ok(answer)
    }

    async fn choose_mechanism(&self, connection: &mut Connection) -> Result<()> {
        let name = self.mechanism();
        let answer = connection.call(&SaslHandshakeRequest { mechanism: name.into() }).await?;
        let offered = quoted(&answer.mechanisms.iter().map(|name| &**name).collect::<Vec<&str>>().join(", "));
        let why = match answer.error_code {
            ErrorCode::NONE => return Ok(()),
            _ if offered.is_empty() => {
                format!("this port takes no login; remove `{}`, or use another port", self.key())
            }
            _ => format!("it offers {offered}, and not {name}; set `mechanism` in `from`"),
        };
        Err(self.refused(connection, &why))
    }

    async fn send(&self, connection: &mut Connection, message: Vec<u8>) -> Result<SaslAuthenticateResponse> {
        let answer = connection.call(&SaslAuthenticateRequest { auth_bytes: message.into() }).await?;
        match (answer.error_code, &answer.error_message) {
            (ErrorCode::NONE, _) => Ok(answer),
            (_, Some(why)) => Err(self.refused_by_broker(connection, why)),
            (code, None) => Err(self.refused_by_broker(connection, &code.to_string())),
        }
    }

    /// Returns the key in `from` that turns this login on.
    fn key(&self) -> &'static str {
        match self {
            Self::Password(_) => "user",
            Self::Token(Tokens::File(_), _) => "token_file",
            Self::Token(Tokens::Provider(..), _) => "oauth",
        }
    }

    fn refused_by_broker(&self, connection: &Connection, why: &str) -> SourceError {
        let others =
            if matches!(self, Self::Password(_)) { ", `password_file` and `mechanism`" } else { " and `extensions`" };
        self.refused(connection, &format!("{}; check `{}`{others} in `from`", quoted(why), self.key()))
    }

    fn refused(&self, connection: &Connection, why: &dyn std::fmt::Display) -> SourceError {
        let how = match self {
            Self::Password(password) => format!("as `{}`", password.user),
            Self::Token(..) => "with a token".to_owned(),
        };
        SourceError::new(ErrorKind::Denied, format!("cannot log in {how} at the source {}: {why}", connection.address))
    }
}
