//! Decides which deleted topics and queues are removed for good: those whose time is up, and those that take what living
//! ones need.
//!
//! No limit counts a deleted topic when a request is checked, so it never causes a refusal. It goes a moment later.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::fmt;

use flowstone_deliveries::QueueId;
use flowstone_protocol::{BrokerId, Timestamp, TopicId};

use super::deletion::Deletion;
use super::queues::{DeletedQueue, QUEUES_MAX, QUEUES_PER_TOPIC_MAX, STARTS_MAX};
use super::table::MetadataTable;
use super::usage::DiskUsage;

/// Deleted topics leave a tenth of a disk free, but at most this much. It covers the writes of some seconds.
const HEADROOM_BYTES_MAX: u64 = 2 << 30;

/// Why a deleted topic or queue is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    Expired,
    TopicLimit,
    PartitionLimit,
    QueueLimit,
    Disk(BrokerId),
    SpaceDisk,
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
            Self::TopicLimit => f.write_str("the cluster has reached `limits.topics`"),
            Self::PartitionLimit => f.write_str("the cluster has reached `limits.partitions`"),
            Self::QueueLimit => f.write_str("the cluster or one of its topics has reached a limit on queues"),
            Self::Disk(broker) => write!(f, "the disk of broker {broker} runs short"),
            Self::SpaceDisk => f.write_str("its space needs the disk space"),
        }
    }
}

/// Returns the deleted topics that must go for their age or for a limit of the cluster. Call it again once they are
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
    let candidates = |size: fn(usize) -> u64| {
        deleted.all().map(move |deleted| Candidate {
            id: deleted.topic.id,
            deletion: &deleted.deletion,
            size: size(deleted.topic.partitions.len()),
        })
    };
    let partitions = excess(table.partition_count() + deleted.partition_count(), table.partitions_allowed());
    if partitions > 0 {
        return purges(chosen(candidates(|partitions| partitions as u64), partitions), Reason::PartitionLimit);
    }
    let topics = excess(table.topic_count() + deleted.len(), table.topics_allowed());
    purges(chosen(candidates(|_| 1), topics), Reason::TopicLimit)
}

/// Returns the deleted queues that must go, as [`due`] does for topics.
pub fn due_queues(table: &MetadataTable, earliest: Option<Timestamp>) -> Vec<(QueueId, Reason)> {
    let queues = table.queue_table();
    let deleted: Vec<&DeletedQueue> = queues.deleted().map(|deleted| &**deleted).collect();
    let expired = deleted.iter().filter(|deleted| is_expired(&deleted.deletion, earliest));
    let expired: Vec<_> = expired.map(|deleted| (deleted.queue.id, Reason::Expired)).collect();
    if !expired.is_empty() {
        return expired;
    }
    let pick = |among: &[&DeletedQueue], size: fn(&DeletedQueue) -> usize, living: usize, limit: usize| {
        let used = living + among.iter().map(|deleted| size(deleted)).sum::<usize>();
        let candidates = among.iter().map(|deleted| Candidate {
            id: deleted.queue.id,
            deletion: &deleted.deletion,
            size: size(deleted) as u64,
        });
        chosen(candidates, excess(used, limit))
    };
    let mut victims = BTreeSet::from_iter(pick(&deleted, |_| 1, queues.name_count(), QUEUES_MAX));
    victims.extend(pick(&deleted, |deleted| deleted.queue.start_count(), queues.start_count(), STARTS_MAX));
    // Each queue's progress adds to the checkpoints of its topics' partitions.
    let mut by_topic: BTreeMap<&str, Vec<&DeletedQueue>> = BTreeMap::new();
    for reader in &deleted {
        for topic in reader.queue.topics.keys() {
            by_topic.entry(topic).or_default().push(reader);
        }
    }
    for (topic, readers) in by_topic {
        victims.extend(pick(&readers, |_| 1, queues.reading(topic).count(), QUEUES_PER_TOPIC_MAX));
    }
    victims.into_iter().map(|queue| (queue, Reason::QueueLimit)).collect()
}

/// What a disk lacks, before it is known how much of it deleted topics take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskShortage {
    /// Bytes that must be freed so that producers are not refused soon.
    urgent: u64,
    /// Bytes above the share from which the autopilot moves living replicas away, and avoids the disk for new ones.
    above_share: u64,
    total: u64,
}

impl DiskShortage {
    /// Returns `None` if `disk` has enough space. `disk_max` is the autopilot's share, from 0 to 1.
    pub fn of(disk: DiskUsage, free_bytes_min: u64, disk_max: f64) -> Option<Self> {
        let total = disk.total_bytes;
        let headroom = (total / 10).min(HEADROOM_BYTES_MAX);
        let urgent = free_bytes_min.saturating_add(headroom).saturating_sub(disk.free_bytes);
        let above_share = ((total as f64 * (1.0 - disk_max)) as u64).saturating_sub(disk.free_bytes);
        (urgent > 0 || above_share > 0).then_some(Self { urgent, above_share, total })
    }

    /// Returns how many of the `kept` bytes of deleted topics must go.
    ///
    /// Other programs may keep a disk above the autopilot's share for good. Deleted topics may then take a hundredth of
    /// it, since removing them would change nothing.
    pub fn needed(self, kept: u64) -> u64 {
        let above_tolerance = kept.saturating_sub(self.total / 100);
        self.urgent.max(self.above_share.min(above_tolerance))
    }
}

/// Chooses candidates whose sizes add up to `needed`, or all that have a size if they do not suffice.
///
/// The next one is always the oldest of the user whose deletions take the most. So a user who deletes much loses its
/// own first.
pub fn chosen<'a, Id: Copy + Ord>(candidates: impl Iterator<Item = Candidate<'a, Id>>, needed: u64) -> Vec<Id> {
    if needed == 0 {
        return Vec::new();
    }
    let mut by_user: BTreeMap<&str, Vec<Candidate<'a, Id>>> = BTreeMap::new();
    for candidate in candidates.filter(|candidate| candidate.size > 0) {
        by_user.entry(&candidate.deletion.by).or_default().push(candidate);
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
