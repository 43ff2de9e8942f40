//! Applies the quotas of users, client ids and IP addresses, and the rates of spaces, on this broker: measures usage,
//! and computes throttle times.
//!
//! Each rate has a token bucket. A request is never refused for its size. It is served, the bucket's balance goes
//! negative (into debt), and the client waits until the balance is zero again. [`turns`] says when it waits first.

mod brake;
mod bucket;
mod load;
mod meter;
mod turns;
mod waiting_room;

use std::borrow::Borrow;
use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_coordination::access::{AccessRules, QuotaKey, SharedBy};
use flowstone_protocol::{Error, ErrorCode};
use parking_lot::Mutex;

pub(super) use self::brake::Brake;
use self::bucket::Bucket;
pub use self::bucket::THROTTLE_MAX;
pub use self::load::{Load, TopicRef, Usage};
use self::meter::Meter;
pub use self::turns::{ReadTurn, WriteTurn};
use self::waiting_room::WaitingRoom;
use crate::names::repeated;

/// Maximum number of users, of client ids, and of IP addresses, whose quota usage is remembered without a connection.
/// Beyond this limit, usage is tracked only while the user or address is connected.
const ACCOUNTS_MAX: usize = 100_000;
/// Minimum interval between two searches for idle users and addresses, whose quota usage can be forgotten.
const SWEEP_EVERY: Duration = Duration::from_secs(10);
/// Minimum interval between two log messages about paused client ids.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// The names by which quotas know a client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Charged<'a> {
    pub(crate) user: &'a str,
    /// Empty if the client has sent none.
    pub(crate) client_id: &'a str,
    pub(crate) address: Option<IpAddr>,
}

impl Charged<'_> {
    /// Returns the lower of the limits of the client and of its address.
    pub(super) fn limit(self, rules: &AccessRules, usage: Usage) -> Option<u64> {
        let own = rules.client_limit(self.user, self.client_id, usage.key()).map(|(limit, _)| limit);
        own.into_iter().chain(self.address.and_then(|address| rules.address_limit(address, usage.key()))).min()
    }
}

/// The answer to a request that wants to wait in line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Slot {
    /// The request is charged. Its client must pause for `pause` from its start on.
    Taken { starts_in: Duration, pause: Duration },
    /// A line is full for this time. Nothing is charged.
    NoneFor(Duration),
}

impl Default for Slot {
    fn default() -> Self {
        Self::Taken { starts_in: Duration::ZERO, pause: Duration::ZERO }
    }
}

/// Quota usage of each user, client id, IP address and space on this broker.
#[derive(Debug, Default)]
pub(crate) struct Quotas {
    users: Mutex<Accounts<String>>,
    addresses: Mutex<Accounts<IpAddr>>,
    /// By a hash of the client id, alone or with its user. Clients choose their ids, so an account must not grow with
    /// the id, nor take the place of a user's.
    client_ids: Mutex<Accounts<u64>>,
    spaces: Mutex<Accounts<String>>,
    /// The bytes written and read, by the name of each space that has had a rate. Only administrators add names.
    meters: Mutex<HashMap<String, [Meter; 2]>>,
    hasher: RandomState,
    /// When a paused client id was last logged.
    logged_at: Mutex<Option<Instant>>,
    pub(super) room: Arc<WaitingRoom>,
}

impl Quotas {
    /// Charges a load that is served at once. Returns how long the client must pause.
    pub(super) fn charge(&self, rules: &AccessRules, who: Charged<'_>, load: &Load, now: Instant) -> Duration {
        self.longest(rules, who, load, now, |bucket, amount| bucket.charge(amount, now))
    }

    pub(super) fn refund(&self, rules: &AccessRules, who: Charged<'_>, load: &Load, now: Instant) {
        self.longest(rules, who, load, now, |bucket, amount| {
            bucket.refund(amount, now);
            Duration::ZERO
        });
    }

    /// Returns the time until no bucket of `load` is in debt.
    pub(super) fn owed(&self, rules: &AccessRules, who: Charged<'_>, load: &Load, now: Instant) -> Duration {
        self.longest(rules, who, load, now, |bucket, _| bucket.owed(now))
    }

    /// Returns the limit of `load` that is deepest in debt.
    pub(super) fn brake(&self, rules: &AccessRules, who: Charged<'_>, load: &Load, now: Instant) -> Option<Brake> {
        let key = load.usage.key();
        let own = who
            .limit(rules, load.usage)
            .map(|limit| (self.owed(rules, who, &Load::new(load.usage, 0), now), Brake { space: None, key, limit }));
        let of_spaces = load.spaces.iter().map(|space| {
            let owed = self.spaces.lock().with_bucket(space.name.as_str(), key, space.rate, now, |it| it.owed(now));
            (owed, Brake { space: Some(space.name.clone()), key, limit: space.rate })
        });
        own.into_iter().chain(of_spaces).max_by_key(|(owed, _)| *owed).map(|(_, brake)| brake)
    }

    /// Counts a load that is served for the rates of its spaces.
    pub(super) fn measure(&self, load: &Load, now: Instant) {
        let mut meters = self.meters.lock();
        for space in &load.spaces {
            let both = meters.entry(space.name.clone()).or_default();
            both[usize::from(load.usage == Usage::BytesOut)].add(space.bytes, now);
        }
    }

    /// Returns the bytes per second that are written to `space`, and that are read from it.
    pub(super) fn rates(&self, space: &str, now: Instant) -> [u64; 2] {
        self.meters.lock().get(space).copied().unwrap_or_default().map(|meter| meter.rate(now) as u64)
    }

    /// Puts a load into the lines of all its buckets, unless one of them is full.
    pub(super) fn line_up(&self, rules: &AccessRules, who: Charged<'_>, load: &Load, now: Instant) -> Slot {
        let closed = self.longest(rules, who, load, now, |bucket, _| bucket.line_opens_in(now));
        if !closed.is_zero() {
            return Slot::NoneFor(closed);
        }
        let starts_in = self.longest(rules, who, load, now, |bucket, amount| bucket.line_up(amount, now));
        Slot::Taken { starts_in, pause: self.owed(rules, who, load, now).saturating_sub(starts_in) }
    }

    /// Calls `act` with each bucket that `load` counts against, and the amount for it: those of the client's user or
    /// id, of its IP address, and of the spaces. Returns the longest time that `act` has returned.
    fn longest(
        &self,
        rules: &AccessRules,
        Charged { user, client_id, address }: Charged<'_>,
        load: &Load,
        now: Instant,
        act: impl Fn(&mut Bucket, usize) -> Duration,
    ) -> Duration {
        let (key, whole) = (load.usage.key(), |bucket: &mut Bucket| act(bucket, load.amount));
        let of_user = rules.client_limit(user, client_id, key).map(|(rate, shared_by)| {
            let owner = match shared_by {
                SharedBy::User => return self.users.lock().with_bucket(user, key, rate, now, whole),
                SharedBy::ClientId => self.hasher.hash_one(("", client_id)),
                SharedBy::UserAndClientId => self.hasher.hash_one((user, client_id)),
            };
            let wait = self.client_ids.lock().with_bucket(&owner, key, rate, now, whole);
            // The metrics name only users, because clients can invent any number of ids.
            if !wait.is_zero() && self.may_log(now) {
                let client = repeated(client_id);
                tracing::info!(?client, user, quota = key.as_str(), rate, "a quota slows down a client id");
            }
            wait
        });
        let of_address = address.map(|address| address.to_canonical()).and_then(|address| {
            let rate = rules.address_limit(address, key)?;
            Some(self.addresses.lock().with_bucket(&address, key, rate, now, whole))
        });
        let of_spaces = load.spaces.iter().map(|space| {
            self.spaces.lock().with_bucket(space.name.as_str(), key, space.rate, now, |bucket| act(bucket, space.bytes))
        });
        of_user.max(of_address).max(of_spaces.max()).unwrap_or_default()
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

/// The quota usage of one user, client id, IP address or space: its token buckets and its number of open connections.
#[derive(Debug, Default)]
struct Account {
    /// At most one for each kind of quota. A missing one is full.
    buckets: Vec<(QuotaKey, Bucket)>,
    connections: u64,
}

impl Account {
    /// Returns the bucket of the quota `key`. If the quota's `limit` has changed, the bucket is full again.
    fn bucket(&mut self, key: QuotaKey, limit: u64, now: Instant) -> &mut Bucket {
        let full = Bucket::full(key, limit, now);
        let at = self.buckets.iter().position(|(known, _)| *known == key).unwrap_or_else(|| {
            self.buckets.reserve_exact(1);
            self.buckets.push((key, full));
            self.buckets.len() - 1
        });
        let bucket = &mut self.buckets[at].1;
        if !bucket.has_rate_of(&full) {
            *bucket = full;
        }
        bucket
    }

    /// Returns whether this account has no open connection and all its token buckets are full. It can then be
    /// forgotten.
    fn is_idle(&self, now: Instant) -> bool {
        self.connections == 0 && self.buckets.iter().all(|(_, bucket)| bucket.is_full(now))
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
    /// Calls `act` with the bucket of `owner` for the quota `key`, whose value is `limit`.
    fn with_bucket<Q>(
        &mut self,
        owner: &Q,
        key: QuotaKey,
        limit: u64,
        now: Instant,
        act: impl FnOnce(&mut Bucket) -> Duration,
    ) -> Duration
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
        act(account.bucket(key, limit, now))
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
            let bucket = account.bucket(QuotaKey::ConnectionCreationRate, rate, now);
            let mut charged = *bucket;
            if !charged.charge(1, now).is_zero() {
                return Err(Exceeded::CreationRate(rate));
            }
            *bucket = charged;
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
        if account.connections == 0 && (is_crowded || account.buckets.is_empty()) {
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

    impl Quotas {
        fn throttle(
            &self,
            rules: &AccessRules,
            who: Charged<'_>,
            usage: Usage,
            amount: usize,
            now: Instant,
        ) -> Duration {
            self.charge(rules, who, &Load::new(usage, amount), now)
        }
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
    fn producers_that_reconnect_get_the_rate_and_barely_delay_one_that_pauses() {
        let (quotas, rules) = (Quotas::default(), rules(&[(ANN, "producer_byte_rate", 1_000)]));
        let (who, load, start) = (without_id(ANN, None), Load::new(Usage::BytesIn, 250), Instant::now());
        // When each producer sends next. The first keeps its connection, and the others open one for each write.
        let mut sends_at = [start; 100];
        let (mut writes, mut longest_pause) = (0, Duration::ZERO);
        while let Some((producer, now)) = sends_at.into_iter().enumerate().min_by_key(|(_, at)| *at)
            && now < start + ms(100_000)
        {
            let waits = producer > 0 && WriteTurn::default().must_wait(quotas.owed(&rules, who, &load, now));
            let (is_written, busy) = match waits.then(|| quotas.line_up(&rules, who, &load, now)) {
                Some(Slot::Taken { starts_in, .. }) => (true, starts_in),
                Some(Slot::NoneFor(wait)) => (false, wait),
                None if producer > 0 => (true, quotas.charge(&rules, who, &load, now).min(ms(1))),
                None => (true, quotas.charge(&rules, who, &load, now)),
            };
            writes += usize::from(is_written);
            longest_pause = longest_pause.max(if producer == 0 { busy } else { Duration::ZERO });
            sends_at[producer] = now + busy.max(ms(1));
        }
        assert!((400..=415).contains(&writes), "{writes}");
        assert!(longest_pause <= ms(2_000), "{longest_pause:?}");
    }

    #[test]
    fn all_users_share_the_rate_of_a_space_beside_their_own_quotas() {
        let (quotas, rules, now) = (Quotas::default(), rules(&[(ANN, "producer_byte_rate", 500)]), Instant::now());
        let wait = |user, usage, space| {
            let mut load = Load::new(usage, 1_000);
            load.add_space(space, 1_000, 400);
            load.add_space(space, 1_000, 600);
            quotas.charge(&rules, without_id(user, None), &load, now)
        };
        assert_eq!(wait(ANN, Usage::BytesIn, "ads"), ms(1_000), "her own quota is the lower");
        assert_eq!(wait("User:bob", Usage::BytesIn, "ads"), ms(1_000));
        assert_eq!(wait("User:cem", Usage::BytesIn, "ads"), ms(2_000));
        assert_eq!(wait("User:cem", Usage::BytesIn, "pay"), ms(0));
        assert_eq!(wait("User:cem", Usage::BytesOut, "ads"), ms(0));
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
