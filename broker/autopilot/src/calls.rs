//! The calls of the gRPC service `Autopilot`. The broker that receives one checks the permission and forwards it. The
//! controller may execute it twice.

use std::time::{Duration, Instant};

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::admin::describe::well_named;
use flowstone_broker_node::clock;
use flowstone_broker_node::cluster::broker_calls::{BrokerCall, Running, Runs};
use flowstone_broker_node::cluster::feature_calls::call_controller;
use flowstone_broker_node::node::Node;
use flowstone_coordination::metadata::commands::{AutopilotCommand, MetadataCommand};
use flowstone_protocol::{BrokerId, Error, ErrorCode, Timestamp, pb};
use futures::future::BoxFuture;

use crate::broker_calls::{Describe, Maintain, Pause, Unpin};
use crate::helm::Helm;
use crate::shown;

type Answer<'a, T> = BoxFuture<'a, Result<T, Error>>;

#[inline(never)]
pub fn describe<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::DescribeAutopilotRequest,
) -> Answer<'a, pb::DescribeAutopilotResponse> {
    Box::pin(async move {
        caller.check(Operation::Describe, Resource::Cluster)?;
        call_controller(node, &Describe(request)).await
    })
}

#[inline(never)]
pub fn pause<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::PauseAutopilotRequest,
) -> Answer<'a, pb::PauseAutopilotResponse> {
    Box::pin(async move {
        caller.check_change(Operation::Alter, Resource::Cluster, &request)?;
        change(node, &Pause(request)).await
    })
}

#[inline(never)]
pub fn maintain<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::MaintainBrokerRequest,
) -> Answer<'a, pb::MaintainBrokerResponse> {
    Box::pin(async move {
        caller.check_change(Operation::Alter, Resource::Cluster, &request)?;
        if request.end && request.duration_ms != 0 {
            return Err(Error::new(ErrorCode::InvalidRequest, "give either `duration_ms` or `end`, not both"));
        }
        change(node, &Maintain(request)).await
    })
}

#[inline(never)]
pub fn unpin<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::UnpinPartitionsRequest,
) -> Answer<'a, pb::UnpinPartitionsResponse> {
    Box::pin(async move {
        caller.check_change(Operation::Alter, Resource::Cluster, &request)?;
        well_named(&request.topic)?;
        change(node, &Unpin(request)).await
    })
}

/// Forwards a change to the controller.
async fn change<C: BrokerCall>(node: &Node, call: &C) -> Result<C::Response, Error> {
    let response = call_controller(node, call).await?;
    // So that the client's next call to this broker sees the change.
    node.control.caught_up_soon().await;
    Ok(response)
}

impl Runs<Describe> for Helm {
    fn run<'a>(&'a self, _caller: &'a Caller, _call: Describe) -> Running<'a, Describe> {
        Box::pin(async move {
            // A deposed controller must not describe the cluster.
            self.node.control.committed().await?;
            let (me, leaders_follow) = (self.node.id, self.node.config.cluster.preferred_leaders);
            let described = self.with(move |state, table, usage| {
                let status = state.autopilot.status(table, usage, Instant::now());
                let mut response = shown::response(&status, table, usage, me, clock::now());
                if !leaders_follow {
                    let brake = "leaderships do not follow the plan: `cluster.preferred_leaders` is off; turn it on";
                    response.brakes.push(brake.to_owned());
                }
                response
            });
            described.await
        })
    }
}

async fn command(node: &Node, command: AutopilotCommand) -> Result<(), Error> {
    node.control.command(MetadataCommand::Autopilot(command)).await.map(drop)
}

impl Runs<Pause> for Helm {
    fn run<'a>(&'a self, _caller: &'a Caller, Pause(request): Pause) -> Running<'a, Pause> {
        Box::pin(async move {
            command(&self.node, AutopilotCommand::Pause { is_paused: request.paused }).await?;
            tracing::info!("the autopilot is {}", if request.paused { "paused" } else { "resumed" });
            Ok(pb::PauseAutopilotResponse {})
        })
    }
}

impl Runs<Maintain> for Helm {
    fn run<'a>(&'a self, _caller: &'a Caller, Maintain(request): Maintain) -> Running<'a, Maintain> {
        Box::pin(async move {
            let (broker, validate_only) = (BrokerId::new(request.broker_id), request.validate_only);
            let duration = (!request.end).then(|| Duration::from_millis(request.duration_ms.try_into().unwrap_or(0)));
            command(&self.node, AutopilotCommand::Maintain { broker, duration, validate_only }).await?;
            let stored = self.node.table.with(|table| table.autopilot().maintained.get(&broker).copied());
            let until = duration.map(|it| stored.filter(|_| !validate_only).unwrap_or_else(|| clock::now().after(it)));
            match duration {
                _ if validate_only => {}
                Some(duration) => tracing::info!(%broker, ?duration, "a broker is in maintenance"),
                None => tracing::info!(%broker, "the maintenance of a broker has ended"),
            }
            Ok(pb::MaintainBrokerResponse { until_ms: until.map(Timestamp::get) })
        })
    }
}

impl Runs<Unpin> for Helm {
    fn run<'a>(&'a self, _caller: &'a Caller, Unpin(request): Unpin) -> Running<'a, Unpin> {
        Box::pin(async move {
            let pb::UnpinPartitionsRequest { topic, partition, validate_only } = request;
            let before = self.node.table.with(|table| table.topic_named(&topic).cloned());
            command(&self.node, AutopilotCommand::Unpin { topic, partition, validate_only }).await?;
            let pinned = before.iter().flat_map(|topic| topic.entries()).filter(|(_, entry)| entry.is_pinned());
            let numbers =
                pinned.map(|(tp, _)| tp.partition.get()).filter(|number| partition.is_none_or(|it| it == *number));
            Ok(pb::UnpinPartitionsResponse { partitions: numbers.collect() })
        })
    }
}
