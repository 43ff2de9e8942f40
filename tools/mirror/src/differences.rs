//! The question that a copier asks once the histories of the two sides have parted, and its answer.

use std::collections::BTreeMap;

use flowstone_protocol::Offset;

use crate::source::Cluster;

/// What [`Request::Compare`](crate::Request::Compare) compares.
#[derive(Clone, Debug)]
pub struct Question {
    /// The source, as it was last listed.
    pub cluster: Cluster,
    /// Id of the cluster from which the mirror has copied so far.
    pub copied_from: String,
    /// The topics that both sides have.
    pub topics: Vec<ComparedTopic>,
    /// Whether the source may have lost changes of users, ACLs, quotas, topics, queues or settings that were copied. If
    /// not, the standby merely lags where these differ.
    pub is_metadata_older: bool,
}

/// A topic that both sides have.
#[derive(Clone, Debug)]
pub struct ComparedTopic {
    /// Name at the source.
    pub source: String,
    /// Name at the destination.
    pub name: String,
    /// The settings that the copier would give it; `None` for one that it would unset.
    pub settings: Vec<(String, Option<String>)>,
}

/// How the two sides differ, apart from their records. The texts are for people.
#[derive(Clone, Debug, Default)]
pub struct Differences {
    /// What the standby would lose by following the source.
    pub only_standby: Vec<String>,
    /// What the source has, and the standby may have dropped for a reason, such as a revoked right.
    pub returning: Vec<String>,
    /// What the standby has yet to copy.
    pub only_source: Vec<String>,
    /// What could not be compared, and why.
    pub unknown: Vec<String>,
    /// The ends of the source's partitions that could be read, by topic and partition.
    pub ends: BTreeMap<(String, usize), Offset>,
}
