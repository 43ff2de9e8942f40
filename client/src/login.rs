//! Logs a client in to brokers, and keeps the tokens that authenticate its calls.

mod scram;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flowstone_security::oauth;
use flowstone_security::scram::Hash;
use http::HeaderValue;
use tokio::time::Instant;
use tonic::transport::Channel;

use crate::address::ServerAddress;
use crate::error::{Error, ErrorCode, Result};
use crate::locked;
use crate::secret::{Secret, SecretText};
use scram::ScramUser;

/// Age at which the client replaces a token that it got by logging in. Brokers accept a token for twice this long.
const TOKEN_RENEWED_AFTER: Duration = Duration::from_secs(15 * 60);
/// Age at which a JWT is read from its file again, so that a new JWT is used before the old one expires.
const JWT_READ_AFTER: Duration = Duration::from_secs(10);
/// How long the client waits before it retries a password that a broker has refused. Retrying sooner would add failed
/// attempts, and brokers delay the logins of a user who has many of those.
const REFUSAL_KEPT: Duration = Duration::from_secs(1);
/// Maximum time that a call waits while the client retries a password that the broker has refused. After this time, the
/// call fails with the error from the earlier login attempt.
const RETRY_WAIT_MAX: Duration = Duration::from_secs(2);
/// Timeout of one login attempt. It is longer than the longest delay that a broker imposes after failed logins.
const LOGIN_MAX: Duration = Duration::from_secs(30);

/// Credentials with which a client logs in: a password or a JWT; see
/// [`ClientBuilder::login`](crate::ClientBuilder::login). A client with a [certificate](crate::Tls::with_certificate)
/// needs no login.
#[derive(Clone, Debug)]
pub struct Login {
    /// Name of the user who logs in with a password; `None` if the client logs in with a JWT.
    user: Option<String>,
    secret: Secret,
    hash: Hash,
}

impl Login {
    /// Creates a login with a password, using SCRAM-SHA-256. The password is never sent, and each broker must prove
    /// that it has the user's SCRAM credentials.
    pub fn password(user: impl Into<String>, password: Secret) -> Self {
        Self { user: Some(user.into()), secret: password, hash: Hash::Sha256 }
    }

    /// Creates a login that sends a JWT with each call. The JWT must come from the cluster's OIDC provider.
    ///
    /// JWTs expire, so pass a [`Secret::file`] that another program keeps up to date. The client reads the file again
    /// after ten seconds, and whenever a broker refuses the JWT.
    pub fn token(jwt: Secret) -> Self {
        Self { user: None, secret: jwt, hash: Hash::Sha256 }
    }

    /// Logs in with SCRAM-SHA-512 instead of SCRAM-SHA-256. This is needed only if Kafka's tools created the user with
    /// SCRAM-SHA-512 as its only mechanism.
    #[must_use]
    pub fn scram_sha_512(mut self) -> Self {
        self.hash = Hash::Sha512;
        self
    }
}

/// A client's password or JWT, and the token that the client currently uses at each broker.
#[derive(Debug)]
pub(crate) struct Credentials {
    secret: Secret,
    /// The user who logs in with a password; `None` if the client logs in with a JWT.
    user: Option<Arc<ScramUser>>,
    /// Login state for each broker. The states are separate because a broker that restarts invalidates the tokens that
    /// it has issued. The lock is held only briefly.
    brokers: Mutex<HashMap<ServerAddress, Arc<BrokerLogin>>>,
}

#[derive(Debug, Default)]
struct BrokerLogin {
    /// Result of the last login at this broker. Locked only briefly.
    last: Mutex<LastLogin>,
    /// Lock held while logging in to this broker, so that concurrent calls wait for one login instead of each starting
    /// their own.
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// Result of the last login at one broker.
#[derive(Debug, Default)]
enum LastLogin {
    #[default]
    Unknown,
    Accepted {
        /// Value of the `authorization` header.
        token: HeaderValue,
        renew_at: Instant,
    },
    Refused {
        password: SecretText,
        error: Error,
        at: Instant,
    },
}

impl Credentials {
    /// Creates the credentials from the settings in `login`. Reads the password or JWT, which may block the calling
    /// thread.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if the secret cannot be read, or if it or the user's name is empty.
    pub(crate) fn new(login: Login) -> Result<Self> {
        let text = login.secret.text_blocking()?;
        if text.expose().is_empty() || login.user.as_deref() == Some("") {
            let message = "the login has an empty user name, password or token; fill it in";
            return Err(Error::new(ErrorCode::InvalidRequest, message));
        }
        if login.user.is_none() {
            bearer(text.expose())?;
        }
        let user = login.user.map(|name| Arc::new(ScramUser::new(name, login.hash)));
        Ok(Self { secret: login.secret, user, brokers: Mutex::default() })
    }

    pub(crate) fn is_jwt(&self) -> bool {
        self.user.is_none()
    }

    /// Returns the `authorization` header for the broker at `address`. Logs in over `channel` if necessary.
    ///
    /// # Errors
    /// A [final](Error::is_final) `UNAUTHENTICATED` if the login is refused.
    pub(crate) async fn token(&self, address: &ServerAddress, channel: &Channel) -> Result<HeaderValue> {
        let broker = self.broker(address);
        if let Some(token) = broker.token() {
            return Ok(token);
        }
        let mut others = self.secret.readings().await?;
        let secret = others.remove(0);
        let Some(user) = self.user.clone() else {
            return Ok(broker.accept(bearer(secret.expose())?, JWT_READ_AFTER));
        };
        let earlier = broker.refusal(&secret, Duration::MAX);
        let login = broker.log_in(user, secret, others, address.clone(), channel.clone());
        match earlier {
            Some(refusal) => tokio::time::timeout(RETRY_WAIT_MAX, login).await.unwrap_or(Err(refusal)),
            None => login.await,
        }
    }

    /// Discards the cached login token for the broker at `address`, after that broker has refused the token. Does
    /// nothing if another call has already stored a new token.
    pub(crate) fn forget(&self, address: &ServerAddress, refused: &HeaderValue) {
        let broker = self.broker(address);
        let mut last = locked(&broker.last);
        if matches!(&*last, LastLogin::Accepted { token, .. } if token == refused) {
            *last = LastLogin::Unknown;
        }
    }

    fn broker(&self, address: &ServerAddress) -> Arc<BrokerLogin> {
        locked(&self.brokers).entry(address.clone()).or_default().clone()
    }
}

impl BrokerLogin {
    /// Returns the token from the last login at this broker; `None` if there is none, or if it is due for renewal.
    fn token(&self) -> Option<HeaderValue> {
        match &*locked(&self.last) {
            LastLogin::Accepted { token, renew_at } if Instant::now() < *renew_at => Some(token.clone()),
            _ => None,
        }
    }

    fn accept(&self, token: HeaderValue, keep: Duration) -> HeaderValue {
        *locked(&self.last) = LastLogin::Accepted { token: token.clone(), renew_at: Instant::now() + keep };
        token
    }

    /// Returns the error with which the broker refused the last login. Returns `None` unless that login used the
    /// password `current` and was refused less than `within` ago.
    fn refusal(&self, current: &SecretText, within: Duration) -> Option<Error> {
        match &*locked(&self.last) {
            LastLogin::Refused { password, error, at } if password.expose() == current.expose() => {
                (at.elapsed() < within).then(|| error.clone())
            }
            _ => None,
        }
    }

    /// Logs in at this broker with a password, and returns the `authorization` header. Only one login runs at a time.
    /// If another call has just logged in or was just refused, returns that call's result instead.
    ///
    /// `others` are the further readings of the password's file. They are tried if the broker refuses `password`.
    async fn log_in(
        self: Arc<Self>,
        user: Arc<ScramUser>,
        password: SecretText,
        others: Vec<SecretText>,
        address: ServerAddress,
        channel: Channel,
    ) -> Result<HeaderValue> {
        // The login has its own task. A login that takes longer than one attempt of a call then serves the next
        // attempt. The task also waits for its turn: a caller that is not polled would keep all others from theirs.
        let (mut wanted, _caller) = tokio::sync::oneshot::channel::<()>();
        let login = tokio::spawn(async move {
            let _turn = tokio::select! {
                biased;
                turn = self.turn.clone().lock_owned() => turn,
                () = wanted.closed() => return Err(Error::closed("call")),
            };
            if let Some(token) = self.token() {
                return Ok(token);
            }
            if let Some(refusal) = self.refusal(&password, REFUSAL_KEPT) {
                return Err(refusal);
            }
            let late =
                || Error::unreachable(format!("the broker at {address} did not finish the login in {LOGIN_MAX:?}"));
            let attempt = |password| tokio::time::timeout(LOGIN_MAX, user.log_in(password, &address, channel.clone()));
            let mut login = attempt(&password).await;
            for other in &others {
                if matches!(&login, Ok(Err(error)) if error.code() == ErrorCode::Unauthenticated) {
                    login = attempt(other).await;
                }
            }
            match login.map_err(|_| late())? {
                Ok(token) => Ok(self.accept(bearer(&token)?, TOKEN_RENEWED_AFTER)),
                Err(error) if error.is_final() => {
                    *locked(&self.last) = LastLogin::Refused { password, error: error.clone(), at: Instant::now() };
                    Err(error)
                }
                Err(error) => Err(error),
            }
        });
        login.await.map_err(Error::task_ended)?
    }
}

/// Returns the value of the `authorization` header for a token.
fn bearer(token: &str) -> Result<HeaderValue> {
    let token = token.trim();
    oauth::check_length(token.len()).map_err(|why| Error::new(ErrorCode::InvalidRequest, why).into_final())?;
    let header = HeaderValue::try_from(format!("Bearer {token}")).ok();
    let mut header = header.filter(|_| token.bytes().all(|byte| byte.is_ascii_graphic())).ok_or_else(|| {
        let message = "the token contains spaces, line breaks or characters outside ASCII; give only the token itself";
        Error::new(ErrorCode::InvalidRequest, message).into_final()
    })?;
    header.set_sensitive(true);
    Ok(header)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_used_until_it_is_due_for_renewal() {
        let (broker, token) = (BrokerLogin::default(), bearer("abc\n").unwrap());
        broker.accept(token.clone(), TOKEN_RENEWED_AFTER);
        assert_eq!(broker.token().unwrap(), "Bearer abc");
        assert!(!format!("{broker:?}").contains("abc"));
        broker.accept(token, Duration::ZERO);
        assert_eq!(broker.token(), None);
    }

    #[test]
    fn token_above_64_kib_is_refused_with_the_limit() {
        assert!(bearer(&"a".repeat(64 << 10)).is_ok());
        assert!(bearer(&"a".repeat(200_000)).unwrap_err().message().contains("the limit is 64 KiB"));
    }

    #[test]
    fn refusal_applies_only_to_the_same_password_and_for_a_time() {
        let text = |text: &str| Arc::new(flowstone_security::Secret::new(text));
        let broker = BrokerLogin::default();
        let error = Error::new(ErrorCode::Unauthenticated, "wrong");
        *locked(&broker.last) = LastLogin::Refused { password: text("old"), error, at: Instant::now() };
        assert!(broker.refusal(&text("old"), Duration::MAX).is_some());
        assert!(broker.refusal(&text("old"), Duration::ZERO).is_none());
        assert!(broker.refusal(&text("new"), Duration::MAX).is_none());
    }
}
