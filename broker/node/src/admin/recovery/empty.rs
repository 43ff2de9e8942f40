//! `partition recover --empty`: checks that no record is left, and gathers how far the partition had come.

use std::collections::HashSet;
use std::sync::Weak;
use std::time::Duration;

use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::change::ReplicaLocation;
use flowstone_coordination::metadata::commands::{LostMajority, MetadataCommand, RecoverEmpty};
use flowstone_coordination::metadata::emptied::{Reached, START_MAX, begins_at_zero, first_position};
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::peer::{FurthestGroupRequest, FurthestGroupResponse};
use flowstone_protocol::{BrokerId, Error, ErrorCode, Offset, TopicPartition, pb};
use futures::future::join_all;

use super::survivors::Survivor;
use crate::access::Caller;
use crate::cluster::broker_calls::{FurthestGroup, Runs, send};
use crate::node::Node;

/// Timeout for asking a broker about its groups.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// What is known of a lost partition outside the metadata.
#[derive(Default)]
struct Evidence {
    reached: Reached,
    /// The sources that could not be asked, each with the reason.
    unasked: Vec<String>,
}

/// Lets a partition continue with an empty log. `survivor` is the best replica on a running broker.
pub(super) async fn recover(
    node: &Node,
    topic: &Topic,
    lost: LostMajority,
    survivor: Option<Survivor<'_>>,
    min_offset: Option<i64>,
) -> Result<pb::RecoverPartitionResponse, Error> {
    let table = node.table.with(MetadataTable::clone);
    let mut evidence = Evidence::default();
    evidence.reached.raise_epoch(lost.epoch);
    if let Some(offset) = min_offset {
        evidence.add_operator(topic, Offset::new(offset))?;
    }
    if let Some(survivor) = survivor {
        evidence.add_survivor(&survivor)?;
    }
    if table.archive().id().is_some() && !topic.internal {
        evidence.add_archive(node, &lost, table.is_archived(topic)).await?;
    }
    let mut remarks = Vec::new();
    if !begins_at_zero(topic) {
        remarks.extend(evidence.add_groups(node, &table, lost.tp).await);
    }
    if min_offset.is_none() && !evidence.unasked.is_empty() {
        return Err(refusal(format!(
            "offsets could go back, because {}; mend that first, or name the first offset with `--min-offset`",
            evidence.unasked.join(", and ")
        )));
    }

    let LostMajority { tp, known_lost, validate_only, .. } = lost;
    let first = first_position(&table, topic, tp.partition, evidence.reached);
    let command = RecoverEmpty { tp, known: first.clone(), known_lost, seed: rand::random(), validate_only };
    node.control.command(MetadataCommand::RecoverEmpty(command)).await?;
    let end = first.offset.get();
    Ok(pb::RecoverPartitionResponse {
        end_offset: end,
        last_epoch: first.epoch.get(),
        detail: [consequences(&table, topic, tp, &first), remarks, evidence.unasked].concat().join("; "),
        gaps: Vec::from_iter((end > 0).then_some(pb::OffsetGap { first: 0, end })),
        ..pb::RecoverPartitionResponse::default()
    })
}

impl Evidence {
    fn add_operator(&mut self, topic: &Topic, offset: Offset) -> Result<(), Error> {
        if !(Offset::ZERO..=START_MAX).contains(&offset) {
            return Err(refusal(format!("`--min-offset` must be between 0 and {START_MAX}")));
        }
        if begins_at_zero(topic) && offset > Offset::ZERO {
            return Err(refusal(
                "a mirror or a coordinator's topic starts again at offset 0; use no higher one".into(),
            ));
        }
        self.reached.raise(offset, || "`--min-offset`".to_owned());
        Ok(())
    }

    /// Fails if the survivor has records.
    fn add_survivor(&mut self, survivor: &Survivor<'_>) -> Result<(), Error> {
        let broker = survivor.place.broker;
        let Some(survey) = survivor.survey.as_ref().filter(|survey| survey.log_start == survey.end_offset) else {
            return Err(refusal(format!("broker {broker} still has records of it; keep them with `--from {broker}`")));
        };
        self.reached.raise(Offset::new(survey.end_offset), || format!("the replica on broker {broker}"));
        Ok(())
    }

    /// Fails if a backup has the records.
    async fn add_archive(&mut self, node: &Node, lost: &LostMajority, is_archived: bool) -> Result<(), Error> {
        let starting = || Error::new(ErrorCode::LeaderNotReady, "the controller is starting or stopping; try again");
        let archive = node.backup_recovery.get().and_then(Weak::upgrade).ok_or_else(starting)?;
        match archive.clone().reached(lost.tp).await {
            Ok(reached) => {
                self.reached.raise_epoch(reached.epoch);
                self.reached.raise(reached.offset, || reached.witness);
            }
            Err(error) => {
                self.unasked.push(format!("the archive cannot be read ({})", error.message));
                return Ok(());
            }
        }
        if !is_archived {
            return Ok(());
        }
        match archive.recover(LostMajority { validate_only: true, ..lost.clone() }).await {
            Ok(Some(planned)) if planned.end_offset > 0 => Err(refusal(format!(
                "a backup has its records below offset {}; keep them with `--from-backup`",
                planned.end_offset
            ))),
            Err(error) if error.code != ErrorCode::CorruptLog => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns a remark if some groups are lost or down together with the partition. Waiting for those would not help.
    async fn add_groups(&mut self, node: &Node, table: &MetadataTable, tp: TopicPartition) -> Option<String> {
        let offsets = table.internal_topic(InternalTopic::Groups)?;
        let alive = table.brokers().filter(|broker| !broker.fenced);
        let questions: Vec<_> = alive.map(|broker| furthest_group(node, broker.id, tp)).collect();
        let mut covered = HashSet::new();
        for answer in join_all(questions).await.into_iter().flatten() {
            self.reached.raise(Offset::new(answer.offset), || format!("group `{}`", answer.group));
            covered.extend(answer.covered);
        }
        let is_there = |place: &ReplicaLocation| {
            table.broker(place.broker).is_some_and(|broker| !broker.fenced && broker.directory == place.directory)
        };
        let silent: Vec<_> = offsets.entries().filter(|(of, _)| !covered.contains(&of.partition.get())).collect();
        let unknown = format!("the groups in {} partition(s) of `__consumer_offsets` cannot be asked", silent.len());
        if silent.iter().any(|(_, entry)| entry.places().any(is_there)) {
            self.unasked.push(format!("{unknown} (see `flowstone partition recover __consumer_offsets --dry-run`)"));
            return None;
        }
        (!silent.is_empty()).then(|| format!("{unknown}, since no running broker has them"))
    }
}

async fn furthest_group(node: &Node, broker: BrokerId, tp: TopicPartition) -> Result<FurthestGroupResponse, Error> {
    let topic_id = tp.topic.to_bytes().to_vec().into();
    let call = FurthestGroup(FurthestGroupRequest { topic_id, partition: tp.partition.get() });
    if broker == node.id {
        return node.run(&Caller::broker(broker), call).await;
    }
    send(&node.control.peers, broker, &call, ANSWER_MAX).await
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
    if first.offset > Offset::ZERO {
        let advice = "groups below that offset will be out of range, and may skip new records: move them to the start of \
                      this partition with `flowstone group seek`";
        parts.push(advice.to_owned());
    }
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

fn refusal(text: String) -> Error {
    Error::new(ErrorCode::InvalidRequest, text)
}
