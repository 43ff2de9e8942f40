//! Background task that stores the losses which this broker's replicas find as lost ranges: the missing first segments
//! of an only replica, and committed records that the leader lacks.

use std::sync::Arc;
use std::time::Duration;

use flowstone_basics::levels::gates;
use flowstone_broker_net::beat;
use flowstone_coordination::metadata::commands::{LossCommand, MetadataCommand};
use flowstone_protocol::internal::LostRangesChanged;
use flowstone_protocol::lost::{LossCause, LostRange};
use flowstone_protocol::{BrokerId, Error, ErrorCode, Offset, TopicPartition, pb};
use flowstone_replication::FoundLoss;
use futures::future::BoxFuture;

use super::deleted::show_id;
use crate::access::Caller;
use crate::cluster::broker_calls::{NameLoss, Running, Runs};
use crate::cluster::report::Reports;
use crate::node::Node;
use crate::partitions::open::LocalReplica;
use crate::routing::parse_tp;

/// Time between two looks for new losses.
const PAUSE: Duration = Duration::from_millis(250);

/// Runs until aborted.
#[inline(never)]
pub fn run(node: Arc<Node>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let doubt = &node.control.book.generations().doubt;
        loop {
            for loss in doubt.losses() {
                // A controller of an older release does not know the call.
                if !node.table.with(|table| gates::SKIPPED_OFFSETS.is_open_at(table.feature_level())) {
                    break;
                }
                let named = match is_real(&node, loss) {
                    Some(true) => name(&node, loss).await,
                    Some(false) => Ok(()),
                    None => continue,
                };
                match named {
                    Ok(()) => doubt.forget_loss(loss),
                    Err(error) => tracing::debug!(tp = %loss.tp, %error, "cannot store a lost range; trying again"),
                }
            }
            beat::sleep(PAUSE).await;
        }
    })
}

/// Returns whether records are lost; `None` if that is not known yet. Missing first segments are no loss if an entry
/// after the checkpoint has trimmed them, and a replica has applied its entries only once it leads.
fn is_real(node: &Node, loss: FoundLoss) -> Option<bool> {
    match (loss.end, node.replicas.get(loss.tp)) {
        (None, _) | (_, None) => Some(true),
        (_, Some(LocalReplica::Open(open))) if open.replica.status().is_ready() => {
            Some(open.replica.lacks_first_segments())
        }
        _ => None,
    }
}

async fn name(node: &Node, FoundLoss { tp, first, end }: FoundLoss) -> Result<(), Error> {
    let (cause, now) = (LossCause::Recovery, crate::clock::now());
    let range = match end {
        Some(end) => LostRange::hole(first..end, cause, now),
        None => Some(LostRange::end_at(first, cause, now)),
    };
    let Some(range) = range else { return Ok(()) };
    let lost = Some(pb::PartitionLosses { partition: tp.partition.get(), ranges: vec![range.to_pb()] });
    let call = NameLoss(LostRangesChanged { topic_id: show_id(tp.topic), lost });
    node.control.run(node, &Caller::broker(node.id), call).await
}

impl Runs<NameLoss> for Node {
    fn run<'a>(&'a self, _caller: &'a Caller, NameLoss(named): NameLoss) -> Running<'a, NameLoss> {
        Box::pin(async move {
            let lost = named.lost.unwrap_or_default();
            let tp = parse_tp(&named.topic_id, lost.partition)?;
            let Some(mut range) = lost.ranges.first().and_then(LostRange::from_pb) else {
                return Err(Error::new(ErrorCode::InvalidRequest, "the call has no valid lost range"));
            };
            // The caller tries again until a deleted topic is back or purged.
            if self.table.with(|table| table.deleted_topics().get(tp.topic).is_some()) {
                return Err(Error::new(ErrorCode::UnknownTopic, "the topic is deleted"));
            }
            let Some(entry) = self.table.with(|table| table.partition(tp).cloned()) else { return Ok(()) };
            if range.end.is_none() {
                // The offset is that of the replica's own history, which may have had larger batches.
                let brokers: Vec<BrokerId> = entry.places().map(|place| place.broker).collect();
                range.first = range.first.min(high_watermark(self, tp, brokers).await?);
            }
            self.control.command(MetadataCommand::Losses(LossCommand::Found { tp, range })).await.map(drop)
        })
    }
}

/// Asks `brokers` for the high watermark of the partition's leader.
async fn high_watermark(node: &Node, tp: TopicPartition, brokers: Vec<BrokerId>) -> Result<Offset, Error> {
    let reports = Reports::of_partition(node, brokers, tp).await;
    let known = reports.leaders().get(&tp).map(|(_, row)| Offset::new(row.high_watermark));
    known.ok_or_else(|| Error::new(ErrorCode::UnknownPartition, "the partition has no leader that knows its end"))
}
