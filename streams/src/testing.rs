//! Tests of apps, without a broker and with time by hand.

mod world;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::engine::OwnedRecord;
use crate::error::{Error, Result};
use crate::key::{self, Key};
use crate::plan::Plan;
use crate::timestamp::{Timestamp, millis};
use crate::topic::Topic;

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

impl Test {
    pub(crate) fn new(plan: Plan, partitions: i32) -> Self {
        assert!(partitions > 0, "a topic has at least one partition, not {partitions}");
        let world = World::new(plan, partitions).unwrap_or_else(|error| panic!("{error}"));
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
        let mut bytes = Vec::new();
        (topic.codec.encode)(&value, &mut bytes).unwrap_or_else(|error| panic!("cannot encode the value: {error}"));
        self.send_bytes(topic.name(), partition, time, encoded(&key).as_deref(), Some(&bytes));
    }

    /// As [`send`](Self::send), with a tombstone.
    ///
    /// # Panics
    /// If the app does not read the topic.
    #[track_caller]
    pub fn delete<K: Key, V>(&mut self, topic: Topic<K, V>, time: Timestamp, key: K) {
        let key = encoded(&key);
        self.send_bytes(topic.name(), self.world.partition_for(key.as_deref()), time, key.as_deref(), None);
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
        assert!(self.world.reads(topic, partition), "the app does not read partition {partition} of `{topic}`");
        let (key, value) = (key.map(<[u8]>::to_vec), value.map(<[u8]>::to_vec));
        self.act(|world| {
            world.settle()?;
            world.now = world.now.max(time.0.min(i64::MAX / 4));
            world.append(topic, partition, OwnedRecord { timestamp: time.0, key, value, ..OwnedRecord::default() })?;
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
        let decode = |record: OwnedRecord| {
            let value = record.value.map(|bytes| topic.codec.of_record(&bytes)).transpose()?;
            Ok((key::of_record(record.key.as_deref())?, value))
        };
        let decoded: Result<_, String> = self.unread(topic.name()).into_iter().map(decode).collect();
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
        self.world.get(store, key).unwrap_or_else(|error| panic!("{error}"))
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

impl Drop for Test {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.settle();
        }
    }
}

fn encoded<K: Key>(key: &K) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    key.encode(&mut bytes);
    (!key::is_absent::<K>()).then_some(bytes)
}
