//! `AlterConfigs` replaces all settings of a resource. `IncrementalAlterConfigs` changes some of them.

use std::collections::HashMap;
use std::time::Duration;

use bytestring::ByteString;
use flowstone_broker_node::access::Operation;
use flowstone_broker_node::admin::config::{Changes, alter_cluster, alter_topic};
use flowstone_broker_node::admin::describe::well_named;
use flowstone_coordination::config::protection::{PROTECTED, is_protected};
use flowstone_coordination::metadata::table::Topic;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    AlterConfigsRequest, AlterConfigsResourceResponse, AlterConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
};

use super::changes::{Edit, Translator, set};
use super::groups;
use super::key::Place;
use super::resources::Owner;
use super::stored::Stored;
use crate::admin::items::{ITEMS_MAX, Items};
use crate::admin::lookup;
use crate::admin::refusal::{Refusal, error_fields};
use crate::call::Call;

/// Timeout for altering configs, since the requests carry none. It equals the Java client's default.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Identifies a resource that has settings, such as a topic or a broker: Kafka's code for its type, and its name.
type ResourceName = (i8, ByteString);

#[derive(Clone, Copy)]
struct Options {
    /// Whether the request replaces all settings of the resource, so that settings which it omits return to their
    /// defaults.
    replaces: bool,
    validate_only: bool,
}

pub(in crate::admin) async fn replace(call: &Call, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let items = request.resources.into_iter().map(|resource| {
        let edits = resource.configs.into_iter().map(|config| set(config.name, config.value));
        ((resource.resource_type, resource.resource_name), edits.collect())
    });
    let responses =
        alter_all(call, items.collect(), Options { replaces: true, validate_only: request.validate_only }).await;
    AlterConfigsResponse { responses, ..Default::default() }
}

pub(in crate::admin) async fn change(
    call: &Call,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let resources = request.resources.into_iter();
    let items = resources.map(|asked| ((asked.resource_type, asked.resource_name), asked.configs)).collect();
    let responses = alter_all(call, items, Options { replaces: false, validate_only: request.validate_only }).await;
    IncrementalAlterConfigsResponse { responses, ..Default::default() }
}

/// Alters each resource. As in Kafka, a resource that is named twice is refused twice.
async fn alter_all(
    call: &Call,
    items: Vec<(ResourceName, Vec<Edit>)>,
    options: Options,
) -> Vec<AlterConfigsResourceResponse> {
    // A topic may have just been created or changed through another broker.
    call.node.control.caught_up_soon().await;
    let named: Vec<ResourceName> = items.iter().take(ITEMS_MAX).map(|(resource, _)| resource.clone()).collect();
    let results = Items::new(items.into_iter()).run(TIMEOUT, |resource, edits| alter(call, resource, edits, options));
    let results: HashMap<_, _> = results.await.into_iter().collect();
    let responses = named.into_iter().map(|resource| {
        let (error_code, error_message) = error_fields(call, &results[&resource]);
        AlterConfigsResourceResponse { error_code, error_message, resource_type: resource.0, resource_name: resource.1 }
    });
    responses.collect()
}

async fn alter(
    call: &Call,
    (resource_type, name): ResourceName,
    edits: Vec<Edit>,
    Options { replaces, validate_only }: Options,
) -> Result<(), Refusal> {
    let Call { node, caller, .. } = call;
    let translate = |stored: &Stored, is_internal| {
        let translator = Translator::new(node, stored, is_internal);
        let mut changes = translator.translate(&edits)?;
        if replaces {
            translator.unset_others(&mut changes);
        }
        Ok::<_, Refusal>(changes)
    };
    let cluster = node.table.with(|table| table.config().clone());
    match Owner::of(call, Operation::AlterConfigs, resource_type, &name)? {
        Owner::Known(Place::Topic) if name.is_empty() => Err(Refusal::invalid_request(
            "Default topic resources are not allowed; name a topic, or change the defaults of all brokers",
        )),
        Owner::Known(Place::Topic) => {
            well_named(&name)?;
            match lookup::topic(call, &name) {
                Ok(topic) => {
                    let mut changes = translate(&Stored::of_topic(&topic, cluster, node.id), topic.internal)?;
                    if replaces {
                        keep_protection(&topic, &mut changes)?;
                    }
                    Ok(call.audited(alter_topic(node, caller, &topic, changes, validate_only)).await?)
                }
                // Kafka reports an invalid setting before a missing topic.
                Err(missing) => translate(&Stored::new(Place::Topic, cluster, node.id), false).and(Err(missing.into())),
            }
        }
        Owner::Known(place) => {
            let changes = translate(&Stored::new(place, cluster, node.id), false)?;
            Ok(call.audited(alter_cluster(node, caller, changes, validate_only)).await?)
        }
        Owner::Group => groups::alter(call, &name, &edits, replaces, validate_only).await,
        Owner::Other => Err(Refusal::invalid_config(
            "only topics, brokers and groups have configs; for log levels, use \
             `flowstone cluster config set log.level=LEVEL`",
        )),
    }
}

/// Makes sure that `changes`, which replace all settings of `topic`, end no protection by leaving it out.
fn keep_protection(topic: &Topic, changes: &mut Changes) -> Result<(), Refusal> {
    if is_protected(&topic.overrides) && !changes.set.contains_key(PROTECTED) {
        let text = format!(
            "topic `{}` is protected, and this request replaces all its configs; include `{PROTECTED}=true`, or use \
             IncrementalAlterConfigs",
            topic.name
        );
        return Err(Refusal::new(ErrorCode::POLICY_VIOLATION, text));
    }
    // The controller may know of a protection that this broker has not seen yet.
    changes.unset.retain(|key| key != PROTECTED);
    Ok(())
}
