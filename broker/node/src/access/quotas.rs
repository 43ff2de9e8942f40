//! Applies the quotas of users, client ids and IP addresses on this broker: measures usage, and computes throttle times.
//!
//! Each rate quota has a token bucket that holds one second's worth of tokens. A request is never refused for its size.
//! It is served, the bucket's balance goes negative (into debt), and the client waits until the balance is zero again.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_coordination::access::{AccessRules, QuotaKey, SharedBy};
use flowstone_protocol::{Error, ErrorCode};
use parking_lot::Mutex;

use crate::names::repeated;

/// Maximum length of a single delay that a quota imposes on a client. Excess usage that would need a longer delay is
/// ignored.
const THROTTLE_MAX: Duration = Duration::from_secs(30);
/// Burst that a quota allows, as a duration. The quota's token bucket holds at most the quota's rate times this
/// duration.
const BURST: Duration = Duration::from_secs(1);
/// Maximum number of users, of client ids, and of IP addresses, whose quota usage is remembered without a connection.
/// Beyond this limit, usage is tracked only while the user or address is connected.
const ACCOUNTS_MAX: usize = 100_000;
/// Minimum interval between two searches for idle users and addresses, whose quota usage can be forgotten.
const SWEEP_EVERY: Duration = Duration::from_secs(10);
/// Minimum interval between two log messages about paused client ids.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// Kind of usage that counts against a client's quota: bytes in, bytes out, or requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    BytesIn,
    BytesOut,
    Requests,
}

impl Usage {
    fn key(self) -> QuotaKey {
        match self {
            Self::BytesIn => QuotaKey::ProducerByteRate,
            Self::BytesOut => QuotaKey::ConsumerByteRate,
            Self::Requests => QuotaKey::Requests,
        }
    }
}

/// The names by which quotas know a client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Charged<'a> {
    pub(crate) user: &'a str,
    /// Empty if the client has sent none.
    pub(crate) client_id: &'a str,
    pub(crate) address: Option<IpAddr>,
}

/// Quota usage of each user, client id and IP address on this broker.
#[derive(Debug, Default)]
pub(crate) struct Quotas {
    users: Mutex<Accounts<String>>,
    addresses: Mutex<Accounts<IpAddr>>,
    /// By a hash of the client id, alone or with its user. Clients choose their ids, so an account must not grow with
    /// the id, nor take the place of a user's.
    client_ids: Mutex<Accounts<u64>>,
    hasher: RandomState,
    /// When a paused client id was last logged.
    logged_at: Mutex<Option<Instant>>,
}

impl Quotas {
    /// Charges `amount` to the quotas of a client's user or id, and of its IP address. Returns how long the client
    /// must be throttled: the longer of the delays that the two quotas impose.
    pub(crate) fn throttle(
        &self,
        rules: &AccessRules,
        Charged { user, client_id, address }: Charged<'_>,
        usage: Usage,
        amount: usize,
        now: Instant,
    ) -> Duration {
        if !rules.has_quotas() {
            return Duration::ZERO;
        }
        let key = usage.key();
        let of_user = rules.client_limit(user, client_id, key).map(|(rate, shared_by)| {
            let owner = match shared_by {
                SharedBy::User => return self.users.lock().charge(user, key, rate, amount, now),
                SharedBy::ClientId => self.hasher.hash_one(("", client_id)),
                SharedBy::UserAndClientId => self.hasher.hash_one((user, client_id)),
            };
            let wait = self.client_ids.lock().charge(&owner, key, rate, amount, now);
            // The metrics name only users, because clients can invent any number of ids.
            if !wait.is_zero() && self.may_log(now) {
                let client = repeated(client_id);
                tracing::info!(?client, user, quota = key.as_str(), rate, "a quota slows down a client id");
            }
            wait
        });
        let of_address = address.map(|address| address.to_canonical()).and_then(|address| {
            let rate = rules.address_limit(address, key)?;
            Some(self.addresses.lock().charge(&address, key, rate, amount, now))
        });
        of_user.max(of_address).unwrap_or_default()
    }

    fn may_log(&self, now: Instant) -> bool {
        let mut logged_at = self.logged_at.lock();
        let is_due = logged_at.is_none_or(|at| now >= at + LOG_EVERY);
        if is_due {
            *logged_at = Some(now);
        }
        is_due
    }

    /// Counts a connection against the user's quotas, until the returned guard is dropped.
    ///
    /// # Errors
    /// `OVERLOADED` if the user has too many connections, or opens them too quickly.
    pub(crate) fn admit_user(
        self: &Arc<Self>,
        rules: &AccessRules,
        user: &str,
        now: Instant,
    ) -> Result<ConnectionQuota, Error> {
        let admitted = self.users.lock().connect(user, |key| rules.user_limit(user, key), now);
        admitted.map_err(|exceeded| exceeded.error(user))?;
        Ok(ConnectionQuota { quotas: Arc::clone(self), owner: Owner::User(user.to_owned()) })
    }

    /// Counts a connection against the quotas of its IP address, until the returned guard is dropped.
    ///
    /// # Errors
    /// `OVERLOADED` if the address has too many connections, or opens them too quickly.
    pub(crate) fn admit_address(
        self: &Arc<Self>,
        rules: &AccessRules,
        address: IpAddr,
        now: Instant,
    ) -> Result<ConnectionQuota, Error> {
        let address = address.to_canonical();
        let admitted = self.addresses.lock().connect(&address, |key| rules.address_limit(address, key), now);
        admitted.map_err(|exceeded| exceeded.error(&format!("Ip:{address}")))?;
        Ok(ConnectionQuota { quotas: Arc::clone(self), owner: Owner::Address(address) })
    }
}

/// Guard that counts one open connection of a user or an address. Connections are counted even without a quota, so
/// that a quota that is set later includes them.
pub struct ConnectionQuota {
    quotas: Arc<Quotas>,
    owner: Owner,
}

#[derive(Debug)]
enum Owner {
    User(String),
    Address(IpAddr),
}

impl std::fmt::Debug for ConnectionQuota {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ConnectionQuota").field(&self.owner).finish()
    }
}

impl Drop for ConnectionQuota {
    fn drop(&mut self) {
        match &self.owner {
            Owner::User(user) => self.quotas.users.lock().disconnect(user),
            Owner::Address(address) => self.quotas.addresses.lock().disconnect(address),
        }
    }
}

/// The limit that a new connection would exceed.
enum Exceeded {
    Connections(u64),
    CreationRate(u64),
}

impl Exceeded {
    fn error(&self, entity: &str) -> Error {
        let message = match self {
            Self::Connections(limit) => format!(
                "{entity} has reached its quota of {limit} connections to this broker; close some, or raise the quota \
                 with `flowstone quota set --connections`"
            ),
            Self::CreationRate(limit) => format!(
                "{entity} has reached its quota of {limit} new connections per second on this broker; try again in a \
                 moment, or raise the quota with `flowstone quota set --connection-rate`"
            ),
        };
        Error::new(ErrorCode::Overloaded, message)
    }
}

/// A token bucket, stored as the time at which it will be full again.
#[derive(Clone, Copy, Debug)]
struct Bucket {
    /// Refill rate of the token bucket, in tokens per second. If the quota's rate changes, the bucket is reset to full.
    rate: u64,
    full_at: Instant,
}

impl Bucket {
    /// Takes `amount` tokens from the token bucket `before`, and returns the resulting bucket. If `before` is `None`,
    /// starts from a full bucket.
    fn charged(before: Option<Self>, rate: u64, amount: usize, now: Instant) -> Self {
        let from = before.filter(|bucket| bucket.rate == rate).map_or(now, |bucket| bucket.full_at.max(now));
        let nanos = amount as u128 * 1_000_000_000 / u128::from(rate.max(1));
        let refill = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)).min(BURST + THROTTLE_MAX);
        Self { rate, full_at: (from + refill).min(now + BURST + THROTTLE_MAX) }
    }

    /// Returns how long a client must wait until this token bucket's balance is no longer negative.
    fn wait(self, now: Instant) -> Duration {
        self.full_at.saturating_duration_since(now + BURST)
    }
}

/// The quota usage of one user or IP address: its token buckets and its number of open connections.
#[derive(Debug, Default)]
struct Account {
    /// One token bucket for each kind of quota, indexed by [`QuotaKey`]; `None` stands for a full bucket.
    buckets: [Option<Bucket>; QuotaKey::ALL.len()],
    connections: u64,
}

impl Account {
    /// Returns whether this user or IP address has no open connection and all its token buckets are full. Its quota
    /// usage can then be forgotten.
    fn is_idle(&self, now: Instant) -> bool {
        self.connections == 0 && self.buckets.iter().flatten().all(|bucket| bucket.full_at <= now)
    }
}

/// The quota usage of each user, or of each IP address.
#[derive(Debug)]
struct Accounts<K> {
    accounts: HashMap<K, Account>,
    swept_at: Option<Instant>,
}

impl<K> Default for Accounts<K> {
    fn default() -> Self {
        Self { accounts: HashMap::new(), swept_at: None }
    }
}

impl<K: Hash + Eq> Accounts<K> {
    /// Charges `amount` to the quota `key` of `owner`, which is a user or an IP address. Returns how long `owner` must
    /// be throttled.
    fn charge<Q>(&mut self, owner: &Q, key: QuotaKey, rate: u64, amount: usize, now: Instant) -> Duration
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ToOwned<Owned = K> + ?Sized,
    {
        self.sweep(now);
        let has_space = self.accounts.len() < ACCOUNTS_MAX;
        let mut unremembered = Account::default();
        let account = match self.accounts.get_mut(owner) {
            Some(account) => account,
            None if has_space => self.accounts.entry(owner.to_owned()).or_default(),
            None => &mut unremembered,
        };
        let bucket = &mut account.buckets[key as usize];
        bucket.insert(Bucket::charged(*bucket, rate, amount, now)).wait(now)
    }

    /// Counts a new connection of `owner`, a user or an IP address. `limit` returns the owner's limit for a kind of
    /// quota, if one is set. Fails if the connection would exceed a quota. A refused connection does not count against
    /// any quota.
    fn connect<Q>(&mut self, owner: &Q, limit: impl Fn(QuotaKey) -> Option<u64>, now: Instant) -> Result<(), Exceeded>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ToOwned<Owned = K> + ?Sized,
    {
        self.sweep(now);
        // Every limit is at least 1, so a new account always gets its connection.
        let account = self.accounts.entry(owner.to_owned()).or_default();
        if let Some(limit) = limit(QuotaKey::Connections).filter(|limit| account.connections >= *limit) {
            return Err(Exceeded::Connections(limit));
        }
        if let Some(rate) = limit(QuotaKey::ConnectionCreationRate) {
            let bucket = &mut account.buckets[QuotaKey::ConnectionCreationRate as usize];
            let charged = Bucket::charged(*bucket, rate, 1, now);
            if !charged.wait(now).is_zero() {
                return Err(Exceeded::CreationRate(rate));
            }
            *bucket = Some(charged);
        }
        account.connections += 1;
        Ok(())
    }

    /// Records that a connection of `owner` has closed. The owner is a user or an IP address. Any debt in the owner's
    /// token buckets remains, so that a client cannot escape a quota by reconnecting.
    fn disconnect(&mut self, owner: &K) {
        let is_crowded = self.accounts.len() > ACCOUNTS_MAX;
        let Some(account) = self.accounts.get_mut(owner) else { return };
        account.connections -= 1;
        if account.connections == 0 && (is_crowded || account.buckets.iter().all(Option::is_none)) {
            self.accounts.remove(owner);
        }
    }

    /// Forgets the quota usage of idle users or IP addresses. Does nothing if the last such cleanup was recent.
    fn sweep(&mut self, now: Instant) {
        if self.swept_at.is_none_or(|at| now >= at + SWEEP_EVERY) {
            self.accounts.retain(|_, account| !account.is_idle(now));
            self.swept_at = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use flowstone_coordination::access::AccessCommand;
    use flowstone_coordination::coordinator::StateMachine;
    use flowstone_coordination::metadata::commands::{MetadataCommand, MetadataRules};
    use flowstone_coordination::metadata::table::MetadataTable;
    use flowstone_protocol::{Offset, Timestamp, pb};

    use super::*;

    const ANN: &str = "User:ann";
    const HOME: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 7));

    fn rules(limits: &[(&str, &str, u64)]) -> Arc<AccessRules> {
        let quotas = limits.iter().map(|(entity, key, value)| pb::Quota {
            entity: (*entity).to_owned(),
            key: (*key).to_owned(),
            value: Some(*value),
        });
        let request = pb::AlterQuotasRequest { quotas: quotas.collect(), validate_only: false };
        let mut table = MetadataTable::new(MetadataRules::default());
        let (records, reply) = table.decide(MetadataCommand::Access(AccessCommand::Quotas(request)), Timestamp::new(0));
        reply.expect("valid quotas");
        for (at, record) in (0..).zip(records) {
            table.apply(record, Offset::new(at)).expect("its own record");
        }
        Arc::clone(table.access())
    }

    fn without_id(user: &str, address: Option<IpAddr>) -> Charged<'_> {
        Charged { user, client_id: "", address }
    }

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn client_that_waits_gets_its_rate_after_one_burst() {
        let (quotas, rules) = (Quotas::default(), rules(&[(ANN, "producer_byte_rate", 1_000)]));
        let start = Instant::now();
        let mut now = start;
        for _ in 0..210 {
            now += quotas.throttle(&rules, without_id(ANN, None), Usage::BytesIn, 100, now);
        }
        assert_eq!(now - start, ms(20_000));
        // A long pause saves up no more than one burst.
        assert_eq!(quotas.throttle(&rules, without_id(ANN, None), Usage::BytesIn, 1_500, now + ms(5_000)), ms(500));
        assert_eq!(quotas.throttle(&rules, without_id(ANN, None), Usage::BytesOut, 1 << 30, now), ms(0));
        assert_eq!(quotas.throttle(&rules, without_id("User:bob", None), Usage::BytesIn, 1 << 30, now), ms(0));
    }

    #[test]
    fn longer_wait_of_user_and_address_applies() {
        let (quotas, now) = (Quotas::default(), Instant::now());
        let rules = rules(&[("User:*", "requests", 10), ("Ip:10.0.0.7", "requests", 20)]);
        let wait = |user, address| quotas.throttle(&rules, without_id(user, Some(address)), Usage::Requests, 20, now);
        assert_eq!(wait(ANN, HOME), ms(1_000));
        assert_eq!(wait("User:bob", "::ffff:10.0.0.7".parse().expect("an address")), ms(1_000));
        assert_eq!(wait("User:cem", HOME), ms(2_000), "each user has its own bucket, but they share the address");
    }

    #[test]
    fn users_share_the_quota_of_a_client_id_unless_it_names_a_user() {
        for (entity, expected) in [("ClientId:*", [0, 1_000, 0, 2_000]), ("ClientId:*@User:*", [0, 0, 0, 1_000])] {
            let (quotas, rules, now) = (Quotas::default(), rules(&[(entity, "requests", 10)]), Instant::now());
            let waits = [(ANN, "a"), ("User:bob", "a"), (ANN, "b"), (ANN, "a")].map(|(user, client_id)| {
                quotas.throttle(&rules, Charged { user, client_id, address: None }, Usage::Requests, 10, now)
            });
            assert_eq!(waits, expected.map(ms), "{entity}");
        }
    }

    #[test]
    fn wait_is_bounded_and_ends_with_a_new_quota() {
        let (quotas, now) = (Quotas::default(), Instant::now());
        let slow = rules(&[(ANN, "consumer_byte_rate", 1)]);
        for _ in 0..3 {
            assert_eq!(quotas.throttle(&slow, without_id(ANN, None), Usage::BytesOut, usize::MAX, now), THROTTLE_MAX);
        }
        let fast = rules(&[(ANN, "consumer_byte_rate", u64::MAX)]);
        assert_eq!(quotas.throttle(&fast, without_id(ANN, None), Usage::BytesOut, 1 << 30, now), ms(0));
    }

    #[test]
    fn connection_quota_includes_earlier_connections_until_they_close() {
        let (quotas, now) = (Arc::new(Quotas::default()), Instant::now());
        let first = quotas.admit_user(&AccessRules::default(), ANN, now).expect("no quota");
        let rules = rules(&[(ANN, "connections", 2)]);
        let second = quotas.admit_user(&rules, ANN, now).expect("within the quota");
        let error = quotas.admit_user(&rules, ANN, now).expect_err("the third");
        assert!(error.is_retriable() && error.message.contains("quota of 2 connections"), "{error}");
        drop(first);
        drop((quotas.admit_user(&rules, ANN, now).expect("one has closed"), second));
        assert!(quotas.users.lock().accounts.is_empty());
    }

    #[test]
    fn closed_connections_count_towards_the_rate_and_refused_ones_do_not() {
        let (quotas, now) = (Arc::new(Quotas::default()), Instant::now());
        let rules = rules(&[("Ip:*", "connection_creation_rate", 4)]);
        let admitted = |at| (0..100).filter(|_| quotas.admit_address(&rules, HOME, at).is_ok()).count();
        assert_eq!((admitted(now), admitted(now + ms(500))), (4, 2));
    }

    #[test]
    fn many_addresses_use_bounded_memory() {
        let (quotas, now) = (Arc::new(Quotas::default()), Instant::now());
        let rules = rules(&[("Ip:*", "requests", 1), ("Ip:*", "connection_creation_rate", 1)]);
        for number in 0..ACCOUNTS_MAX as u32 + 50 {
            let address = IpAddr::from(Ipv4Addr::from(number));
            drop(quotas.admit_address(&rules, address, now).expect("its first"));
            assert_eq!(quotas.throttle(&rules, without_id(ANN, Some(address)), Usage::Requests, 3, now), ms(2_000));
        }
        assert_eq!(quotas.addresses.lock().accounts.len(), ACCOUNTS_MAX);
        quotas.throttle(&rules, without_id(ANN, Some(HOME)), Usage::Requests, 1, now + SWEEP_EVERY);
        assert_eq!(quotas.addresses.lock().accounts.len(), 1);
    }
}
