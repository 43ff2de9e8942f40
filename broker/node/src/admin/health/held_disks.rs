//! The remedy for a full disk on which queues keep retention from deleting records.

use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{Advice, BrokerId, advice, shell};

/// Maximum number of queues that the remedy names.
const NAMED_MAX: usize = 5;

/// Returns `None` if no queue has a hold on a topic with a replica on `broker`.
pub(super) fn remedy(table: &MetadataTable, broker: BrokerId) -> Option<Advice> {
    let is_there = |topic: &String| {
        let mut entries = table.topic_named(topic).into_iter().flat_map(|topic| topic.entries());
        entries.any(|(_, entry)| entry.places().any(|place| place.broker == broker))
    };
    let holding = table.queues().filter(|queue| queue.settings.holds_jobs() && queue.topics.keys().any(is_there));
    let holding: Vec<_> = holding.collect();
    let name = match holding[..] {
        [] => return None,
        [only] => shell::quoted(&only.name),
        _ => "QUEUE".to_owned(),
    };
    let mut named: Vec<String> =
        holding.iter().take(NAMED_MAX).map(|queue| format!("queue `{}`", queue.name)).collect();
    named.extend((holding.len() > NAMED_MAX).then(|| format!("and {} more", holding.len() - NAMED_MAX)));
    let queues = named.join(", ");
    Some(advice!(
        disk_that_a_hold_has_filled_is_freed,
        "retention does not delete unfinished jobs under the hold of {queues}, and `flowstone queue describe {name}` \
         shows their size; run workers, or free some space there, or lose the expired jobs with `flowstone queue alter \
         {name} --hold 0`; a shorter retention frees only other records; until then, the partitions that it leads \
         refuse writes"
    ))
}
