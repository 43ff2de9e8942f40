//! The settings of share groups, which are those of queues. As in Kafka, a name without a group can have settings.

use std::collections::BTreeMap;

use flowstone_broker_node::names::repeated;
use flowstone_broker_node::node::Node;
use flowstone_broker_queues::admin::share::configure;
use flowstone_coordination::config::queue::{
    CONTROL_KEYS, HOLD_BYTES, OF_SUBSCRIPTION, QUEUE_KEYS, QueueConfigs, QueueKey, effective,
};

use super::changes::{DELETE, Edit, SET, check_form};
use super::entry::{Entry, Source, entry, synonym};
use super::value::ValueType;
use crate::admin::refusal::Refusal;
use crate::call::Call;

/// Returns the entries of all settings of a group.
pub(super) fn entries(node: &Node, name: &str) -> Vec<Entry> {
    let configs = stored(node, name);
    // A queue has got the cluster's defaults at its creation.
    let defaults = node.table.with(|table| table.queue(name).is_none().then(|| table.config().queue_defaults()));
    let of_subscription = (OF_SUBSCRIPTION.0.to_owned(), OF_SUBSCRIPTION.1.to_owned());
    let defaults: QueueConfigs =
        defaults.into_iter().flat_map(|own| [of_subscription.clone()].into_iter().chain(own)).collect();
    let listed = QUEUE_KEYS.iter().filter(|key| configs.contains_key(key.name) || !CONTROL_KEYS.contains(&key.name));
    listed.map(|key| describe(key, &configs, effective(&defaults, key.name))).collect()
}

/// Changes the settings of a group. If the request `replaces` them, those that it omits return to their defaults.
pub(super) async fn alter(
    call: &Call,
    name: &str,
    edits: &[Edit],
    replaces: bool,
    validate_only: bool,
) -> Result<(), Refusal> {
    check_form(edits)?;
    let mut set = BTreeMap::new();
    for Edit { name: key, config_operation, value } in edits.iter().filter(|edit| edit.config_operation != DELETE) {
        if *config_operation != SET {
            let text =
                format!("cannot append to or subtract from `{}`, because its type is not LIST; set it", repeated(key));
            return Err(Refusal::invalid_config(text));
        }
        set.insert(key.to_string(), value.as_deref().unwrap_or_default().to_owned());
    }
    // As in Kafka, any name can be deleted.
    let is_reset = |key: &String| !set.contains_key(key) && (replaces || edits.iter().any(|edit| edit.name == **key));
    let mut unset: Vec<_> = stored(&call.node, name).into_keys().filter(is_reset).collect();
    // A queue returns to the value that a new one gets. The built-in default would deliver aborted records.
    let (key, value) = OF_SUBSCRIPTION;
    if unset.iter().any(|it| it == key) && call.node.table.with(|table| table.queue(name).is_some()) {
        unset.retain(|it| it != key);
        let of_cluster = call.node.table.with(|table| table.config().queue_defaults().remove(key));
        set.insert(key.to_owned(), of_cluster.unwrap_or_else(|| value.to_owned()));
    }
    if set.is_empty() && unset.is_empty() {
        return Ok(());
    }
    Ok(configure(&call.shares().queues, &call.caller, name, set, unset, validate_only).await?)
}

/// Returns the names that have a queue or settings.
pub(super) fn names(node: &Node) -> Vec<String> {
    node.table.with(|table| {
        let presets = table.queue_table().presets().map(|(name, _)| name.to_owned());
        table.queues().map(|queue| queue.name.clone()).chain(presets).collect()
    })
}

fn stored(node: &Node, name: &str) -> QueueConfigs {
    node.table.with(|table| table.queue_table().configs(name).cloned()).unwrap_or_default()
}

fn describe(key: &'static QueueKey, configs: &QueueConfigs, default: &str) -> Entry {
    let value = configs.get(key.name).map_or(default, String::as_str).to_owned();
    let value_type = match key.default {
        _ if key.name == HOLD_BYTES => ValueType::Long,
        "true" | "false" => ValueType::Boolean,
        number if number.parse::<i32>().is_ok() => ValueType::Int,
        _ => ValueType::Text,
    };
    let own = configs.get(key.name).map(|value| synonym(Source::Group, key.name, value));
    // Kafka's brokers have the defaults of these keys among their own settings.
    let is_inherited =
        key.name.starts_with("share.") && (value_type == ValueType::Int || key.name.contains("assignor"));
    let mut default = synonym(Source::Default, key.name, default);
    if is_inherited {
        default.name = format!("group.{}", key.name).into();
    }
    let synonyms = own.into_iter().chain([default]).collect();
    Entry { read_only: false, ..entry(key.name, value_type, key.doc, Some(value), synonyms) }
}
