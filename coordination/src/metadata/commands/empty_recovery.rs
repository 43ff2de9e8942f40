//! The command that lets a partition continue with an empty log, after it has lost all its replicas.

use flowstone_protocol::lost::{LossCause, LostRange};
use flowstone_protocol::{Error, ErrorCode, Offset, ReplicaId, Timestamp, TopicPartition};

use super::super::change::{Assignment, GIVEN_UP_MAX, PartitionEntry};
use super::super::emptied::{Reached, first_position};
use super::super::empty_start::Emptied;
use super::super::placement::SeededRandom;
use super::super::records::show_recovered;
use super::super::table::{METADATA_PARTITION, MetadataTable, Recovery};
use super::partitions::{check_majority_lost, companions, first_voter};
use super::{Decided, MetadataReply, RecoverEmpty, lost_ranges, unknown_partition, unknown_topic_id};

/// Checks that the partition `tp` is of a kind that can start empty.
///
/// # Errors
/// `INVALID_REQUEST` for the metadata.
pub fn check_may_be_emptied(tp: TopicPartition) -> Result<(), Error> {
    if tp == METADATA_PARTITION {
        let text = "the metadata cannot start empty, because all topics would be lost; every broker has a copy, so \
                    use `--from BROKER`, or restore a backup in a new cluster";
        return Err(Error::new(ErrorCode::InvalidRequest, text));
    }
    Ok(())
}

pub(super) fn decide(table: &MetadataTable, command: RecoverEmpty, now: Timestamp) -> Result<Decided, Error> {
    let RecoverEmpty { tp, known, known_lost, seed, validate_only } = command;
    check_may_be_emptied(tp)?;
    let topic = table.topic(tp.topic).ok_or_else(|| unknown_topic_id(tp.topic))?;
    let entry = topic.partition(tp.partition).ok_or_else(|| unknown_partition(topic, tp.partition.get()))?;
    check_majority_lost(table, topic, tp, entry, &known_lost)?;
    let mut draws = SeededRandom::from_seed(seed);
    let first = first_voter(table, entry, &mut draws)
        .ok_or_else(|| Error::new(ErrorCode::InvalidRequest, "no broker can take a replica; start one"))?;
    let given_up: Vec<_> = entry.places().copied().collect();
    if validate_only {
        return Ok((Vec::new(), MetadataReply::Recovered { given_up }));
    }

    let Reached { offset: start, epoch: after, .. } = first_position(table, topic, tp.partition, known);
    let emptied = Emptied { replica: first.replica, start, after, given_up: owners_of_old_files(entry) };
    let next =
        Assignment::emptied(first, emptied, companions(table, entry, first.broker, &mut draws)).succeeding(entry);
    let reason = format!("an operator asked to recover the partition as an empty log, which begins at offset {start}");
    let recovery = Recovery { tp, survivor: first, given_up: given_up.clone(), at: now, reason, backup: 0 };
    // The log may have been longer than anything that is left shows, so a lost end follows the hole.
    let mut lost = Vec::from_iter(LostRange::hole(Offset::ZERO..start, LossCause::Recovery, now));
    lost.push(LostRange::end_at(start, LossCause::Recovery, now));
    let mut records = Vec::from_iter(lost_ranges::recovered(topic, tp.partition, &lost));
    records.push(show_recovered(&recovery, &next));
    Ok((records, MetadataReply::Recovered { given_up }))
}

fn owners_of_old_files(entry: &PartitionEntry) -> Vec<ReplicaId> {
    let members = entry.places().map(|place| place.replica);
    // The survivor of an earlier recovery may have died before its files got their new id.
    let survivor = entry.recovered().map(|recovered| recovered.from);
    let earlier = entry.emptied().into_iter().flat_map(|emptied| emptied.given_up.iter().copied());
    members.chain(survivor).chain(earlier).take(GIVEN_UP_MAX).collect()
}
