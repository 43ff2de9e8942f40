//! Writes a cluster's state as the file that `flowstone apply` reads.

use super::spaces;
use super::state::{QUOTA_KEYS, Section, State};
use crate::commands::acl::selection;
use crate::commands::quota;
use crate::values::principal;
use flowstone_client::security::{Acl, QuotaKind, Resource};
use std::collections::BTreeMap;
use toml_edit::{Array, Key, Value};

/// Returns the text of the file. The same state always gives the same text.
pub(crate) fn write(state: &State) -> String {
    let mut lines = vec!["# `flowstone apply -f FILE` makes a cluster match this file.".to_owned()];
    for section in &state.sections {
        lines.push(format!("\n[{}]", section.name()));
        match section {
            Section::Topics => topics(state, &mut lines),
            Section::Queues => {
                for (name, queue) in &state.queues {
                    lines.push(format!("\n[queues.{}]\ntopics = {}", Key::new(name), Array::from_iter(&queue.topics)));
                    lines.extend(queue.settings.iter().map(setting));
                }
            }
            Section::Roles => {
                for (role, members) in grouped(state.members.iter().map(|(role, member)| (role, short(member)))) {
                    lines.push(format!("{} = {}", Key::new(role), Array::from_iter(members)));
                }
            }
            Section::Acls => acls(state, &mut lines),
            Section::Spaces => lines.extend(state.spaces.by_name.values().flat_map(spaces::write)),
            Section::Compatibility => lines.extend(state.levels.iter().map(|(subject, level)| match subject {
                Some(subject) => format!("subjects.{} = \"{level}\"", Key::new(subject)),
                None => format!("global = \"{level}\""),
            })),
            Section::Quotas => {
                let limits = state.quotas.iter().map(|((entity, kind), value)| (entity, limit(*kind, *value)));
                for (entity, limits) in grouped(limits) {
                    lines.push(format!("{} = {{ {} }}", Key::new(entity), limits.join(", ")));
                }
            }
        }
    }
    lines.join("\n")
}

fn topics(state: &State, lines: &mut Vec<String>) {
    for (name, topic) in &state.topics {
        lines.push(format!("\n[topics.{}]", Key::new(name)));
        lines.extend(topic.partitions.map(|count| format!("partitions = {count}")));
        lines.push(match topic.replicas {
            Some(count) => format!("replicas = {count}"),
            None => "# The partitions have different numbers of replicas.".to_owned(),
        });
        lines.extend(topic.settings.iter().map(setting));
    }
}

fn setting((key, value): (&String, &String)) -> String {
    format!("config.{key} = {}", number_or_text(value))
}

fn acls(state: &State, lines: &mut Vec<String>) {
    for (principal, acls) in grouped(state.acls.iter().map(|acl| (&acl.principal, acl))) {
        lines.push(format!("{} = [", Key::new(short(principal))));
        let rules = grouped(acls.iter().map(|acl| ((acl.denies, scope(acl)), acl.operation.as_str())));
        for ((denies, scope), operations) in rules {
            let verb = if denies { "deny" } else { "allow" };
            lines.push(format!("  {{ {verb} = {}, {scope} }},", Array::from_iter(operations)));
        }
        lines.push("]".to_owned());
    }
}

/// Returns the keys of an ACL that name its resource and its host.
fn scope(acl: &Acl) -> String {
    let name = acl.resource.name();
    let mut keys = vec![match &acl.resource {
        Resource::Cluster => "cluster = true".to_owned(),
        named => format!("{} = {}", named.kind(), Value::from(selection::pattern(acl))),
    }];
    // Kafka's tools can create an ACL for a name that ends in `*` and is no prefix.
    keys.extend((!acl.is_prefix && name != "*" && name.ends_with('*')).then(|| "literal = true".to_owned()));
    keys.extend((acl.host != "*").then(|| format!("host = {}", Value::from(&acl.host))));
    keys.join(", ")
}

/// Returns a quota as `KEY = VALUE`.
pub(super) fn limit(kind: QuotaKind, value: u64) -> String {
    let key = QUOTA_KEYS.iter().find(|(_, known)| *known == kind).map_or(kind.as_str(), |(key, _)| key);
    let size = quota::size(value);
    let is_size = matches!(kind, QuotaKind::BytesIn | QuotaKind::BytesOut) && quota::byte_rate(&size) == Ok(value);
    format!("{key} = {}", number_or_text(&if is_size { size } else { value.to_string() }))
}

fn number_or_text(text: &str) -> Value {
    // A topic may be named `007`.
    text.parse::<i64>().ok().filter(|number| number.to_string() == text).map_or_else(|| Value::from(text), Value::from)
}

/// Returns a principal without `User:`, unless the rest would be read as something else.
fn short(principal: &str) -> &str {
    Some(principal::bare(principal)).filter(|name| !name.contains([':', '*'])).unwrap_or(principal)
}

fn grouped<K: Ord, V>(pairs: impl Iterator<Item = (K, V)>) -> BTreeMap<K, Vec<V>> {
    let mut groups: BTreeMap<K, Vec<V>> = BTreeMap::new();
    pairs.for_each(|(key, value)| groups.entry(key).or_default().push(value));
    groups
}
