//! Changes of a partition's lost ranges: an operator acknowledges them, and a mirror's leader adds some.

use std::time::Duration;

use flowstone_coordination::metadata::commands::{LossCommand, MetadataCommand, MetadataReply};
use flowstone_protocol::internal::LostRangesChanged;
use flowstone_protocol::lost::{LostRange, LostRanges};
use flowstone_protocol::{Error, ErrorCode, PartitionId, pb};
use futures::future::BoxFuture;

use super::describe::well_named;
use super::odd_answer;
use super::spread::spread_rules;
use crate::access::{Caller, Operation, Resource};
use crate::cluster::broker_calls::{self as calls, Running, Runs};
use crate::node::Node;
use crate::partitions::open::OpenPartition;
use crate::routing::parse_tp;

/// Time for which a broker waits for the newest ranges.
const CATCH_UP_MAX: Duration = Duration::from_secs(2);

#[inline(never)]
pub fn acknowledge<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::AcknowledgeLossRequest,
) -> BoxFuture<'a, Result<pb::AcknowledgeLossResponse, Error>> {
    Box::pin(async move {
        well_named(&request.topic)?;
        caller.check_change(Operation::Alter, Resource::Topic(&request.topic), &request)?;
        let is_change = !request.validate_only;
        let response = node.control.run(node, caller, calls::AcknowledgeLoss(request)).await?;
        if is_change && !response.partitions.is_empty() {
            // This lets all brokers catch up with the metadata, so that a script's next append is not refused.
            spread_rules(node).await;
        }
        Ok(response)
    })
}

impl Runs<calls::AcknowledgeLoss> for Node {
    fn run<'a>(&'a self, _caller: &'a Caller, call: calls::AcknowledgeLoss) -> Running<'a, calls::AcknowledgeLoss> {
        Box::pin(async move {
            let pb::AcknowledgeLossRequest { topic, partition, validate_only } = call.0;
            let partition = partition.map(PartitionId::new);
            let command = MetadataCommand::Losses(LossCommand::Acknowledge { topic, partition, validate_only });
            let MetadataReply::Topic(before) = self.control.command(command).await? else { return Err(odd_answer()) };
            let open = |(of, lost): (&PartitionId, &LostRanges)| pb::PartitionLosses {
                partition: of.get(),
                ranges: lost.iter().filter(|range| !range.is_acknowledged).map(LostRange::to_pb).collect(),
            };
            let chosen = before.lost.iter().filter(|(of, _)| partition.is_none_or(|it| it == **of));
            Ok(pb::AcknowledgeLossResponse {
                partitions: chosen.map(open).filter(|it| !it.ranges.is_empty()).collect(),
            })
        })
    }
}

/// Stores the ranges that a copier's request brings, and waits until this broker knows them. Only then may the log get
/// their holes.
pub(crate) async fn store_copied(
    node: &Node,
    partition: &OpenPartition,
    request: &pb::AppendCopiedRequest,
) -> Result<(), Error> {
    if LostRanges::from_pb(&request.lost).is_none() {
        let text = "`lost` has impossible offsets, too many ranges, or is not sorted; send the source's ranges";
        return Err(Error::new(ErrorCode::InvalidRequest, text));
    }
    let known = node.table.with(|table| table.lost(partition.tp));
    if known.news_in(request, partition.replica.status().high_watermark, crate::clock::now()).is_empty() {
        return Ok(());
    }
    // Only a confirmed leader knows whether the log has the records already.
    let (sender, confirmed) = tokio::sync::oneshot::channel();
    partition.replica.read_index(sender.into());
    let high_watermark = confirmed.await.map_err(|_| Error::shutting_down())??;
    let ranges = known.news_in(request, high_watermark, crate::clock::now()).into_iter().map(LostRange::to_pb);
    let lost = Some(pb::PartitionLosses { partition: request.partition, ranges: ranges.collect() });
    let call = calls::AddLostRanges(LostRangesChanged { topic_id: request.topic_id.clone(), lost });
    // The controller's hint at another broker would mislead the copier about the partition's leader.
    let stored = node.control.run(node, &Caller::broker(node.id), call).await;
    stored.map_err(|error| if error.is_retriable() { without_controller() } else { error })?;
    catch_up(node).await
}

/// Waits until this broker knows all ranges that were stored before the call.
///
/// # Errors
/// `OVERLOADED`, which is retriable, if the controller does not answer.
pub async fn catch_up(node: &Node) -> Result<(), Error> {
    let caught_up = tokio::time::timeout(node.control.prolonged(CATCH_UP_MAX), node.control.caught_up()).await;
    caught_up.ok().and_then(Result::ok).ok_or_else(without_controller)
}

fn without_controller() -> Error {
    let text = "the controller, which keeps the lost offsets of this mirror, does not answer; try again, and see \
                `flowstone cluster health`";
    Error::new(ErrorCode::Overloaded, text)
}

impl Runs<calls::AddLostRanges> for Node {
    fn run<'a>(&'a self, _caller: &'a Caller, call: calls::AddLostRanges) -> Running<'a, calls::AddLostRanges> {
        Box::pin(async move {
            let lost = call.0.lost.unwrap_or_default();
            let tp = parse_tp(&call.0.topic_id, lost.partition)?;
            let ranges = lost.ranges.iter().filter_map(LostRange::from_pb).collect();
            self.control.command(MetadataCommand::Losses(LossCommand::Copied { tp, ranges })).await.map(drop)
        })
    }
}
