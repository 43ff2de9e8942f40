//! `partition recover --empty`: checks that no record is left, and lets the partition begin behind its old offsets.

use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::commands::{LostMajority, MetadataCommand, RecoverEmpty};
use flowstone_coordination::metadata::emptied::{Reached, begins_at_zero, first_position};
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::{Error, ErrorCode, Offset, TopicPartition, pb};

use super::evidence::{Evidence, archive, refusal};
use super::survivors::Survivor;
use crate::node::Node;

/// Lets a partition continue with an empty log. `survivor` is the best replica on a running broker.
pub(super) async fn recover(
    node: &Node,
    topic: &Topic,
    lost: LostMajority,
    survivor: Option<Survivor<'_>>,
    min_offset: Option<i64>,
) -> Result<pb::RecoverPartitionResponse, Error> {
    let table = node.table.with(MetadataTable::clone);
    let mut evidence = Evidence::of_operator(min_offset, !begins_at_zero(topic))?;
    evidence.reached.raise_epoch(lost.epoch);
    if let Some(survivor) = survivor {
        let (broker, survey) = (survivor.place.broker, survivor.survey);
        if survey.log_start != survey.end_offset {
            return Err(refusal(format!("broker {broker} still has records of it; keep them with `--from {broker}`")));
        }
        evidence.reached.raise(Offset::new(survey.end_offset), || format!("the replica on broker {broker}"));
    }
    if !topic.internal && evidence.add_archive(node, &table, lost.tp).await? && table.is_archived(topic) {
        check_no_backup_has_records(node, &lost).await?;
    }
    if !begins_at_zero(topic) {
        evidence.add_groups(node, &table, lost.tp).await;
    }
    evidence.check_is_complete()?;

    let LostMajority { tp, known_lost, validate_only, .. } = lost;
    let first = first_position(&table, topic, tp.partition, evidence.reached.clone());
    let command = RecoverEmpty { tp, known: first.clone(), known_lost, seed: rand::random(), validate_only };
    node.control.command(MetadataCommand::RecoverEmpty(command)).await?;
    let end = first.offset.get();
    Ok(pb::RecoverPartitionResponse {
        end_offset: end,
        last_epoch: first.epoch.get(),
        detail: [consequences(&table, topic, tp, &first), evidence.doubts()].concat().join("; "),
        gaps: Vec::from_iter((end > 0).then_some(pb::OffsetGap { first: 0, end })),
        ..pb::RecoverPartitionResponse::default()
    })
}

async fn check_no_backup_has_records(node: &Node, lost: &LostMajority) -> Result<(), Error> {
    match archive(node)?.recover(LostMajority { validate_only: true, ..lost.clone() }).await {
        Ok(Some(planned)) if planned.end_offset > 0 => Err(refusal(format!(
            "a backup has its records below offset {}; keep them with `--from-backup`",
            planned.end_offset
        ))),
        Err(error) if error.code != ErrorCode::CorruptLog => Err(error),
        _ => Ok(()),
    }
}

/// Returns a sentence for each thing that the operator must know before the recovery.
fn consequences(table: &MetadataTable, topic: &Topic, tp: TopicPartition, first: &Reached) -> Vec<String> {
    let source = if first.witness.is_empty() { String::new() } else { format!(", known from {}", first.witness) };
    let mut parts = vec![format!("all records are lost, and it starts empty at offset {}{source}", first.offset)];
    let effect = match topic.coordinated() {
        Some(InternalTopic::Groups) => "its groups lose their offsets",
        Some(InternalTopic::Transactions) => "its transactions may stay open until you abort them",
        Some(InternalTopic::Schemas) => "the registry skips ids",
        None if topic.live_mirror().is_some() => "the copier brings the records that the source still has",
        None => "later offsets may be used a second time, unless `--min-offset` is above them",
    };
    parts.push(effect.to_owned());
    parts.extend(
        table.known_mirrors().of(tp.topic).map(|known| {
            format!("mirror `{}` may have the records, and its end offset is not known here", known.mirror)
        }),
    );
    for place in table.partition(tp).into_iter().flat_map(|entry| entry.places()) {
        if table.broker(place.broker).is_some_and(|broker| broker.fenced && broker.directory == place.directory) {
            parts.push(format!(
                "broker {} is down, and may still have the records: if it returns later, it sets them aside",
                place.broker
            ));
        }
    }
    parts
}
