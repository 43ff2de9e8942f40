//! Decides which deleted topics and queues are removed for good: those whose time is up, and those whose disk needs the
//! room. Also bounds their number.
//!
//! No limit on living topics or queues counts a deleted one. So that causes no refusal, and no limit ends its time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::fmt;
use std::sync::Arc;

use flowstone_deliveries::QueueId;
use flowstone_protocol::{BrokerId, Timestamp, TopicId};

use super::deletion::Deletion;
use super::queues::{QUEUES_MAX, QUEUES_PER_TOPIC_MAX, Queue, STARTS_MAX};
use super::table::{DeletedTopic, MetadataTable};
use super::usage::DiskUsage;

/// Deleted topics leave a tenth of a disk free, but at most this much. It covers the writes of some seconds.
const HEADROOM_BYTES_MAX: u64 = 2 << 30;
/// Numbers of deleted topics and of their partitions that a cluster keeps, unless it allows more living ones. Promised
/// and unpromised deletions each have that much, so neither kind pushes the other out.
const KEPT_TOPICS: usize = 10_000;
const KEPT_PARTITIONS: usize = 20_000;

/// Why a deleted topic or queue is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    Expired,
    TooMany,
    Disk(BrokerId),
}

/// A deleted topic that must be removed now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Purge {
    pub topic: TopicId,
    pub reason: Reason,
}

/// Something deleted that takes `size` of what is short.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a, Id> {
    pub id: Id,
    pub deletion: &'a Deletion,
    pub size: u64,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Expired => f.write_str("its time is up"),
            Self::TooMany => f.write_str("Kafka's clients have deleted more topics than the cluster keeps"),
            Self::Disk(broker) => write!(f, "the disk of broker {broker} runs short"),
        }
    }
}

/// Returns the deleted topics that must go for their age or their number. Call it again once they are
/// gone. `earliest` is the time on the earliest clock; `None` while nothing may be deleted for its age.
pub fn due(table: &MetadataTable, earliest: Option<Timestamp>) -> Vec<Purge> {
    let deleted = table.deleted_topics();
    if deleted.is_empty() {
        return Vec::new();
    }
    let purges = |topics: Vec<TopicId>, reason| topics.into_iter().map(|topic| Purge { topic, reason }).collect();
    let expired = deleted.all().filter(|deleted| is_expired(&deleted.deletion, earliest));
    let expired: Vec<TopicId> = expired.map(|deleted| deleted.topic.id).collect();
    if !expired.is_empty() {
        return purges(expired, Reason::Expired);
    }
    let unpromised = || deleted.all().filter(|deleted| deleted.is_unpromised);
    let candidates = |size: fn(usize) -> u64| {
        unpromised().map(move |deleted| Candidate {
            id: deleted.topic.id,
            deletion: &deleted.deletion,
            size: size(deleted.topic.partitions.len()),
        })
    };
    let victims = match surplus(table, unpromised().map(partitions_of)) {
        (topics, 0) => chosen(candidates(|_| 1), topics),
        (_, partitions) => chosen(candidates(|partitions| partitions as u64), partitions),
    };
    purges(victims, Reason::TooMany)
}

/// Returns whether the cluster can promise to keep one more deleted topic, which has this many `partitions`.
pub fn can_promise(table: &MetadataTable, partitions: usize) -> bool {
    let promised = table.deleted_topics().all().filter(|deleted| !deleted.is_unpromised);
    surplus(table, promised.map(partitions_of).chain([partitions])) == (0, 0)
}

/// Returns by how many topics and partitions deleted topics of these `sizes` exceed what the cluster keeps.
fn surplus(table: &MetadataTable, sizes: impl Iterator<Item = usize>) -> (u64, u64) {
    let (topics, partitions) = sizes.fold((0, 0), |(topics, partitions), size| (topics + 1, partitions + size));
    (
        excess(topics, table.topics_allowed().max(KEPT_TOPICS)),
        excess(partitions, table.partitions_allowed().max(KEPT_PARTITIONS)),
    )
}

fn partitions_of(deleted: &Arc<DeletedTopic>) -> usize {
    deleted.topic.partitions.len()
}

/// Returns the deleted queues whose time is up. `earliest` is as for [`due`].
pub fn due_queues(table: &MetadataTable, earliest: Option<Timestamp>) -> Vec<QueueId> {
    let expired = table.queue_table().deleted().filter(|deleted| is_expired(&deleted.deletion, earliest));
    expired.map(|deleted| deleted.queue.id).collect()
}

/// Returns whether the cluster can keep `queue` among the deleted ones. They have the limits of living queues once more.
pub(super) fn can_keep_queue(table: &MetadataTable, queue: &Queue) -> bool {
    let kept = || table.queue_table().deleted().map(|deleted| &deleted.queue);
    // Each queue's progress adds to the checkpoints of its topics' partitions.
    let has_place = |topic: &String| kept().filter(|other| other.reads(topic)).count() < QUEUES_PER_TOPIC_MAX;
    kept().count() < QUEUES_MAX
        && kept().map(Queue::start_count).sum::<usize>() + queue.start_count() <= STARTS_MAX
        && queue.topics.keys().all(has_place)
}

/// Returns the bytes that deleted topics must free on `disk`, so that its producers are not refused soon.
pub fn shortage(disk: DiskUsage, free_bytes_min: u64) -> u64 {
    let headroom = (disk.total_bytes / 10).min(HEADROOM_BYTES_MAX);
    free_bytes_min.saturating_add(headroom).saturating_sub(disk.free_bytes)
}

/// Chooses candidates whose sizes add up to `needed`, or all that have a size if they do not suffice.
///
/// The next one is always the oldest of the team or user whose deletions take the most. So a team that deletes much
/// loses its own deletions first.
pub fn chosen<'a, Id: Copy + Ord>(candidates: impl Iterator<Item = Candidate<'a, Id>>, needed: u64) -> Vec<Id> {
    if needed == 0 {
        return Vec::new();
    }
    let mut by_user: BTreeMap<&str, Vec<Candidate<'a, Id>>> = BTreeMap::new();
    for candidate in candidates.filter(|candidate| candidate.size > 0) {
        by_user.entry(candidate.deletion.party()).or_default().push(candidate);
    }
    let mut users = BinaryHeap::new();
    for (user, own) in &mut by_user {
        own.sort_by_key(|candidate| Reverse((candidate.deletion.at, candidate.id)));
        users.push((own.iter().map(|candidate| candidate.size).sum::<u64>(), *user));
    }
    let mut victims = Vec::new();
    let mut freed = 0;
    while freed < needed
        && let Some((taken, user)) = users.pop()
    {
        let Some(oldest) = by_user.get_mut(user).and_then(Vec::pop) else { continue };
        freed += oldest.size;
        users.push((taken - oldest.size, user));
        victims.push(oldest);
    }
    // A large one may make the small ones before it needless.
    let mut ids = Vec::new();
    for victim in victims.into_iter().rev() {
        if freed - victim.size >= needed {
            freed -= victim.size;
        } else {
            ids.push(victim.id);
        }
    }
    ids.reverse();
    ids
}

fn is_expired(deletion: &Deletion, earliest: Option<Timestamp>) -> bool {
    earliest.is_some_and(|earliest| deletion.until <= earliest)
}

fn excess(used: usize, limit: usize) -> u64 {
    used.saturating_sub(limit) as u64
}
