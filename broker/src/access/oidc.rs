//! Verifies JWTs issued by the OpenID Connect identity provider that the configuration section `[oidc]` names. Keeps
//! the provider's signing keys up to date.

mod source;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use flowstone_security::jwt::{self, Expected, JwtError, KeySet};
use tokio::sync::Mutex;

use self::source::Source;
use crate::clock::now;
use crate::config::OidcConfig;

/// Time between two scheduled reloads of the identity provider's signing keys. A key that the provider has removed
/// stays valid for at most this long.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3600);
/// Delay before retrying a failed reload of the identity provider's signing keys. Also the minimum interval between
/// reloads that are triggered by tokens signed with an unknown key.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Timeout for loading the identity provider's signing keys. Verifying a token that is signed with an unknown key waits
/// for such a load.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// The identity provider whose tokens this broker accepts.
#[derive(Debug)]
pub(crate) struct Oidc {
    expected: Expected,
    keys: Arc<ProviderKeys>,
    /// When a token signed with an unknown key last triggered a reload of the identity provider's keys. The lock is
    /// held during every reload, whatever triggered it.
    last_demand: Arc<Mutex<Option<Instant>>>,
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
    pub(crate) fn new(config: &OidcConfig) -> Result<Option<Arc<Self>>, String> {
        if config.issuer.is_empty() {
            return Ok(None);
        }
        if config.audience.is_empty() || config.jwks.is_empty() {
            return Err("`oidc.issuer` is set, so `oidc.audience` and `oidc.jwks` must be set too".to_owned());
        }
        let (source, keys) = Source::open(config)?;
        let expected = Expected {
            issuer: config.issuer.clone(),
            audience: config.audience.clone(),
            principal_claim: if config.principal.is_empty() { "sub" } else { &config.principal }.to_owned(),
        };
        let keys = Arc::new(ProviderKeys { source, current: ArcSwap::from_pointee(keys) });
        Ok(Some(Arc::new(Self { expected, keys, last_demand: Arc::default() })))
    }

    /// Verifies a JWT and returns the identity of its user. If the token is signed with an unknown key, first reloads
    /// the identity provider's signing keys.
    ///
    /// # Errors
    /// Fails if the token is refused. The error is a message for the client that says why.
    pub(crate) async fn verify(&self, token: &str) -> Result<jwt::Identity, String> {
        let mut keys = self.keys.current.load_full();
        let mut result = jwt::verify(token, &keys, &self.expected, now().get());
        if result == Err(JwtError::UnknownKey) {
            self.refresh_on_demand(&keys, Instant::now()).await;
            keys = self.keys.current.load_full();
            result = jwt::verify(token, &keys, &self.expected, now().get());
        }
        result.map_err(|error| match error {
            JwtError::UnknownKey if keys.is_empty() => {
                "the broker could not load the keys in `oidc.jwks` yet; its log has the cause".to_owned()
            }
            error => error.to_string(),
        })
    }

    /// Reloads the identity provider's signing keys after a token was signed with an unknown key. `outdated` is the key
    /// set in which the lookup failed. Does nothing if that set has since been replaced, or if another token caused a
    /// reload recently.
    async fn refresh_on_demand(&self, outdated: &Arc<KeySet>, now: Instant) {
        let mut last_demand = Arc::clone(&self.last_demand).lock_owned().await;
        let is_recent = last_demand.is_some_and(|last| now.saturating_duration_since(last) < RETRY_INTERVAL);
        if is_recent || !Arc::ptr_eq(outdated, &self.keys.current.load()) {
            return;
        }
        *last_demand = Some(now);
        let keys = Arc::clone(&self.keys);
        // The refresh is a task of its own, so that a client that disconnects does not cancel it for all others.
        let _ = tokio::spawn(async move {
            keys.refresh().await;
            drop(last_demand);
        })
        .await;
    }

    /// Reloads the identity provider's signing keys every hour, starting at once if none are loaded yet. Never returns.
    pub(crate) async fn refresh_forever(self: Arc<Self>) {
        let mut pause = if self.keys.current.load().is_empty() { Duration::ZERO } else { REFRESH_INTERVAL };
        loop {
            tokio::time::sleep(pause).await;
            let _only_refresh = self.last_demand.lock().await;
            pause = if self.keys.refresh().await { REFRESH_INTERVAL } else { RETRY_INTERVAL };
        }
    }
}

impl ProviderKeys {
    /// Reloads the identity provider's signing keys, and returns whether that succeeded. On failure, the old keys stay
    /// in use.
    async fn refresh(&self) -> bool {
        let loaded = self.source.load(LOAD_TIMEOUT).await.map(|keys| self.current.store(Arc::new(keys)));
        if let Err(why) = &loaded {
            let effect =
                if self.current.load().is_empty() { "all JWTs are refused" } else { "the old keys stay in use" };
            tracing::warn!("cannot load the keys in `oidc.jwks`, so {effect}: {why}");
        }
        loaded.is_ok()
    }
}
