//! Tests of apps, without a broker and with time by hand.

mod once;
#[cfg(feature = "registry")]
mod schemas;
mod world;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::engine::{CORRECTION, Code, ERASED, OwnedRecord};
use crate::error::{Error, Result};
use crate::key::{self, Key};
use crate::plan::Plan;
use crate::query::{Keys, Page, Queried};
use crate::timestamp::{Timestamp, millis};
use crate::topic::Topic;
use crate::windowed::Windowed;

pub use once::TestOnce;
use world::World;

/// An app that runs on topics in memory; made by [`App::test`](crate::App::test). It runs the same steps, shuffles and
/// changelogs as a process does. Sinks do not run: read their topics.
///
/// The clock starts at 0, and follows the times of the records that are sent.
///
/// If the app fails, [`failure`](Self::failure) returns the error. A test that does not ask for it panics with it.
pub struct Test {
    world: World,
    /// How many records of each topic have been read.
    read: BTreeMap<String, usize>,
    failure: Option<Error>,
    has_stopped: bool,
}

/// A record that has gone to the [dead letters](crate::App::dead_letters).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// The record's key, as it was.
    pub key: Option<Vec<u8>>,
    /// The record's value, as it was.
    pub value: Option<Vec<u8>>,
    /// The headers, such as `flowstone.error` and `flowstone.offset`.
    pub headers: BTreeMap<String, String>,
}

/// A whole record of a topic; see [`Test::read_records`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TestRecord<K, V> {
    /// The record's key.
    pub key: K,
    /// `None` for a tombstone.
    pub value: Option<V>,
    /// The record's timestamp.
    pub time: Timestamp,
    /// Names and values, in their order, without `flowstone.correction`. A null value is empty here.
    pub headers: Vec<(String, Vec<u8>)>,
    /// The value that this record [corrects](crate::RecordInfo::is_correction) or withdraws.
    pub earlier: Option<V>,
}

impl Test {
    pub(crate) fn new(plan: Plan, code: Code, partitions: i32) -> Self {
        assert!(partitions > 0, "a topic has at least one partition, not {partitions}");
        #[cfg(feature = "registry")]
        schemas::fix_all(&plan);
        let world = World::new(plan, code, partitions).unwrap_or_else(|error| panic!("{error}"));
        Self { world, read: BTreeMap::new(), failure: None, has_stopped: false }
    }

    fn act(&mut self, act: impl FnOnce(&mut World) -> Result<()>) {
        if !self.has_stopped {
            self.failure = act(&mut self.world).err();
            self.has_stopped = self.failure.is_some();
        }
    }

    /// Commits everything, and panics if the app has failed and the test has not asked why.
    #[track_caller]
    fn settle(&mut self) {
        if let Some(error) = self.failure() {
            panic!("the app has stopped: {error}");
        }
    }

    /// Commits all earlier records. Then writes one to the partition of its key, and processes it, but does not commit it
    /// yet. Records with the key `()` go to partition 0.
    ///
    /// # Panics
    /// If the value cannot be encoded, or the app does not read the topic.
    #[track_caller]
    pub fn send<K: Key, V>(&mut self, topic: Topic<K, V>, time: Timestamp, key: K, value: V) {
        let partition = self.world.partition_for(encoded(&key).as_deref());
        self.send_to(topic, partition, time, key, value);
    }

    /// As [`send`](Self::send), to a chosen partition.
    ///
    /// # Panics
    /// As [`send`](Self::send), and if there is no such partition.
    #[track_caller]
    pub fn send_to<K: Key, V>(&mut self, topic: Topic<K, V>, partition: i32, time: Timestamp, key: K, value: V) {
        self.send_plain(&topic, partition, record_of(&topic, time, &key, &value));
    }

    /// As [`send`](Self::send), with headers.
    ///
    /// # Panics
    /// As [`send`](Self::send).
    #[track_caller]
    pub fn send_with_headers<K: Key, V>(
        &mut self,
        topic: Topic<K, V>,
        time: Timestamp,
        key: K,
        value: V,
        headers: &[(&str, &[u8])],
    ) {
        let headers = headers.iter().map(|(name, value)| (name.as_bytes().to_vec(), Some(value.to_vec()))).collect();
        let record = OwnedRecord { headers, ..record_of(&topic, time, &key, &value) };
        self.send_plain(&topic, self.world.partition_for(record.key.as_deref()), record);
    }

    /// As [`send`](Self::send), with a tombstone.
    ///
    /// # Panics
    /// If the app does not read the topic.
    #[track_caller]
    pub fn delete<K: Key, V>(&mut self, topic: Topic<K, V>, time: Timestamp, key: K) {
        let record = OwnedRecord { timestamp: time.0, key: encoded(&key), ..OwnedRecord::default() };
        self.send_plain(&topic, self.world.partition_for(record.key.as_deref()), record);
    }

    /// As [`delete`](Self::delete), with the tombstone of an [erasure](crate::RecordInfo::is_erasure). The key's earlier
    /// records stay in the test's topic.
    ///
    /// # Panics
    /// If the app does not read the topic.
    #[track_caller]
    pub fn erase<K: Key, V>(&mut self, topic: Topic<K, V>, time: Timestamp, key: K) {
        let headers = vec![(ERASED.to_vec(), Some(b"true".to_vec()))];
        let record = OwnedRecord { timestamp: time.0, key: encoded(&key), headers, ..OwnedRecord::default() };
        self.send_plain(&topic, self.world.partition_for(record.key.as_deref()), record);
    }

    /// As [`send_to`](Self::send_to), with any bytes.
    ///
    /// # Panics
    /// If the app does not read the topic, or there is no such partition.
    #[track_caller]
    pub fn send_bytes(
        &mut self,
        topic: &str,
        partition: i32,
        time: Timestamp,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
    ) {
        let (key, value) = (key.map(<[u8]>::to_vec), value.map(<[u8]>::to_vec));
        self.send_record(topic, partition, OwnedRecord { timestamp: time.0, key, value, ..OwnedRecord::default() });
    }

    /// Sends a record that has not got the topic's schemas yet.
    #[track_caller]
    fn send_plain<K: Key, V>(&mut self, topic: &Topic<K, V>, partition: i32, record: OwnedRecord) {
        #[cfg(feature = "registry")]
        let record = schemas::written(self.world.plan(), topic.name(), topic.schemas(), record);
        self.send_record(topic.name(), partition, record);
    }

    #[track_caller]
    fn send_record(&mut self, topic: &str, partition: i32, record: OwnedRecord) {
        assert!(self.world.reads(topic, partition), "the app does not read partition {partition} of `{topic}`");
        self.act(|world| {
            world.settle()?;
            world.now = world.now.max(record.timestamp.min(i64::MAX / 4));
            world.append(topic, partition, record)?;
            world.run().map(drop)
        });
    }

    /// Moves the clock on. Timers of the clock fire, and the times of [quiet](crate::App::quiet_after) partitions follow.
    pub fn advance(&mut self, time: Duration) {
        self.act(|world| {
            world.settle()?;
            world.now += millis(time);
            world.settle()
        });
    }

    /// Loses the process and its disk, with all that is not committed. The app restores its state, and goes on.
    pub fn crash(&mut self) {
        self.act(World::restart);
    }

    /// Commits everything, and returns the records that a topic has got since it was read last, without tombstones.
    ///
    /// # Panics
    /// If the app has failed, or a record cannot be decoded.
    #[track_caller]
    pub fn read<K: Key, V>(&mut self, topic: Topic<K, V>) -> Vec<(K, V)> {
        self.read_with_tombstones(topic).into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
    }

    /// As [`read`](Self::read). A tombstone's value is `None`.
    ///
    /// # Panics
    /// As [`read`](Self::read).
    #[track_caller]
    pub fn read_with_tombstones<K: Key, V>(&mut self, topic: Topic<K, V>) -> Vec<(K, Option<V>)> {
        self.read_records(topic).into_iter().map(|record| (record.key, record.value)).collect()
    }

    /// As [`read`](Self::read), with tombstones, timestamps, headers and corrected values.
    ///
    /// # Panics
    /// As [`read`](Self::read).
    #[track_caller]
    pub fn read_records<K: Key, V>(&mut self, topic: Topic<K, V>) -> Vec<TestRecord<K, V>> {
        let codec = topic.codec;
        let decoded = |bytes: Option<Vec<u8>>| bytes.map(|bytes| codec.of_record(&bytes)).transpose();
        let header = |(name, value): (Vec<u8>, Option<Vec<u8>>)| {
            (String::from_utf8_lossy(&name).into_owned(), value.unwrap_or_default())
        };
        let decode = |OwnedRecord { timestamp, key, value, mut headers, .. }| {
            let earlier = headers.extract_if(.., |(name, _)| name == CORRECTION).last().and_then(|(_, value)| value);
            Ok(TestRecord {
                key: key::of_record(key.as_deref())?,
                value: decoded(value)?,
                time: Timestamp(timestamp),
                headers: headers.into_iter().map(header).collect(),
                earlier: decoded(earlier)?,
            })
        };
        let records = self.unread(topic.name());
        #[cfg(feature = "registry")]
        let records = schemas::read(self.world.plan(), topic.name(), topic.schemas(), records);
        let decoded: Result<_, String> = records.into_iter().map(decode).collect();
        decoded.unwrap_or_else(|reason| panic!("cannot read a record of `{}`: {reason}", topic.name()))
    }

    /// Commits everything, and returns the dead letters since the last call.
    ///
    /// # Panics
    /// If the app has failed.
    #[track_caller]
    pub fn dead_letters(&mut self) -> Vec<DeadLetter> {
        let topic = self.world.plan().settings.dead_letters.clone().unwrap_or_default();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let letter = |OwnedRecord { key, value, headers, .. }| {
            let headers = headers.iter().map(|(name, value)| (text(name), text(value.as_deref().unwrap_or_default())));
            DeadLetter { key, value, headers: headers.collect() }
        };
        self.unread(&topic).into_iter().map(letter).collect()
    }

    #[track_caller]
    fn unread(&mut self, topic: &str) -> Vec<OwnedRecord> {
        self.settle();
        let records = self.world.records(topic);
        let from = self.read.insert(topic.to_owned(), records.len()).unwrap_or(0);
        records[from..].iter().map(|(_, record)| record.clone()).collect()
    }

    /// Commits everything, and returns a key's value, as [`Running::get`](crate::Running::get) does.
    ///
    /// # Panics
    /// If the app has failed, or has no such store with these types.
    #[track_caller]
    pub fn get<K: Key, V: 'static>(&mut self, store: &str, key: &K) -> Option<V> {
        self.settle();
        let (store, key) = (answer(Queried::of_values::<K>(&self.world.layout, store)), key::bytes_of(key));
        answer(store.value(&*self.world.local(&store, store.task_of(&key)), &key))
    }

    /// Commits everything, and returns a page of keys and values, as [`Running::range`](crate::Running::range) does.
    ///
    /// # Panics
    /// As [`get`](Self::get), and if the limit is not allowed.
    #[track_caller]
    pub fn range<K: Key, V: 'static>(&mut self, store: &str, keys: &Keys<K>) -> Page<K, V> {
        self.settle();
        let store = answer(Queried::of_values::<K>(&self.world.layout, store));
        let copies: Vec<_> = store.tasks().map(|task| self.world.local(&store, task)).collect();
        answer(store.range(&copies, keys))
    }

    /// Commits everything, and returns a key's open windows, as [`Running::windows`](crate::Running::windows) does.
    ///
    /// # Panics
    /// As [`get`](Self::get).
    #[track_caller]
    pub fn windows<K: Key, A: 'static>(&mut self, store: &str, key: &K) -> Vec<Windowed<A>> {
        self.find_windows(store, key, None)
    }

    /// As [`windows`](Self::windows), with what [`Running::windows_since`](crate::Running::windows_since) finds.
    ///
    /// # Panics
    /// As [`get`](Self::get).
    #[track_caller]
    pub fn windows_since<K: Key, A: 'static>(&mut self, store: &str, key: &K, time: Timestamp) -> Vec<Windowed<A>> {
        self.find_windows(store, key, Some(time.0))
    }

    #[track_caller]
    fn find_windows<K: Key, A: 'static>(&mut self, store: &str, key: &K, since: Option<i64>) -> Vec<Windowed<A>> {
        self.settle();
        let (store, key) = (answer(Queried::of_windows::<K>(&self.world.layout, store)), key::bytes_of(key));
        answer(store.windows(&self.world.local(&store, store.task_of(&key)), &key, since)).unwrap_or_default()
    }

    /// Commits everything, and returns how many records have come too late.
    ///
    /// # Panics
    /// If the app has failed.
    #[track_caller]
    pub fn late_records(&mut self) -> u64 {
        self.settle();
        self.world.late_records()
    }

    /// Commits everything, and returns the error that has stopped the app, once. What was committed before the error can
    /// still be read.
    pub fn failure(&mut self) -> Option<Error> {
        self.act(World::settle);
        self.failure.take()
    }
}

#[cfg(test)]
impl Test {
    pub(crate) fn upgrade(&mut self, app: crate::App) {
        self.settle();
        self.act(|world| world.upgrade(app.into_plan()?));
    }

    /// Returns the keys that have a value in a changelog.
    pub(crate) fn stored_keys(&self, topic: &str) -> Vec<Vec<u8>> {
        let newest: BTreeMap<_, _> = self.world.records(topic).iter().map(|(_, it)| (&it.key, &it.value)).collect();
        newest.into_iter().filter(|(_, value)| value.is_some()).filter_map(|(key, _)| key.clone()).collect()
    }
}

impl Drop for Test {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.settle();
        }
    }
}

#[track_caller]
fn answer<T>(result: Result<T>) -> T {
    match result {
        Ok(answer) => answer,
        Err(error) => panic!("{error}"),
    }
}

#[track_caller]
fn record_of<K: Key, V>(topic: &Topic<K, V>, time: Timestamp, key: &K, value: &V) -> OwnedRecord {
    let mut bytes = Vec::new();
    (topic.codec.encode)(value, &mut bytes).unwrap_or_else(|error| panic!("cannot encode the value: {error}"));
    OwnedRecord { timestamp: time.0, key: encoded(key), value: Some(bytes), ..OwnedRecord::default() }
}

fn encoded<K: Key>(key: &K) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    key.encode(&mut bytes);
    (!key::is_absent::<K>()).then_some(bytes)
}
