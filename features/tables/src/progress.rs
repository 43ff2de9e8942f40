//! What a table has of its topic. Each commit stores this as JSON, in its snapshot's summary and in a property.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The next offset to read of a partition, and the leader epoch of the record before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Position {
    /// The next offset to read.
    pub offset: i64,
    /// -1 if unknown.
    pub epoch: i32,
}

/// A move of a position by a person. Forward it leaves a gap. After a move back, offsets may have two rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Jump {
    /// The partition.
    pub partition: i32,
    /// The position before the move.
    pub from: i64,
    /// The position after it.
    pub to: i64,
    /// Time of the move.
    pub at_ms: i64,
}

/// The last of a partition's erasures that the table has repeated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct ErasedTo {
    /// Number of the partition's recoveries. Each begins another series of indexes.
    pub history: u64,
    /// The erasure's Raft index.
    pub index: u64,
    /// When the newest of the repeated erasures began.
    pub at_ms: i64,
}

/// What a table has of its topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Progress {
    /// Name of the topic.
    pub topic: String,
    /// Id of the topic.
    pub topic_id: String,
    /// Sequence number of the snapshot that stored this; 0 for a new table.
    pub sequence: i64,
    /// Position of each partition. One that the topic has gained is missing until it has a record.
    pub positions: BTreeMap<i32, Position>,
    /// Number of the topic's partitions when the table was created.
    pub first_partitions: usize,
    /// Number of bad records that were ever added.
    pub bad_records: u64,
    /// All moves of positions, the oldest first.
    pub jumps: Vec<Jump>,
    /// Rows with an earlier time may have been dropped for their age.
    pub dropped_before_ms: Option<i64>,
    /// For a partition: below this offset, compaction may have removed tombstones before the table read them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub missed_deletions: BTreeMap<i32, i64>,
    /// For a partition that is still copied for the first time: below this offset, compaction had removed tombstones
    /// before that copy began. It had then removed their keys' records too, so the table has missed nothing there.
    /// `table resume` also sets it, to the end of the missed deletions that a person has accepted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub clean_to: BTreeMap<i32, i64>,
    /// For a partition that has erased keys: how far the table has done the same.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub erased_to: BTreeMap<i32, ErasedTo>,
}

impl Position {
    /// Returns a position whose epoch is unknown.
    pub fn at(offset: i64) -> Self {
        Self { offset, epoch: -1 }
    }
}

impl Progress {
    /// Returns the progress of a new table that begins at these offsets, one for each partition.
    pub fn new(topic: String, topic_id: String, starts: &[i64]) -> Self {
        let positions = (0..).zip(starts.iter().copied().map(Position::at)).collect();
        Self { topic, topic_id, positions, first_partitions: starts.len(), ..Self::default() }
    }

    /// Returns where reading a partition continues.
    pub fn position(&self, partition: i32) -> Position {
        self.positions.get(&partition).copied().unwrap_or(Position::at(0))
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("numbers can be keys")
    }
}
