//! Stores the positions of tables, from which they hold their topics' records.

use flowstone_basics::levels::gates;
use flowstone_protocol::internal::TableHeld;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::{Error, ErrorCode, TopicId};

use crate::metadata::queues::{QUEUES_MAX, STARTS_MAX};
use crate::metadata::table::MetadataTable;
use crate::metadata::upgrade::check_level;

/// Returns the record that stores `held`. Tables have limits of the same size as queues.
pub(super) fn hold(table: &MetadataTable, held: &TableHeld) -> Result<Kind, Error> {
    check_level(table, gates::KEPT_WORK, "the hold of a table")?;
    let invalid = |text: String| Error::new(ErrorCode::InvalidRequest, text);
    let topic = TopicId::from_slice(&held.topic_id).ok_or_else(|| invalid("a topic's id must have 16 bytes".into()))?;
    let all = table.queue_table().tables();
    let before = all.get(&(topic, held.group.clone())).map_or(0, |positions| positions.len());
    let added = held.positions.len().saturating_sub(before);
    let has_room = || {
        (before > 0 || all.len() < QUEUES_MAX) && all.values().map(|it| it.len()).sum::<usize>() + added <= STARTS_MAX
    };
    if added > 0 && !has_room() {
        return Err(invalid(format!(
            "at most {QUEUES_MAX} tables hold records, in {STARTS_MAX} partitions; delete the groups of unused tables"
        )));
    }
    Ok(Kind::TableHeld(held.clone()))
}
