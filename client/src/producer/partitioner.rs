//! Chooses the partition of a record.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use crate::placement::KeyPartitioner;
use crate::record::Record;

/// Chooses the partition of records that do not set one. The default places keys by the topic's setting
/// `flowstone.key.partitioner`. Records without a key stick to one partition for a batch, then move to another.
#[derive(Clone, Default)]
pub struct Partitioner(Choice);

#[derive(Clone, Default)]
enum Choice {
    #[default]
    OfTopic,
    Murmur2,
    Sticky,
    RoundRobin,
    Custom(Arc<Custom>),
}

type Custom = dyn Fn(&Record<'_>, i32) -> i32 + Send + Sync;

impl Partitioner {
    /// Returns a partitioner that places keys as Kafka's Java client does, whatever the topic's setting is. It treats
    /// records without a key as the default one does.
    pub fn murmur2() -> Self {
        Self(Choice::Murmur2)
    }

    /// Returns a partitioner that ignores keys. It fills the batch of one partition, then the batch of another
    /// partition.
    pub fn sticky() -> Self {
        Self(Choice::Sticky)
    }

    /// Returns a partitioner that ignores keys and sends each record to the next partition. Batches are smaller than
    /// with [`Partitioner::sticky`].
    pub fn round_robin() -> Self {
        Self(Choice::RoundRobin)
    }

    /// Returns a partitioner that calls `choose` with the record and the number of partitions. If the result is not a
    /// partition of the topic, the record fails with `UNKNOWN_PARTITION`.
    pub fn custom(choose: impl Fn(&Record<'_>, i32) -> i32 + Send + Sync + 'static) -> Self {
        Self(Choice::Custom(Arc::new(choose)))
    }

    /// Returns the partition to which [`murmur2`](Self::murmur2) sends a key. For a topic with any partitioner, see
    /// [`Keys::partition`](crate::Keys::partition).
    ///
    /// # Panics
    /// If `partitions` is not positive.
    #[inline]
    pub fn partition_for_key(key: &[u8], partitions: i32) -> i32 {
        KeyPartitioner::Murmur2.partition(key, partitions)
    }

    /// Returns whether this is the default, which follows the topic's setting.
    pub(crate) fn is_of_topic(&self) -> bool {
        matches!(self.0, Choice::OfTopic)
    }

    /// Returns the partition for a record. `partitions` is the topic's number of partitions, at least 1, and
    /// `of_topic` its partitioner.
    #[inline]
    pub(crate) fn choose(
        &self,
        record: &Record<'_>,
        partitions: i32,
        of_topic: KeyPartitioner,
        sticky: &StickyPartition,
    ) -> i32 {
        let by_key = |partitioner: KeyPartitioner| match record.key_bytes() {
            Some(key) => partitioner.partition(key, partitions),
            None => sticky.current(partitions),
        };
        match &self.0 {
            Choice::OfTopic => by_key(of_topic),
            Choice::Murmur2 => by_key(KeyPartitioner::Murmur2),
            Choice::Sticky => sticky.current(partitions),
            Choice::RoundRobin => sticky.next(partitions),
            Choice::Custom(choose) => choose(record, partitions),
        }
    }

    /// Returns whether records like this one fill one batch after the other, and not those of all partitions at once.
    pub(crate) fn fills_one_batch(&self, record: &Record<'_>, partitions: i32) -> bool {
        let sticks = match &self.0 {
            Choice::OfTopic | Choice::Murmur2 => record.key_bytes().is_none(),
            Choice::Sticky => true,
            Choice::RoundRobin | Choice::Custom(_) => false,
        };
        partitions == 1 || (sticks && record.partition.is_none())
    }
}

impl fmt::Debug for Partitioner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            Choice::OfTopic => "the topic's",
            Choice::Murmur2 => "murmur2",
            Choice::Sticky => "sticky",
            Choice::RoundRobin => "round robin",
            Choice::Custom(_) => "custom",
        })
    }
}

/// The partition of a topic that currently receives records without a key.
#[derive(Debug)]
pub(crate) struct StickyPartition(AtomicI32);

impl StickyPartition {
    pub(crate) fn starting_at(partition: i32) -> Self {
        Self(AtomicI32::new(partition.max(0)))
    }

    #[inline]
    fn current(&self, partitions: i32) -> i32 {
        let current = self.0.load(Ordering::Relaxed);
        // Most records need no division, which is slow.
        if current < partitions { current } else { current % partitions }
    }

    fn next(&self, partitions: i32) -> i32 {
        // The counter overflows from `i32::MAX` to negative numbers, but the remainder must not be negative.
        self.0.fetch_add(1, Ordering::Relaxed).rem_euclid(partitions)
    }

    /// Redirects records without a key from the partition `from` to the next partition that has a leader. The producer
    /// calls this when it closes a batch for `from`. Does nothing if another thread has already redirected the records.
    pub(crate) fn move_on(&self, from: i32, leaders: &[Option<i32>]) {
        let partitions = i32::try_from(leaders.len()).unwrap_or(i32::MAX);
        let now = self.0.load(Ordering::Relaxed);
        if partitions < 2 || now.rem_euclid(partitions) != from {
            return;
        }
        let with_leader = |partition: &i32| leaders[*partition as usize].is_some();
        let next = (1..partitions).map(|step| (from + step) % partitions).find(with_leader);
        // If this fails, another thread has already switched to another partition.
        let _ = self.0.compare_exchange(now, next.unwrap_or(from), Ordering::Relaxed, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn murmur2_partitions_match_kafka() {
        // From the test vectors of Kafka's Utils class: murmur2 of these keys, made positive, modulo the partitions.
        let rows: [(&[u8], i32); 6] = [
            (b"21", -973_932_308),
            (b"foobar", -790_332_482),
            (b"a-little-bit-long-string", -985_981_536),
            (b"a-little-bit-longer-string", -1_486_304_829),
            (b"lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58_897_971),
            (b"abc", 479_470_107),
        ];
        let sticky = StickyPartition::starting_at(0);
        for (key, hash) in rows {
            for partitions in [1, 7, 12, 1000] {
                let expected = (hash & i32::MAX) % partitions;
                let record = Record::to("t").key(key);
                assert_eq!(
                    Partitioner::murmur2().choose(&record, partitions, KeyPartitioner::Crc32, &sticky),
                    expected,
                    "{key:?}"
                );
            }
        }
    }

    #[test]
    fn records_without_key_stay_in_partition_until_batch_closes() {
        let sticky = StickyPartition::starting_at(2);
        let record = Record::to("t").value("v");
        let choose = || Partitioner::murmur2().choose(&record, 4, KeyPartitioner::Crc32, &sticky);
        assert_eq!([choose(), choose(), choose()], [2, 2, 2]);
        sticky.move_on(2, &[Some(1), None, Some(1), None]);
        assert_eq!(choose(), 0, "3 has no leader");
        sticky.move_on(2, &[Some(1); 4]);
        assert_eq!(choose(), 0, "a batch of another partition moves nothing");
        sticky.move_on(0, &[Some(1), None, None, None]);
        assert_eq!(choose(), 0, "nowhere to go");
    }

    #[test]
    fn round_robin_counter_overflow_gives_valid_partition() {
        let sticky = StickyPartition::starting_at(i32::MAX);
        let record = Record::to("t").key("k");
        let chosen: Vec<i32> =
            (0..4).map(|_| Partitioner::round_robin().choose(&record, 3, KeyPartitioner::Crc32, &sticky)).collect();
        assert!(chosen.iter().all(|partition| (0..3).contains(partition)), "{chosen:?}");
    }

    #[test]
    fn custom_partitioner_gets_record_and_partition_count() {
        let sticky = StickyPartition::starting_at(0);
        let by_length = Partitioner::custom(|record, partitions| {
            record.value_bytes().map_or(0, |value| value.len() as i32) % partitions
        });
        assert_eq!(by_length.choose(&Record::to("t").value("abcd"), 3, KeyPartitioner::Crc32, &sticky), 1);
    }
}
