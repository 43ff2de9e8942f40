//! Chooses the partition of each record in the target, and says what that does to the keys.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use super::{PartitionChoice, counted, invalid, origin};
use crate::cluster::metadata::TopicInfo;
use crate::consumer::ConsumerRecord;
use crate::error::Result;

/// Why a record goes to its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rule {
    Original,
    Kept,
    ByKey,
    Keyless,
}

/// Records with their partitions in the target.
pub(super) struct Placed<'a> {
    /// The records of each partition, in the order in which they are sent.
    pub(super) by_partition: BTreeMap<i32, Vec<&'a ConsumerRecord>>,
    /// Number of records that go to another partition than the target's partitioner chooses for their key.
    pub(super) misplaced: usize,
    /// Number of keys that go to several partitions.
    split: usize,
    by_rule: BTreeMap<Rule, usize>,
    target: Arc<TopicInfo>,
}

impl<'a> Placed<'a> {
    pub(super) fn new(
        records: &'a [ConsumerRecord],
        source: &TopicInfo,
        target: &Arc<TopicInfo>,
        placement: PartitionChoice,
    ) -> Result<Self> {
        let count = target.partition_count();
        let is_alike = source.partition_count() == count && source.partitioner == target.partitioner;
        let (mut by_partition, mut by_rule) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
        let (mut misplaced, mut partition_of, mut split) = (0, HashMap::new(), HashSet::new());
        for record in records {
            let of_key = record.key_bytes().map(|key| target.partitioner.partition(key, count));
            let original = origin::of(record).filter(|(topic, _)| *topic == &*target.name && source.id != target.id);
            let original = original.and_then(|(_, partition)| partition).filter(|it| (0..count).contains(it));
            let (rule, partition) = match (placement, original, of_key) {
                (PartitionChoice::Auto, Some(partition), _) => (Rule::Original, partition),
                (PartitionChoice::Auto, ..) if is_alike => (Rule::Kept, record.partition),
                (PartitionChoice::Keep, ..) => (Rule::Kept, record.partition),
                (.., Some(partition)) => (Rule::ByKey, partition),
                (.., None) => (Rule::Keyless, record.partition % count),
            };
            if partition >= count {
                let name = &target.name;
                return Err(invalid(format!("topic {name} has no partition {partition}; choose the placement `key`")));
            }
            misplaced += usize::from(of_key.is_some_and(|of_key| of_key != partition));
            split.extend(record.key_bytes().filter(|key| *partition_of.entry(*key).or_insert(partition) != partition));
            *by_rule.entry(rule).or_default() += 1;
            by_partition.entry(partition).or_default().push(record);
        }
        Ok(Self { by_partition, misplaced, split: split.len(), by_rule, target: Arc::clone(target) })
    }

    /// Returns whether the target's partitioner has placed a record.
    pub(super) fn uses_keys(&self) -> bool {
        self.by_rule.contains_key(&Rule::ByKey)
    }

    /// Returns a checksum that differs if other records go to a partition, or if a topic was created again.
    pub(super) fn digest(&self, source: &TopicInfo) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&source.id);
        hasher.update(&self.target.id);
        for (partition, records) in &self.by_partition {
            for record in records {
                hasher.update(&partition.to_le_bytes());
                hasher.update(&record.partition.to_le_bytes());
                hasher.update(&record.offset.to_le_bytes());
            }
        }
        hasher.finalize()
    }

    pub(super) fn notes(&self) -> Vec<String> {
        let note = |(rule, records): (&Rule, &usize)| {
            let records = counted(*records, "record");
            match rule {
                Rule::Original => format!("{records} will return to the original partition, which the headers name"),
                Rule::Kept => format!("{records} will keep the number of the partition"),
                Rule::ByKey => format!("{records} will be placed by key, with {}", self.target.partitioner),
                Rule::Keyless => format!("{records} without a key will be placed by the number of the partition"),
            }
        };
        self.by_rule.iter().map(note).collect()
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let TopicInfo { name, partitioner, .. } = &*self.target;
        let mut warnings = Vec::new();
        if self.misplaced > 0 {
            let records = counted(self.misplaced, "record");
            warnings
                .push(format!("{records} will not be where {partitioner}, the partitioner of {name}, puts the key"));
        }
        if self.split > 0 {
            let keys = counted(self.split, "key");
            warnings.push(format!("the records of {keys} will be in several partitions, and have no order among them"));
        }
        warnings
    }
}
