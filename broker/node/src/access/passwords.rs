//! Limits the work that the broker spends on hashing login passwords, and slows down clients that guess passwords.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_basics::backoff::delay_after;
use flowstone_protocol::{Error, ErrorCode};
use flowstone_security::scram::Keys;
use flowstone_security::{Secret, random};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// Maximum number of login passwords that the broker hashes concurrently.
const MAX_HASHING: usize = 2;
/// Maximum number of logins whose password is being hashed or waits to be hashed. With two hashes at a time and 4 ms
/// for each, the last login in a full queue waits about 8 s.
const MAX_WAITING: usize = 4096;
const MAX_CACHED: usize = 16_384;

/// Number of failed logins after which further logins are delayed. Failures are counted separately for each pair of
/// client address and user name.
const FREE_FAILURES: u32 = 3;
const FIRST_DELAY: Duration = Duration::from_millis(200);
/// Well below the timeouts of clients. A right password waits too, and resets the count only if its client stays.
const MAX_DELAY: Duration = Duration::from_secs(3);
/// Time without a failed login after which the count of failed logins is reset. Each pair of client address and user
/// has its own count.
const FORGET_AFTER: Duration = Duration::from_secs(15 * 60);
/// Maximum number of (client address, user name) pairs for which failed logins are counted.
const MAX_COUNTED: usize = 16_384;

/// Verifies passwords that clients send unhashed, as in SASL PLAIN. SCRAM logins do not use this, because the client
/// hashes the password.
pub(super) struct Passwords {
    waiting: Semaphore,
    hashing: Arc<Semaphore>,
    /// Cache of passwords that were verified as correct, stored as keyed hashes. Each hash also covers the user's SCRAM
    /// keys, so it no longer matches when those keys change.
    verified: Mutex<HashSet<[u8; 32]>>,
    /// The same for wrong passwords. Clients that repeat an outdated one would otherwise fill the queue of all others.
    refused: Mutex<HashSet<[u8; 32]>>,
    cache_key: [u8; 32],
}

impl Default for Passwords {
    fn default() -> Self {
        Self {
            waiting: Semaphore::new(MAX_WAITING),
            hashing: Arc::new(Semaphore::new(MAX_HASHING)),
            verified: Mutex::default(),
            refused: Mutex::default(),
            cache_key: random(),
        }
    }
}

impl fmt::Debug for Passwords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Passwords").finish_non_exhaustive()
    }
}

impl Passwords {
    /// Returns whether `password` matches `keys`, the user's stored SCRAM keys. The result is cached to speed up
    /// later checks, for the fake keys of unknown users too.
    ///
    /// # Errors
    /// `OVERLOADED` if too many logins are already queued for password hashing.
    pub(super) async fn verify(&self, keys: Keys, password: &Secret) -> Result<bool, Error> {
        let tag = keys.cache_tag(password, &self.cache_key);
        if let Some(is_right) = self.cached(&tag) {
            return Ok(is_right);
        }
        let overloaded =
            || Error::new(ErrorCode::Overloaded, "too many passwords are waiting to be verified; try again");
        let _waiting = self.waiting.try_acquire().map_err(|_| overloaded())?;
        let hashing = Arc::clone(&self.hashing).acquire_owned().await.map_err(|_| overloaded())?;
        // After a restart, many clients of one user arrive together. The first ones fill the cache for the others.
        if let Some(is_right) = self.cached(&tag) {
            return Ok(is_right);
        }
        let password = password.clone();
        // The thread holds the permit, because it goes on hashing if the client disconnects.
        let hashed = tokio::task::spawn_blocking(move || (keys.verify_password(&password), hashing)).await;
        let Ok((is_right, _hashing)) = hashed else { return Ok(false) };
        let mut cache = if is_right { self.verified.lock() } else { self.refused.lock() };
        if cache.len() >= MAX_CACHED {
            cache.clear();
        }
        cache.insert(tag);
        Ok(is_right)
    }

    fn cached(&self, tag: &[u8; 32]) -> Option<bool> {
        let is_right = self.verified.lock().contains(tag);
        (is_right || self.refused.lock().contains(tag)).then_some(is_right)
    }
}

/// Counts failed logins per client address and user name, in order to delay further attempts. Accounts are never
/// locked, because anybody could then lock out a user.
#[derive(Debug, Default)]
pub(super) struct Failures {
    /// Number of failed logins per client address and user name. The map key is a hash of the two, so that long names
    /// take no extra memory.
    counts: Mutex<HashMap<u64, FailureCount>>,
    hasher: RandomState,
}

#[derive(Debug)]
struct FailureCount {
    count: u32,
    last: Instant,
}

impl FailureCount {
    /// Returns the number of failed logins, or 0 if the last failure is at least `FORGET_AFTER` old at `now`.
    fn at(&self, now: Instant) -> u32 {
        if now.saturating_duration_since(self.last) < FORGET_AFTER { self.count } else { 0 }
    }
}

impl Failures {
    /// Returns how long to delay the response to a login by `user` from `address`. The delay is 0.2 s after three
    /// failed logins, and doubles with each further failure up to 3 s.
    pub(super) fn delay(&self, address: Option<IpAddr>, user: &str, now: Instant) -> Duration {
        let count = self.counts.lock().get(&self.key(address, user)).map_or(0, |failures| failures.at(now));
        delay_after(count.saturating_sub(FREE_FAILURES - 1), FIRST_DELAY..=MAX_DELAY)
    }

    /// Counts a failed login.
    pub(super) fn failed(&self, address: Option<IpAddr>, user: &str, now: Instant) {
        let key = self.key(address, user);
        let mut counts = self.counts.lock();
        let count = counts.get(&key).map_or(0, |failures| failures.at(now)).saturating_add(1);
        if counts.len() >= MAX_COUNTED {
            drop_lowest_counts(&mut counts, now);
        }
        counts.insert(key, FailureCount { count, last: now });
    }

    /// Resets the count of failed logins for this client address and user, after a successful login.
    pub(super) fn succeeded(&self, address: Option<IpAddr>, user: &str) {
        self.counts.lock().remove(&self.key(address, user));
    }

    fn key(&self, address: Option<IpAddr>, user: &str) -> u64 {
        let network = address.map(|address| match address.to_canonical() {
            // One IPv6 host can use all addresses of its /64 network.
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address => address,
        });
        self.hasher.hash_one((network, user))
    }
}

/// Removes the quarter of the failed-login counters that have the lowest counts. High counts stay, so that a client
/// cannot erase them by failing once with each of many user names.
fn drop_lowest_counts(counts: &mut HashMap<u64, FailureCount>, now: Instant) {
    let mut ranked: Vec<_> = counts.iter().map(|(key, failures)| (failures.at(now), failures.last, *key)).collect();
    let (lowest, _, _) = ranked.select_nth_unstable(MAX_COUNTED / 4);
    for (_, _, key) in lowest {
        counts.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use flowstone_security::scram::Hash;
    use futures::FutureExt;

    use super::*;

    fn ip(text: &str) -> Option<IpAddr> {
        Some(text.parse().unwrap())
    }

    fn fail(failures: &Failures, address: &str, user: &str, times: usize, now: Instant) {
        (0..times).for_each(|_| failures.failed(ip(address), user, now));
    }

    #[tokio::test]
    async fn cached_password_matches_only_its_own_keys() {
        let (passwords, old, new) = (Passwords::default(), Secret::new("old"), Secret::new("new"));
        let keys = Keys::generate(Hash::Sha256, &old);
        for _ in 0..2 {
            assert_eq!(passwords.verify(keys.clone(), &old).await, Ok(true));
            assert_eq!(passwords.verify(keys.clone(), &new).await, Ok(false));
        }
        assert_eq!(passwords.verify(Keys::generate(Hash::Sha256, &new), &old).await, Ok(false));
    }

    #[tokio::test]
    async fn full_queue_refuses_new_passwords_but_not_cached_ones() {
        let (passwords, password) = (Passwords::default(), Secret::new("pencil"));
        let [cached, other] = Hash::ALL.map(|hash| Keys::generate(hash, &password));
        assert_eq!(passwords.verify(cached.clone(), &password).await, Ok(true));
        let busy = passwords.hashing.try_acquire_many(MAX_HASHING as u32).unwrap();
        let mut queue: Vec<_> =
            (0..MAX_WAITING).map(|_| Box::pin(passwords.verify(other.clone(), &password))).collect();
        assert!(queue.iter_mut().all(|login| login.now_or_never().is_none()));
        let refused = passwords.verify(other.clone(), &password).now_or_never().expect("at once");
        assert_eq!(refused.expect_err("the queue is full").code, ErrorCode::Overloaded);
        assert_eq!(passwords.verify(cached, &password).now_or_never(), Some(Ok(true)));
        drop((queue, busy));
        assert_eq!(passwords.verify(other, &password).await, Ok(true));
    }

    #[tokio::test]
    async fn repeated_wrong_password_takes_no_place_in_the_queue() {
        let (passwords, wrong) = (Passwords::default(), Secret::new("old"));
        let keys = Keys::generate(Hash::Sha256, &Secret::new("new"));
        assert_eq!(passwords.verify(keys.clone(), &wrong).await, Ok(false));
        let _busy = passwords.hashing.try_acquire_many(MAX_HASHING as u32).unwrap();
        assert_eq!(passwords.verify(keys, &wrong).now_or_never(), Some(Ok(false)));
    }

    #[test]
    fn delay_starts_after_three_failures_and_doubles_to_three_seconds() {
        let (failures, now) = (Failures::default(), Instant::now());
        for expected_ms in [0, 0, 0, 200, 400, 800, 1600].into_iter().chain([3_000; 100]) {
            assert_eq!(failures.delay(ip("10.0.0.7"), "billing", now).as_millis(), expected_ms);
            failures.failed(ip("10.0.0.7"), "billing", now);
        }
    }

    #[test]
    fn delay_applies_to_one_user_and_one_ipv4_address_or_ipv6_network() {
        let (failures, now) = (Failures::default(), Instant::now());
        fail(&failures, "10.0.0.7", "billing", 3, now);
        fail(&failures, "2001:db8::1", "billing", 3, now);
        for (address, user, is_delayed) in [
            ("::ffff:10.0.0.7", "billing", true),
            ("10.0.0.8", "billing", false),
            ("10.0.0.7", "admin", false),
            ("2001:db8::2", "billing", true),
            ("2001:db8:0:1::1", "billing", false),
        ] {
            assert_eq!(!failures.delay(ip(address), user, now).is_zero(), is_delayed, "{address} {user}");
        }
    }

    #[test]
    fn success_or_time_ends_the_delay() {
        let (failures, now) = (Failures::default(), Instant::now());
        fail(&failures, "10.0.0.7", "billing", 5, now);
        assert_eq!(failures.delay(ip("10.0.0.7"), "billing", now + FORGET_AFTER), Duration::ZERO);
        failures.succeeded(ip("10.0.0.7"), "billing");
        assert_eq!(failures.delay(ip("10.0.0.7"), "billing", now), Duration::ZERO);
    }

    #[test]
    fn failures_with_many_names_use_bounded_memory_and_keep_high_counts() {
        let (failures, now) = (Failures::default(), Instant::now());
        fail(&failures, "10.0.0.7", "admin", 3, now);
        for number in 0..2 * MAX_COUNTED {
            failures.failed(ip("10.0.0.7"), &number.to_string(), now + Duration::from_secs(1));
        }
        assert!(failures.counts.lock().len() <= MAX_COUNTED);
        assert_eq!(failures.delay(ip("10.0.0.7"), "admin", now), FIRST_DELAY);
    }
}
