//! Keeps Kafka's clients from relying on a [guard](flowstone_coordination::config::guards) that has no effect.

use flowstone_broker_node::node::Node;
use flowstone_coordination::config::guards::{IN_EFFECT, in_effect, is_relaxed};

use super::entry::{Entry, entry};
use super::key::{Key, Place};
use super::stored::Stored;
use super::value::ValueType;
use crate::admin::refusal::Refusal;

/// Checks the value `text` for a guard that cannot take effect. `flush` is the value that the same request gives
/// `flowstone.flush`.
///
/// A value passes if no record needs it. So does the stored value: tools send it again with each change of another
/// setting, and the health names it.
pub(super) fn check_dormant(
    node: &Node,
    stored: &Stored,
    key: &Key,
    text: &str,
    flush: Option<&str>,
) -> Result<(), Refusal> {
    let is_needed = key.guard().is_some_and(|guard| guard.is_needed(text, has_relaxed(node, stored, flush)));
    if !is_needed || stored.values(key).next() == Some((stored.place, text)) {
        return Ok(());
    }
    let name = key.name(stored.place).unwrap_or_default();
    Err(Refusal::invalid_config(match stored.place {
        Place::Broker(_) => {
            format!("`{name}` is the same on all brokers; change it for all of them, with `--entity-default`")
        }
        _ => format!("`{name}` cannot be set for an internal topic; leave it out"),
    }))
}

/// Returns whether the resource's settings may apply to a topic with `flowstone.flush=relaxed` once it is set to `flush`.
fn has_relaxed(node: &Node, stored: &Stored, flush: Option<&str>) -> bool {
    let defaults = stored.cluster.topic_defaults();
    let own = match flush {
        Some(value) => value.trim().eq_ignore_ascii_case("relaxed"),
        None => is_relaxed(defaults, &stored.topic),
    };
    own || stored.place != Place::Topic
        && node.table.with(|table| table.topics().any(|topic| is_relaxed(defaults, &topic.overrides)))
}

/// Returns the entry that lists the guards which restrict a topic; `None` if none does.
pub(super) fn listing(stored: &Stored) -> Option<Entry> {
    let names: Vec<&str> = in_effect(stored.cluster.topic_defaults(), &stored.topic).map(|guard| guard.name).collect();
    let doc = "Those settings that take effect among the ones that older releases stored without effect.";
    (!names.is_empty()).then(|| entry(IN_EFFECT, ValueType::List, doc, Some(names.join(",")), Vec::new()))
}
