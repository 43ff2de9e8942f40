//! Commands that change what a partition is known to have lost. Each of them may be repeated.

use std::collections::BTreeMap;
use std::sync::Arc;

use flowstone_protocol::internal::LostRangesChanged;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::lost::{LossCause, LostRange, LostRanges};
use flowstone_protocol::{Error, PartitionId, TopicPartition};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::super::records::{show_lost, show_topic};
use super::super::table::{MetadataTable, Topic};
use super::mirrors::copy_target;
use super::topics::user_topic;
use super::{Decided, MetadataReply, unknown_partition};

/// A change of lost ranges. Recoveries and restores store theirs with their own commands.
#[derive(Clone, Debug)]
pub enum LossCommand {
    /// Adds ranges to a mirror's partition, before its log gets the holes.
    Copied { tp: TopicPartition, ranges: Vec<LostRange> },
    /// Adds a loss that a replica has found, unless a range names it already. Each start of the replica may find it.
    Found { tp: TopicPartition, range: LostRange },
    /// Acknowledges the ranges of one partition, or of all. The reply is [`MetadataReply::Topic`], with the topic as it
    /// was before.
    Acknowledge { topic: String, partition: Option<PartitionId>, validate_only: bool },
}

pub(super) fn decide(table: &MetadataTable, command: LossCommand) -> Result<Decided, Error> {
    match command {
        LossCommand::Found { tp, range } => Ok((Vec::from_iter(found(table, tp, range)), MetadataReply::Done)),
        LossCommand::Copied { tp, ranges } => {
            let record = changed(copy_target(table, tp)?, tp.partition, &table.lost(tp).with(ranges));
            Ok((Vec::from_iter(record), MetadataReply::Done))
        }
        LossCommand::Acknowledge { topic, partition, validate_only } => {
            let topic = user_topic(table, &topic)?;
            if let Some(unknown) = partition.filter(|partition| topic.partition(*partition).is_none()) {
                return Err(unknown_partition(topic, unknown.get()));
            }
            let chosen = topic.lost.iter().filter(|(of, _)| !validate_only && partition.is_none_or(|it| it == **of));
            let records = chosen.filter_map(|(of, lost)| changed(topic, *of, &lost.acknowledged()));
            Ok((records.collect(), MetadataReply::Topic(Arc::clone(topic))))
        }
    }
}

/// Returns the record that gives a partition the ranges `lost`; `None` if it has them, or its topic is internal.
fn changed(topic: &Topic, partition: PartitionId, lost: &LostRanges) -> Option<Kind> {
    (!topic.internal && topic.lost(partition) != *lost).then(|| {
        let (topic_id, lost) = (show_topic(topic.id), Some(show_lost((&partition, lost))));
        Kind::LostRangesChanged(LostRangesChanged { topic_id, lost })
    })
}

/// Returns the record of [`LossCommand::Found`].
fn found(table: &MetadataTable, tp: TopicPartition, new: LostRange) -> Option<Kind> {
    let topic = table.topic(tp.topic)?;
    let known = topic.lost(tp.partition);
    let is_named = match new.end {
        Some(end) => known.iter().any(|range| range.first <= new.first && range.end >= Some(end)),
        // A mirror gets a lost end again from its source. A later loss at one place needs its own acknowledgement.
        None => {
            topic.live_mirror().is_some()
                || known.iter().any(|range| (range.first, range.end) == (new.first, None) && !range.is_acknowledged)
        }
    };
    if is_named { None } else { changed(topic, tp.partition, &known.with([new])) }
}

/// Returns the record for a recovery that loses `new`. It must precede the record that lets the new replica open.
pub(super) fn recovered(topic: &Topic, partition: PartitionId, new: &[LostRange]) -> Option<Kind> {
    let lost = after_loss(topic.lost(partition), new, topic.live_mirror().is_some());
    changed(topic, partition, &lost).filter(|_| !is_injected(Bug::RecoverWithoutLoss))
}

/// Returns the ranges of a partition that had `known`, and now loses `new`. A mirror that `is_copied` gets a lost end
/// again from its source.
pub fn after_loss(known: LostRanges, new: &[LostRange], is_copied: bool) -> LostRanges {
    let is_end = |range: &LostRange| range.end.is_none() && range.cause != LossCause::Aborted;
    let kept = new.iter().copied().filter(is_end).fold(known, |known, end| known.up_to(end.first));
    kept.with(new.iter().copied().filter(|range| !(is_copied && is_end(range))))
}

/// Returns the ranges that a restored topic stores. `lost` has those of each partition, in order.
pub(super) fn restored(lost: Vec<LostRanges>) -> BTreeMap<PartitionId, LostRanges> {
    let is_stored = !is_injected(Bug::RestoreForgetsLosses);
    (0..).map(PartitionId::new).zip(lost).filter(|(_, lost)| is_stored && !lost.is_empty()).collect()
}
