//! The keys that sign the tokens of gRPC logins.
//!
//! Each broker signs with keys of its own, and keeps them in memory only. So a stolen disk cannot forge tokens, and
//! logins do not depend on the controller. A proxy may send a token to another broker than its issuer. That broker
//! then fetches the issuer's keys.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use flowstone_protocol::BrokerId;
use flowstone_security::random;
use flowstone_security::token::Key;
use futures::future::BoxFuture;
use parking_lot::Mutex;

/// How long a token is valid, and how long a key signs new tokens. A key is therefore needed for twice this time.
pub(super) const LIFETIME: Duration = Duration::from_secs(30 * 60);
/// Minimum interval between two requests for the keys of one broker. Forged tokens cannot cause more of them.
const FETCH_EVERY: Duration = Duration::from_secs(1);

/// Fetches the token keys of other brokers.
pub(crate) trait KeySource: fmt::Debug + Send + Sync {
    /// Returns whether `broker` is a member of the cluster.
    fn is_member(&self, broker: BrokerId) -> bool;

    /// Returns the keys of `broker`; `None` if it does not answer.
    fn fetch(&self, broker: BrokerId) -> BoxFuture<'_, Option<Vec<Key>>>;
}

/// This broker's token keys, and those that it has fetched from other brokers.
pub(super) struct TokenKeys {
    me: BrokerId,
    /// This broker's keys with the times of their creation, the newest last.
    own: Mutex<Vec<(Key, Instant)>>,
    /// Fetched keys by broker. The inner lock is held during a fetch, so that concurrent calls share it.
    others: Mutex<HashMap<BrokerId, Arc<tokio::sync::Mutex<Fetched>>>>,
    source: OnceLock<Box<dyn KeySource>>,
}

/// The keys of one other broker.
#[derive(Default)]
struct Fetched {
    keys: Vec<Key>,
    /// When `keys` was fetched.
    fetched_at: Option<Instant>,
    /// When this broker last tried to fetch the keys.
    tried_at: Option<Instant>,
}

impl fmt::Debug for TokenKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenKeys")
    }
}

impl TokenKeys {
    pub(super) fn new(me: BrokerId) -> Self {
        Self { me, own: Mutex::default(), others: Mutex::default(), source: OnceLock::new() }
    }

    /// Sets where the keys of other brokers come from. Until then, their tokens are refused.
    pub(super) fn attach(&self, source: Box<dyn KeySource>) {
        self.source.get_or_init(|| source);
    }

    /// Returns the key that signs new tokens. Creates a new one if the newest is older than [`LIFETIME`].
    pub(super) fn signing(&self, now: Instant) -> Key {
        let mut own = self.own.lock();
        if let Some((key, _)) = own.last().filter(|(_, created)| now.duration_since(*created) < LIFETIME) {
            return key.clone();
        }
        own.retain(|(_, created)| now.duration_since(*created) < 2 * LIFETIME);
        let key = Key { id: u64::from_le_bytes(random()), secret: random() };
        own.push((key.clone(), now));
        key
    }

    /// Returns this broker's keys that may have signed a valid token.
    pub(super) fn own(&self, now: Instant) -> Vec<Key> {
        let own = self.own.lock();
        let in_use = own.iter().filter(|(_, created)| now.duration_since(*created) < 2 * LIFETIME);
        in_use.map(|(key, _)| key.clone()).collect()
    }

    /// Returns the key `id` of the broker `issuer`. `None` if that broker has no such key or does not answer.
    pub(super) async fn find(&self, issuer: BrokerId, id: u64, now: Instant) -> Option<Key> {
        let with_id = |keys: &[Key]| keys.iter().find(|key| key.id == id).cloned();
        if issuer == self.me {
            return with_id(&self.own(now));
        }
        let source = self.source.get().filter(|source| source.is_member(issuer))?;
        let fetched = Arc::clone(self.others.lock().entry(issuer).or_default());
        let mut fetched = fetched.lock().await;
        let is_within = |at: Option<Instant>, time| at.is_some_and(|at| now.saturating_duration_since(at) < time);
        if !is_within(fetched.fetched_at, 2 * LIFETIME) {
            fetched.keys.clear();
        }
        if with_id(&fetched.keys).is_none() && !is_within(fetched.tried_at, FETCH_EVERY) {
            fetched.tried_at = Some(now);
            if let Some(keys) = source.fetch(issuer).await {
                (fetched.keys, fetched.fetched_at) = (keys, Some(now));
            }
        }
        with_id(&fetched.keys)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    const ME: BrokerId = BrokerId::new(1);
    const OTHER: BrokerId = BrokerId::new(2);

    #[derive(Debug)]
    struct Counted(Arc<AtomicUsize>);

    impl KeySource for Counted {
        fn is_member(&self, broker: BrokerId) -> bool {
            broker == OTHER
        }

        fn fetch(&self, _broker: BrokerId) -> BoxFuture<'_, Option<Vec<Key>>> {
            self.0.fetch_add(1, Ordering::Relaxed);
            Box::pin(async { Some(vec![Key { id: 7, secret: [7; 32] }]) })
        }
    }

    #[tokio::test]
    async fn key_signs_for_one_lifetime_and_verifies_for_two() {
        let (keys, start) = (TokenKeys::new(ME), Instant::now());
        let first = keys.signing(start).id;
        assert_eq!(keys.signing(start + LIFETIME / 2).id, first);
        assert_ne!(keys.signing(start + LIFETIME).id, first);
        assert!(keys.find(ME, first, start + LIFETIME * 3 / 2).await.is_some());
        assert!(keys.find(ME, first, start + LIFETIME * 2).await.is_none());
    }

    #[tokio::test]
    async fn unknown_keys_cause_one_fetch_per_second() {
        let (keys, start, fetches) = (TokenKeys::new(ME), Instant::now(), Arc::default());
        keys.attach(Box::new(Counted(Arc::clone(&fetches))));
        assert!(keys.find(OTHER, 7, start).await.is_some());
        assert!(keys.find(OTHER, 8, start).await.is_none());
        assert!(keys.find(BrokerId::new(9), 7, start).await.is_none());
        assert_eq!(fetches.load(Ordering::Relaxed), 1);
        assert!(keys.find(OTHER, 8, start + FETCH_EVERY).await.is_none());
        assert_eq!(fetches.load(Ordering::Relaxed), 2);
    }
}
