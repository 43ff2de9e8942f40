//! Logs in at the source with the SASL mechanism PLAIN or SCRAM.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use flowstone_client::internal::passwords;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest};
use flowstone_security::scram::{self, ClientLogin, Hash, SaltedPassword};
use flowstone_security::{Secret, plain};
use tokio::time::Instant;

use super::answers::{ErrorKind, Result, SourceError};
use super::connection::{Connection, blocking};
use super::refusals::quoted;

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mechanism {
    Plain,
    Scram(Hash),
}

impl Mechanism {
    fn name(self) -> &'static str {
        match self {
            Mechanism::Plain => plain::MECHANISM,
            Mechanism::Scram(hash) => hash.mechanism(),
        }
    }
}

/// The copier's user at the source.
#[derive(Debug)]
pub(crate) struct Login {
    user: String,
    password: flowstone_client::Secret,
    mechanism: Mechanism,
    /// The password that the source accepted last. Locked only briefly.
    accepted: Mutex<Option<Arc<Secret>>>,
    /// Locked while the password is hashed, on a thread that may block.
    salted: Arc<Mutex<SaltedPassword>>,
}

impl Login {
    pub(crate) fn new(user: String, password: flowstone_client::Secret, mechanism: Mechanism) -> Self {
        Self { user, password, mechanism, accepted: Mutex::default(), salted: Arc::default() }
    }

    pub(super) fn sends_password(&self) -> bool {
        self.mechanism == Mechanism::Plain
    }

    /// Reads the password's file, and returns the passwords to try. There are several if the file has white space that
    /// may or may not be part of the password.
    pub(super) async fn passwords(&self) -> Result<Vec<Arc<Secret>>> {
        let file = self.password.clone();
        let read = blocking(move || passwords(&file)).await?;
        let mut read = read.map_err(|error| SourceError::new(ErrorKind::Denied, error.message()))?;
        let accepted = self.accepted.lock().unwrap_or_else(PoisonError::into_inner).clone();
        read.sort_by_key(|password| Some(password) != accepted.as_ref());
        Ok(read)
    }

    /// Logs in. Returns the time at which to log in again on this connection (KIP-368); `None` for never.
    pub(super) async fn log_in(&self, connection: &mut Connection, password: &Arc<Secret>) -> Result<Option<Instant>> {
        let began = Instant::now();
        self.choose_mechanism(connection).await?;
        let last = match self.mechanism {
            Mechanism::Plain => self.send(connection, plain::message(&self.user, password)).await?,
            Mechanism::Scram(hash) => {
                let (login, first) = ClientLogin::start(hash, &self.user, password, &scram::nonce());
                let (challenge, salted) = (self.send(connection, first).await?.auth_bytes, self.salted.clone());
                let prove =
                    move || login.prove_cached(&challenge, &mut salted.lock().unwrap_or_else(PoisonError::into_inner));
                let (proof, message) = blocking(prove).await?.map_err(|why| self.refused(connection, &why))?;
                let last = self.send(connection, message).await?;
                proof.finish(&last.auth_bytes).map_err(|why| self.refused(connection, &why))?;
                last
            }
        };
        *self.accepted.lock().unwrap_or_else(PoisonError::into_inner) = Some(password.clone());
        let lifetime = u64::try_from(last.session_lifetime_ms).ok().filter(|ms| *ms > 0);
        Ok(lifetime.and_then(|ms| began.checked_add(Duration::from_millis(ms / 4 * 3))))
    }

    async fn choose_mechanism(&self, connection: &mut Connection) -> Result<()> {
        let name = self.mechanism.name();
        let answer = connection.call(&SaslHandshakeRequest { mechanism: name.into() }).await?;
        let offered = quoted(&answer.mechanisms.iter().map(|name| &**name).collect::<Vec<&str>>().join(", "));
        let why = match answer.error_code {
            ErrorCode::NONE => return Ok(()),
            _ if offered.is_empty() => "this port takes no login; remove `user`, or use another port".to_owned(),
            _ => format!("it offers {offered}, and not {name}; set `mechanism` in `from`"),
        };
        Err(self.refused(connection, &why))
    }

    async fn send(&self, connection: &mut Connection, message: Vec<u8>) -> Result<SaslAuthenticateResponse> {
        let answer = connection.call(&SaslAuthenticateRequest { auth_bytes: message.into() }).await?;
        if answer.error_code == ErrorCode::NONE {
            return Ok(answer);
        }
        let why = answer.error_message.map_or_else(|| answer.error_code.to_string(), |why| quoted(&why));
        Err(self.refused(connection, &format!("{why}; check `user`, `password_file` and `mechanism` in `from`")))
    }

    fn refused(&self, connection: &Connection, why: &dyn std::fmt::Display) -> SourceError {
        let message = format!("cannot log in as `{}` at the source {}: {why}", self.user, connection.address);
        SourceError::new(ErrorKind::Denied, message)
    }
}
