//! Reads the source's ACLs and quotas, and the names of its users, with Kafka's protocol.
//!
//! A refusal is an error and never an empty list, since that would remove all copies.

use flowstone_inventory::census::ANY_RESOURCE;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    DescribeAclsRequest, DescribeAclsResponse, DescribeClientQuotasRequest, DescribeUserScramCredentialsRequest,
    DescribedQuotas,
};
use flowstone_protocol::{pb, quota_entity};

use super::answers::{ErrorKind, Result, SourceError};
use super::link::Link;
use super::refusals::quoted;

/// Kafka's number for "any" in a filter of ACLs.
const ANY: i8 = 1;
// Kafka's numbers for the kinds of name in an ACL, and for its effects.
const LITERAL: i8 = 3;
const PREFIX: i8 = 4;
const DENY: i8 = 2;
const ALLOW: i8 = 3;

impl Link {
    /// Returns the ACLs. Only Flowstone can list them `with_subjects`. A source without an
    /// authorizer gives `None` if they are `optional`, and an error otherwise.
    pub(crate) async fn acls(&mut self, with_subjects: bool, optional: bool) -> Result<Option<Vec<pb::Acl>>> {
        let all = DescribeAclsRequest {
            resource_type_filter: if with_subjects { ANY_RESOURCE } else { ANY },
            resource_name_filter: None,
            pattern_type_filter: ANY,
            principal_filter: None,
            host_filter: None,
            operation: ANY,
            permission_type: ANY,
        };
        let answer = self.ready().await?.call(&all).await?;
        if optional && answer.error_code == ErrorCode::SECURITY_DISABLED {
            return Ok(None);
        }
        acls(self.address(), &answer).map(Some)
    }

    /// Returns the quotas of users, client ids and addresses, and the names of all other entities that have quotas.
    pub(crate) async fn quotas(&mut self) -> Result<(Vec<pb::Quota>, Vec<String>)> {
        let all = DescribeClientQuotasRequest { components: Vec::new(), strict: false };
        let answer = self.ready().await?.call(&all).await?;
        match (answer.error_code, answer.entries) {
            (ErrorCode::NONE, Some(entries)) => Ok(quotas(&entries)),
            (code, _) => {
                Err(SourceError::refused(self.address(), code, "list its quotas", "DescribeConfigs on the cluster"))
            }
        }
    }

    /// Returns the users that have a password for SCRAM, as `User:NAME`. Kafka does not hand out their keys.
    pub(crate) async fn password_users(&mut self) -> Result<Vec<String>> {
        let answer = self.ready().await?.call(&DescribeUserScramCredentialsRequest { users: None }).await?;
        if answer.error_code != ErrorCode::NONE {
            return Err(SourceError::refused(
                self.address(),
                answer.error_code,
                "list its users",
                "Describe on the cluster",
            ));
        }
        Ok(answer.results.iter().map(|result| format!("User:{}", result.user)).collect())
    }
}

fn acls(address: &str, answer: &DescribeAclsResponse) -> Result<Vec<pb::Acl>> {
    let unsupported = |what: &str| SourceError::at(ErrorKind::Unsupported, address, what);
    match answer.error_code {
        ErrorCode::NONE => {}
        ErrorCode::SECURITY_DISABLED => {
            return Err(unsupported("has no authorizer, and so no ACLs; take \"acls\" out of `access`"));
        }
        code => return Err(SourceError::refused(address, code, "list its ACLs", "Describe on the cluster")),
    }
    let all = answer.resources.iter().flat_map(|resource| resource.acls.iter().map(move |acl| (resource, acl)));
    all.map(|(resource, acl)| match (resource.pattern_type, acl.permission_type) {
        // The destination judges the other numbers, which are the same in both protocols.
        (pattern @ (LITERAL | PREFIX), effect @ (DENY | ALLOW)) => Ok(pb::Acl {
            principal: acl.principal.to_string(),
            host: acl.host.to_string(),
            operation: acl.operation.into(),
            resource_type: resource.resource_type.into(),
            name: resource.resource_name.to_string(),
            is_prefix: pattern == PREFIX,
            denies: effect == DENY,
        }),
        // Such an ACL may deny anything, so the other ACLs cannot be copied safely.
        _ => Err(unsupported(&format!("has an ACL of an unknown kind for `{}`", quoted(&resource.resource_name)))),
    })
    .collect()
}

fn quotas(entries: &[DescribedQuotas]) -> (Vec<pb::Quota>, Vec<String>) {
    let mut quotas = Vec::new();
    let mut others = Vec::new();
    for DescribedQuotas { entity, values } in entries {
        let parts = Vec::from_iter(entity.iter().map(|part| (&*part.entity_type, part.entity_name.as_deref())));
        let Ok(entity) = quota_entity::from_parts(&parts) else {
            let parts = parts.iter().map(|(kind, name)| format!("{kind} {}", name.unwrap_or("(default)")));
            others.push(quoted(&parts.collect::<Vec<_>>().join(" with ")));
            continue;
        };
        quotas.extend(values.iter().map(|limit| pb::Quota {
            entity: entity.clone(),
            key: limit.key.to_string(),
            value: Some((limit.value.ceil() as u64).max(1)),
        }));
    }
    others.sort();
    (quotas, others)
}

#[cfg(test)]
mod tests {
    use flowstone_kafka::messages::{AclDescription, DescribeAclsResource, QuotaEntity, QuotaValue};

    use super::*;

    #[test]
    fn refusal_missing_authorizer_and_unknown_pattern_are_no_empty_list() {
        let denial = AclDescription { permission_type: DENY, ..Default::default() };
        let odd = DescribeAclsResource { pattern_type: 5, acls: vec![denial], ..Default::default() };
        for (error_code, resources, says) in [
            (ErrorCode::SECURITY_DISABLED, Vec::new(), "has no authorizer"),
            (ErrorCode::CLUSTER_AUTHORIZATION_FAILED, Vec::new(), "Describe on the cluster"),
            (ErrorCode::NONE, vec![odd], "unknown kind"),
        ] {
            let error = acls("b:1", &DescribeAclsResponse { error_code, resources, ..Default::default() }).unwrap_err();
            assert!(error.message.contains(says), "{error}");
        }
    }

    #[test]
    fn quota_of_the_name_star_is_named_and_not_made_the_default() {
        let entry = |parts: &[(&str, Option<&str>)]| {
            let entity = parts
                .iter()
                .map(|&(kind, name)| QuotaEntity { entity_type: kind.into(), entity_name: name.map(Into::into) });
            DescribedQuotas { entity: entity.collect(), values: vec![QuotaValue { key: "k".into(), value: 1.5 }] }
        };
        let [default, star] = [None, Some("*")].map(|id| entry(&[("user", Some("a")), ("client-id", id)]));
        let (copied, others) = quotas(&[entry(&[("user", None)]), default, star]);
        let expected = ["User:*", "ClientId:*@User:a"];
        assert_eq!(copied, expected.map(|entity| pb::Quota { entity: entity.into(), key: "k".into(), value: Some(2) }));
        assert_eq!(others, ["user a with client-id *"]);
    }
}
