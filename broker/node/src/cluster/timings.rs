//! Measures this broker's flushes, and the round trips to a few other brokers. The heartbeats carry the results to the
//! controller, which finds degraded brokers with them.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use flowstone_coordination::metadata::degraded::{SAMPLE_EVERY, Samples, Timings, median, probed_by};
use flowstone_coordination::partition_machine::PartitionMachine;
use flowstone_protocol::BrokerId;
use flowstone_protocol::peer::HelloRequest;
use flowstone_replication::Shards;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use super::controller_client::ControllerClient;

/// Timeout of a probe. An unanswered one gives no sample: a silent broker is fenced, not degraded.
const PROBE_MAX: Duration = Duration::from_secs(3);

/// Publishes this broker's timings in `results`, until the task is aborted.
#[inline(never)]
pub fn run(
    control: Arc<ControllerClient>,
    shards: Weak<Shards<PartitionMachine>>,
    results: watch::Sender<Timings>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut ticks = tokio::time::interval(SAMPLE_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut samples, mut probes) = (Samples::default(), JoinSet::new());
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    let probed = control.table.with(|table| {
                        samples.keep(table);
                        probed_by(table, control.me)
                    });
                    for broker in probed {
                        probes.spawn(probe(Arc::clone(&control), broker));
                    }
                    if let Some(took) = shards.upgrade().and_then(|shards| median(shards.take_flush_times())) {
                        samples.flushed(took, Instant::now());
                    }
                }
                Some(ended) = probes.join_next() => {
                    if let Ok(Some((broker, took))) = ended {
                        samples.answered(broker, took, Instant::now());
                    }
                }
            }
            results.send_replace(samples.timings(Instant::now()));
        }
    })
}

async fn probe(control: Arc<ControllerClient>, broker: BrokerId) -> Option<(BrokerId, Duration)> {
    let began = Instant::now();
    control.peers.round_trip(broker, HelloRequest::default(), PROBE_MAX).await.ok()?;
    Some((broker, began.elapsed()))
}
