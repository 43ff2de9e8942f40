//! Background task of the controller: steps the autopilot, and carries out its actions.
//!
//! Each action is one command for the metadata. A leadership then follows its new preferred leader as it always does.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_autopilot::{Action, ObstacleKind, Status};
use flowstone_broker_node::access::{Mode, Operation, Resource};
use flowstone_broker_node::beat;
use flowstone_broker_node::clock;
use flowstone_broker_node::node::Node;
use flowstone_protocol::{BrokerId, Error};
use futures::future::join_all;

use crate::helm::Helm;
use crate::metrics::Actions;

/// Pause between two steps. Few steps plan.
const STEP_EVERY: Duration = Duration::from_millis(500);
/// Name of the autopilot in the audit log. No user has it, because theirs begin with `User:`.
const PRINCIPAL: &str = "Autopilot";

pub(crate) async fn run(helm: Arc<Helm>, counted: Actions) {
    loop {
        let is_stopping = *helm.node.stops.borrow();
        if helm.term().is_none() {
            helm.resign().await;
        } else if !is_stopping && let Err(error) = step(&helm, &counted).await {
            tracing::debug!(%error, "the autopilot has stopped on this broker");
        }
        beat::sleep(STEP_EVERY).await;
    }
}

async fn step(helm: &Helm, counted: &Actions) -> Result<(), Error> {
    let node = &helm.node;
    let stepped = helm.with(|state, table, usage| {
        let now = Instant::now();
        let actions = state.autopilot.step(table, usage, now);
        let status = state.autopilot.status(table, usage, now);
        (state.term, actions, status, state.autopilot.measured(), state.autopilot.take_unstored())
    });
    let (term, actions, status, measured, unstored) = stepped.await?;
    node.control.state.set_measured(measured);
    warn_of_new_obstacles(helm.last_seen().as_deref(), &status);
    helm.publish(term, Arc::new(status));
    if let Some(command) = unstored
        && let Err(error) = node.control.command(command).await
    {
        tracing::info!(%error, "cannot store earlier actions in the autopilot's history; this log has them");
    }
    if actions.is_empty() {
        return Ok(());
    }
    // The commands share a flush, and a refused one does not affect the others.
    let commands: Vec<_> = actions.iter().map(|action| node.control.command(action.command(rand::random()))).collect();
    let results = join_all(commands).await;
    for (action, result) in actions.iter().zip(&results) {
        counted.count(action, result.is_ok());
        record(node, action, result.as_ref().err());
    }
    // The next step must find these moves in the metadata.
    node.control.caught_up_soon().await;
    let noted = helm.with(move |state, _, _| {
        for (action, result) in actions.into_iter().zip(results) {
            state.autopilot.done(action, result.as_ref().map(|_| ()), Instant::now(), clock::now());
        }
    });
    noted.await
}

/// Logs what needs a person, once when it begins.
fn warn_of_new_obstacles(before: Option<&Status>, status: &Status) {
    let known = before.map_or(&[][..], |before| &before.obstacles);
    for obstacle in status.obstacles.iter().filter(|obstacle| obstacle.kind == ObstacleKind::CannotHeal) {
        if !known.iter().any(|old| (old.kind, old.broker) == (obstacle.kind, obstacle.broker)) {
            tracing::warn!("the autopilot cannot heal: {}", obstacle.text);
        }
    }
}

/// Writes an action to the broker's log, and to the audit log if that records the changes of users.
fn record(node: &Node, action: &Action, error: Option<&Error>) {
    let Action { topic, reason, bytes, .. } = action;
    let (kind, rule, partition) = (action.kind.as_str(), action.rule.as_str(), action.tp.partition.get());
    let listed = |brokers: &[BrokerId]| brokers.iter().map(BrokerId::to_string).collect::<Vec<_>>().join(",");
    let (from, to) = (listed(&action.from), listed(&action.to));
    if let Some(error) = error {
        tracing::info!(kind, rule, topic, partition, from, to, %error, "an action of the autopilot has failed");
        return;
    }
    tracing::info!(kind, rule, topic, partition, from, to, bytes, reason, "the autopilot changes a partition");
    if node.access.rules().mode() != Mode::Open {
        let detail = format!("{kind} topic {topic} partition {partition} from {from} to {to} ({rule}): {reason}");
        node.access.audit.changed(PRINCIPAL, None, Operation::Alter, Resource::Cluster, Some(detail));
    }
}
