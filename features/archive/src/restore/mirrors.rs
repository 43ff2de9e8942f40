//! Lets a restored cluster remember the mirrors of the old one. They have the restored records, and maybe later ones,
//! so no erasure is done before they have confirmed it.

use std::collections::BTreeSet;

use flowstone_coordination::metadata::commands::{MetadataCommand, MirrorCommand};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::pb::KnownMirror;
use flowstone_protocol::{Error, TopicId};

use super::Restorer;

/// Number of mirrors in one command.
const MIRRORS_PER_COMMAND: usize = 500;

impl Restorer {
    /// Registers the mirrors that the backup's metadata `old` knows of the topic `only`, or of all topics. They stay
    /// mirrors of the old topics until their copiers continue from the restored ones. It may be repeated.
    pub(super) async fn remember_mirrors(&self, old: &MetadataTable, only: Option<TopicId>) -> Result<(), Error> {
        for some in unknown_mirrors(&self.controller.table(), old, only).chunks(MIRRORS_PER_COMMAND) {
            self.controller.command(MetadataCommand::Mirror(MirrorCommand::Register(some.to_vec()))).await?;
        }
        Ok(())
    }
}

fn unknown_mirrors(table: &MetadataTable, old: &MetadataTable, only: Option<TopicId>) -> Vec<KnownMirror> {
    // A cluster has lost no mirror of its own backup, unless an operator has made it forget one.
    if table.cluster_id() == old.cluster_id() {
        return Vec::new();
    }
    let known: BTreeSet<(&str, &str)> = table.known_mirrors().all().map(|(_, mirror)| place_of(mirror)).collect();

    let mut unknown = Vec::new();
    for (topic, mirror) in old.known_mirrors().all() {
        if only.is_some_and(|only| only != topic) || known.contains(&place_of(mirror)) {
            continue;
        }
        // What the mirror has confirmed counts in the old cluster's indexes and numbers.
        unknown.push(KnownMirror {
            topic: old.copied_name(topic, mirror).to_owned(),
            partitions: Vec::new(),
            orders_records_to: 0,
            orders_gone_to: 0,
            ..mirror.clone()
        });
    }
    unknown
}

/// Returns the cluster and the name of a mirror topic.
fn place_of(mirror: &KnownMirror) -> (&str, &str) {
    (&mirror.cluster_id, &mirror.mirror_topic)
}
