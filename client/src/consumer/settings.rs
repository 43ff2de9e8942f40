//! Settings of a consumer: which partitions it reads, where it starts and ends, and how much it prefetches.

use std::sync::Arc;
use std::time::SystemTime;

use flowstone_protocol::pb;

use crate::cluster::Cluster;
use crate::connection::CREDIT_BYTES_MAX;
use crate::error::{Error, ErrorCode, Result};
use crate::record::unix_millis;

/// The offset at which a consumer starts to read a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum StartAt {
    /// Starts at the first readable record.
    #[default]
    Earliest,
    /// Starts after the last record that the partition has when the consumer is built.
    Latest,
    /// Starts at this offset.
    Offset(i64),
    /// Starts at the first record whose timestamp, in milliseconds since 1970, is at least this value.
    Timestamp(i64),
    /// Starts this many records before the end of each partition.
    FromEnd(u64),
}

impl StartAt {
    /// Returns the option to start at the first record whose timestamp is at least this time.
    pub fn time(at: SystemTime) -> Self {
        Self::Timestamp(unix_millis(at))
    }
}

/// The offset at which a consumer stops reading a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum StopAt {
    /// Never stops: the consumer continues with new records.
    #[default]
    Never,
    /// Stops at the partition's end offset as of the time the consumer is built.
    End,
    /// Stops before this offset.
    Offset(i64),
    /// Stops before the first record whose timestamp, in milliseconds since 1970, is at least this value. If there is
    /// no such record, stops at the partition's end offset as of the consumer's creation.
    Timestamp(i64),
}

/// What a consumer does if its position is outside the partition's log: the records there were deleted, or the position
/// is beyond the log's end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum OnOutOfRange {
    /// The consumer returns an `OFFSET_OUT_OF_RANGE` error that names the valid range. It reads no more from the
    /// partition until the application seeks.
    #[default]
    Error,
    /// The consumer resets its out-of-range position to the first readable record of the partition.
    Earliest,
    /// The consumer resets its out-of-range position to the end of the partition.
    Latest,
}

/// Isolation level: whether a consumer sees records of open and aborted transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Isolation {
    /// Returns all records, including those of open and aborted transactions.
    ReadUncommitted,
    /// Returns records of committed transactions, and records without a transaction. Reading waits at the first record
    /// of the oldest open transaction.
    #[default]
    ReadCommitted,
}

impl Isolation {
    pub(crate) const fn to_pb(self) -> pb::IsolationLevel {
        match self {
            Self::ReadUncommitted => pb::IsolationLevel::ReadUncommitted,
            Self::ReadCommitted => pb::IsolationLevel::ReadCommitted,
        }
    }
}

impl std::fmt::Display for Isolation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::ReadUncommitted => "read_uncommitted",
            Self::ReadCommitted => "read_committed",
        })
    }
}

impl std::str::FromStr for Isolation {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        match text {
            "read_uncommitted" => Ok(Self::ReadUncommitted),
            "read_committed" => Ok(Self::ReadCommitted),
            other => Err(Error::new(
                ErrorCode::InvalidRequest,
                format!("{other:?} is not an isolation level: use read_committed or read_uncommitted"),
            )),
        }
    }
}

/// Settings of a consumer; made by [`Client::consumer`](crate::Client::consumer).
#[derive(Clone, Debug)]
#[must_use = "nothing is read before build()"]
pub struct ConsumerBuilder {
    pub(super) cluster: Arc<Cluster>,
    pub(super) topics: Vec<String>,
    pub(super) partitions: Vec<(String, i32, Option<StartAt>)>,
    pub(super) start_at: StartAt,
    pub(super) stop_at: StopAt,
    pub(super) on_out_of_range: OnOutOfRange,
    pub(super) prefetch_bytes: usize,
    pub(super) decompressed_bytes_max: usize,
    pub(super) rack: Arc<str>,
    pub(super) leader_checks: bool,
    pub(crate) isolation: Isolation,
}

impl ConsumerBuilder {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        Self {
            rack: Arc::clone(&cluster.settings().rack),
            cluster,
            topics: Vec::new(),
            partitions: Vec::new(),
            start_at: StartAt::default(),
            stop_at: StopAt::default(),
            on_out_of_range: OnOutOfRange::default(),
            prefetch_bytes: 8 << 20,
            decompressed_bytes_max: 256 << 20,
            leader_checks: true,
            isolation: Isolation::default(),
        }
    }

    /// Adds all partitions of this topic. Partitions that are created later are added too, and read from their start.
    pub fn topic(mut self, topic: impl Into<String>) -> Self {
        self.topics.push(topic.into());
        self
    }

    /// Adds all partitions of these topics, as [`topic`](Self::topic) does.
    pub fn topics(mut self, topics: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.topics.extend(topics.into_iter().map(Into::into));
        self
    }

    /// Adds one partition to read, starting at the position set by [`start_at`](Self::start_at).
    pub fn partition(mut self, topic: impl Into<String>, partition: i32) -> Self {
        self.partitions.push((topic.into(), partition, None));
        self
    }

    /// Adds one partition to read, with its own start position.
    pub fn partition_at(mut self, topic: impl Into<String>, partition: i32, start_at: StartAt) -> Self {
        self.partitions.push((topic.into(), partition, Some(start_at)));
        self
    }

    /// Sets where reading starts; [`StartAt::Earliest`] by default.
    pub fn start_at(mut self, start_at: StartAt) -> Self {
        self.start_at = start_at;
        self
    }

    /// Sets where reading ends; [`StopAt::Never`] by default. The consumer ends when every partition has reached its
    /// end.
    pub fn stop_at(mut self, stop_at: StopAt) -> Self {
        self.stop_at = stop_at;
        self
    }

    /// Sets what to do when the consumer's offset is out of range; [`OnOutOfRange::Error`] by default.
    pub fn on_out_of_range(mut self, policy: OnOutOfRange) -> Self {
        self.on_out_of_range = policy;
        self
    }

    /// Sets how many bytes each broker may send ahead of what the program has read; 8 MiB by default, at most 32 MiB.
    /// The consumer holds at most this much per broker, plus the batch that is being read. If the program stops
    /// reading, the broker stops sending. A single record batch above the limit is still sent.
    pub fn prefetch_bytes(mut self, bytes: usize) -> Self {
        self.prefetch_bytes = bytes;
        self
    }

    /// Sets the largest decompressed size of one batch, up to 2 GiB; 256 MiB by default.
    pub fn decompressed_bytes_max(mut self, bytes: usize) -> Self {
        self.decompressed_bytes_max = bytes;
        self
    }

    /// Sets the rack in which this program runs. Partitions are then read from a replica in the same rack, up to the
    /// offset that this replica knows to be committed. Without such a replica, or without a rack, partitions are read
    /// from the leader. A follower delivers the same records as the leader, only a little later.
    pub fn rack(mut self, rack: impl AsRef<str>) -> Self {
        self.rack = Arc::from(rack.as_ref());
        self
    }

    /// Sets whether a consumer with a [`rack`](Self::rack) has the leader check its positions; on by default. A follower
    /// alone does not report `LOG_DIVERGED`, or a position beyond the log's end, and it may be far behind.
    ///
    /// With the checks, a partition's first answer comes from the leader, also after a seek, an election or a failure.
    /// So up to the [prefetch](Self::prefetch_bytes) may cross racks each time. A follower that lags, or sends nothing
    /// for five seconds, is left for a while.
    pub fn leader_checks(mut self, leader_checks: bool) -> Self {
        self.leader_checks = leader_checks;
        self
    }

    pub(super) fn checks_followers(&self) -> bool {
        self.leader_checks && !self.rack.is_empty()
    }

    /// Sets the transaction isolation level; [`Isolation::ReadCommitted`] by default.
    pub fn isolation(mut self, isolation: Isolation) -> Self {
        self.isolation = isolation;
        self
    }

    /// Checks that `prefetch_bytes` and `decompressed_bytes_max` are within their allowed ranges.
    pub(super) fn check(&self) -> Result<()> {
        let invalid = |message: &str| Err(Error::new(ErrorCode::InvalidRequest, message));
        if !(1..=CREDIT_BYTES_MAX).contains(&self.prefetch_bytes) {
            return invalid("prefetch_bytes must be 1 byte to 32 MiB");
        }
        if !(1..=i32::MAX as usize).contains(&self.decompressed_bytes_max) {
            return invalid("decompressed_bytes_max must be 1 byte to 2 GiB");
        }
        Ok(())
    }
}
