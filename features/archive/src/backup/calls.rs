//! The messages with which the controller leads the brokers through the steps of a backup, and those about lost
//! objects.

use bytes::Bytes;
use prost::{Enumeration, Message};

use super::wire::{BackupMessage, PartitionMessage};
use crate::upload::Repair;

/// A request about lost objects. Its fields follow those of [`Request`], so either decodes the other as empty.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct LossRequest {
    /// For the controller: objects that a read has found missing or damaged, as catalogs store them.
    #[prost(bytes = "bytes", repeated, tag = "20")]
    pub(crate) noticed: Vec<Bytes>,
    /// For a broker with a replica of this partition: it is to repair the object `lost`.
    #[prost(message, optional, tag = "21")]
    pub(crate) tp: Option<PartitionMessage>,
    #[prost(bytes = "bytes", tag = "22")]
    pub(crate) lost: Bytes,
    /// The fields of [`Ways`](crate::upload::Ways).
    #[prost(bool, tag = "23")]
    pub(crate) puts_again: bool,
    #[prost(bool, tag = "24")]
    pub(crate) replaces: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct LossResponse {
    #[prost(enumeration = "Repair", tag = "1")]
    pub(crate) repair: i32,
}

/// The steps of a broker's part. `capture` explains their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub(super) enum Step {
    /// Holds back the markers of new commits, and waits for those of earlier ones.
    Pause = 1,
    /// Captures the groups' offsets.
    Offsets = 2,
    /// Takes the partitions' cuts.
    Cut = 3,
    /// Ends the pause.
    Resume = 4,
    /// Uploads the tails and writes the broker's file. The controller repeats this call until the work is done.
    Save = 5,
    /// Captures how far queues and groups have got. It runs first. It is listed last, because a request without a step
    /// means the first variant.
    Progress = 6,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Request {
    #[prost(message, optional, tag = "1")]
    pub(super) backup: Option<BackupMessage>,
    #[prost(enumeration = "Step", tag = "2")]
    pub(super) step: i32,
    /// For `Cut`: partitions that need a confirmed cut even if they are not archived, because they have objects.
    #[prost(message, repeated, tag = "3")]
    pub(super) with_objects: Vec<PartitionMessage>,
    /// The [`Response::session`] of the first step; 0 in the first step.
    #[prost(fixed64, tag = "4")]
    pub(super) session: u64,
    /// For `Progress`: the names of the topics that queues read.
    #[prost(string, repeated, tag = "5")]
    pub(super) queue_topics: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Response {
    /// Random number that the broker draws at a backup's first step. A broker that has forgotten it refuses the others.
    #[prost(fixed64, tag = "1")]
    pub(super) session: u64,
    /// For `Resume`: the transaction coordinators that led and paused throughout. For `Save`: the content of the file.
    #[prost(message, repeated, tag = "2")]
    pub(super) entries: Vec<Entry>,
    /// For `Save`: whether the file is written.
    #[prost(bool, tag = "3")]
    pub(super) is_saved: bool,
    /// For `Save`: how many partitions are done, and their total.
    #[prost(uint32, tag = "4")]
    pub(super) done: u32,
    #[prost(uint32, tag = "5")]
    pub(super) total: u32,
    /// For `Save`: why the first partition that is left out is left out.
    #[prost(string, tag = "6")]
    pub(super) failure: String,
}

/// What a broker has done for one partition.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Entry {
    #[prost(message, optional, tag = "1")]
    pub(super) tp: Option<PartitionMessage>,
    #[prost(uint64, tag = "2")]
    pub(super) replica: u64,
    #[prost(uint64, tag = "3")]
    pub(super) term: u64,
    #[prost(enumeration = "Content", tag = "4")]
    pub(super) content: i32,
    /// Size of the partition's objects.
    #[prost(uint64, tag = "5")]
    pub(super) bytes: u64,
}

/// How much of a partition a broker's file has. Each includes the ones before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub(super) enum Content {
    /// The end offset.
    End = 0,
    /// The names of all objects that the partition uses, from a leader that a majority has confirmed.
    Names = 1,
    /// All that a restore needs: the records, a group coordinator's offsets, or the schemas.
    Whole = 2,
}
