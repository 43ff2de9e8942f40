//! Decides where a task begins to read, or why it must not begin.

use flowstone_client::Cursor;

use super::{Changelog, InputRecord, Ledger};
use crate::error::{Error, ErrorKind, Result};
use crate::layout::Layout;
use crate::plan::{Delivery, InputId, Plan};

/// The offsets of a partition at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Extent {
    pub(crate) start: i64,
    /// Offset up to which committed records can be read.
    pub(crate) stable_end: i64,
    /// The high watermark. Every record that was acknowledged before the moment is below it.
    pub(crate) end: i64,
}

/// The position that the consumer group has for a partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupPosition {
    pub(crate) cursor: Option<Cursor>,
    /// False if this member has tried to commit since it learned the position.
    pub(crate) is_current: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct InputStart {
    pub(crate) group: GroupPosition,
    pub(crate) extent: Extent,
}

/// What the cluster holds for a task. It must be looked up in this order:
///
/// 1. The group's positions, once no transaction holds them. No earlier owner can commit after that.
/// 2. The extents of the changelogs and of `APP.tasks`.
/// 3. Their committed records up to [`Extent::end`]. The stable end is not enough: the markers of the last owner's
///    transaction may have reached the group, but not yet a changelog.
pub(crate) struct Start {
    pub(crate) ledger: Ledger,
    /// In the order of the stage's inputs.
    pub(crate) inputs: Vec<InputStart>,
}

/// Returns where a task continues in one input.
pub(super) fn position(
    layout: &Layout,
    (input, number): (InputId, i32),
    InputStart { group, extent }: InputStart,
    record: Option<&InputRecord>,
) -> Result<Cursor> {
    let (app, topic) = (&layout.plan.name, &layout.plan.inputs[input].topic);
    let stop = |what: String, way: &str| {
        let message = format!(
            "app `{app}` cannot go on in partition {number} of `{topic}`: {what}. Stop the app. Then {way}; or start \
             over: `flowstone streams reset {app}`"
        );
        Err(Error::new(ErrorKind::Positions, message))
    };
    let accept = format!("`flowstone streams resume {app} --at group`");
    // A restored topic has a new id, and the records of the earlier one up to this offset.
    let restored_end = record.and_then(|record| layout.origins.get(topic)?.end(&record.topic_id, number));
    let cursor = match record.filter(|_| layout.plan.settings.delivery == Delivery::ExactlyOnce) {
        None => group.cursor.unwrap_or(Cursor { offset: extent.start, leader_epoch: -1 }),
        Some(record) if restored_end.is_some_and(|end| end < record.offset) => {
            let what =
                format!("its state is at offset {}, but the topic was restored from an older backup", record.offset);
            return stop(what, &format!("keep the state, which may count records twice: {accept}"));
        }
        Some(record) if record.topic_id != layout.topic_id(topic) && restored_end.is_none() => {
            let what = "the topic was deleted and created again".to_owned();
            let way = format!(
                "keep the state and read the new topic: {accept}; or delete the new topic, and bring the old one back \
                 with `topic undelete --id {}`",
                record.topic_id
            );
            return stop(what, &way);
        }
        Some(record) if group.is_current && group.cursor.map(|cursor| cursor.offset) != Some(record.offset) => {
            let theirs = match group.cursor {
                Some(cursor) => format!("its group's position was moved to {}", cursor.offset),
                None => "its group has no position, because that has expired or was deleted".to_owned(),
            };
            let way = format!(
                "go on where the state is: `flowstone streams resume {app} --at state`; or where the group is, which may \
                 count records twice or skip them: {accept}"
            );
            return stop(format!("its state is at offset {}, but {theirs}", record.offset), &way);
        }
        Some(record) if restored_end.is_some() => Cursor { offset: record.offset, leader_epoch: -1 },
        Some(record) => Cursor { offset: record.offset, leader_epoch: record.leader_epoch },
    };
    // A position before the start is left to the broker, which knows whether any record was there.
    if cursor.offset > extent.end {
        return Err(out_of_range(&layout.plan, (topic, number), cursor.offset, extent));
    }
    Ok(cursor)
}

/// Returns the error for an input whose log does not have the task's position.
pub(crate) fn out_of_range(plan: &Plan, (topic, partition): (&str, i32), offset: i64, extent: Extent) -> Error {
    let app = &plan.name;
    let (what, to) = match offset < extent.start {
        true => (format!("offsets {offset} to {} were deleted before it read them", extent.start - 1), "start"),
        false => (format!("it has read up to offset {offset}, but the log has lost some of those records"), "end"),
    };
    let message = format!(
        "app `{app}` cannot go on in partition {partition} of `{topic}`: {what}. Stop the app. Then go on without them: \
         `flowstone group seek {app} --topic {topic} -p {partition} --to {to}` and `flowstone streams resume {app} --at \
         group`; or start over: `flowstone streams reset {app}`"
    );
    Error::new(ErrorKind::Positions, message)
}

/// Checks that a restored store has exactly the commits that the positions belong to.
pub(super) fn check_store(plan: &Plan, changelog: &Changelog, name: &str, ledger: &Ledger) -> Result<()> {
    let wanted = ledger.stores.get(name).map_or(Some(0), |record| record.commits);
    let found = changelog.commits()?;
    match wanted {
        Some(wanted) if wanted != found && plan.settings.delivery == Delivery::ExactlyOnce => Err(changelog.lost()),
        _ => Ok(()),
    }
}
