//! Committed offsets of consumer groups: commits, transactions, resets and expiry.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::{Error, ErrorCode, ProducerId, Timestamp, TopicId, TopicPartition};

use super::super::kept::KeptOffsets;
use super::super::records::{GroupLogRecord, show_ended, show_group, show_member, show_offset, show_pending};
use super::super::state::{CommittedOffset, Group, GroupTable, Member, PendingOffset, TransactionEnd};
use super::super::unread::ExpiredTopics;
use super::{
    Commit, Decided, GroupReply, METADATA_BYTES_MAX, NewOffset, RestoredGroup, check_new_group, find, stale,
    unknown_group,
};
use crate::coordinator::PIECE_BYTES;
use crate::transactions::state::Owner;
use flowstone_storage::injected_bugs::{Bug, is_injected};

/// How long the group coordinator remembers that a producer's transaction has ended. This is far longer than any
/// transaction may be open.
const ENDED_KEPT: Duration = Duration::from_secs(86_400);
/// How long a consumer group that has neither members nor offsets is kept, in case its members are only restarting.
const EMPTY_KEPT: Duration = Duration::from_secs(600);

/// Log records that one command writes, and their total size. A state change larger than [`PIECE_BYTES`] is split over
/// several commands, each of which writes one such piece.
#[derive(Default)]
struct Piece {
    records: Vec<GroupLogRecord>,
    bytes: usize,
}

impl Piece {
    /// Returns whether the log records collected for one command have reached their size limit. Further records must
    /// then be written by a later command.
    fn is_full(&self) -> bool {
        self.bytes >= PIECE_BYTES
    }

    fn push(&mut self, record: GroupLogRecord) {
        self.bytes += record.bytes();
        self.records.push(record);
    }

    fn done(self) -> Decided {
        (self.records, GroupReply::Done)
    }

    fn more(self) -> Decided {
        (self.records, GroupReply::More)
    }
}

/// Special rules for an offset commit from a Kafka client. See
/// [`GroupCommand::KafkaCommit`](super::GroupCommand::KafkaCommit).
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CommitRules {
    /// Whether a commit without a member id is accepted even if the group has members.
    pub(super) is_admitted: bool,
    /// Whether a negative offset is stored like any other, as Kafka does. Otherwise it is refused.
    pub(super) stores_negative: bool,
    /// Whether the length of metadata is counted in UTF-16 characters instead of bytes.
    pub(super) counts_characters: bool,
}

/// Returns whether a group member may commit an offset for partition `tp` in a request with the member epoch `epoch`.
fn may_commit(group: &Group, member: &Member, epoch: i32, tp: TopicPartition) -> bool {
    if member.is_classic() || group.classic.is_some() {
        // As in a classic group, the generation alone fences the member. It grows whenever the member releases a
        // partition.
        return true;
    }
    // Kafka's consumers may also commit partitions that the group does not read.
    let is_free = member.polls() && group.holder(tp).is_none();
    (member.holds(tp) || is_free) && epoch >= member.first_epoch(tp)
}

/// Finds the member that commits. Its group may have become classic again since the commit was submitted. The member's
/// epoch then stays valid until the next generation is stored.
fn committer<'a>(table: &'a GroupTable, name: &str, id: &str) -> Result<(&'a Group, &'a Member), Error> {
    find(table, name, id).or_else(|error| {
        let found = table.group(name).and_then(|group| Some((group, &**group.members.get(id)?)));
        found.filter(|(_, member)| member.epoch > 0).ok_or(error)
    })
}

pub(super) fn commit(table: &GroupTable, commit: Commit, rules: CommitRules, now: Timestamp) -> Result<Decided, Error> {
    let group = table.group(&commit.group);
    let member = match &commit.member {
        Some((id, epoch)) => {
            let (group, member) = committer(table, &commit.group, id)?;
            if !member.may_use(*epoch) && !is_injected(Bug::TakeStaleCommits) {
                return Err(stale(*epoch, member.epoch));
            }
            Some((group, member, *epoch))
        }
        None if !rules.is_admitted && group.is_some_and(|group| !group.members.is_empty()) => {
            let what = format!(
                "group `{}` has members, so only members may commit; stop its consumers first, or commit as one of \
                 them",
                commit.group
            );
            return Err(Error::new(ErrorCode::GroupNotEmpty, what));
        }
        None => None,
    };
    if let Some(owner) = commit.transaction {
        check_transaction(table, owner)?;
    }
    let mut remaining = table.rules().offsets_allowed().saturating_sub(group.map_or(0, Group::offset_count));
    let (mut records, mut errors) = (Vec::new(), Vec::new());
    if group.is_none() {
        check_new_group(table, &commit.group)?;
        records.push(show_group(&commit.group, Some(&Group::new(&table.rules().assignor, now))));
    }
    let empty = records.len();
    for (tp, wanted) in commit.offsets {
        let refused = check(&wanted, rules).or_else(|| match member {
            Some(_) if is_injected(Bug::TakeStaleCommits) => None,
            Some((group, member, epoch)) if !may_commit(group, member, epoch, tp) => Some(Error::new(
                ErrorCode::NotAssigned,
                "this member does not own the partition, and only its owner may commit; continue with the newest \
                 assignment",
            )),
            _ => None,
        });
        let is_known = match commit.transaction {
            Some((producer, ..)) => {
                group.is_some_and(|group| group.pending.get(&producer).is_some_and(|pending| pending.contains_key(&tp)))
            }
            None => group.is_some_and(|group| group.offsets.contains_key(&tp)),
        };
        let refused = refused.or_else(|| (!is_known && remaining == 0).then(|| too_many(table)));
        if let Some(error) = refused {
            errors.push((tp, error.with_partition(tp.partition)));
            continue;
        }
        remaining -= usize::from(!is_known);
        let offset = committed(wanted, now);
        records.push(match commit.transaction {
            Some(_) if is_injected(Bug::CommitPendingAtOnce) => show_offset(&commit.group, tp, Some(&offset)),
            Some((producer, epoch, number)) => {
                show_pending(producer, &commit.group, tp, Some(&PendingOffset { offset, epoch, number }))
            }
            None => show_offset(&commit.group, tp, Some(&offset)),
        });
        if let (None, Some(group)) = (commit.transaction, group) {
            // This commit is newer than pending offsets of the same partition. Removing them prevents that they take
            // effect when their transactions commit.
            let older = group.pending_of(tp).map(|producer| show_pending(producer, &commit.group, tp, None));
            records.extend(older);
        }
    }
    if records.len() == empty {
        // Every offset was refused, so the group is not created.
        records.clear();
    }
    Ok((records, GroupReply::Offsets(errors)))
}

/// Returns the log records that delete a group's offsets for one partition: the committed offset, and those pending in
/// open transactions.
fn removal(name: &str, group: &Group, tp: TopicPartition) -> impl Iterator<Item = GroupLogRecord> {
    let pending = group.pending_of(tp).map(move |producer| show_pending(producer, name, tp, None));
    pending.chain(group.offsets.contains_key(&tp).then(|| show_offset(name, tp, None)))
}

pub(super) fn delete_offsets(table: &GroupTable, name: &str, partitions: &[TopicPartition]) -> Result<Decided, Error> {
    let group = table.group(name).ok_or_else(|| unknown_group(name))?;
    let mut piece = Piece::default();
    for record in partitions.iter().flat_map(|tp| removal(name, group, *tp)) {
        if piece.is_full() {
            return Ok(piece.more());
        }
        piece.push(record);
    }
    Ok(piece.done())
}

pub(super) fn committed(wanted: NewOffset, at: Timestamp) -> CommittedOffset {
    let NewOffset { offset, leader_epoch, metadata } = wanted;
    CommittedOffset { offset, leader_epoch, metadata: metadata.into(), at, is_copied: false }
}

pub(super) fn check(wanted: &NewOffset, rules: CommitRules) -> Option<Error> {
    let length = if rules.counts_characters { wanted.metadata.encode_utf16().count() } else { wanted.metadata.len() };
    if length > METADATA_BYTES_MAX {
        let what = format!(
            "the offset's metadata has {} bytes, and {METADATA_BYTES_MAX} is the limit; shorten it",
            wanted.metadata.len()
        );
        return Some(Error::new(ErrorCode::OffsetMetadataTooLarge, what));
    }
    if wanted.offset.get() < 0 && !rules.stores_negative {
        let what = format!("offset {} is below zero; commit the next offset to read", wanted.offset);
        return Some(Error::new(ErrorCode::InvalidRequest, what));
    }
    None
}

pub(super) fn too_many(table: &GroupTable) -> Error {
    let what = format!(
        "the group has {} committed offsets, its limit; delete unused offsets, or raise group.offsets",
        table.rules().offsets_allowed()
    );
    Error::new(ErrorCode::GroupFull, what)
}

/// Checks that a producer's transaction may commit consumer offsets. Fails if the transaction has ended, or if the
/// producer's previous transaction still has pending offsets.
fn check_transaction(table: &GroupTable, (producer, epoch, number): Owner) -> Result<(), Error> {
    let fenced = || {
        let what = format!(
            "the transaction under producer epoch {epoch} has ended: the producer was fenced, or the transaction \
             timed out; begin a new transaction"
        );
        Error::new(ErrorCode::ProducerFenced, what)
    };
    if table.ended(producer).is_some_and(|ended| epoch < ended.epoch) {
        return Err(fenced());
    }
    if table.ended(producer).is_some_and(|ended| ended.covers(epoch, number)) {
        // Either the offsets are late, or the number is outdated. The coordinator tells which at the next attempt.
        let what = "a transaction of the producer ended while these offsets were checked; send them again";
        return Err(Error::new(ErrorCode::ConcurrentTransactions, what));
    }
    for name in table.in_transaction(producer) {
        // All pending offsets of a producer belong to one transaction: this function refuses any other.
        let pending = table.group(name).and_then(|group| group.pending.get(&producer)?.values().next());
        let Some(pending) = pending else { continue };
        if pending.epoch > epoch {
            return Err(fenced());
        }
        if (pending.epoch, pending.number) != (epoch, number) {
            let what = "the producer's last transaction has not ended here yet; try again in a moment";
            return Err(Error::new(ErrorCode::ConcurrentTransactions, what));
        }
    }
    Ok(())
}

pub(super) fn end_pending(
    table: &GroupTable,
    producer: ProducerId,
    end: TransactionEnd,
    commit: bool,
    now: Timestamp,
) -> Decided {
    let mut piece = Piece::default();
    // The first command of a large change writes this, so that no late offset is accepted between two commands.
    if table.ended(producer).is_none_or(|ended| ended < end) {
        piece.push(show_ended(producer, Some((end, now))));
    }
    for name in table.in_transaction(producer) {
        let Some(group) = table.group(name) else { continue };
        let pending = group.pending.get(&producer).into_iter().flatten();
        for (tp, pending) in pending.filter(|(_, pending)| end.covers(pending.epoch, pending.number)) {
            if piece.is_full() {
                return piece.more();
            }
            let counts = match commit {
                true => !is_injected(Bug::LosePendingOffsets),
                false => is_injected(Bug::KeepAbortedOffsets),
            };
            if counts {
                piece.push(show_offset(name, *tp, Some(&pending.offset)));
            }
            piece.push(show_pending(producer, name, *tp, None));
        }
    }
    piece.done()
}

pub(super) fn check_empty(name: &str, group: &Group, what: &str) -> Result<(), Error> {
    if group.members.is_empty() {
        return Ok(());
    }
    let members = group.members.len();
    let why = format!("group `{name}` has {members} member(s): stop its consumers before {what}");
    Err(Error::new(ErrorCode::GroupNotEmpty, why))
}

pub(super) fn reset(
    table: &GroupTable,
    name: &Arc<str>,
    offsets: Vec<(TopicPartition, Option<NewOffset>)>,
    dry_run: bool,
    now: Timestamp,
) -> Result<Decided, Error> {
    let group = table.group(name);
    let (mut records, mut errors) = (Vec::new(), Vec::new());
    match group {
        Some(group) => check_empty(name, group, "its offsets are set")?,
        None => {
            check_new_group(table, name)?;
            records.push(show_group(name, Some(&Group::new(&table.rules().assignor, now))));
        }
    }
    let empty = records.len();
    let mut remaining = table.rules().offsets_allowed().saturating_sub(group.map_or(0, Group::offset_count));
    for (tp, wanted) in offsets {
        let is_known = group.is_some_and(|group| group.offsets.contains_key(&tp));
        let pending = group.is_some_and(|group| group.is_pending(tp)).then(|| {
            let what = "a transaction has an offset of this partition pending; try again once it has ended";
            Error::new(ErrorCode::UnstableOffsets, what)
        });
        let refused = pending.or_else(|| wanted.as_ref().and_then(|wanted| check(wanted, CommitRules::default())));
        let refused = refused.or_else(|| (wanted.is_some() && !is_known && remaining == 0).then(|| too_many(table)));
        if let Some(error) = refused {
            errors.push((tp, error.with_partition(tp.partition)));
            continue;
        }
        match wanted {
            Some(wanted) => {
                remaining -= usize::from(!is_known);
                records.push(show_offset(name, tp, Some(&committed(wanted, now))));
            }
            None if is_known => records.push(show_offset(name, tp, None)),
            None => {}
        }
    }
    if dry_run || records.len() == empty {
        records.clear();
    }
    Ok((records, GroupReply::Offsets(errors)))
}

/// The limits on groups and offsets do not apply: a consumer must not find its offsets missing after a restore.
pub(super) fn restore(table: &GroupTable, groups: Vec<RestoredGroup>, now: Timestamp) -> Decided {
    let mut records = Vec::new();
    for (name, offsets) in groups {
        let group = table.group(&name);
        if group.is_none() {
            records.push(show_group(&name, Some(&Group::new(&table.rules().assignor, now))));
        }
        let missing = offsets.into_iter().filter(|(tp, ..)| group.is_none_or(|group| !group.offsets.contains_key(tp)));
        records.extend(missing.map(|(tp, offset, is_copied)| {
            show_offset(&name, tp, Some(&CommittedOffset { is_copied, ..committed(offset, now) }))
        }));
    }
    (records, GroupReply::Done)
}

pub(super) fn delete(table: &GroupTable, name: &Arc<str>) -> Result<Decided, Error> {
    let group = table.group(name).ok_or_else(|| unknown_group(name))?;
    check_empty(name, group, "it is deleted")?;
    if !group.pending.is_empty() {
        let what = format!("a transaction has offsets of group `{name}` pending; try again once it has ended");
        return Err(Error::new(ErrorCode::ConcurrentTransactions, what));
    }
    let mut piece = Piece::default();
    Ok(if gone(&mut piece, name, group) { piece.done() } else { piece.more() })
}

/// Adds to `piece` the log records that delete a consumer group. The records delete first the offsets and members, then
/// the group itself.
///
/// `piece` collects the records of one command, up to a size limit. Returns `false` if some records did not fit.
fn gone(piece: &mut Piece, name: &str, group: &Group) -> bool {
    let mut partitions: Vec<TopicPartition> = group.offsets.keys().copied().collect();
    partitions.sort_unstable();
    let offsets = partitions.into_iter().map(|tp| show_offset(name, tp, None));
    let members = group.members.keys().map(|id| show_member(name, id, None));
    for record in offsets.chain(members).chain([show_group(name, None)]) {
        if piece.is_full() {
            return false;
        }
        piece.push(record);
    }
    true
}

pub(super) fn forget_topics(table: &GroupTable, topics: &[TopicId]) -> Decided {
    let topics: HashSet<TopicId> = topics.iter().copied().collect();
    let mut piece = Piece::default();
    for (name, group) in table.groups() {
        let mut gone: Vec<TopicPartition> =
            group.offsets.keys().filter(|tp| topics.contains(&tp.topic)).copied().collect();
        gone.sort_unstable();
        for tp in gone {
            if piece.is_full() {
                return piece.more();
            }
            piece.push(show_offset(name, tp, None));
        }
    }
    piece.done()
}

/// Returns whether any committed offset, empty group or ended transaction has expired at `now`. `unread` lists the
/// topics that each group has not consumed for the whole retention time.
pub fn is_due(table: &GroupTable, unread: &ExpiredTopics, kept: &KeptOffsets, now: Timestamp) -> bool {
    !expire(table, 1, unread, kept, now).0.is_empty()
}

/// Removes expired data of consumer groups:
///
/// - Committed offsets that are older than the offset retention time, if their group has been empty for that long.
/// - Committed offsets of that age in a group with members, if no member reads their topic now or has read it within
///   the retention time. `unread` lists such topics for each group.
/// - Groups that have had neither members nor offsets for some time.
/// - Records of transactions that ended longer than [`ENDED_KEPT`] ago.
///
/// The offsets in `kept` stay, and so do their groups. Stops after about `records_max` log records. The reply then says
/// that more data is left to remove.
pub(super) fn expire(
    table: &GroupTable,
    records_max: usize,
    unread: &ExpiredTopics,
    kept: &KeptOffsets,
    now: Timestamp,
) -> Decided {
    let before = now.before(table.rules().offsets_retention);
    let mut piece = Piece::default();
    let more = |piece: Piece| (piece.records, GroupReply::Expired { more: true });
    let expired = |group: &Group| {
        let until = if group.offset_count() == 0 { now.before(EMPTY_KEPT) } else { before };
        group.empty_since.is_some_and(|since| since < until)
    };
    for (name, group) in table.groups() {
        let is_expired = expired(group);
        if !is_expired && group.members.is_empty() {
            continue;
        }
        let unread = unread.get(name);
        // The table cannot decode the subscriptions of a classic group, so `unread` alone decides there.
        let is_unread = |tp: TopicPartition| {
            unread.is_some_and(|topics| topics.contains(&tp.topic))
                && (group.has_classic_members() || group.is_unread(tp))
        };
        let is_old = |(tp, offset): &(&TopicPartition, &CommittedOffset)| {
            offset.at < before
                && (is_expired || is_unread(**tp))
                && !group.is_pending(**tp)
                && !kept.keeps(**tp, offset)
        };
        let old: Vec<TopicPartition> = group.offsets.iter().filter(is_old).map(|(tp, _)| *tp).collect();
        let is_gone = is_expired && old.len() == group.offsets.len() && group.pending.is_empty();
        if old.is_empty() && !is_gone {
            continue;
        }
        if piece.records.len() >= records_max {
            return more(piece);
        }
        if is_gone {
            gone(&mut piece, name, group);
        } else {
            for tp in old {
                if !piece.is_full() {
                    piece.push(show_offset(name, tp, None));
                }
            }
        }
        if piece.is_full() {
            return more(piece);
        }
    }
    let remaining = records_max.saturating_sub(piece.records.len());
    let forgotten: Vec<ProducerId> = table
        .ended_before(now.before(ENDED_KEPT))
        .filter(|producer| table.in_transaction(*producer).is_empty())
        .take(remaining)
        .collect();
    let is_cut = forgotten.len() == remaining;
    forgotten.into_iter().for_each(|producer| piece.push(show_ended(producer, None)));
    (piece.records, GroupReply::Expired { more: is_cut })
}
