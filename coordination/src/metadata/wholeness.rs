//! Judges whether a deleted topic can come back with all its records. Its replicas are neither healed nor moved, so
//! disks that fail meanwhile take them along, and a broker that it needs must stay.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_protocol::{BrokerId, PartitionId, ReplicaId};

use super::change::{PartitionEntry, ReplicaLocation};
use super::table::{DeletedTopic, MetadataTable, Topic};

/// For each broker that has answered, the replicas of deleted topics whose files it has.
pub type FoundReplicas = BTreeMap<BrokerId, BTreeSet<ReplicaId>>;

/// What is left of a deleted topic. It is whole if both lists are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wholeness {
    /// Partitions that have lost the majority of their replicas.
    pub incomplete: Vec<PartitionId>,
    /// Brokers that may have the replicas that another partition needs for a majority.
    pub awaited: BTreeSet<BrokerId>,
}

/// Whether a replica, or a majority of replicas, has its files. The best comes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Files {
    Gone,
    Unknown,
    Found,
}

impl Wholeness {
    pub fn of(table: &MetadataTable, topic: &Topic, found: &FoundReplicas) -> Self {
        let mut wholeness = Self::default();
        for (tp, entry) in topic.entries() {
            let files = |place: &ReplicaLocation| files_of(table, entry, place, found);
            match best_majority(entry, files) {
                Files::Found => {}
                Files::Gone => wholeness.incomplete.push(tp.partition),
                Files::Unknown => {
                    let unknown = entry.places().filter(|place| files(place) == Files::Unknown);
                    wholeness.awaited.extend(unknown.map(|place| place.broker));
                }
            }
        }
        wholeness
    }
}

/// Returns the deleted topics that have a replica on `broker`, and no majority on the brokers that run and stay.
pub fn needing(table: &MetadataTable, broker: BrokerId) -> impl Iterator<Item = &DeletedTopic> {
    let holder = move |place: &ReplicaLocation| table.broker(place.broker).filter(|it| it.directory == place.directory);
    let needs = move |entry: &PartitionEntry| {
        let stays = |place: &ReplicaLocation| holder(place).is_some_and(|it| it.id != broker && it.takes_replicas());
        let files = |place: &ReplicaLocation| if stays(place) { Files::Found } else { Files::Gone };
        entry.places().any(|place| place.broker == broker && holder(place).is_some())
            && best_majority(entry, files) != Files::Found
    };
    let deleted = table.deleted_topics().all().map(|deleted| &**deleted);
    deleted.filter(move |deleted| deleted.topic.partitions.iter().any(needs))
}

fn best_majority(entry: &PartitionEntry, files: impl Fn(&ReplicaLocation) -> Files) -> Files {
    // Once a move may remove its old replicas, the new ones have caught up, and the old ones may be gone.
    let of_old = majority(entry.voters().iter().map(&files));
    let of_new = if entry.may_remove() { majority(entry.replicas().iter().map(&files)) } else { Files::Gone };
    of_old.max(of_new)
}

fn files_of(table: &MetadataTable, entry: &PartitionEntry, place: &ReplicaLocation, found: &FoundReplicas) -> Files {
    if table.broker(place.broker).is_none_or(|broker| broker.directory != place.directory) {
        return Files::Gone;
    }
    match found.get(&place.broker) {
        Some(replicas) if replicas.contains(&place.replica) => Files::Found,
        // A topic that was deleted before its first election may never have had files. The only broker of a cluster
        // records no leaders.
        Some(_) if entry.leader().is_some() || table.brokers().count() == 1 => Files::Gone,
        Some(_) | None => Files::Unknown,
    }
}

/// Returns the best state that a majority of the replicas has or exceeds.
fn majority(replicas: impl Iterator<Item = Files>) -> Files {
    let mut best_first: Vec<Files> = replicas.collect();
    best_first.sort_unstable_by(|one, other| other.cmp(one));
    best_first.get(best_first.len() / 2).copied().unwrap_or(Files::Gone)
}
