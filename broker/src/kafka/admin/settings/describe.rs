//! `DescribeConfigs`: lists the settings of topics and brokers.

use std::collections::HashSet;

use flowstone_kafka::messages::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse, DescribeConfigsResult,
};

use super::entry::{Entry, Source};
use super::resources::Owner;
use super::topic_keys::{default_settings, topic_settings};
use super::{broker_keys, ignored_keys};
use crate::access::Operation;
use crate::admin::config::{of_topic, topic_defaults};
use crate::kafka::admin::items::ITEMS_MAX;
use crate::kafka::admin::lookup;
use crate::kafka::admin::refusal::{Refusal, error_fields};
use crate::kafka::call::Call;

pub(in crate::kafka::admin) async fn describe(call: &Call, request: DescribeConfigsRequest) -> DescribeConfigsResponse {
    // Tools change a setting through one broker, and read it back from another.
    call.node.control.caught_up_soon().await;
    // Tools ask for all topics at once. Each is described only once, which limits the size of the response.
    let resources_max = call.node.config.limits.topics.saturating_add(ITEMS_MAX);
    let (mut results, mut seen) = (Vec::new(), HashSet::new());
    for resource in request.resources.iter().take(resources_max) {
        if !seen.insert((resource.resource_type, &*resource.resource_name)) {
            continue;
        }
        let result = settings(call, resource);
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
        Owner::Topic => {
            let topic = lookup::topic(call, &resource.resource_name)?;
            let (own, inherited) = of_topic(node, caller, &topic)?;
            topic_settings(own, &inherited)
        }
        Owner::Cluster => {
            let defaults = topic_defaults(node, caller)?;
            default_settings(&defaults).filter(|entry| entry.config_source == Source::Cluster as i8).collect()
        }
        Owner::ThisBroker => {
            let defaults = topic_defaults(node, caller)?;
            let own = broker_keys::entries(node).chain(ignored_keys::broker_entries());
            // No setting can be changed for a single broker.
            default_settings(&defaults).chain(own).map(|entry| Entry { read_only: true, ..entry }).collect()
        }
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
