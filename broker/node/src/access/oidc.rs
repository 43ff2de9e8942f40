//! Verifies JWTs issued by the OpenID Connect identity provider that the configuration section `[oidc]` names. Keeps
//! the provider's signing keys up to date.

mod download;
mod provider;
mod source;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use flowstone_broker_config::OidcConfig;
use flowstone_protocol::{Error, ErrorCode};
use flowstone_security::jwt::{self, Expected, JwtError, KeySet};
use futures::future::BoxFuture;
use tokio::sync::Mutex;

pub use self::provider::Provider;
use self::source::Source;
use super::identity::unauthenticated;
use crate::clock::now;

/// Bytes that a request may have for its header `Authorization`, beyond the limit of its other headers. It is twice the
/// largest token, so that a token above the limit still gets an error that names the limit.
pub const TOKEN_HEADER_BYTES: u32 = 2 * flowstone_security::oauth::MAX_TOKEN_BYTES as u32;
/// Time between two scheduled reloads of the identity provider's signing keys. A key that the provider has removed
/// stays valid for at most this long.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3600);
/// Delay before retrying a failed reload of the identity provider's signing keys. Also the minimum interval between
/// reloads that are triggered by tokens signed with an unknown key.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Minimum time between a failed reload and one that a token triggers. Logins work this soon after the provider is back.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(2);
/// Timeout for loading the identity provider's signing keys. It allows for a slow name server and a slow proxy.
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time for which a login waits for a reload. The reload continues, and serves the client's next attempt.
const LOGIN_WAIT_MAX: Duration = Duration::from_secs(5);

/// The identity provider whose tokens this broker accepts.
#[derive(Debug)]
pub struct Oidc {
    expected: Expected,
    keys: Arc<ProviderKeys>,
    /// The lock is held during every reload, whatever triggered it.
    loads: Arc<Mutex<Loads>>,
}

/// What is known about the earlier reloads of the identity provider's keys.
#[derive(Debug, Default)]
struct Loads {
    /// Earliest time at which a token signed with an unknown key may trigger the next reload.
    next_demand: Option<Instant>,
    /// Start of the last reload, in milliseconds since 1970; `None` if it failed, or there was none.
    succeeded_ms: Option<i64>,
    /// The failure that was logged last; `None` after a success.
    logged: Option<String>,
}

#[derive(Debug)]
struct ProviderKeys {
    source: Source,
    current: ArcSwap<KeySet>,
}

impl Oidc {
    /// Creates the verifier for the identity provider's JWTs, or returns `None` if `oidc.issuer` is not set. Reads
    /// local files, but does not contact the provider.
    ///
    /// # Errors
    /// A setting in the section `[oidc]` is missing or invalid, or names an unusable file.
    pub fn new(config: &OidcConfig) -> Result<Option<Arc<Self>>, String> {
        if config.issuer.is_empty() {
            return Ok(None);
        }
        if config.audience.is_empty() || config.jwks.is_empty() {
            return Err("`oidc.issuer` is set, so `oidc.audience` and `oidc.jwks` must be set too".to_owned());
        }
        let (source, keys) = Source::open(config, |name| std::env::var(name).ok())?;
        let claim = |name: &str, default: &str| if name.is_empty() { default } else { name }.to_owned();
        let expected = Expected {
            issuer: config.issuer.clone(),
            audience: config.audience.clone(),
            audience_claim: claim(&config.audience_claim, "aud"),
            principal_claim: claim(&config.principal, "sub"),
            groups_claim: claim(&config.groups_claim, "groups"),
        };
        let keys = Arc::new(ProviderKeys { source, current: ArcSwap::from_pointee(keys) });
        Ok(Some(Arc::new(Self { expected, keys, loads: Arc::default() })))
    }

    /// Verifies a JWT and returns the identity of its user. If the token is signed with an unknown key, first reloads
    /// the identity provider's signing keys.
    ///
    /// # Errors
    /// - `UNAUTHENTICATED` if the token is refused.
    /// - `OVERLOADED` if the token's key is unknown, but the provider may have it. Clients try again after this code.
    pub(crate) async fn verify(&self, token: &str) -> Result<jwt::Identity, Error> {
        self.verify_as(token, &self.expected).await
    }

    /// Like [`Self::verify`], for the ID token that answers the login with `nonce` of the client `client_id`.
    pub(super) async fn verify_id_token(
        &self,
        token: &str,
        client_id: &str,
        nonce: &str,
    ) -> Result<jwt::Identity, Error> {
        jwt::check_id_token(token, client_id, nonce).map_err(refused)?;
        let (audience, audience_claim) = (client_id.to_owned(), "aud".to_owned());
        self.verify_as(token, &Expected { audience, audience_claim, ..self.expected.clone() }).await
    }

    async fn verify_as(&self, token: &str, expected: &Expected) -> Result<jwt::Identity, Error> {
        let (keys, arrived_ms) = (self.keys.current.load_full(), now().get());
        let issued_ms = match jwt::verify(token, &keys, expected, arrived_ms) {
            Err(JwtError::UnknownKey { issued_ms }) => issued_ms.unwrap_or(0).min(arrived_ms),
            result => return result.map_err(refused),
        };
        let refresh = tokio::time::timeout(LOGIN_WAIT_MAX, self.refresh_on_demand(&keys, Instant::now()));
        let loaded_ms = refresh.await.ok().flatten();
        let why = match (jwt::verify(token, &self.keys.current.load(), expected, now().get()), loaded_ms) {
            (Err(JwtError::UnknownKey { .. }), None) => "the broker cannot load them now, and its log has the cause",
            (Err(JwtError::UnknownKey { .. }), Some(loaded_ms)) if loaded_ms < issued_ms => {
                "the broker loads them at most every 30 seconds"
            }
            (result, _) => return result.map_err(refused),
        };
        let message = format!("the token cannot be verified without the current keys in `oidc.jwks`: {why}; try again");
        Err(Error::new(ErrorCode::Overloaded, message))
    }

    /// Reloads the identity provider's signing keys after a token was signed with an unknown key. `outdated` is the key
    /// set in which the lookup failed. Does nothing if that set has since been replaced, or if another reload was recent.
    ///
    /// Returns when the last reload began, in milliseconds since 1970, or `None` if it failed.
    #[inline(never)]
    fn refresh_on_demand<'a>(&'a self, outdated: &'a Arc<KeySet>, now: Instant) -> BoxFuture<'a, Option<i64>> {
        Box::pin(async move {
            let mut loads = Arc::clone(&self.loads).lock_owned().await;
            if loads.next_demand.is_some_and(|next| now < next) || !Arc::ptr_eq(outdated, &self.keys.current.load()) {
                return loads.succeeded_ms;
            }
            loads.next_demand = Some(now + RETRY_INTERVAL);
            let keys = Arc::clone(&self.keys);
            // The refresh is a task of its own, so that a client that disconnects does not cancel it for all others.
            let refresh = tokio::spawn(async move {
                keys.refresh(&mut loads).await;
                loads.succeeded_ms
            });
            refresh.await.ok().flatten()
        })
    }

    /// Reloads the identity provider's signing keys every hour, starting at once if none are loaded yet. Never returns.
    #[inline(never)]
    pub fn refresh_forever(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut pause = if self.keys.current.load().is_empty() { Duration::ZERO } else { REFRESH_INTERVAL };
            loop {
                tokio::time::sleep(pause).await;
                let mut loads = self.loads.lock().await;
                // A lasting failure is logged again for each of these reloads, but not for each that a token triggers.
                loads.logged = None;
                self.keys.refresh(&mut loads).await;
                pause = if loads.succeeded_ms.is_some() { REFRESH_INTERVAL } else { RETRY_INTERVAL };
            }
        })
    }
}

fn refused(error: JwtError) -> Error {
    unauthenticated(format!("the token is refused: {error}"))
}

impl ProviderKeys {
    /// Reloads the identity provider's signing keys, and records the result in `loads`. On failure, the old keys stay in
    /// use.
    async fn refresh(&self, loads: &mut Loads) {
        let began_ms = now().get();
        let failure = self.source.load(LOAD_TIMEOUT).await.map(|keys| self.current.store(Arc::new(keys))).err();
        loads.succeeded_ms = failure.is_none().then_some(began_ms);
        if let Some(why) = &failure {
            loads.next_demand = Some(Instant::now() + PAUSE_AFTER_FAILURE);
            if failure != loads.logged {
                let effect =
                    if self.current.load().is_empty() { "no JWT can be verified" } else { "the old keys stay in use" };
                tracing::warn!("cannot load the keys in `oidc.jwks`, so {effect}: {why}");
            }
        }
        loads.logged = failure;
    }
}
