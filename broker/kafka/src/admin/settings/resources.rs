//! Kinds of config resources, such as topics and brokers, and the handler for `ListConfigResources`.

use flowstone_broker_node::access::{Operation, Resource};
use flowstone_broker_node::names::repeated;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{ConfigResource, ListConfigResourcesRequest, ListConfigResourcesResponse};

use super::groups;
use super::key::Place;
use crate::admin::lookup;
use crate::admin::refusal::{Refusal, permitted};
use crate::call::Call;

// Types of resources in Kafka's protocol.
pub(super) const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;

/// Kind of resource, such as a topic or a broker, whose settings a Kafka request describes or changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    Known(Place),
    Group,
    /// The resource is a logger or a client metrics subscription. Flowstone has no settings for these.
    Other,
}

impl Owner {
    /// Identifies the resource whose settings a request reads or changes, such as a topic or the cluster. Fails if the
    /// caller may not perform `operation` on that resource.
    pub(super) fn of(call: &Call, operation: Operation, resource_type: i8, name: &str) -> Result<Self, Refusal> {
        let resource = match resource_type {
            TOPIC => Resource::Topic(repeated(name)),
            GROUP => Resource::Group(repeated(name)),
            _ => Resource::Cluster,
        };
        permitted(call, operation, resource)?;
        check_type(resource_type)?;
        let me = call.node.id;
        match resource_type {
            TOPIC => Ok(Self::Known(Place::Topic)),
            BROKER if name.is_empty() => Ok(Self::Known(Place::Cluster)),
            BROKER | LOGGER if name.parse() != Ok(me.get()) => Err(Refusal::invalid_request(format!(
                "Unexpected broker id: this is broker {me}, not `{}`; send the request to that broker",
                repeated(name)
            ))),
            BROKER => Ok(Self::Known(Place::Broker(me))),
            _ if name.is_empty() => Err(Refusal::invalid_request("the resource's name must not be empty; give one")),
            GROUP => Ok(Self::Group),
            _ => Ok(Self::Other),
        }
    }
}

pub(super) fn check_type(resource_type: i8) -> Result<(), Refusal> {
    if [TOPIC, BROKER, LOGGER, CLIENT_METRICS, GROUP].contains(&resource_type) {
        return Ok(());
    }
    Err(Refusal::invalid_request(format!("Unknown resource type {resource_type}")))
}

pub(in crate::admin) async fn list(call: &Call, request: ListConfigResourcesRequest) -> ListConfigResourcesResponse {
    let refused = |error_code| ListConfigResourcesResponse { error_code, ..Default::default() };
    if let Err(error) = call.caller.check(Operation::DescribeConfigs, Resource::Cluster) {
        return refused(call.code(&error));
    }
    let types = if call.version == 0 { vec![CLIENT_METRICS] } else { request.resource_types };
    if types.iter().any(|asked| check_type(*asked).is_err()) {
        return refused(ErrorCode::UNSUPPORTED_VERSION);
    }
    let is_wanted = |resource_type| types.is_empty() || types.contains(&resource_type);
    let resource = |resource_type, name: &str| ConfigResource { resource_type, resource_name: name.into() };
    let mut listed = Vec::new();
    if is_wanted(TOPIC) {
        listed.extend(lookup::all_topics(call).iter().map(|topic| resource(TOPIC, &topic.name)));
    }
    if is_wanted(GROUP) {
        let visible = groups::names(&call.node).into_iter();
        let visible = visible.filter(|name| call.caller.may(Operation::Describe, Resource::Group(name)));
        listed.extend(visible.map(|name| resource(GROUP, &name)));
    }
    for kind in [BROKER, LOGGER].into_iter().filter(|kind| is_wanted(*kind)) {
        call.node
            .table
            .with(|table| listed.extend(table.brokers().map(|broker| resource(kind, &broker.id.to_string()))));
    }
    ListConfigResourcesResponse { config_resources: listed, ..Default::default() }
}
