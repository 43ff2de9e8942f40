//! The call `ListConnections`.

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::clock::now;
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_protocol::pb;

use crate::broker_calls::{AskConnections, Connections};
use crate::survey::ask_all;
use crate::{Answer, TopicUsage};

/// Maximum number of connections that one broker lists.
const CONNECTIONS_MAX: usize = 10_000;
/// Time for which a connection is listed as held up by parcels, after it was last found to be.
const HELD_UP_FOR_MS: i64 = 10_000;

pub fn list<'a>(
    usage: &'a TopicUsage,
    caller: &'a Caller,
    mut request: pb::ListConnectionsRequest,
) -> Answer<'a, pb::ListConnectionsResponse> {
    Box::pin(async move {
        let is_only_own = request.principal.is_empty() && !caller.may(Operation::Describe, Resource::Cluster);
        if is_only_own {
            caller.principal().clone_into(&mut request.principal);
        } else if !request.principal.is_empty() && request.principal != caller.principal() {
            caller.check(Operation::Describe, Resource::Cluster)?;
        }
        let (answers, mut coverage) = ask_all(&usage.node, &AskConnections(request)).await;
        let mut connections = Vec::new();
        for (broker, answer) in answers {
            connections.extend(answer.connections);
            if answer.left_out > 0 {
                let text = format!("broker {broker} has {} more connections; ask for one principal", answer.left_out);
                coverage.doubts.push(text);
            }
        }
        connections.sort_by(|a, b| order(a).cmp(&order(b)));
        Ok(pb::ListConnectionsResponse { connections, is_only_own, coverage: Some(coverage) })
    })
}

fn order(connection: &pb::ClientConnection) -> (&str, &str, i32, i64) {
    (&connection.principal, &connection.client_id, connection.broker_id, connection.opened_at_ms)
}

impl Runs<AskConnections> for TopicUsage {
    fn run<'a>(&'a self, _caller: &'a Caller, AskConnections(request): AskConnections) -> Running<'a, AskConnections> {
        Box::pin(async move {
            let mut connections = self.node.metrics.open_connections.list(&request.principal);
            let left_out = connections.len().saturating_sub(CONNECTIONS_MAX) as u64;
            connections.truncate(CONNECTIONS_MAX);
            let outdated = now().get() - HELD_UP_FOR_MS;
            for connection in connections.iter_mut().filter(|it| it.held_up_by_parcels_at_ms < outdated) {
                connection.held_up_by_parcels_at_ms = 0;
            }
            Ok(Connections { connections, left_out })
        })
    }
}
