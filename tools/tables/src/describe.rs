//! The figures of a table.

use std::collections::BTreeSet;

use flowstone_tables::{Jump, Period, Result, Table, Version};
use serde::Serialize;

use crate::data::columns_of;
use crate::sql::missed_deletions;
use crate::topic::Topic;

/// The figures of a table.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Description {
    /// The URL of its folder.
    pub location: String,
    /// The URL of its newest metadata.
    pub metadata: String,
    /// The topic that it is filled from.
    pub topic: String,
    /// The id of that topic.
    pub topic_id: String,
    /// `None` if another engine's delete files hide some.
    pub rows: Option<i64>,
    /// Number of bad records that were ever added.
    pub bad_records: u64,
    /// Number of data files in the current snapshot.
    pub files: usize,
    /// Their size.
    pub bytes: i64,
    /// Number of snapshots.
    pub snapshots: usize,
    /// Time of the current one.
    pub committed_at_ms: Option<i64>,
    /// The moves of positions by `resume`.
    pub jumps: Vec<Jump>,
    /// The period of `_time` by which new rows are partitioned, if they are.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partitioned_by: Option<Period>,
    /// For each partition in which the table may lack deletions, a sentence that says so.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The top-level columns.
    pub columns: Vec<Column>,
    /// The positions.
    pub partitions: Vec<Partition>,
}

/// A column of a table.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Column {
    /// Its name.
    pub name: String,
    /// Its type, in Iceberg's terms.
    #[serde(rename = "type")]
    pub kind: String,
}

/// How far a table has read a partition.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Partition {
    /// The partition.
    pub partition: i32,
    /// The next offset to read.
    pub position: i64,
    /// Offsets from there to the partition's end; `None` if that is unknown.
    pub lag: Option<i64>,
}

/// Describes `version`. Without the table's `topic`, the lag is unknown.
pub async fn describe(table: &Table, version: &Version, topic: Option<&Topic>) -> Result<Description> {
    let Version { metadata, progress, .. } = version;
    let contents = table.contents(version).await?;
    // The ends of another topic of the same name say nothing about the lag.
    let topic = topic.filter(|topic| topic.description.topic_id == progress.topic_id);
    let ends = topic.map_or(&[][..], |topic| &topic.offsets);
    let numbers: BTreeSet<i32> = progress.positions.keys().copied().chain(0..ends.len() as i32).collect();
    let partition = |partition| {
        let position = progress.position(partition).offset;
        let lag = ends.get(partition as usize).map(|end| end.high_watermark - position).filter(|lag| *lag >= 0);
        Partition { partition, position, lag }
    };
    Ok(Description {
        location: metadata.location.clone(),
        metadata: metadata.path.clone(),
        topic: progress.topic.clone(),
        topic_id: progress.topic_id.clone(),
        rows: (!contents.has_deletes).then(|| contents.files.iter().map(|file| file.rows).sum()),
        bad_records: progress.bad_records,
        files: contents.files.len(),
        bytes: contents.files.iter().map(|file| file.bytes).sum(),
        snapshots: metadata.snapshots.len(),
        committed_at_ms: metadata.current().map(|snapshot| snapshot.timestamp_ms),
        jumps: progress.jumps.clone(),
        partitioned_by: version.period().ok().flatten(),
        warnings: missed_deletions(progress),
        columns: columns_of(version)?.names_and_types().into_iter().map(|(name, kind)| Column { name, kind }).collect(),
        partitions: numbers.into_iter().map(partition).collect(),
    })
}
