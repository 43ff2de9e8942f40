//! Decides which topics have all records of a snapshot, and which of the others a round may leave out.

use std::collections::BTreeSet;

use flowstone_protocol::TopicId;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use crate::context::Context;
use crate::partition::{End, Hindrance};
use crate::settings::Mode;
use crate::snapshot::Snapshot;
use crate::topics::{MirrorTopic, Standing, Topics};

/// How the mirror's topics stand to one snapshot.
#[derive(Debug, Default)]
pub(crate) struct Readiness {
    /// The topics that have all its records, or whose source is deleted.
    pub(crate) ready: BTreeSet<TopicId>,
    /// The topics that lack some.
    pub(crate) behind: Vec<TopicId>,
    /// Whether it has a wanted topic that has no mirror.
    pub(crate) lacks_topic: bool,
    /// The longest wait that a missing topic asks for.
    wait: Wait,
}

/// How long a round waits for a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Wait {
    /// The topic is stopped.
    #[default]
    Never,
    /// The topic has trouble, which may pass.
    Briefly,
    /// The topic only lags.
    UntilCopied,
}

impl Readiness {
    pub(crate) fn of(cx: &Context, snapshot: &Snapshot, topics: &Topics) -> Self {
        let lacks_topic = snapshot.cluster.topics.iter().any(|topic| topics.lacks_mirror(&topic.name));
        let wait = if lacks_topic { Wait::Briefly } else { Wait::Never };
        let mut readiness = Self { lacks_topic, wait, ..Self::default() };
        for (id, topic) in topics.live() {
            let Some(wait) = wait_for(snapshot, topic).filter(|_| !is_injected(Bug::OffsetsBeforeRecords)) else {
                readiness.ready.insert(id);
                continue;
            };
            let is_aside = matches!(&cx.mode, Mode::Promote(selection) if !selection(&topic.source.topic));
            readiness.wait = readiness.wait.max(if is_aside { wait.min(Wait::Briefly) } else { wait });
            readiness.behind.push(id);
        }
        readiness
    }

    /// Returns whether a round can begin. `has_waited` says whether trouble has had the time to pass.
    pub(crate) fn allows_round(&self, has_waited: bool) -> bool {
        let wait_max = if has_waited { Wait::Briefly } else { Wait::Never };
        self.wait <= wait_max && (!self.ready.is_empty() || self.behind.is_empty())
    }
}

/// Returns whether a topic of the snapshot has a stopped mirror. An operator may delete that one to copy it again, which
/// must not raise the recovery point of the whole mirror to that of the other topics.
pub(crate) fn has_stopped_topic(snapshot: &Snapshot, topics: &Topics) -> bool {
    let mut listed = topics.live().filter(|(_, topic)| snapshot.topic(&topic.source.topic).is_some());
    listed.any(|(_, topic)| topic.partitions.iter().any(|partition| topic.stop_of(partition).is_some()))
}

/// Returns `None` if the topic has all records of the snapshot.
fn wait_for(snapshot: &Snapshot, topic: &MirrorTopic) -> Option<Wait> {
    let name = &topic.source.topic;
    let ends = match (&topic.standing, snapshot.topic(name)) {
        (Standing::Missing { gone: true, .. }, None) if !snapshot.unread.contains_key(name.as_str()) => return None,
        (Standing::Copied(id), Some((source, ends))) if source.id == *id && ends.len() <= topic.partitions.len() => {
            ends
        }
        (Standing::Foreign(_), _) => return Some(Wait::Never),
        // The topic is newer than the snapshot, or one of the listings is out of date.
        _ => return Some(Wait::Briefly),
    };
    let waits = topic.partitions.iter().zip(ends).filter_map(|(partition, end)| match end {
        _ if partition.copy.stopped().is_some() => Some(Wait::Never),
        None => Some(Wait::Briefly),
        Some(end) if partition.copy.has(end) => None,
        Some(end) => Some(partition.copy.hindrance(end).map_or(Wait::UntilCopied, |_| Wait::Briefly)),
    });
    // One partition with trouble keeps its whole topic out of the round.
    waits.min()
}

/// Describes why topics lack records of the snapshot, unless a stop or another problem says so.
pub(crate) fn explain(snapshot: &Snapshot, topics: &Topics) -> Vec<String> {
    let of_topic = |(_, topic): (TopicId, &MirrorTopic)| {
        let (_, ends) =
            snapshot.topic(&topic.source.topic).filter(|_| matches!(topic.standing, Standing::Copied(_)))?;
        let why = topic.partitions.iter().zip(ends).enumerate().find_map(|(index, (partition, end))| {
            let end: End = end.filter(|end| !partition.copy.has(*end))?;
            Some(match partition.copy.hindrance(end)? {
                Hindrance::Transaction => format!("a transaction is open at the source in partition {index}"),
                Hindrance::Keys => format!("the keys of partition {index} are being compared with the source's"),
                Hindrance::FirstCopy => "its first copy is under way".to_owned(),
                Hindrance::Failures => return None,
            })
        })?;
        Some(format!("topic {} and the groups' offsets in it are held back: {why}", topic.name))
    };
    topics.live().filter_map(of_topic).collect()
}
