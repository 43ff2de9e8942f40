//! The table in which a broker counts the current period.
//!
//! Finding a row takes a shared lock and one hash. Counting in it takes no lock, so a shard's thread may do that.

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use bytes::Bytes;
use flowstone_protocol::{Timestamp, TopicId};
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use parking_lot::RwLock;

use crate::period::{Activity, OTHER, Row, short_id, short_user};
use crate::side::Side;

/// Numbers of clients' rows, of one topic and of all, from which a new row loses its client id. From twice as many, it loses
/// its user too. The limit for a topic keeps clients with random ids from filling the table for all.
const TOPIC_ROWS_MAX: usize = 200;
const ROWS_MAX: usize = 10_000;

/// What a row counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Use<'a> {
    /// The topic that is used.
    pub topic: TopicId,
    /// How it is used.
    pub activity: Activity,
    /// The client's principal.
    pub user: &'a str,
    /// The id that the client has chosen.
    pub client_id: &'a str,
    /// The queue of a worker; otherwise empty.
    pub queue: &'a str,
    /// Where the client or the other broker is.
    pub side: Side,
    /// As in [`Row`].
    pub reason: &'static str,
}

impl Use<'_> {
    /// Returns the key of a row without a client.
    pub fn between_brokers(topic: TopicId, activity: Activity, side: Side) -> Self {
        Self { topic, activity, user: "", client_id: "", queue: "", side, reason: "" }
    }
}

/// What [`Meter::totals`] tells apart: the activity, the side and the reason.
pub type Total = (Activity, Side, &'static str);

/// The bytes and the latest use for each topic, user, client id, activity and side.
#[derive(Debug)]
pub struct Meter {
    clock: fn() -> Timestamp,
    /// Locked exclusively only to add a row, and to end a period.
    table: RwLock<Table>,
    /// Number of periods that have ended.
    periods: AtomicU64,
}

/// A handle that counts in one row. While it exists, its client uses the topic, with or without bytes.
#[derive(Clone, Debug)]
pub struct Tally(Arc<Counters>);

impl Meter {
    /// Creates an empty table.
    pub fn new(clock: fn() -> Timestamp) -> Self {
        Self { clock, table: RwLock::default(), periods: AtomicU64::new(0) }
    }

    /// Returns the handle of the row for `used`, or of the row that stands for it in a full table.
    pub fn tally(&self, used: Use<'_>, topic_name: &str) -> Tally {
        let used = Use { user: short_user(used.user), client_id: short_id(used.client_id), ..used };
        if let Ok(counters) = self.table.read().place(used) {
            return Tally(counters);
        }
        let mut table = self.table.write();
        Tally(table.place(used).unwrap_or_else(|new| table.insert(Counters::new(new, topic_name, self.clock))))
    }

    /// Returns the rows of the period so far.
    pub fn rows(&self) -> Vec<Row> {
        let (table, now) = (self.table.read(), (self.clock)());
        let row =
            |it: &Arc<Counters>| it.row(it.bytes.load(Ordering::Relaxed), (Arc::strong_count(it) > 1).then_some(now));
        table.rows.iter().map(row).filter(is_worth_keeping).collect()
    }

    /// Returns the bytes of all periods so far, over all topics and clients. No sum ever falls.
    pub fn totals(&self) -> BTreeMap<Total, u64> {
        let table = self.table.read();
        let mut totals = table.ended.clone();
        table.rows.iter().for_each(|it| *totals.entry(it.total()).or_default() += it.bytes.load(Ordering::Relaxed));
        totals
    }

    /// Returns a number that changes when a period ends. A cache of tallies drops them then, so that the rows of deleted
    /// topics can go.
    #[inline]
    pub fn period(&self) -> u64 {
        self.periods.load(Ordering::Relaxed)
    }

    /// Returns the rows, and begins a new period. A row that has a [`Tally`] stays, and begins again at 0 bytes.
    pub fn take(&self) -> Vec<Row> {
        let (mut guard, now, mut taken) = (self.table.write(), (self.clock)(), Vec::new());
        let Table { rows, clients, ended, .. } = &mut *guard;
        *clients = ClientRows::default();
        rows.retain(|counters| {
            // Asked first: once a row has no tally, nobody can add to it.
            let is_held = Arc::get_mut(counters).is_none();
            let bytes = counters.bytes.swap(0, Ordering::Relaxed);
            *ended.entry(counters.total()).or_default() += bytes;
            taken.push(counters.row(bytes, is_held.then_some(now)));
            if is_held {
                clients.note(counters);
            }
            is_held
        });
        self.periods.fetch_add(1, Ordering::Relaxed);
        taken.retain(is_worth_keeping);
        taken
    }
}

/// A client's row is evidence of a use even without bytes.
fn is_worth_keeping(row: &Row) -> bool {
    row.bytes > 0 || !row.activity().is_between_brokers()
}

impl Tally {
    /// Counts `bytes` as transferred.
    #[inline]
    pub fn add(&self, bytes: usize) {
        self.0.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns the topic for which it counts.
    #[inline]
    pub fn topic(&self) -> TopicId {
        self.0.topic
    }
}

impl Drop for Tally {
    fn drop(&mut self) {
        self.0.last_ms.store((self.0.clock)().get(), Ordering::Relaxed);
    }
}

#[derive(Debug, Default)]
struct Table {
    hasher: RandomState,
    rows: HashTable<Arc<Counters>>,
    clients: ClientRows,
    /// The bytes of the periods that have ended.
    ended: BTreeMap<Total, u64>,
}

/// Numbers of the rows that have a client. Only these need a limit: a topic has few others.
#[derive(Debug, Default)]
struct ClientRows {
    all: usize,
    per_topic: HashMap<TopicId, usize>,
}

impl ClientRows {
    fn note(&mut self, row: &Counters) {
        if !row.activity.is_between_brokers() {
            self.all += 1;
            *self.per_topic.entry(row.topic).or_default() += 1;
        }
    }
}

impl Table {
    /// Returns the row that counts for `used`, or else the key of the row that is to be added for it.
    fn place<'a>(&self, used: Use<'a>) -> Result<Arc<Counters>, Use<'a>> {
        if used.activity.is_between_brokers() {
            return self.find(used).ok_or(used);
        }
        let of_user = Use { client_id: OTHER, ..used };
        for (key, times) in [(used, 1), (of_user, 2)] {
            if let Some(found) = self.find(key) {
                return Ok(found);
            }
            let of_topic = self.clients.per_topic.get(&used.topic).copied().unwrap_or_default();
            if of_topic < times * TOPIC_ROWS_MAX && self.clients.all < times * ROWS_MAX {
                return Err(key);
            }
        }
        // A topic has only a few of these, and the cluster limits its topics.
        let of_topic = Use { user: OTHER, queue: "", ..of_user };
        self.find(of_topic).ok_or(of_topic)
    }

    fn find(&self, key: Use<'_>) -> Option<Arc<Counters>> {
        self.rows.find(self.hasher.hash_one(key), |counters| counters.key() == key).cloned()
    }

    fn insert(&mut self, counters: Counters) -> Arc<Counters> {
        let (counters, hasher) = (Arc::new(counters), &self.hasher);
        self.clients.note(&counters);
        self.rows.insert_unique(hasher.hash_one(counters.key()), Arc::clone(&counters), |it| hasher.hash_one(it.key()));
        counters
    }
}

#[derive(Debug)]
struct Counters {
    topic: TopicId,
    topic_name: Box<str>,
    activity: Activity,
    user: Box<str>,
    client_id: Box<str>,
    queue: Box<str>,
    side: Side,
    reason: &'static str,
    bytes: AtomicU64,
    /// When the latest tally was dropped.
    last_ms: AtomicI64,
    clock: fn() -> Timestamp,
}

impl Counters {
    fn new(key: Use<'_>, topic_name: &str, clock: fn() -> Timestamp) -> Self {
        Self {
            topic: key.topic,
            topic_name: topic_name.into(),
            activity: key.activity,
            user: key.user.into(),
            client_id: key.client_id.into(),
            queue: key.queue.into(),
            side: key.side,
            reason: key.reason,
            bytes: AtomicU64::new(0),
            last_ms: AtomicI64::new(clock().get()),
            clock,
        }
    }

    fn key(&self) -> Use<'_> {
        let Self { topic, activity, user, client_id, queue, side, reason, .. } = self;
        Use { topic: *topic, activity: *activity, user, client_id, queue, side: *side, reason }
    }

    fn total(&self) -> Total {
        (self.activity, self.side, self.reason)
    }

    /// `held_at` is the present time, if the row has a tally.
    fn row(&self, bytes: u64, held_at: Option<Timestamp>) -> Row {
        Row {
            topic_id: Bytes::copy_from_slice(&self.topic.to_bytes()),
            topic: self.topic_name.to_string(),
            activity: self.activity.into(),
            user: self.user.to_string(),
            client_id: self.client_id.to_string(),
            queue: self.queue.to_string(),
            bytes,
            last_ms: held_at.map_or_else(|| self.last_ms.load(Ordering::Relaxed), Timestamp::get),
            day_bytes: 0,
            side: self.side.into(),
            reason: self.reason.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    thread_local!(static NOW: Cell<i64> = const { Cell::new(0) });

    fn meter() -> Meter {
        Meter::new(|| Timestamp::new(NOW.get()))
    }

    fn reads(meter: &Meter, topic: usize, user: &str, client_id: &str) -> Tally {
        meter.tally(Use { user, client_id, ..key(topic, Activity::Reads, Side::Unknown) }, "orders")
    }

    fn key(topic: usize, activity: Activity, side: Side) -> Use<'static> {
        Use::between_brokers(TopicId::new(topic as u128), activity, side)
    }

    fn figures(rows: &[Row]) -> Vec<(&str, u64, i64)> {
        let mut figures: Vec<_> = rows.iter().map(|row| (row.client_id.as_str(), row.bytes, row.last_ms)).collect();
        figures.sort_unstable();
        figures
    }

    #[test]
    fn waiting_reader_stays_in_use_and_others_end_with_the_period() {
        let meter = meter();
        let waiting = reads(&meter, 1, "ann", "waits");
        waiting.add(5);
        NOW.set(10);
        reads(&meter, 1, "ann", "leaves").add(3);
        reads(&meter, 1, "ann", "leaves").add(4);
        NOW.set(20);
        assert_eq!(figures(&meter.rows()), [("leaves", 7, 10), ("waits", 5, 20)]);
        assert_eq!(figures(&meter.take()), [("leaves", 7, 10), ("waits", 5, 20)]);
        waiting.add(1);
        NOW.set(30);
        drop(waiting);
        NOW.set(40);
        assert_eq!(figures(&meter.take()), [("waits", 1, 30)]);
        assert!(meter.take().is_empty());
    }

    #[test]
    fn random_ids_lose_their_names_but_not_their_user_and_leave_room_for_other_topics() {
        let meter = meter();
        (0..TOPIC_ROWS_MAX + 50).for_each(|id| reads(&meter, 1, "ann", &id.to_string()).add(1));
        reads(&meter, 2, "bob", "shop").add(1);
        let rows = meter.rows();
        assert_eq!(rows.len(), TOPIC_ROWS_MAX + 2);
        assert!(rows.iter().any(|row| (&*row.user, &*row.client_id, row.bytes) == ("ann", OTHER, 50)));
        assert!(rows.iter().any(|row| row.client_id == "shop"));
    }

    #[test]
    fn full_table_keeps_each_topic_all_bytes_and_the_copier_apart() {
        let (meter, uses) = (meter(), 3 * ROWS_MAX);
        (0..uses).for_each(|user| reads(&meter, user % 100, &user.to_string(), "app").add(1));
        reads(&meter, 500, "late", "app").add(1);
        let copies = Use { user: "late", client_id: "copier", ..key(501, Activity::Copies, Side::Unknown) };
        meter.tally(copies, "orders").add(1);
        let rows = meter.take();
        assert_eq!(rows.len(), 2 * ROWS_MAX + 102);
        assert_eq!(rows.iter().map(|row| row.bytes).sum::<u64>(), uses as u64 + 2);
        let of =
            |topic: u128| rows.iter().find(|row| row.topic_id[..] == TopicId::new(topic).to_bytes()).expect("a row");
        let kept = [500, 501].map(|it| (&*of(it).user, &*of(it).client_id, of(it).activity()));
        assert_eq!(kept, [(OTHER, OTHER, Activity::Reads), (OTHER, OTHER, Activity::Copies)]);
        reads(&meter, 0, "late", "app").add(1);
        assert_eq!(meter.rows()[0].client_id, "app", "the next period has room again");
    }

    #[test]
    fn traffic_between_brokers_takes_no_room_from_clients_and_is_not_kept_without_bytes() {
        let meter = meter();
        let links = Vec::from_iter(
            (0..ROWS_MAX).map(|topic| meter.tally(key(topic, Activity::Replicates, Side::OtherRack), "")),
        );
        links[0].add(3);
        reads(&meter, 0, "ann", "app").add(1);
        assert_eq!(figures(&meter.take()), [("", 3, 0), ("app", 1, 0)]);
        assert!(meter.rows().is_empty());
    }

    #[test]
    fn totals_outlast_periods_and_keep_the_side_in_a_full_table() {
        let meter = meter();
        let far = key(1, Activity::Reads, Side::OtherRack);
        let held = meter.tally(far, "orders");
        held.add(5);
        meter.take();
        held.add(2);
        (0..3 * TOPIC_ROWS_MAX).for_each(|user| meter.tally(Use { user: &user.to_string(), ..far }, "orders").add(1));
        reads(&meter, 1, "ann", "app").add(4);
        let expected = [(Side::Unknown, 4), (Side::OtherRack, 7 + 3 * TOPIC_ROWS_MAX as u64)];
        assert_eq!(meter.totals(), expected.map(|(side, bytes)| ((Activity::Reads, side, ""), bytes)).into());
    }

    #[test]
    fn long_id_is_cut_between_characters() {
        let meter = meter();
        reads(&meter, 1, "ann", &"€".repeat(1000)).add(1);
        assert_eq!(meter.rows()[0].client_id, "€".repeat(42));
    }
}
