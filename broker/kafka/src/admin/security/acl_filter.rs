//! Kafka's form of an ACL, and the filters with which `DescribeAcls` and `DeleteAcls` select ACLs.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use flowstone_kafka::messages::{AclCreation, DeleteAclsFilter};
use flowstone_protocol::pb;

use crate::admin::refusal::Refusal;

/// Kafka's code for "match any value" in a numeric field of an ACL filter, such as the operation.
pub(super) const ANY: i8 = 1;
/// Kafka's code for the pattern type `MATCH`. A filter of this type selects all ACLs that apply to a resource name,
/// including wildcard and prefix ACLs.
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const DENY: i8 = 2;
const ALLOW: i8 = 3;
const CLUSTER: i8 = pb::ResourceType::Cluster as i8;
const SUBJECT: i8 = pb::ResourceType::Subject as i8;
/// Kafka's name for the only resource of type cluster.
const CLUSTER_NAME: &str = "kafka-cluster";
/// Wildcard that, as an ACL's resource name or host, matches every resource or host.
const WILDCARD: &str = "*";
/// Range of the resource type codes in Kafka's protocol. Flowstone does not support the last two, which are for
/// delegation tokens.
const RESOURCE_TYPES: RangeInclusive<i8> = ANY..=7;
/// Range of the ACL operation codes in Kafka's protocol. Flowstone does not support the last three.
const OPERATIONS: RangeInclusive<i8> = ANY..=15;

/// An ACL as Kafka's protocol represents it, with numeric codes for fields such as the operation.
pub(super) type Binding = AclCreation;

/// Converts a stored ACL to Kafka's form.
pub(super) fn to_binding(acl: &pb::Acl) -> Binding {
    let is_cluster = acl.resource_type() == pb::ResourceType::Cluster;
    Binding {
        resource_type: acl.resource_type() as i8,
        resource_name: if is_cluster { CLUSTER_NAME } else { &acl.name }.into(),
        resource_pattern_type: if acl.is_prefix { PREFIXED } else { LITERAL },
        principal: acl.principal.as_str().into(),
        host: java_host(&acl.host).into(),
        operation: acl.operation() as i8,
        permission_type: if acl.denies { DENY } else { ALLOW },
    }
}

/// Writes an IPv6 address with all eight groups, as Java does. Kafka compares hosts as text, so only ACLs with this form
/// work there, and tools expect to read it back.
fn java_host(host: &str) -> String {
    match host.parse::<IpAddr>().map(|address| address.to_canonical()) {
        Ok(IpAddr::V6(address)) => address.segments().map(|group| format!("{group:x}")).join(":"),
        Ok(address) => address.to_string(),
        Err(_) => host.to_owned(),
    }
}

/// Converts an ACL from Kafka's wire format to Flowstone's protobuf format, in which ACLs are stored. Fails only if the
/// protobuf format cannot represent the ACL.
pub(super) fn from_binding(binding: &Binding) -> Result<pb::Acl, Refusal> {
    let problem = match binding {
        _ if ![LITERAL, PREFIXED].contains(&binding.resource_pattern_type) => {
            "the pattern type of an ACL must be literal or prefixed"
        }
        _ if ![ALLOW, DENY].contains(&binding.permission_type) => "an ACL must either allow or deny",
        _ if binding.host.is_empty() => "the ACL has no host; give an IP address, or `*` for all",
        Binding { resource_type: SUBJECT, .. } => {
            "Kafka has no such resource type; add ACLs on subjects with `flowstone acl`"
        }
        Binding { resource_type: CLUSTER, resource_name, .. } if resource_name != CLUSTER_NAME => {
            "the name of the cluster in an ACL must be `kafka-cluster`"
        }
        _ => {
            return Ok(pb::Acl {
                principal: binding.principal.to_string(),
                host: binding.host.to_string(),
                operation: binding.operation.into(),
                resource_type: binding.resource_type.into(),
                name: if binding.resource_type == CLUSTER { String::new() } else { binding.resource_name.to_string() },
                is_prefix: binding.resource_pattern_type == PREFIXED,
                denies: binding.permission_type == DENY,
            });
        }
    };
    Err(Refusal::invalid_request(problem))
}

/// A validated filter that selects ACLs. A filter field that is null or `ANY` matches every value.
pub(super) struct Filter(DeleteAclsFilter);

impl Filter {
    /// Validates an ACL filter. Fails if its resource type, pattern type, operation or permission type is a code that
    /// Kafka's protocol does not define.
    pub(super) fn new(mut filter: DeleteAclsFilter) -> Result<Self, Refusal> {
        let fields = [
            ("resource type", filter.resource_type_filter, RESOURCE_TYPES),
            ("pattern type", filter.pattern_type_filter, ANY..=PREFIXED),
            ("operation", filter.operation, OPERATIONS),
            ("permission type", filter.permission_type, ANY..=ALLOW),
        ];
        if let Some((field, value, _)) = fields.iter().find(|(_, value, known)| !known.contains(value)) {
            return Err(Refusal::invalid_request(format!("the filter has the unknown {field} {value}")));
        }
        filter.host_filter = filter.host_filter.map(|host| java_host(&host).into());
        Ok(Self(filter))
    }

    /// Returns whether the filter asks for the cluster, or for a name that `is_own` refuses.
    pub(super) fn names_foreign(&self, is_own: impl Fn(&str) -> bool) -> bool {
        self.0.resource_type_filter == CLUSTER || self.0.resource_name_filter.as_ref().is_some_and(|name| !is_own(name))
    }

    pub(super) fn selects(&self, acl: &Binding) -> bool {
        let Self(filter) = self;
        let fits = |wanted: i8, value: i8| wanted == ANY || wanted == value;
        fits(filter.resource_type_filter, acl.resource_type)
            && fits(filter.operation, acl.operation)
            && fits(filter.permission_type, acl.permission_type)
            && filter.principal_filter.as_ref().is_none_or(|principal| *principal == acl.principal)
            && filter.host_filter.as_ref().is_none_or(|host| *host == acl.host)
            && (filter.pattern_type_filter == MATCH || fits(filter.pattern_type_filter, acl.resource_pattern_type))
            && filter.resource_name_filter.as_ref().is_none_or(|name| self.selects_name(name, acl))
    }

    fn selects_name(&self, name: &str, acl: &Binding) -> bool {
        let pattern: &str = &acl.resource_name;
        match (self.0.pattern_type_filter, acl.resource_pattern_type) {
            (MATCH, PREFIXED) => name.starts_with(pattern),
            (MATCH, _) => pattern == name || pattern == WILDCARD,
            _ => pattern == name,
        }
    }
}
