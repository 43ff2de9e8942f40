//! The health's notes about lost ranges that nobody has acknowledged.

use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::{PartitionId, advice, pb};

use crate::access::{Caller, Operation, Resource};
use crate::health_notes::{Concerned, note};

const KIND: &str = "losses";
/// Maximum number of topics that get a note of their own.
const NAMED_MAX: usize = 20;

/// Returns a note for each topic with such a range. One note counts the topics that are not named.
pub(super) fn notes(table: &MetadataTable, caller: &Caller) -> Vec<pb::HealthNote> {
    let mut notes = Vec::new();
    let mut unnamed = 0;
    for topic in table.topics().filter(|topic| unacknowledged(topic).next().is_some()) {
        let name = &topic.name;
        if notes.len() == NAMED_MAX || !caller.may(Operation::Describe, Resource::Topic(name)) {
            unnamed += 1;
            continue;
        }
        let mut concerned = Concerned::default();
        unacknowledged(topic).for_each(|partition| concerned.add(name, partition));
        let what = |partitions: &str| format!("records were lost in {partitions}, and nobody has acknowledged that");
        let remedy = advice!(
            lost_key_is_not_absent_in_a_restored_topic_and_its_mirror_until_acknowledged,
            "`flowstone topic describe {name}` shows the offsets; write the records again if you have a copy, and then \
             run `flowstone topic acknowledge-loss {name}`"
        );
        notes.push(concerned.note(KIND, what, remedy));
    }
    if unnamed > 0 {
        let plural = if unnamed == 1 { "" } else { "s" };
        let what = format!("records were lost in {unnamed} unnamed topic{plural}, and nobody has acknowledged that");
        let remedy = advice!(
            lost_key_is_not_absent_in_a_restored_topic_and_its_mirror_until_acknowledged,
            "the health names {NAMED_MAX} topics at a time, and only those that you may describe; others follow once \
             you run `flowstone topic acknowledge-loss` for the named ones"
        );
        notes.push(note(KIND, what, remedy));
    }
    notes
}

fn unacknowledged(topic: &Topic) -> impl Iterator<Item = PartitionId> {
    let open = topic.lost.iter().filter(|(_, lost)| lost.iter().any(|range| !range.is_acknowledged));
    open.map(|(partition, _)| *partition)
}
