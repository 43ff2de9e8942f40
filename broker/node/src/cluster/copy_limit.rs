//! Tells the limit on copying what only the broker knows: the cluster's setting, the latency of the clients' writes,
//! and the partitions whose writes wait for a copy.

use std::sync::Arc;

use flowstone_broker_net::beat;
use flowstone_broker_net::peer::PACE_STEP;
use flowstone_coordination::metadata::change::PartitionEntry;
use flowstone_coordination::metadata::unfit::Unfit;
use flowstone_protocol::{BrokerId, TopicPartition};
use futures::future::BoxFuture;

use super::controller_client::ControllerClient;
use super::unfit;
use crate::metrics::Metrics;

/// Keeps the limit up to date, until the task is aborted.
#[inline(never)]
pub fn run(control: Arc<ControllerClient>, metrics: Arc<Metrics>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let limit = control.peers.copy_limit();
        // The reference is weak, because `control` holds the network.
        let weak = Arc::downgrade(&control);
        limit.exempt(move |tp| weak.upgrade().is_some_and(|control| is_awaited(&control, tp)));
        let mut ticks = beat::interval(PACE_STEP);
        let mut before = metrics.write_latencies.counts();
        let mut changes = control.table.changes();
        loop {
            limit.set_of_cluster(control.table.with(|table| table.config().copy_limit()));
            tokio::select! {
                // A new limit must hold for a move that begins right after it.
                Ok(()) = changes.changed() => {}
                _ = ticks.tick() => {
                    let latencies = metrics.write_latencies.counts();
                    limit.note_latency(latencies.quantile_since(&before, 0.99));
                    before = latencies;
                }
            }
        }
    })
}

/// Returns whether the partition can acknowledge no write until this broker's replica has caught up.
fn is_awaited(control: &ControllerClient, tp: TopicPartition) -> bool {
    let unfit = unfit::brokers(control);
    control.table.with(|table| {
        let voters = table.partition(tp).map(PartitionEntry::voters).unwrap_or_default();
        let voters: Vec<BrokerId> = voters.iter().map(|place| place.broker).collect();
        is_needed(control.me, &voters, |broker| {
            unfit.reason(broker) >= Some(Unfit::FullDisk) || table.broker(broker).is_none_or(|known| known.fenced)
        })
    })
}

/// Returns whether `voters` have no working majority without `me`. While none is out of order, a majority has all
/// committed entries: `me` is then either not part of it, or a new replica that does not vote yet.
fn is_needed(me: BrokerId, voters: &[BrokerId], is_out_of_order: impl Fn(BrokerId) -> bool) -> bool {
    let out = voters.iter().filter(|voter| **voter != me && is_out_of_order(**voter)).count();
    voters.contains(&me) && out > 0 && 2 * (out + 1) >= voters.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_is_exempt_only_if_the_majority_needs_it() {
        let rows: [(&[i32], &[i32], bool); 7] = [
            (&[1, 2], &[], false),
            (&[1, 2, 3], &[], false),
            (&[1, 2, 3], &[1], false),
            (&[1, 2, 3], &[3], true),
            (&[2, 3, 4], &[3], false),
            (&[1, 2, 3, 4, 5], &[3], false),
            (&[1, 2, 3, 4, 5], &[3, 4], true),
        ];
        for (voters, out, expected) in rows {
            let ids: Vec<BrokerId> = voters.iter().copied().map(BrokerId::new).collect();
            let is_needed = is_needed(BrokerId::new(1), &ids, |broker| out.contains(&broker.get()));
            assert_eq!(is_needed, expected, "{voters:?} without {out:?}");
        }
    }
}
