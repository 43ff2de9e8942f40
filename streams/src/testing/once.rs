//! Tests of apps that read up to an end.

use std::marker::PhantomData;

use super::world::World;
use crate::engine::{Code, OwnedRecord};
use crate::error::Result;
use crate::plan::Plan;
use crate::timestamp::Timestamp;

/// [`App::read_once`](crate::App::read_once) on topics in memory; made by [`App::test_once`](crate::App::test_once).
pub struct TestOnce<K, V> {
    world: World,
    results: PhantomData<fn() -> (K, V)>,
}

impl<K: 'static, V: 'static> TestOnce<K, V> {
    #[track_caller]
    pub(crate) fn new(plan: Plan, code: Code, partitions: i32) -> Self {
        assert!(partitions > 0, "a topic has at least one partition, not {partitions}");
        #[cfg(feature = "registry")]
        super::schemas::fix_all(&plan);
        let world = World::new(plan, code, partitions).unwrap_or_else(|error| panic!("{error}"));
        Self { world, results: PhantomData }
    }

    /// Writes a record. Nothing is processed before the [end](Self::end).
    ///
    /// # Panics
    /// If the app does not read the topic, or there is no such partition.
    #[track_caller]
    pub fn send(&mut self, topic: &str, partition: i32, time: Timestamp, key: Option<&[u8]>, value: Option<&[u8]>) {
        assert!(self.world.reads(topic, partition), "the app does not read partition {partition} of `{topic}`");
        let (key, value) = (key.map(<[u8]>::to_vec), value.map(<[u8]>::to_vec));
        let record = OwnedRecord { timestamp: time.0, key, value, ..OwnedRecord::default() };
        self.world.append(topic, partition, record).expect("only `everywhere` refuses a record at once");
    }

    /// Processes all records, and returns the results.
    ///
    /// # Errors
    /// The error with which the app has stopped.
    pub fn end(mut self) -> Result<Vec<(K, V)>> {
        self.world.end_sources();
        self.world.settle()?;
        let commits = std::mem::take(&mut self.world.results).into_iter();
        let results = commits.flat_map(|it| *it.downcast::<Vec<(K, Option<V>)>>().expect("the app's kind of results"));
        Ok(results.map(|(key, value)| (key, value.expect("no result is withdrawn before the end"))).collect())
    }
}
