//! The settings of a writer.

use std::time::Duration;

use flowstone_tables::Expiry;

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
    /// Whether files are merged, snapshots expire, and unused files are deleted.
    pub has_upkeep: bool,
    /// Age after which files are dropped, by their newest row.
    pub keep: Option<Duration>,
    /// Time for which a replaced snapshot stays.
    pub keep_snapshots: Duration,
}

/// Which schema a value is read with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SchemaChoice {
    /// The one that it names, if any.
    Named,
    /// The one that it names, or else the newest JSON Schema of the subject `TOPIC-value`.
    Latest,
    /// None, whatever its first bytes are.
    Ignored,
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
            has_upkeep: true,
            keep: None,
            keep_snapshots: Duration::from_secs(3600),
        }
    }

    pub(super) fn expiry(&self) -> Expiry {
        if self.has_upkeep { Expiry::After(self.keep_snapshots) } else { Expiry::Nothing }
    }
}
