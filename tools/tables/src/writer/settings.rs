//! The settings of a writer.

use std::time::Duration;

use flowstone_tables::{Expiry, Period};

use super::memory::Memory;
use crate::schema_choice::SchemaChoice;

/// A merge holds its result, which has up to four times the size of a commit, one of its inputs, and buffers.
const COMMITS_IN_MEMORY: usize = 8;
/// Number of snapshots that stay if the catalog does the upkeep. It may keep them for days, or expire none. With up to
/// 3 KB for each, the metadata stays below Glue's limit of 20 MB.
const SNAPSHOTS_WITHOUT_UPKEEP: usize = 5000;

/// The settings of a writer. All writers of a table should have the same.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Settings {
    /// The topic to read.
    pub topic: String,
    /// Name of the table.
    pub table: String,
    /// Whether to end once the table has the records that the topic had at the start.
    pub is_once: bool,
    /// How long an outage may last; `None` is no limit.
    pub patience: Option<Duration>,
    /// Longest time between reading a record and the first attempt to commit it.
    pub commit_interval: Duration,
    /// Size of the Parquet in memory at which it is committed earlier. A merge makes up to four times as much.
    pub commit_bytes: usize,
    /// Which schema a value is read with.
    pub schema: SchemaChoice,
    /// Whether a bad record stops the writer, instead of becoming a row.
    pub stops_at_bad: bool,
    /// Whether a record is bad if the writer may not read its schema. Otherwise the writer waits for the permission.
    pub is_denied_bad: bool,
    /// Whether the table is created if it does not exist.
    pub may_create: bool,
    /// How a new table is partitioned.
    pub partition_by: Option<Period>,
    /// With a limit, the writer reads only when a commit is due, and only with a share of this memory.
    pub memory: Memory,
    /// Whether files are merged, snapshots expire by age, and unused files are deleted.
    pub has_upkeep: bool,
    /// Age after which files are dropped, by their newest row.
    pub keep: Option<Duration>,
    /// Time for which a replaced snapshot stays.
    pub keep_snapshots: Duration,
}

impl Settings {
    /// Returns the defaults.
    pub fn new(topic: String, table: String) -> Self {
        Self {
            topic,
            table,
            is_once: false,
            patience: None,
            commit_interval: Duration::from_secs(60),
            commit_bytes: 32 << 20,
            schema: SchemaChoice::Named,
            stops_at_bad: false,
            is_denied_bad: false,
            may_create: true,
            partition_by: None,
            memory: Memory::default(),
            has_upkeep: true,
            keep: None,
            keep_snapshots: Duration::from_secs(3600),
        }
    }

    /// Gives all writers with these settings one limit for their memory. Lowers [`Self::commit_bytes`] until a merge fits.
    pub fn limit_memory(&mut self, bytes: usize) {
        self.memory = Memory::limited(bytes);
        self.commit_bytes = self.commit_bytes.min(bytes / COMMITS_IN_MEMORY);
    }

    pub(super) fn expiry(&self) -> Expiry {
        if self.has_upkeep { Expiry::After(self.keep_snapshots) } else { Expiry::Beyond(SNAPSHOTS_WITHOUT_UPKEEP) }
    }
}
