//! What a [`Copier`](crate::Copier) asks of the two clusters, what they answer, and how its work ends.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_coordination::metadata::lineage::Lineage;
use flowstone_protocol::{Error, LeaderEpoch, Offset, PartitionId, Record, TopicPartition, pb};

use crate::differences::{Differences, Question};
use crate::source::{self, Bound, Broker, Cluster, EpochEnd, Fetched, Groups, Partition, Setting, SourceError};

/// Size at which a list of offsets or partitions continues in another request. A broker takes 1 MiB by default.
pub(crate) const REQUEST_BYTES: usize = 256 << 10;

/// Connects an answer with its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// Names a connection to a broker of the source. It has one request at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// What the owner of a copier has to do.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "nearly all effects are requests")]
pub enum Effect {
    /// Carry out the request, and give the copier exactly one answer. That of a lost request is an error.
    Ask(RequestId, Request),
    /// Close the connection. It has no request, and is not used again.
    Close(LinkId),
    /// Tell the operator.
    Note(Note),
}

/// A message for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// Something went as it should.
    Progress(String),
    /// Something hinders the copier, or records are missing.
    Problem(String),
}

/// A request to the source or the destination.
#[derive(Clone, Debug)]
pub enum Request {
    /// Lists the source's topics that the job wants. Gives [`Answer::Topics`].
    Topics {
        /// Whether the topics' settings are needed.
        with_settings: bool,
    },
    /// Reads the offsets of the wanted groups at the source. Gives [`Answer::Groups`].
    Groups {
        /// The source, as it was last listed.
        cluster: Arc<Cluster>,
        /// Whether a group fails while a transaction has offsets of it pending.
        stable: bool,
    },
    /// Looks up offsets at the source's leaders. Gives [`Answer::Offsets`].
    Offsets {
        /// The partitions, in the order of the answer.
        partitions: Vec<Partition>,
        /// The offset to look up.
        bound: Bound,
    },
    /// Opens the connection unless it is open, and asks where leader epochs end. Gives [`Answer::Checked`].
    Check {
        /// The connection.
        link: LinkId,
        /// The partitions' leader.
        broker: Broker,
        /// The partitions, each with its epoch or [`LeaderEpoch::NONE`].
        partitions: Vec<(Partition, LeaderEpoch)>,
    },
    /// Fetches committed records. It fails if the connection is not open. Gives [`Answer::Fetched`].
    Fetch {
        /// The connection.
        link: LinkId,
        /// The partitions, each with the first offset to fetch.
        partitions: Vec<(Partition, Offset)>,
        /// Limit of the whole answer. One partition may use all of it.
        bytes_max: usize,
        /// How long the source may wait for a record.
        wait: Duration,
    },
    /// Imports all schemas that the source's registry has by now. Gives [`Answer::Imported`].
    Schemas,
    /// Compares the two clusters, apart from their records, and changes nothing. Gives [`Answer::Compared`].
    Compare(Box<Question>),
    /// Lists this mirror at the destination, with its partitions. Gives [`Answer::Mirror`].
    Mirror,
    /// Reads committed records of a mirror's partition. Gives [`Answer::Read`].
    Read {
        /// Name at the destination.
        topic: Arc<str>,
        /// The partition.
        tp: TopicPartition,
        /// The offsets to read. The answer may cover only the first of them.
        offsets: Range<Offset>,
    },
    /// Creates a mirror topic. Gives [`Answer::Done`].
    Create(pb::CreateMirrorTopicRequest),
    /// Lets a mirror topic continue from a restored source. Gives [`Answer::Done`].
    ChangeSource(pb::ChangeMirrorSourceRequest),
    /// Changes a mirror topic where it differs from this. Gives [`Answer::Done`].
    Alter {
        /// Name at the destination.
        topic: String,
        /// Least number of partitions.
        partitions: i32,
        /// Settings; `None` for one that the topic should not set.
        settings: Vec<(String, Option<String>)>,
    },
    /// Moves the log start of a mirror's partition forward. Gives [`Answer::Done`].
    Trim {
        /// Name at the destination.
        topic: String,
        /// The partition.
        partition: PartitionId,
        /// The new log start.
        offset: Offset,
    },
    /// Sends an append to the partition's leader, after the partition's earlier ones. Gives [`Answer::Appended`].
    Append {
        /// Name at the destination.
        topic: Arc<str>,
        /// The append. Its `request_id` is the [`RequestId`].
        request: pb::AppendCopiedRequest,
    },
    /// Stores groups' offsets. Gives [`Answer::OffsetsCopied`].
    CopyOffsets(pb::CopyOffsetsRequest),
    /// Creates or moves a queue. Gives [`Answer::QueueCopied`].
    CopyQueue(pb::CopyQueueRequest),
    /// Reports the copier's progress. Gives [`Answer::Reported`].
    Report(pb::ReportMirrorRequest),
    /// Promotes topics. Gives [`Answer::Done`].
    End(pb::EndMirrorRequest),
}

/// The answer to a [`Request`].
#[derive(Clone, Debug)]
pub enum Answer {
    /// Answers [`Request::Topics`].
    Topics(source::Result<Listing>),
    /// Answers [`Request::Groups`].
    Groups(source::Result<Groups>),
    /// Answers [`Request::Offsets`].
    Offsets(Vec<source::Result<Offset>>),
    /// Answers [`Request::Check`]. After an outer error the connection is closed.
    Checked(source::Result<Vec<source::Result<Checked>>>),
    /// Answers [`Request::Fetch`]. After an outer error the connection is closed.
    Fetched(source::Result<Vec<source::Result<Fetched>>>),
    /// Answers [`Request::Schemas`].
    Imported {
        /// Whether the destination is known to have all schemas.
        is_complete: bool,
        /// What cannot be imported, settings too.
        problems: Vec<String>,
    },
    /// Answers [`Request::Compare`].
    Compared(Differences),
    /// Answers [`Request::Mirror`].
    Mirror(Result<Destination, Error>),
    /// Answers [`Request::Read`].
    Read(Result<MirrorRecords, Error>),
    /// Answers [`Request::Append`].
    Appended(pb::AppendCopiedResult),
    /// Answers [`Request::CopyOffsets`].
    OffsetsCopied(Result<pb::CopyOffsetsResponse, Error>),
    /// Answers [`Request::CopyQueue`].
    QueueCopied(Result<pb::CopyQueueResponse, Error>),
    /// Answers [`Request::Report`].
    Reported(Result<pb::ReportMirrorResponse, Error>),
    /// Answers any other change at the destination.
    Done(Result<(), Error>),
}

/// The source's topics.
#[derive(Clone, Debug)]
pub struct Listing {
    /// The cluster, with the wanted topics sorted by name.
    pub cluster: Cluster,
    /// The settings of each topic. Empty unless they were requested.
    pub settings: Vec<source::Result<Vec<Setting>>>,
    /// The mirrored topics that `cluster` lacks although they may exist. Empty if the settings were requested.
    pub hidden: Vec<(String, SourceError)>,
    /// The source's lineage, read after all else. Kafka has none.
    pub lineage: source::Result<Option<Lineage>>,
}

/// Records of a mirror's partition.
#[derive(Clone, Debug)]
pub struct MirrorRecords {
    /// The offsets that were read. They begin after the requested one if the log does, and end after it.
    pub offsets: Range<Offset>,
    /// The records at these offsets, without any behind the requested ones.
    pub records: Vec<Record>,
    /// Where the mirror ended when they were read.
    pub mirror_end: Offset,
}

/// The bounds of a partition at the source.
#[derive(Clone, Copy, Debug)]
pub struct Checked {
    /// End of the epoch that was asked for, or of the last one before it. `None` if the source knows none.
    pub epoch_end: Option<EpochEnd>,
    /// The first offset.
    pub log_start: Offset,
    /// The offset after the last replicated record.
    pub high_watermark: Offset,
}

/// The mirror at the destination.
#[derive(Clone, Debug)]
pub struct Destination {
    /// Id of the destination's cluster.
    pub cluster_id: String,
    /// The mirror, if it has topics.
    pub listed: pb::ListMirrorsResponse,
}

/// How a copier's work has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The copier cannot begin, and has changed nothing.
    Refused {
        /// The kind of obstacle.
        cause: Refusal,
        /// What failed, and what to do.
        message: String,
    },
    /// The result of a dry run.
    Planned {
        /// Each topic of the source that the job wants, and each that the mirror has.
        topics: Vec<PlannedTopic>,
        /// Why a copier would not begin, if one of these topics prevents that.
        refusal: Option<(Refusal, String)>,
    },
    /// The result of [`Mode::Judge`](crate::Mode::Judge); `None` if nothing keeps the standby from following.
    Judged(Option<pb::MirrorVerdict>),
    /// The promotion has not succeeded, for this reason.
    NotPromoted(String),
    /// The mirror has caught up with a source that stands still, and its task was told to stop before the promotion.
    CaughtUp,
    /// The topics are promoted.
    Promoted {
        /// Their names at the destination.
        topics: Vec<String>,
        /// The source's partitions that have got records since they were last copied, and as `queue NAME` its queues
        /// that have worked since.
        moved: Vec<String>,
        /// Why `moved` is unknown, if the source could not be read once more.
        unverified: Option<String>,
    },
    /// Each selected partition has caught up, or is stopped.
    Repaired {
        /// The partitions from which keys were removed, with those keys. In a dry run they are still there.
        removed: Vec<(String, Vec<Bytes>)>,
        /// The stopped partitions, with the reasons.
        stops: Vec<String>,
    },
}

/// Why a copier cannot begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The job does not fit the clusters.
    Invalid,
    /// A login was refused, or a permission is missing.
    Denied,
    /// A cluster does not answer. A copier in [`Mode::Run`](crate::Mode::Run) waits for it instead.
    Unreachable,
}

impl Refusal {
    pub(crate) fn of_source(error: &SourceError) -> Self {
        match error.kind {
            source::ErrorKind::Denied => Self::Denied,
            source::ErrorKind::Unsupported => Self::Invalid,
            _ => Self::Unreachable,
        }
    }
}

/// What a copier would do with a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedTopic {
    /// Name at the source.
    pub source: String,
    /// Name at the destination.
    pub name: String,
    /// Number of partitions.
    pub partitions: i32,
    /// What would happen.
    pub action: Action,
}

/// What would happen to a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Its mirror would be created.
    Create,
    /// Its mirror exists, and would be continued.
    Continue,
    /// It needs no copying, for this reason.
    LeaveOut(String),
    /// It cannot be copied, for this reason.
    Stop(String),
}
