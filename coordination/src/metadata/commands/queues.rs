//! Commands about queues. Each of them may be repeated.

pub(super) mod dead_letters;
mod deleted;
mod draft;
mod tables;

use flowstone_basics::levels::gates;
use flowstone_deliveries::{QueueId, check_copy_order};
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{ConfigValue, QueueAction, QueueRemoved, QueueRequest};
use flowstone_protocol::{Error, ErrorCode, Timestamp};
use prost::Message;

pub use self::deleted::unknown_deleted_queue;
pub(super) use self::deleted::why_topic_may_not_return;
use self::draft::Draft;
use super::super::queues::{Queue, QueueTable};
use super::super::table::MetadataTable;
use super::super::upgrade::check_level;
use super::space_limits::check_queue;
use crate::config::queue::{DROPS_FAILED, OF_SUBSCRIPTION, QueueConfigs};
use crate::coordinator::PIECE_BYTES;

/// Returns the error for a queue that does not exist.
pub fn unknown_queue(name: &str) -> Error {
    let name: String = name.chars().take(255).flat_map(char::escape_debug).collect();
    let text = format!("there is no queue `{name}`; `flowstone queue list` shows the queues");
    Error::new(ErrorCode::UnknownQueue, text)
}

/// Returns the queue as `request` would leave it. Its id is 0 if only settings would be stored for the name.
///
/// # Errors
/// Why the controller would refuse the request. It must be neither a deletion nor a purge.
pub fn planned_queue(table: &MetadataTable, request: &QueueRequest, now: Timestamp) -> Result<Queue, Error> {
    check_key_levels(table, &request.set)?;
    let (name, id) = (request.name.as_str(), QueueId(request.id));
    let existing = table.queue(name).map(|queue| &**queue);
    if let Some(kept) = table.queue_table().deleted_with_id(id).filter(|_| request.action() == QueueAction::Undelete) {
        super::space_limits::check_queue_return(table, &kept.queue.name, &kept.deletion, name)?;
    } else if !matches!(request.action(), QueueAction::Alter | QueueAction::Seek | QueueAction::Copy) {
        check_queue(table, name)?;
    }
    let mut draft = match (request.action(), existing) {
        (QueueAction::Create, Some(queue)) if queue.id == id => return Ok(queue.clone()),
        (QueueAction::Create, Some(_)) => {
            let text = format!("queue `{}` exists already; choose another name, or alter it", name.escape_debug());
            return Err(Error::new(ErrorCode::QueueAlreadyExists, text));
        }
        (QueueAction::Create | QueueAction::Subscribe, None) => Draft::create(table, name, id, now)?,
        (QueueAction::Configure, None) => Draft::preset(table, name, now)?,
        (QueueAction::Seek, Some(queue)) if queue.id != id => return Err(unknown_queue(name)),
        (QueueAction::Alter | QueueAction::Seek, None) => return Err(unknown_queue(name)),
        (QueueAction::Subscribe, Some(queue)) => Draft::of(table, queue, now),
        (QueueAction::Alter | QueueAction::Configure | QueueAction::Seek, Some(queue)) => {
            check_not_copied(table, queue)?;
            Draft::of(table, queue, now)
        }
        (QueueAction::Copy, _) => return draft::copied(table, request, now),
        (QueueAction::Undelete, Some(queue)) if queue.id == id => return Ok(queue.clone()),
        (QueueAction::Undelete, Some(_)) => return Err(deleted::name_is_taken(name)),
        (QueueAction::Undelete, None) => return Draft::of(table, &deleted::returning(table, id, name)?, now).finish(),
        (QueueAction::Delete | QueueAction::Purge | QueueAction::HoldForTable | QueueAction::Unspecified, _) => {
            return Err(Error::new(
                ErrorCode::Unsupported,
                "unknown change of a queue; run one release on all brokers",
            ));
        }
    };
    if request.action() == QueueAction::Create {
        draft.forget_settings();
    }
    draft.configure(&request.set, &request.unset)?;
    draft.copy_dead_records(request)?;
    draft.note_letter_writer(request);
    draft.remove_topics(&request.remove_topics, &request.topics)?;
    for topic in &request.topics {
        match request.action() {
            QueueAction::Seek => draft.seek(topic, request.known_generation)?,
            _ => draft.add(topic)?,
        }
    }
    if request.action() == QueueAction::Subscribe && existing.is_none() {
        draft.inherit()?;
    }
    draft.finish()
}

pub(super) fn decide(table: &MetadataTable, request: &QueueRequest, now: Timestamp) -> Result<Vec<Kind>, Error> {
    let name = request.name.as_str();
    let before = table.queue(name).map(|queue| &**queue);
    if request.action() == QueueAction::HoldForTable {
        return request.table.iter().map(|held| tables::hold(table, held)).collect();
    }
    if request.action() == QueueAction::Purge {
        return Ok(Vec::from_iter(deleted::purge(table, QueueId(request.id))));
    }
    if request.action() == QueueAction::Delete {
        if let Some(queue) = before.filter(|_| !request.mirror.is_empty()) {
            if queue.owning_mirror(table) != Some(request.mirror.as_str()) {
                return Ok(Vec::new());
            }
            check_copy_order(queue.copied_at.get(), request.read_at, now)?;
        }
        let is_meant = before.map_or(0, |queue| queue.id.0) == request.id;
        let configs = table.queue_table().configs(name).filter(|_| is_meant);
        let kept =
            configs.map(|configs| if request.keeps_settings { chosen(table, configs) } else { QueueConfigs::new() });
        let for_undelete =
            before.filter(|_| is_meant).map_or(Ok(None), |queue| deleted::keep(table, queue, request, now))?;
        return Ok(for_undelete.into_iter().chain(kept.map(|configs| only_settings(name, &configs))).collect());
    }
    let queue = planned_queue(table, request, now)?;
    check_held(&queue, request)?;
    let record = if queue.id.0 == 0 {
        let is_same = table.queue_table().configs(name).map_or(queue.configs.is_empty(), |old| *old == queue.configs);
        (!is_same).then(|| only_settings(name, &queue.configs))
    } else {
        (before != Some(&queue)).then(|| Kind::QueueChanged(queue.show(before.filter(|old| old.id == queue.id))))
    };
    Ok(Vec::from_iter(record))
}

/// Returns records that add some of the queues of a backup, which replace those with their names; none if all are there.
pub(super) fn restore(table: &MetadataTable, old: &QueueTable) -> Result<Vec<Kind>, Error> {
    let own = table.queue_table();
    let queues = old.all().filter(|queue| own.with_id(queue.id).is_none()).map(|queue| queue.show(None));
    let presets = old.presets().filter(|(name, _)| own.configs(name).is_none());
    let (mut records, mut bytes) = (Vec::new(), 0);
    for record in queues.chain(presets.map(|(name, configs)| QueueTable::show_preset(name, configs))) {
        check_key_levels(table, &record.configs)?;
        bytes += record.encoded_len();
        if bytes > PIECE_BYTES && !records.is_empty() {
            break;
        }
        records.push(Kind::QueueChanged(record));
    }
    Ok(records)
}

/// Returns `configs` without the value that the next queue of a Kafka client gets anyway.
fn chosen(table: &MetadataTable, configs: &QueueConfigs) -> QueueConfigs {
    let mut chosen = configs.clone();
    if !table.config().queue_defaults().contains_key(OF_SUBSCRIPTION.0) {
        chosen.retain(|key, value| (key.as_str(), value.as_str()) != OF_SUBSCRIPTION);
    }
    chosen
}

/// Returns the record that leaves `name` with these settings and without a queue.
fn only_settings(name: &str, configs: &QueueConfigs) -> Kind {
    if configs.is_empty() {
        Kind::QueueRemoved(QueueRemoved { name: name.to_owned() })
    } else {
        Kind::QueueChanged(QueueTable::show_preset(name, configs))
    }
}

fn check_key_levels(table: &MetadataTable, configs: &[ConfigValue]) -> Result<(), Error> {
    if configs.iter().any(|config| config.key == DROPS_FAILED) {
        check_level(table, gates::KEPT_WORK, &format!("the queue config `{DROPS_FAILED}`"))?;
    }
    Ok(())
}

/// Refuses a change that another one has overtaken, so that nobody's permission for a held topic was checked:
///
/// 1. One call lets a queue hold its topics, which the caller may alter.
/// 2. At the same time, another call adds a topic that its caller may only read.
fn check_held(queue: &Queue, request: &QueueRequest) -> Result<(), Error> {
    if request.held.as_ref().is_some_and(|held| queue.held_topics().any(|topic| !held.names.contains(topic))) {
        let text =
            format!("another call has changed queue `{}` at the same time; try again", queue.name.escape_debug());
        return Err(Error::new(ErrorCode::Overloaded, text));
    }
    Ok(())
}

fn check_not_copied(table: &MetadataTable, queue: &Queue) -> Result<(), Error> {
    let Some(mirror) = queue.live_mirror(table) else { return Ok(()) };
    let text = format!(
        "queue `{}` follows mirror `{mirror}`, whose copier would undo the change; change it at the source, or promote \
         the mirror first",
        queue.name.escape_debug()
    );
    Err(Error::new(ErrorCode::InvalidRequest, text))
}
