//! Translates Kafka's config operations (set, delete, append, subtract) into the settings that the controller must set
//! or unset.

use std::collections::HashSet;

use bytestring::ByteString;
use flowstone_basics::levels::gates;
use flowstone_broker_node::admin::config::Changes;
use flowstone_broker_node::names::repeated;
use flowstone_broker_node::node::Node;
use flowstone_coordination::config::given;
use flowstone_coordination::config::topic::OVERDUE_BYTES;
use flowstone_coordination::config::units::did_you_mean;
use flowstone_kafka::messages::IncrementalAlterableConfig;

use super::key::{Key, Place};
use super::stored::Stored;
use super::value::{ValueType, elements};
use super::{broker_keys, guards, topic_keys};
use crate::admin::refusal::Refusal;

// Operations in Kafka's protocol.
pub(super) const SET: i8 = 0;
pub(super) const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// Maximum number of config operations that a request may contain for one resource, such as a topic. The limit exceeds
/// the number of settings that a Kafka broker has.
const EDITS_MAX: usize = 1_000;

/// One operation of `IncrementalAlterConfigs` on one setting: set, delete, append or subtract.
pub(super) type Edit = IncrementalAlterableConfig;

pub(super) fn set(name: ByteString, value: Option<ByteString>) -> Edit {
    Edit { name, config_operation: SET, value }
}

/// Translates the operations on one resource.
pub(super) struct Translator<'a> {
    node: &'a Node,
    stored: &'a Stored,
    /// An internal topic stores no given texts, so its settings without effect are checked and dropped.
    is_internal: bool,
}

impl<'a> Translator<'a> {
    /// Creates a translator for the resource that has the settings `stored`. Those of an internal topic cannot
    /// change, but Kafka's tools set throttles for it too, and that must not fail.
    pub(super) fn new(node: &'a Node, stored: &'a Stored, is_internal: bool) -> Self {
        Self { node, stored, is_internal }
    }

    pub(super) fn translate(&self, edits: &[Edit]) -> Result<Changes, Refusal> {
        check_form(edits)?;
        let mut changes = Changes::default();
        for edit in edits {
            let name = repeated(&edit.name);
            let key = topic_keys::named(self.stored.place, name);
            // As in Kafka, any name can be deleted. MirrorMaker deletes each setting that is a default at its source.
            if edit.config_operation == DELETE {
                changes.unset.extend(key.and_then(|key| self.removal(key)));
                continue;
            }
            let key = key.ok_or_else(|| self.unknown(name))?;
            let dormant = self.dormant(key);
            let setting = dormant.clone().or_else(|| key.stored_name(self.stored.place)).ok_or_else(|| {
                let text =
                    format!("`{name}` is the same on all brokers; change it for all of them, with `--entity-default`");
                Refusal::invalid_config(text)
            })?;
            let text = self.new_text(key, edit)?;
            let checked = key.check(&text, !self.is_internal).map_err(|why| {
                let text = format!("Invalid value {} for configuration {name}: {why}", repeated(&text));
                if self.stored.place == Place::Topic {
                    Refusal::invalid_config(text)
                } else {
                    Refusal::invalid_request(text)
                }
            })?;
            if dormant.is_some() {
                let flush = edits.iter().find(|edit| edit.name == "flowstone.flush");
                guards::check_dormant(
                    self.node,
                    self.stored,
                    key,
                    &text,
                    flush.and_then(|edit| edit.value.as_deref()),
                )?;
                let text = checked.effective.filter(|_| !checked.keeps_text).unwrap_or(text);
                changes.set.extend((!self.is_internal).then_some((setting, text)));
                continue;
            }
            if key.is_of_archive() && self.is_internal {
                if checked.effective.as_deref() == Some("true") {
                    return Err(Refusal::invalid_config(format!(
                        "`{name}` cannot be set for an internal topic; leave it out"
                    )));
                }
                continue;
            }
            if checked.keeps_text {
                changes.set.insert(given::key_of(&setting), text);
            }
            changes.set.extend(checked.effective.map(|value| (setting, value)));
        }
        Ok(changes)
    }

    /// Extends `changes` so that every setting without a new value is reset to its default.
    pub(super) fn unset_others(&self, changes: &mut Changes) {
        let all = topic_keys::all().filter_map(|key| self.removal(key));
        changes.unset = all.filter(|stored| !changes.set.contains_key(stored)).collect();
    }

    /// Returns the stored key to unset in order to reset `key`. The controller removes a setting's given text with it.
    fn removal(&self, key: &Key) -> Option<String> {
        if let Some(text) = self.dormant(key) {
            return (!self.is_internal).then_some(text);
        }
        let setting = key.stored_name(self.stored.place)?;
        // Below its level this setting is not set, and an older controller would refuse its name.
        if setting == OVERDUE_BYTES && !gates::KEPT_WORK.is_open_at(self.node.table.with(|table| table.feature_level()))
        {
            return None;
        }
        match key.has_effect() {
            true => (!self.is_internal || key.in_topic.is_some() && !key.is_of_archive()).then_some(setting),
            false => (!self.is_internal).then(|| given::key_of(&setting)),
        }
    }

    /// Returns the key of the text to store, if `key` is a guard that cannot take effect for this resource.
    fn dormant(&self, key: &Key) -> Option<String> {
        let text = key.dormant_key(self.stored.place)?;
        (self.is_internal || matches!(self.stored.place, Place::Broker(_))).then_some(text)
    }

    /// Returns the text that a setting has after `edit`. A list that the resource does not set itself begins as the
    /// inherited one. Kafka begins with its built-in default, which can turn deletion on for a compacted topic.
    fn new_text(&self, key: &Key, edit: &Edit) -> Result<String, Refusal> {
        let value = edit.value.as_deref().unwrap_or_default();
        if edit.config_operation == SET || value.len() > i16::MAX as usize {
            return Ok(value.to_owned());
        }
        if key.value_type != ValueType::List {
            let text =
                format!("cannot append to or subtract from `{}`, because its type is not LIST; set it", edit.name);
            return Err(Refusal::invalid_config(text));
        }
        let before = self.stored.values(key).next().map(|(_, text)| text).or(key.default).unwrap_or_default();
        let mut after: Vec<&str> = elements(before).filter(|element| !element.is_empty()).collect();
        if edit.config_operation == APPEND {
            let mut known: HashSet<&str> = after.iter().copied().collect();
            after.extend(elements(value).filter(|element| known.insert(element)));
        } else {
            let named: HashSet<&str> = elements(value).collect();
            after.retain(|element| !named.contains(element));
        }
        Ok(after.join(","))
    }

    fn unknown(&self, name: &str) -> Refusal {
        if self.stored.place != Place::Topic {
            return broker_keys::unchangeable(self.node, name);
        }
        Refusal::invalid_config(match did_you_mean(name, topic_keys::all().filter_map(|key| key.in_topic)) {
            Some(near) => format!("Unknown topic config name: {name}; did you mean `{near}`?"),
            None => format!("Unknown topic config name: {name}; describe a topic's configs for a list"),
        })
    }
}

/// Checks what does not depend on the settings themselves.
pub(super) fn check_form(edits: &[Edit]) -> Result<(), Refusal> {
    if edits.len() > EDITS_MAX {
        return Err(Refusal::invalid_request(format!("more than {EDITS_MAX} configs for one resource")));
    }
    let mut seen = HashSet::new();
    for Edit { name, config_operation, value } in edits {
        let name = repeated(name);
        return Err(Refusal::invalid_request(match (*config_operation, value) {
            _ if !seen.insert(name) => format!("duplicate config keys: `{name}` is given twice; give it once"),
            (DELETE, _) | (SET | APPEND | SUBTRACT, Some(_)) => continue,
            (SET | APPEND | SUBTRACT, None) => format!("Null value not supported for : {name}; give it a value"),
            (other, _) => format!("unknown operation {other} on `{name}`"),
        }));
    }
    Ok(())
}
