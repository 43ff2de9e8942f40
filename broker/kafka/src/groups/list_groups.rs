//! `ListGroups`: lists the groups that this broker coordinates. Clients ask every broker.

use std::collections::HashSet;

use flowstone_broker_node::coordinator_routing::check_all_coordinated;
use flowstone_broker_node::groups::calls::describe::{GroupKind, check_loaded, list};
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_kafka::messages::{ListGroupsRequest, ListGroupsResponse, ListedGroup};

use super::names::{classic_state, consumer_state, protocol_type};
use crate::call::Call;
use crate::share_groups::coordinator::listed;

/// Both the type and the protocol type of share groups.
const SHARE: &str = "share";

pub(super) async fn list_groups(call: &Call, request: ListGroupsRequest) -> ListGroupsResponse {
    let coordinated = check_all_coordinated(&call.node, InternalTopic::Groups).await;
    if let Err(error) = coordinated.and_then(|()| check_loaded(&call.node)) {
        return ListGroupsResponse { error_code: call.code(&error), ..ListGroupsResponse::default() };
    }
    let wants_state = filter(request.states_filter.iter().map(|state| state.trim()));
    let wants_type = filter(request.types_filter.iter().map(|group_type| &**group_type));
    if wants_type(SHARE) {
        // A queue may have just been created through another broker.
        call.node.control.caught_up_soon().await;
    }
    let groups = list(&call.node, &call.caller).into_iter().filter_map(|(name, group)| {
        let (group_type, state) = match group.kind {
            GroupKind::Broker => ("consumer", consumer_state(group.activity)),
            GroupKind::OffsetsOnly | GroupKind::Classic { .. } => ("classic", classic_state(group.activity)),
        };
        (wants_state(state) && wants_type(group_type)).then(|| ListedGroup {
            group_id: (&*name).into(),
            protocol_type: protocol_type(&group.kind).into(),
            group_state: state.into(),
            group_type: group_type.into(),
        })
    });
    let queues = listed(call).into_iter().filter(|(_, state)| wants_state(state) && wants_type(SHARE));
    let share_groups = queues.map(|(queue, state)| ListedGroup {
        group_id: queue.name.as_str().into(),
        protocol_type: SHARE.into(),
        group_state: state.into(),
        group_type: SHARE.into(),
    });
    ListGroupsResponse { groups: groups.chain(share_groups).collect(), ..ListGroupsResponse::default() }
}

/// Returns a predicate that matches any of `names`, ignoring case. An empty list matches everything.
fn filter<'a>(names: impl Iterator<Item = &'a str>) -> impl Fn(&str) -> bool {
    let names: HashSet<String> = names.map(str::to_ascii_lowercase).collect();
    move |name| names.is_empty() || names.contains(&name.to_ascii_lowercase())
}
