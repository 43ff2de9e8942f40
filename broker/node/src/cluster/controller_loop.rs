//! Background task of the controller: fences brokers whose heartbeats have stopped, finds degraded ones, replaces lost
//! replicas, and carries out requests of an operator, such as draining a broker.
//!
//! The decisions are made by pure functions that take the metadata table as input. This task calls them at intervals.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_broker_net::beat;
use flowstone_coordination::metadata::commands::MetadataCommand;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::metadata::upkeep;
use futures::future::BoxFuture;

use super::controller_client::ControllerClient;
use super::{migration, recovery};

/// Interval at which the controller checks for expired broker sessions, lost replicas and pending moves.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Does the controller's background work whenever this broker is the controller. Runs until aborted. `incarnation`
/// identifies this broker's process.
#[inline(never)]
pub fn run(control: Arc<ControllerClient>, incarnation: u64) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut ticks = beat::interval(CHECK_INTERVAL);
        loop {
            let metadata = control.metadata();
            let seen = metadata.status();
            if !seen.is_ready() {
                control.state.resign();
                // The next iteration calls `metadata()` again, because the replica may have been replaced by then.
                drop(tokio::time::timeout_at(beat::after(CHECK_INTERVAL), metadata.changed(&seen)).await);
                continue;
            }
            run_due_commands(&control, incarnation).await;
            let rested = Instant::now();
            ticks.tick().await;
            control.state.woke(rested, Instant::now());
        }
    })
}

async fn run_due_commands(control: &Arc<ControllerClient>, incarnation: u64) {
    if let Err(error) = recovery::adopt(control).await {
        tracing::debug!(%error, "cannot record the metadata's recovery; trying again");
        return;
    }
    if let Err(error) = migration::commit(control).await {
        tracing::debug!(%error, "cannot commit the migration; trying again");
        return;
    }
    let now = Instant::now();
    if control.table.with(|table| table.brokers().count() <= 1) {
        // The only broker of a cluster sends no heartbeats, so it is recorded as alive here.
        control.state.heard(control.me, incarnation, now, None);
    }
    // The checks run on a copy of the table. They may take long, and every reader needs the table's lock.
    let table = control.table.with(MetadataTable::clone);
    control.verdicts.with_degraded(|verdicts| control.state.find_degraded(&table, verdicts, now));
    control.verdicts.with_trials(|trials| control.state.find_returns(&table, trials, now));
    control.verdicts.set_unreachable(control.state.with_links(|links| links.unreachable(&table, now)));
    let maintenance = upkeep::maintenance_due(&table, control.clocks.majority_time());
    let others = control.state.due(&table, &control.usage(), &control.hung_brokers(), now);
    for command in others.into_iter().chain(maintenance) {
        carry_out(control, command).await;
    }
}

async fn carry_out(control: &Arc<ControllerClient>, command: MetadataCommand) {
    let level = control.table.with(MetadataTable::feature_level);
    if let Err(error) = control.command(command.clone()).await {
        tracing::debug!(%error, "a command of the controller was refused; trying again");
        return;
    }
    match command {
        // If all brokers stop together, the last ones no longer receive heartbeats from the others.
        MetadataCommand::FenceBroker { broker, .. } if control.state.stops(control.me) => {
            tracing::debug!(%broker, "fenced a broker while this one is shutting down");
        }
        MetadataCommand::FenceBroker { broker, .. } if control.state.stops(broker) => {
            tracing::info!(%broker, "another broker is stopping as requested");
        }
        MetadataCommand::FenceBroker { broker, .. } => tracing::warn!(
            %broker,
            "fenced a broker that sends no heartbeats: other brokers take over its partitions; start it, and see \
             `flowstone cluster health`"
        ),
        MetadataCommand::UnfenceBroker { broker, .. } => tracing::info!(%broker, "another broker is back"),
        MetadataCommand::RecoverPartition(recover) => tracing::error!(
            tp = %recover.tp, reason = recover.reason,
            "a partition was recovered from a single replica: acknowledged records may be lost; `flowstone cluster info` lists \
             such recoveries"
        ),
        MetadataCommand::AdvanceUpgrade(_) if control.table.with(MetadataTable::feature_level) > level => {
            tracing::info!(
                "the feature level has risen: new features are used from now on, and older releases are refused"
            );
        }
        command => tracing::debug!(?command, "controller command committed"),
    }
}
