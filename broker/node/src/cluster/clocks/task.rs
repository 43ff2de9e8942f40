//! Starts the comparison of clocks, asks the other brokers for their time, and logs what changes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_broker_net::beat;
use flowstone_coordination::clocks::{ANSWER_MAX, Clocks, Members};
use flowstone_storage::DataDir;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::sync::watch;

use super::gauges::Gauges;
use super::{file, notes};
use crate::clock::{ClusterClock, now};
use crate::cluster::controller_client::ControllerClient;
use crate::metrics::Metrics;

/// Interval at which the broker reads its clock and the metadata.
const STEP_EVERY: Duration = Duration::from_secs(1);

/// Compares the clock with the last run, and returns the task that keeps `clock` up to date until `stops` becomes true.
/// The metadata must be up to date, so that no live broker is overlooked.
#[inline(never)]
pub fn start(
    control: Arc<ControllerClient>,
    clock: ClusterClock,
    data_dir: Arc<DataDir>,
    metrics: &Metrics,
    stops: watch::Receiver<bool>,
) -> BoxFuture<'static, ()> {
    let last_run = file::load(&data_dir);
    let members = control.table.with(Members::of);
    control.clocks.start(Clocks::start(control.me, last_run, &members, Instant::now(), now()), clock.clone());
    metrics.watch(Gauges { me: control.me, known: control.clocks.clone(), clock });
    Box::pin(async move {
        tokio::select! {
            () = compare(&control) => {}
            () = file::keep(&control, data_dir, last_run, stops) => {}
        }
    })
}

async fn compare(control: &ControllerClient) {
    let mut ticks = beat::interval(STEP_EVERY);
    let mut questions = FuturesUnordered::new();
    let mut logged = BTreeSet::new();
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                let members = control.table.with(Members::of);
                control.clocks.step(|clocks| clocks.set_members(&members));
                for broker in control.clocks.with(Clocks::questions).unwrap_or_default() {
                    questions.push(async move {
                        let answer = control.peers.clock(broker, ANSWER_MAX).await;
                        control.clocks.answered(broker, answer);
                    });
                }
                logged = log_changes(control, &logged);
            }
            Some(()) = questions.next() => {}
        }
    }
}

/// Logs the notes about this broker whose kinds are not in `logged`. Returns the kinds of all of them.
fn log_changes(control: &ControllerClient, logged: &BTreeSet<String>) -> BTreeSet<String> {
    let mut notes = notes::of_this_broker(&control.clocks, control.me);
    notes.extend(notes::of_cluster(&control.clocks).into_iter().filter(|note| note.broker_id == control.me.get()));
    for note in notes.iter().filter(|note| !logged.contains(&note.kind)) {
        tracing::warn!("{}; {}", note.what, note.remedy);
    }
    if notes.is_empty() && !logged.is_empty() {
        tracing::info!("this broker's clock is no longer in doubt");
    }
    notes.into_iter().map(|note| note.kind).collect()
}
