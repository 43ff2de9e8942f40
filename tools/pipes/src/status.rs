//! What a runner tells about itself.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The state and the figures of a pipe. A figure that is unknown, or does not apply, is `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// Name of the pipe.
    pub name: String,
    /// What it reads, for people.
    pub from: String,
    /// What it writes, for people.
    pub to: String,
    /// What it is doing.
    pub state: State,
    /// Why it is retrying, or has failed.
    pub problem: Option<String>,
    /// The topics that it writes.
    pub topics: Vec<String>,
    /// Records passed on since the runner's start.
    pub records: u64,
    /// Bad records that were set aside since the runner's start.
    pub bad_records: u64,
    /// Records that a query has dropped since the runner's start, because they came later than `grace`.
    pub late_records: u64,
    /// Offsets of its topics that are not passed on yet.
    pub lag_offsets: Option<u64>,
    /// Bytes of PostgreSQL's WAL that are not passed on yet.
    pub lag_bytes: Option<u64>,
    /// Bytes of WAL that PostgreSQL keeps for the slot.
    pub held_bytes: Option<u64>,
    /// The progress while tables are copied.
    pub snapshot: Option<Snapshot>,
    /// Time of the runner's last report, in milliseconds since 1970. Only in a list.
    pub reported_ms: Option<i64>,
}

/// The progress of copying the rows that tables had before the pipe.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Snapshot {
    /// The table that is being copied.
    pub table: String,
    /// Number of tables that are complete.
    pub tables_done: u64,
    /// Number of all tables.
    pub tables: u64,
    /// Copied rows of all tables.
    pub rows: u64,
    /// PostgreSQL's estimate of the rows of all tables.
    pub rows_estimated: Option<u64>,
}

/// What a pipe is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// The runner checks and connects.
    #[default]
    Starting,
    /// Another runner has the pipe, and this one waits to take over.
    Standby,
    /// Tables are being copied.
    Snapshot,
    /// Records are passed on.
    Running,
    /// All or a part of the pipe is held up, and the runner keeps trying.
    Retrying,
    /// The runner was told to stop.
    Stopped,
    /// The runner has ended with an error.
    Failed,
    /// The runner has ceased to report, as after a kill.
    Gone,
    /// The runner's report cannot be read.
    #[serde(other)]
    Unknown,
}

impl State {
    /// Returns whether a runner was at work when it reported this.
    pub(crate) fn is_alive(self) -> bool {
        !matches!(self, Self::Stopped | Self::Failed | Self::Gone | Self::Unknown)
    }
}

impl Status {
    /// Forgets the figures that only a runner at work keeps current.
    pub(crate) fn forget_gauges(&mut self) {
        (self.lag_offsets, self.lag_bytes, self.held_bytes, self.snapshot) = (None, None, None, None);
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Starting => "starting",
            Self::Standby => "standby",
            Self::Snapshot => "snapshot",
            Self::Running => "running",
            Self::Retrying => "retrying",
            Self::Stopped => "stopped",
            Self::Failed => "failed",
            Self::Gone => "gone",
            Self::Unknown => "unknown",
        })
    }
}

impl fmt::Display for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, table {} of {}, ", self.table, (self.tables_done + 1).min(self.tables), self.tables)?;
        match self.rows_estimated {
            Some(estimate) if estimate > self.rows => write!(f, "{} %", self.rows * 100 / estimate),
            // An estimate that is passed says nothing about the rest.
            _ => write!(f, "{} rows", self.rows),
        }
    }
}
