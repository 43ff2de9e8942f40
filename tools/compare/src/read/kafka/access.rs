//! Reads Kafka's ACLs, users and quotas, and finds out whether the login sees whole lists.

use std::collections::BTreeSet;

use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    DescribeAclsRequest, DescribeClientQuotasRequest, DescribeGroupsRequest, DescribeUserScramCredentialsRequest,
};
use flowstone_mirror::source::Link;
use flowstone_protocol::pb::{self, ResourceType};
use flowstone_protocol::quota_entity;

use super::metadata::{self, accepted};
use crate::calls::Known;
use crate::facts::{Facts, Value};
use crate::read::spelling::{hidden, maybe_hidden};
use crate::side::reworded;

// Kafka's numbers for "any" in a filter, for the kinds of name in an ACL, and for its effects.
const ANY: i8 = 1;
const LITERAL: i8 = 3;
const PREFIX: i8 = 4;
const DENY: i8 = 2;
const ALLOW: i8 = 3;

const NAMES_AT_ONCE: usize = 500;

/// Returns all ACLs; `None` if the cluster has no authorizer.
pub(super) async fn acls(link: &mut Link) -> Known<Option<Vec<pb::Acl>>> {
    let request = DescribeAclsRequest {
        resource_type_filter: ANY,
        pattern_type_filter: ANY,
        operation: ANY,
        permission_type: ANY,
        ..Default::default()
    };
    let answer = link.call(&request).await.map_err(reworded)?;
    if answer.error_code == ErrorCode::SECURITY_DISABLED {
        return Ok(None);
    }
    accepted(answer.error_code, "list the ACLs")?;
    let mut all = Vec::new();
    for resource in &answer.resources {
        for acl in &resource.acls {
            if !matches!((resource.pattern_type, acl.permission_type), (LITERAL | PREFIX, DENY | ALLOW)) {
                return Err(format!("`{}` has an ACL of an unknown kind", resource.resource_name));
            }
            all.push(pb::Acl {
                principal: acl.principal.to_string(),
                host: acl.host.to_string(),
                operation: acl.operation.into(),
                resource_type: resource.resource_type.into(),
                name: resource.resource_name.to_string(),
                is_prefix: resource.pattern_type == PREFIX,
                denies: acl.permission_type == DENY,
            });
        }
    }
    Ok(Some(all))
}

/// Checks that the login may describe every topic, or every group.
///
/// Kafka tells neither a client's principal nor who its super users are. But names that match the same ACLs get the same
/// answer, whether they exist or not. So this asks for one name for each ACL, and for one that only wildcards match.
pub(super) async fn sees_all(link: &mut Link, acls: &Known<Option<Vec<pb::Acl>>>, resource: ResourceType) -> Known<()> {
    const OTHER: &str = "-flowstone-compare";
    let things = if resource == ResourceType::Topic { "topics" } else { "groups" };
    let Some(acls) = acls.as_ref().map_err(|why| maybe_hidden(things, why))? else { return Ok(()) };
    let named = acls.iter().filter(|acl| acl.resource_type() == resource && acl.name != "*");
    let names = named.map(|acl| format!("{}{}", acl.name, if acl.is_prefix { OTHER } else { "" }));
    for names in Vec::from_iter(BTreeSet::from_iter(names.chain([OTHER.to_owned()]))).chunks(NAMES_AT_ONCE) {
        let is_denied = if resource == ResourceType::Topic {
            let topics = link.call(&metadata::request(Some(names))).await.map_err(reworded)?.topics;
            topics.len() < names.len()
                || topics.iter().any(|topic| topic.error_code == ErrorCode::TOPIC_AUTHORIZATION_FAILED)
        } else {
            let groups = names.iter().map(|name| name.as_str().into()).collect();
            let request = DescribeGroupsRequest { groups, include_authorized_operations: false };
            let groups = link.call(&request).await.map_err(reworded)?.groups;
            groups.len() < names.len()
                || groups.iter().any(|group| group.error_code == ErrorCode::GROUP_AUTHORIZATION_FAILED)
        };
        if is_denied {
            return Err(hidden(things));
        }
    }
    Ok(())
}

pub(super) async fn users(link: &mut Link) -> Known<Facts> {
    let answer = link.call(&DescribeUserScramCredentialsRequest { users: None }).await.map_err(reworded)?;
    accepted(answer.error_code, "list the users")?;
    let mut facts = Facts::default();
    facts.notes.insert("Kafka lists only the users that log in with SCRAM".to_owned());
    for result in answer.results {
        let user = format!("User:{}", result.user);
        facts.set(&[&user], Value::Present);
        facts.gap(&[&user, "password"], "Kafka's protocol shows nothing of a password");
    }
    Ok(facts)
}

pub(super) async fn quotas(link: &mut Link) -> Known<Facts> {
    let answer = link.call(&DescribeClientQuotasRequest::default()).await.map_err(reworded)?;
    accepted(answer.error_code, "list the quotas")?;
    let mut facts = Facts::default();
    for entry in answer.entries.ok_or("a broker sent no list of quotas")? {
        let parts = Vec::from_iter(entry.entity.iter().map(|part| (&*part.entity_type, part.entity_name.as_deref())));
        let entity = quota_entity::from_parts(&parts).unwrap_or_else(|_| {
            let parts = parts.iter().map(|(kind, name)| match name {
                Some(name) => format!("{kind} named {name}"),
                None => format!("default {kind}"),
            });
            Vec::from_iter(BTreeSet::from_iter(parts)).join(" with ")
        });
        for limit in &entry.values {
            facts.text(&[&entity, &limit.key], limit.value);
        }
    }
    Ok(facts)
}
