//! Spells settings and ACLs in one way, whichever protocol has brought them.

use flowstone_inventory::SettingGroup;
use flowstone_protocol::pb;
use flowstone_protocol::protection::PROTECTED;

use crate::facts::{Facts, Value};
use crate::options::View;

pub(super) const CLEANUP_POLICY: &str = "cleanup.policy";
const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";

/// Returns the reason why a list of `things`, such as `topics`, may be incomplete.
pub(super) fn hidden(things: &str) -> String {
    format!("the login may not describe all {things}, so some may be hidden")
}

/// Returns the reason why a list of `things` may be incomplete if the ACLs cannot be read.
pub(super) fn maybe_hidden(things: &str, why: &str) -> String {
    format!("the ACLs cannot be read, and may hide some {things}: {why}")
}

pub(super) fn topic_setting(facts: &mut Facts, view: View<'_>, [topic, key, value]: [&str; 3], is_default: bool) {
    // A topic that never had these settings does not list them.
    if matches!((key, value), (PROTECTED, "false") | ("flowstone.replication", "direct")) {
        return;
    }
    let has_one_meaning = match SettingGroup::of(key) {
        Some(SettingGroup::Keeping | SettingGroup::Tuning | SettingGroup::Validation) => true,
        Some(SettingGroup::Keys | SettingGroup::Durability | SettingGroup::Archive | SettingGroup::Protection)
        | Some(SettingGroup::Parcels)
        | None => false,
    };
    if view.meets_kafka && !has_one_meaning {
        if !is_default {
            facts.notes.insert(format!("`{key}` is set, but is not compared with Kafka"));
        }
        return;
    }
    let value = match key {
        CLEANUP_POLICY if value.contains("compact") && value.contains("delete") => "compact,delete".to_owned(),
        // Flowstone stores thousandths, and Java prints 0.0001 as 1.0E-4.
        "min.cleanable.dirty.ratio" => {
            value.parse::<f64>().map_or_else(|_| value.to_owned(), |ratio| ((ratio * 1e3).round() / 1e3).to_string())
        }
        // Kafka takes any negative number for "no limit".
        "retention.bytes" if value.starts_with('-') => "-1".to_owned(),
        _ => value.to_owned(),
    };
    facts.setting(&[topic, key], &value, is_default);
}

pub(super) fn queue_setting(facts: &mut Facts, view: View<'_>, [queue, key, value]: [&str; 3], is_default: bool) {
    let value = value.strip_prefix(view.prefix).filter(|_| key == DEAD_LETTER_TOPIC).unwrap_or(value);
    facts.setting(&[queue, "settings", key], value, is_default);
}

pub(super) fn acls(acls: &[pb::Acl]) -> Facts {
    let word = |name: Option<&str>, prefix: &str, number: i32| match name {
        Some(name) => name.trim_start_matches(prefix).to_lowercase().replace('_', "-"),
        None => format!("#{number}"),
    };
    let mut facts = Facts::default();
    for acl in acls {
        let operation = pb::AclOperation::try_from(acl.operation).ok().map(|known| known.as_str_name());
        let resource = pb::ResourceType::try_from(acl.resource_type).ok().map(|known| known.as_str_name());
        let mut text = format!(
            "{} {} {}",
            if acl.denies { "deny" } else { "allow" },
            word(operation, "ACL_OPERATION_", acl.operation),
            word(resource, "RESOURCE_TYPE_", acl.resource_type)
        );
        if acl.resource_type() != pb::ResourceType::Cluster {
            text += &format!("{} {:?}", if acl.is_prefix { " prefix" } else { "" }, acl.name);
        }
        if !is_for_all_hosts(acl) {
            // Java writes all groups of an IPv6 address.
            let address = acl.host.parse::<std::net::IpAddr>().map(|address| address.to_canonical().to_string());
            text += &format!(" from {}", address.as_ref().unwrap_or(&acl.host));
        }
        facts.set(&[&acl.principal, &text], Value::Present);
    }
    facts
}

pub(super) fn is_for_all_hosts(acl: &pb::Acl) -> bool {
    matches!(acl.host.as_str(), "" | "*")
}
