//! The service `flowstone.v1.Usage`. [`flowstone_broker_usage`] has the functions behind the calls.

use flowstone_broker_net::sockets::connections::ConnectionCalls;
use flowstone_broker_node::access::Caller;
use flowstone_broker_node::metrics::Api;
use flowstone_broker_node::metrics::clients::{Port, Visit};
use flowstone_broker_node::node::Node;
use flowstone_broker_usage::{connections, racks, spaces, topics};
use http::Request;
use http::header::USER_AGENT;
use tonic::body::Body;

use crate::calls::{Call, unary_calls};

pub(crate) const CALLS: &[Call] = unary_calls! {
    Api::Admin, usage:
    ListTopicClientsRequest => topics::list_clients,
    ListTopicUseRequest => topics::list_use,
    SumSpaceUsageRequest => spaces::sum,
    ListConnectionsRequest => connections::list,
    SumRackTrafficRequest => racks::sum,
};

/// Lists the connection of `call` under the call's sender. A call that needs no login has none.
pub(crate) fn note_connection(node: &Node, call: &Request<Body>) {
    let extensions = call.extensions();
    if let (Some(connection), Some(caller)) = (extensions.get::<ConnectionCalls>(), extensions.get::<Caller>()) {
        let agent = call.headers().get(USER_AGENT).and_then(|agent| agent.to_str().ok());
        let visit = Visit { port: Port::Grpc, caller, client_id: caller.client_id() };
        node.note_connection(connection, visit, agent.and_then(|agent| agent.split(' ').next()));
    }
}
