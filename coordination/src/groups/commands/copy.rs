//! Stores the offsets that a mirror's copier has read at its source.

use std::time::Duration;

use flowstone_protocol::{Error, ErrorCode, Timestamp, TopicId, TopicPartition};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::super::records::{show_group, show_offset};
use super::super::state::{CommittedOffset, Group, GroupTable};
use super::offsets::{CommitRules, check, check_empty, committed, too_many};
use super::{Decided, GroupReply, NewOffset, check_group_limit};

/// Age at which an unchanged offset is stored again, so that it does not expire while the source still has it.
const RENEWED_AFTER: Duration = Duration::from_secs(3_600);

pub(super) fn copy(
    table: &GroupTable,
    name: &str,
    offsets: Vec<(TopicPartition, NewOffset)>,
    read_at: Timestamp,
    reversed: &[(TopicId, Timestamp)],
    now: Timestamp,
) -> Result<Decided, Error> {
    let group = table.group(name);
    match group {
        Some(group) => check_empty(name, group, "its offsets are copied")?,
        None => check_group_limit(table)?,
    }
    let (read_at, rules) = (read_at.min(now), table.rules());
    let fresh_since = read_at.before(RENEWED_AFTER.min(rules.offsets_retention / 4));
    let mut remaining = rules.offsets_allowed().saturating_sub(group.map_or(0, Group::offset_count));
    let (mut records, mut refused, mut kept) = (Vec::new(), Vec::new(), 0);
    for (tp, wanted) in offsets {
        let stored = group.and_then(|group| group.offsets.get(&tp));
        let is_earlier = |stored: &CommittedOffset| reversed.iter().any(|(id, at)| *id == tp.topic && stored.at < *at);
        let is_own = stored.is_some_and(|stored| !stored.is_copied && !is_earlier(stored))
            || group.is_some_and(|group| group.is_pending(tp));
        if is_own && !is_injected(Bug::CopyOverOwnOffsets) {
            kept += 1;
            continue;
        }
        let is_same = |stored: &CommittedOffset| stored.offset == wanted.offset && *stored.metadata == wanted.metadata;
        let error = match stored {
            Some(stored) if is_same(stored) && stored.at >= fresh_since => continue,
            // A time after `now` comes from a clock that was wrong.
            Some(stored) if read_at < stored.at && stored.at <= now => Some(outdated()),
            None if remaining == 0 => Some(too_many(table)),
            _ => check(&wanted, CommitRules { counts_characters: true, ..CommitRules::default() }),
        };
        if let Some(error) = error {
            refused.push((tp, error.with_partition(tp.partition)));
            continue;
        }
        remaining -= usize::from(stored.is_none());
        records.push(show_offset(name, tp, Some(&CommittedOffset { is_copied: true, ..committed(wanted, read_at) })));
    }
    if group.is_none() && !records.is_empty() {
        records.insert(0, show_group(name, Some(&Group::new(&rules.assignor, now))));
    }
    Ok((records, GroupReply::Copied { refused, kept }))
}

fn outdated() -> Error {
    Error::new(ErrorCode::UnstableOffsets, "the group has an offset that a copier has read later; read it again")
}
