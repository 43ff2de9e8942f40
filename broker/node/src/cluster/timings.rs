//! Measures this broker's flushes, and the round trips to a few other brokers. The heartbeats carry the results to the
//! controller, which finds degraded brokers with them. All other brokers are probed in turn, to find cut links.
//! This broker's timeouts follow the same measurements.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use flowstone_broker_net::beat;
use flowstone_coordination::metadata::degraded::{SAMPLE_EVERY, Samples, Timings, median, probed_by};
use flowstone_coordination::metadata::links::Probes;
use flowstone_coordination::partition_machine::PartitionMachine;
use flowstone_protocol::BrokerId;
use flowstone_protocol::peer::HelloRequest;
use flowstone_replication::Shards;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinSet;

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
        let mut ticks = beat::interval(SAMPLE_EVERY);
        let (mut samples, mut probes) = (Samples::default(), JoinSet::new());
        let (mut links, mut measured) = (Probes::default(), Vec::new());
        let mut last_round_trips = BTreeMap::new();
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    let probed = control.table.with(|table| {
                        samples.keep(table);
                        last_round_trips.retain(|broker, _| table.broker(*broker).is_some_and(|known| !known.fenced));
                        measured = probed_by(table, control.me);
                        let mut probed = links.next_round(table, control.me);
                        probed.extend(&measured);
                        probed
                    });
                    for broker in probed {
                        probes.spawn(probe(Arc::clone(&control), broker));
                    }
                    if let Some(took) = shards.upgrade().and_then(|shards| median(shards.take_flush_times())) {
                        samples.flushed(took, Instant::now());
                    }
                }
                Some(ended) = probes.join_next() => match ended {
                    Ok((broker, Some(took))) => {
                        links.answered(broker);
                        last_round_trips.insert(broker, took);
                        if measured.contains(&broker) {
                            samples.answered(broker, took, Instant::now());
                        }
                    }
                    Ok((broker, None)) => links.failed(broker, Instant::now()),
                    Err(_) => {}
                },
            }
            prolong_timeouts(&control, &last_round_trips);
            let now = Instant::now();
            results.send_replace(Timings { unreached: links.unreached(now), ..samples.timings(now) });
        }
    })
}

/// Fits this broker's timeouts to the slowness of the links and the disks. Its own disk counts beside the majority's,
/// because that is known sooner, and also without a controller.
fn prolong_timeouts(control: &ControllerClient, last_round_trips: &BTreeMap<BrokerId, Duration>) {
    let round_trip = median(last_round_trips.values().copied().collect()).unwrap_or_default();
    let own_flush = control.disk.latest_slow_flush().unwrap_or_default();
    control.peers.slowness().set(round_trip, own_flush.max(control.verdicts.majority_flush()));
}

/// Returns `broker`, and the time that it took to answer; `None` if it did not.
async fn probe(control: Arc<ControllerClient>, broker: BrokerId) -> (BrokerId, Option<Duration>) {
    let began = Instant::now();
    let answer =
        control.peers.round_trip(broker, HelloRequest { is_probe: true, ..HelloRequest::default() }, PROBE_MAX).await;
    (broker, answer.is_ok().then(|| began.elapsed()))
}
