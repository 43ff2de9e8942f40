//! `FindCoordinator`: returns the broker that coordinates a group or a transactional id.

use bytestring::ByteString;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::{Coordinator, FindCoordinatorRequest, FindCoordinatorResponse};
use flowstone_protocol::ErrorCode;

use crate::coordinator_routing::locate;
use crate::coordinator_topics::known_or_requested;
use crate::kafka::call::Call;
use crate::kafka::cluster::{Endpoint, endpoint};

/// First version whose requests can have several keys.
const SEVERAL: i16 = 4;

pub(super) async fn find_coordinator(call: &Call, request: FindCoordinatorRequest) -> FindCoordinatorResponse {
    let find = |key: ByteString| match found(call, request.key_type, &key) {
        Ok(Endpoint { broker, host, port, .. }) => {
            Coordinator { key, node_id: broker, host, port, ..Coordinator::default() }
        }
        Err((error_code, why)) => {
            let error_message = Some(ByteString::from_static(why));
            Coordinator { key, node_id: -1, host: ByteString::new(), port: -1, error_code, error_message }
        }
    };
    if call.version >= SEVERAL {
        let coordinators = request.coordinator_keys.into_iter().map(find).collect();
        return FindCoordinatorResponse { coordinators, ..FindCoordinatorResponse::default() };
    }
    let Coordinator { node_id, host, port, error_code, error_message, .. } = find(request.key);
    FindCoordinatorResponse { node_id, host, port, error_code, error_message, ..FindCoordinatorResponse::default() }
}

fn found(call: &Call, key_type: i8, key: &str) -> Result<Endpoint, (Code, &'static str)> {
    let (kind, denied) = match key_type {
        0 => (InternalTopic::Groups, Code::GROUP_AUTHORIZATION_FAILED),
        1 => (InternalTopic::Transactions, Code::TRANSACTIONAL_ID_AUTHORIZATION_FAILED),
        _ => return Err((Code::INVALID_REQUEST, "only groups and transactions have coordinators")),
    };
    let located =
        known_or_requested(&call.node, kind).and_then(|topic| locate(&call.node, &call.caller, kind, topic, key).1);
    let (broker, _) = located.map_err(|error| match error.code {
        ErrorCode::PermissionDenied => (denied, "permission denied"),
        _ => (Code::COORDINATOR_NOT_AVAILABLE, "no coordinator is elected yet; try again"),
    })?;
    endpoint(call, broker)
        .ok_or((Code::COORDINATOR_NOT_AVAILABLE, "the coordinator lacks this listener; check its `listen.kafka`"))
}
