//! `DescribeConfigs`: lists the settings of topics, brokers and groups.

use std::collections::HashSet;

use flowstone_broker_node::access::{Operation, Resource};
use flowstone_broker_node::admin::config::inherited_by;
use flowstone_kafka::messages::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse, DescribeConfigsResult,
};

use super::broker_keys;
use super::census;
use super::entry::{Entry, Form, entries};
use super::groups;
use super::guards;
use super::key::Place;
use super::lineage;
use super::resources::{Owner, check_type};
use super::stored::Stored;
use crate::admin::items::ITEMS_MAX;
use crate::admin::lookup;
use crate::admin::refusal::{Refusal, error_fields};
use crate::call::Call;

/// Maximum number of results for resources that the request has named before. More would let a small request cause a
/// huge response.
const REPEATS_MAX: usize = 100;

pub(in crate::admin) async fn describe(call: &Call, request: DescribeConfigsRequest) -> DescribeConfigsResponse {
    // Tools change a setting through one broker, and read it back from another.
    call.node.control.caught_up_soon().await;
    // Tools ask for all topics at once.
    let resources_max = call.node.config.limits.topics.saturating_add(ITEMS_MAX);
    let (mut results, mut seen) = (Vec::new(), HashSet::new());
    if request.resources.len() > resources_max {
        call.log_refusal(&format!("a request describes at most {resources_max} resources; the others get no result"));
    }
    // As in Kafka, an unknown type fails the whole request.
    let types = request.resources.iter().try_for_each(|resource| check_type(resource.resource_type));
    for resource in request.resources.iter().take(resources_max) {
        if !seen.insert((resource.resource_type, &*resource.resource_name)) && results.len() >= seen.len() + REPEATS_MAX
        {
            continue;
        }
        let result = match census::is_asked(&request) {
            true => census::entries(call).await,
            false => types.clone().and_then(|()| settings(call, resource)),
        };
        let (error_code, error_message) = error_fields(call, &result);
        results.push(DescribeConfigsResult {
            error_code,
            error_message,
            resource_type: resource.resource_type,
            resource_name: resource.resource_name.clone(),
            configs: as_asked(result.unwrap_or_default(), &request, resource),
        });
        tokio::task::consume_budget().await;
    }
    DescribeConfigsResponse { results, ..DescribeConfigsResponse::default() }
}

fn settings(call: &Call, resource: &DescribeConfigsResource) -> Result<Vec<Entry>, Refusal> {
    let Call { node, caller, .. } = call;
    Ok(match Owner::of(call, Operation::DescribeConfigs, resource.resource_type, &resource.resource_name)? {
        Owner::Known(Place::Topic) => {
            let topic = lookup::topic(call, &resource.resource_name)?;
            let cluster = inherited_by(node, caller, Resource::Topic(&topic.name))?;
            let stored = Stored::of_topic(&topic, cluster, node.id);
            let for_copiers = lineage::entries(&topic).chain(guards::listing(&stored));
            entries(node, &stored, Form::Printed).into_iter().chain(for_copiers).collect()
        }
        Owner::Known(place) => {
            let stored = Stored::new(place, inherited_by(node, caller, Resource::Cluster)?, node.id);
            match place {
                Place::Cluster => entries(node, &stored, Form::Given),
                _ => entries(node, &stored, Form::Printed).into_iter().chain(broker_keys::entries(node)).collect(),
            }
        }
        Owner::Group => groups::entries(node, &resource.resource_name),
        Owner::Other => Vec::new(),
    })
}

/// Filters `entries` to the settings that a `DescribeConfigs` request asks for, and sorts them. Drops their synonyms
/// and documentation unless the request asks for those too.
fn as_asked(
    mut entries: Vec<Entry>,
    request: &DescribeConfigsRequest,
    resource: &DescribeConfigsResource,
) -> Vec<Entry> {
    // Like null, an empty list stands for all keys.
    if let Some(keys) = resource.configuration_keys.as_ref().filter(|keys| !keys.is_empty()) {
        entries.retain(|entry| keys.contains(&entry.name));
    }
    for entry in &mut entries {
        if !request.include_synonyms {
            entry.synonyms = Vec::new();
        }
        if !request.include_documentation {
            entry.documentation = None;
        }
    }
    entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    entries
}
