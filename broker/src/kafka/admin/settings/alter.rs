//! `AlterConfigs` replaces all settings of a resource. `IncrementalAlterConfigs` changes some of them.

use std::time::Duration;

use bytestring::ByteString;
use flowstone_kafka::messages::{
    AlterConfigsRequest, AlterConfigsResourceResponse, AlterConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
};

use super::changes::{Edit, Meaning, in_topic, set, translate, unset_others};
use super::resources::Owner;
use super::topic_keys::with_default_named;
use super::{broker_keys, ignored_keys};
use crate::access::Operation;
use crate::admin::config::{Changes, alter_topic, alter_topic_defaults, of_topic, topic_defaults};
use crate::kafka::admin::items::Items;
use crate::kafka::admin::lookup;
use crate::kafka::admin::refusal::{Refusal, error_fields};
use crate::kafka::call::Call;
use crate::node::Node;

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

pub(in crate::kafka::admin) async fn replace(call: &Call, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let items = Items::new(request.resources.into_iter().map(|resource| {
        let edits = resource.configs.into_iter().map(|config| set(config.name, config.value));
        ((resource.resource_type, resource.resource_name), edits.collect())
    }));
    let responses = alter_all(call, items, Options { replaces: true, validate_only: request.validate_only }).await;
    AlterConfigsResponse { responses, ..Default::default() }
}

pub(in crate::kafka::admin) async fn change(
    call: &Call,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let resources = request.resources.into_iter();
    let items = Items::new(resources.map(|asked| ((asked.resource_type, asked.resource_name), asked.configs)));
    let responses = alter_all(call, items, Options { replaces: false, validate_only: request.validate_only }).await;
    IncrementalAlterConfigsResponse { responses, ..Default::default() }
}

async fn alter_all(
    call: &Call,
    items: Items<ResourceName, Vec<Edit>>,
    options: Options,
) -> Vec<AlterConfigsResourceResponse> {
    // A topic may have just been created or changed through another broker.
    call.node.control.caught_up_soon().await;
    let results = items.run(TIMEOUT, |resource, edits| alter(call, resource, edits, options)).await;
    let responses = results.into_iter().map(|((resource_type, resource_name), result)| {
        let (error_code, error_message) = error_fields(call, &result);
        AlterConfigsResourceResponse { error_code, error_message, resource_type, resource_name }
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
    let completed = |mut changes: Changes| {
        if replaces {
            unset_others(&mut changes);
        }
        changes
    };
    match Owner::of(call, Operation::AlterConfigs, resource_type, &name)? {
        Owner::Topic => {
            let topic = lookup::topic(call, &name)?;
            let (own, inherited) = of_topic(node, caller, &topic)?;
            let changes = completed(translate(&edits, in_topic, &[own, &inherited])?);
            Ok(alter_topic(node, caller, &topic, changes, validate_only).await?)
        }
        Owner::Cluster => {
            let defaults = topic_defaults(node, caller)?;
            let changes = completed(translate(&edits, |name| in_cluster(node, name), &[&defaults])?);
            Ok(alter_topic_defaults(node, caller, changes, validate_only).await?)
        }
        // Nothing is stored for a single broker, so there is nothing to do after the checks.
        Owner::ThisBroker => translate(&edits, |name| in_broker(node, name), &[]).map(drop),
        Owner::Other => Err(Refusal::invalid_config(
            "only topics and brokers have configs; for log levels, use `flowstone cluster config set log.level=LEVEL`",
        )),
    }
}

/// Looks up the Kafka broker setting `name` for a cluster-wide change, and returns whether Flowstone stores or ignores
/// it. Fails if the setting is unknown or read-only.
fn in_cluster(node: &Node, name: &str) -> Result<Meaning, Refusal> {
    let ignored = || ignored_keys::of_brokers(name).map(Meaning::Ignored);
    with_default_named(name).map(Meaning::Stored).or_else(ignored).ok_or_else(|| broker_keys::unchangeable(node, name))
}

/// Looks up the setting `name` for a request that alters the configuration of a single broker. Succeeds only for Kafka
/// settings that Flowstone accepts and ignores. A setting that Flowstone stores is refused, because it can be changed
/// only for the whole cluster.
fn in_broker(node: &Node, name: &str) -> Result<Meaning, Refusal> {
    match in_cluster(node, name)? {
        Meaning::Stored(_) => Err(Refusal::invalid_config(format!(
            "`{name}` is the same on all brokers; change it for all of them, with `--entity-default`"
        ))),
        ignored => Ok(ignored),
    }
}
