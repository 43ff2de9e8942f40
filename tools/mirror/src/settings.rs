//! What a copier copies, and its intervals and limits.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::Timestamp;

/// Selects topics by their names at the source.
pub type Selection = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// What a copier copies.
#[derive(Clone)]
pub struct Job {
    /// Name of the mirror.
    pub name: String,
    /// Text that precedes the names of topics and groups at the destination.
    pub prefix: String,
    /// The topics to copy.
    pub wants_topic: Selection,
    /// Whether the offsets of any groups are copied.
    pub has_groups: bool,
    /// Whether the schemas of the source's registry are imported.
    pub has_registry: bool,
    /// Whether the topics also get the settings that a copier carries only on request.
    pub everything: bool,
    /// Settings of the mirror topics that do not follow the source.
    pub topic_settings: BTreeMap<String, String>,
    /// Limit on the bytes that are fetched.
    pub bytes_per_second: Option<u64>,
    /// Where a new mirror begins.
    pub start: Start,
}

/// The first records that a new mirror gets. Later topics and partitions are copied whole.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// All that the source has.
    #[default]
    Earliest,
    /// Those that the source gets from now on.
    End,
    /// In each partition, the first with this timestamp or a later one.
    Time(Timestamp),
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Job").field("name", &self.name).field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

impl Job {
    /// Returns the name that a topic or group of the source has at the destination.
    pub fn name_at_destination(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }
}

/// How long a copier runs.
#[derive(Clone)]
pub enum Mode {
    /// It copies until it is dropped.
    Run,
    /// It finds out what it would copy, and changes nothing.
    DryRun,
    /// It copies until the selected topics are complete and unchanged, and then promotes them.
    Promote(Selection),
    /// It copies only the selected topics, until they have caught up, and removes the keys whose deletion they have
    /// missed.
    Repair(Selection),
    /// It finds the keys that [`Mode::Repair`] would remove, and changes nothing.
    DryRepair(Selection),
    /// It finds out whether the source has another history than the one that was copied, and changes nothing.
    Judge,
}

impl Mode {
    /// Returns the topics of a repair, or of its dry run.
    pub(crate) fn repaired(&self) -> Option<&Selection> {
        if let Self::Repair(selection) | Self::DryRepair(selection) = self { Some(selection) } else { None }
    }

    pub(crate) fn is_dry(&self) -> bool {
        matches!(self, Self::DryRun | Self::DryRepair(_) | Self::Judge)
    }
}

impl fmt::Debug for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Run => "Run",
            Self::DryRun => "DryRun",
            Self::Promote(_) => "Promote",
            Self::Repair(_) => "Repair",
            Self::DryRepair(_) => "DryRepair",
            Self::Judge => "Judge",
        })
    }
}

/// Intervals and limits of a copier.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Longest time between two calls of [`Copier::poll`](crate::Copier::poll), and the first wait after a failure.
    pub tick: Duration,
    /// Longest wait after a failure.
    pub backoff_max: Duration,
    /// Interval at which the copier looks for new topics, partitions and settings.
    pub follow_interval: Duration,
    /// Interval of the rounds that copy the groups' offsets, and of the reports. A promotion takes a fifth of it.
    pub round_interval: Duration,
    /// Time for which a partition's end must stand still after another copier has moved it.
    pub rival_pause: Duration,
    /// Time for which the source holds a fetch that finds no records.
    pub fetch_wait: Duration,
    /// Time for which the source must be unchanged before a promotion.
    pub quiet_time: Duration,
    /// Time after which a promotion gives up on a source that still changes.
    pub promote_patience: Duration,
    /// A partition is not fetched while more of its bytes are unanswered. Also the largest size of a fetch.
    pub partition_bytes_max: usize,
    /// Limit on the bytes that are unanswered or being fetched. Only the fetches that wait for new records, and single
    /// batches above a fetch's size, come on top of it.
    pub total_bytes_max: usize,
    /// Size of a fetch from a source that answers quickly.
    pub fetch_bytes: usize,
    /// Size of an append, unless one batch is larger. It shrinks after appends have timed out.
    pub append_bytes: usize,
    /// Memory for one comparison of keys. With more keys, both logs are read several times.
    pub key_bytes_max: usize,
    /// Size of the mirror's last records that are compared with the source after each connect. It shrinks while
    /// connections fail during the comparison.
    pub seam_bytes: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            tick: Duration::from_millis(50),
            backoff_max: Duration::from_secs(5),
            follow_interval: Duration::from_secs(10),
            round_interval: Duration::from_secs(5),
            rival_pause: Duration::from_secs(10),
            fetch_wait: Duration::from_millis(500),
            quiet_time: Duration::from_secs(5),
            promote_patience: Duration::from_secs(10),
            partition_bytes_max: 8 << 20,
            total_bytes_max: 64 << 20,
            fetch_bytes: 1 << 20,
            append_bytes: 256 << 10,
            key_bytes_max: 256 << 20,
            seam_bytes: 32 << 10,
        }
    }
}

impl Settings {
    /// Returns the settings of a copier in a broker's process, which may have little memory.
    pub fn inside_broker() -> Self {
        Self { total_bytes_max: 4 << 20, key_bytes_max: 16 << 20, ..Self::default() }
    }

    /// Returns the first and the longest wait after a failure.
    pub(crate) fn delays(&self) -> RangeInclusive<Duration> {
        self.tick..=self.backoff_max
    }
}
