//! Decides which of the listed objects are garbage.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{ClusterId, TopicId, TopicPartition};
use flowstone_storage::ObjectName;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::named::Named;
use crate::backup::controller::Taken;
use crate::backup::hold::{HoldFile, is_awaited};

/// The objects that existed before a sweep's backup, with their sizes.
pub(super) type Listing = BTreeMap<ObjectName, u64>;

/// Says of which folders a backup knows every object that is in use.
#[derive(Debug)]
pub(super) struct Judged {
    own: ClusterId,
    /// Partitions that exist, and whose leaders were not confirmed.
    unconfirmed: BTreeSet<TopicPartition>,
    /// Topics whose folders may have objects that a partition uses, and that the backup lacks. They are the origins of
    /// the topics that missed it, the deleted topics that can come back, and their origins.
    continued: BTreeSet<TopicId>,
}

impl Judged {
    pub(super) fn new(taken: &Taken) -> Self {
        let table = &taken.table;
        let partitions = table.entries().map(|(_, tp, _)| tp);
        let unconfirmed: BTreeSet<_> = partitions.filter(|tp| !taken.confirmed.contains(tp)).collect();
        // A topic that is deleted during the backup is not `missing`, but it may come back.
        let uncut = unconfirmed.iter().filter_map(|tp| table.topic(tp.topic)).filter(|topic| topic.had_local_limit);
        let missing = taken.missing.iter().filter_map(|tp| table.topic(tp.topic));
        let deleted = || table.deleted_topics().all().map(|deleted| &deleted.topic);
        let origins = missing.chain(uncut).chain(deleted()).flat_map(|topic| topic.origins.iter());
        let continued = origins.map(|origin| origin.topic).chain(deleted().map(|topic| topic.id)).collect();
        Self { own: taken.manifest.summary.id.cluster, unconfirmed, continued }
    }

    /// Returns the listed objects that nothing names, and that no partition can be using.
    pub(super) fn garbage(&self, listing: &Listing, named: &Named) -> BTreeSet<ObjectName> {
        let is_unknown = |name: &ObjectName| {
            (name.cluster == self.own && self.unconfirmed.contains(&name.tp)) || self.continued.contains(&name.tp.topic)
        };
        let unnamed = listing.keys().filter(|name| !named.contains(name));
        unnamed.filter(|name| !is_unknown(name) || is_injected(Bug::SweepMissedPartitions)).copied().collect()
    }
}

/// Returns whether `hold` is this cluster's, and the backup `taken` names all that the restored partitions still use.
pub(super) fn is_covered(hold: &HoldFile, taken: &Taken) -> bool {
    let (number, mut holds) = (taken.manifest.summary.id.number, taken.table.archive().holds());
    let is_older = holds.any(|own| own.id == hold.id && own.after_backup < number);
    taken.missing.is_empty() && is_older && !is_awaited(&taken.table, hold.id)
}

/// Returns the partitions that have objects, although their topics are not archived any more.
pub(super) fn not_archived(listing: &Listing, own: ClusterId, table: &MetadataTable) -> BTreeSet<TopicPartition> {
    let mut partitions: BTreeSet<_> = listing.keys().filter(|name| name.cluster == own).map(|name| name.tp).collect();
    partitions.retain(|tp| table.topic(tp.topic).is_some_and(|topic| !table.is_archived(topic)));
    partitions
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(cluster: u128, topic: u128, partition: i32, random: u128) -> ObjectName {
        let tp = TopicPartition::new(topic.into(), partition.into());
        ObjectName { cluster: cluster.into(), tp, first: 0.into(), random }
    }

    #[test]
    fn object_is_garbage_only_if_nothing_names_it_and_its_users_are_known() {
        let judged = Judged {
            own: 1_u128.into(),
            unconfirmed: [object(1, 5, 1, 0).tp].into(),
            continued: [7_u128.into()].into(),
        };
        let named = Named {
            objects: [(object(1, 5, 0, 1), None)].into(),
            noted: [object(1, 5, 0, 2)].into(),
            ..Named::default()
        };
        let rows = [
            ("in a backup", object(1, 5, 0, 1), false),
            ("being uploaded, or held", object(1, 5, 0, 2), false),
            ("unknown to its confirmed leader", object(1, 5, 0, 3), true),
            ("of a partition that missed the backup", object(1, 5, 1, 3), false),
            ("of a deleted topic", object(1, 6, 0, 3), true),
            ("of a deleted topic whose restored copy missed the backup", object(1, 7, 0, 3), false),
            ("of an adopted cluster", object(2, 6, 0, 3), true),
            ("of an adopted cluster, whose restored topic missed the backup", object(2, 7, 0, 3), false),
        ];
        let garbage = judged.garbage(&rows.iter().map(|(_, name, _)| (*name, 1)).collect(), &named);
        for (what, name, is_garbage) in rows {
            assert_eq!(garbage.contains(&name), is_garbage, "{what}");
        }
    }
}
