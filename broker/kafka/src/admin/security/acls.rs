//! Handles Kafka's requests `DescribeAcls`, `CreateAcls` and `DeleteAcls`.
//!
//! For the owner of a space, a filter selects only among the ACLs that lie wholly in its spaces. So `MATCH` passes over
//! a wildcard that also applies to the name. A filter that names something outside is refused, because an empty answer
//! would look like a success.

use std::collections::BTreeMap;

use flowstone_broker_node::access::{Operation, Resource};
use flowstone_broker_node::admin::ownership::Ownership;
use flowstone_broker_node::admin::security::{alter_acls, list_acls};
use flowstone_coordination::access::Acl;
use flowstone_inventory::census::ANY_RESOURCE;
use flowstone_kafka::messages::{
    AclCreationResult, AclDescription, CreateAclsRequest, CreateAclsResponse, DeleteAclsFilter, DeleteAclsFilterResult,
    DeleteAclsMatchingAcl, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest, DescribeAclsResource,
    DescribeAclsResponse,
};
use flowstone_protocol::{Error, pb};

use super::acl_filter::{ANY, Binding, Filter, from_binding, to_binding};
use crate::admin::items::{ITEMS_MAX, Items};
use crate::admin::refusal::{Refusal, error_fields, permitted};
use crate::call::Call;

pub(in crate::admin) async fn describe(call: &Call, request: DescribeAclsRequest) -> DescribeAclsResponse {
    let result = selected(call, request).await;
    let (error_code, error_message) = error_fields(call, &result);
    let mut by_resource = BTreeMap::<_, Vec<AclDescription>>::new();
    for acl in result.unwrap_or_default() {
        let Binding { principal, host, operation, permission_type, .. } = acl;
        let of_resource = by_resource.entry((acl.resource_type, acl.resource_name, acl.resource_pattern_type));
        of_resource.or_default().push(AclDescription { principal, host, operation, permission_type });
    }
    let resources = by_resource.into_iter().map(|((resource_type, resource_name, pattern_type), acls)| {
        DescribeAclsResource { resource_type, resource_name, pattern_type, acls }
    });
    DescribeAclsResponse { error_code, error_message, resources: resources.collect(), ..Default::default() }
}

async fn selected(call: &Call, request: DescribeAclsRequest) -> Result<Vec<Binding>, Refusal> {
    // Only a mirror's copier asks for this. Kafka's tools cannot read an ACL on a subject.
    let with_subjects = request.resource_type_filter == ANY_RESOURCE;
    if with_subjects {
        // A copier must not take the ACLs of its own spaces for all.
        permitted(call, Operation::Describe, Resource::Cluster)?;
    }
    let owner = Ownership::confining(&call.node, &call.caller, Operation::Describe);
    let stored = list_acls(&call.node, &call.caller, pb::ListAclsRequest { with_subjects }).await?.acls;
    let filter = Filter::new(DeleteAclsFilter {
        resource_type_filter: if with_subjects { ANY } else { request.resource_type_filter },
        resource_name_filter: request.resource_name_filter,
        pattern_type_filter: request.pattern_type_filter,
        principal_filter: request.principal_filter,
        host_filter: request.host_filter,
        operation: request.operation,
        permission_type: request.permission_type,
    })?;
    let filter = within(call, owner.as_ref(), Operation::Describe, filter)?;
    Ok(stored.iter().map(to_binding).filter(|acl| filter.selects(acl)).collect())
}

/// Refuses the filter of an owner that names something outside its spaces.
fn within(call: &Call, owner: Option<&Ownership<'_>>, operation: Operation, filter: Filter) -> Result<Filter, Refusal> {
    if owner.is_some_and(|owner| filter.names_foreign(|name| owner.covers_name(name))) {
        permitted(call, operation, Resource::Cluster)?;
    }
    Ok(filter)
}

/// Returns the refusal of an ACL that an owner may not change, and writes the missing permission to the audit log.
fn beyond_ownership(call: &Call, error: Error) -> Refusal {
    drop(permitted(call, Operation::Alter, Resource::Cluster));
    error.into()
}

/// Checks that the caller may change any ACL at all.
fn may_change(call: &Call, owner: Option<&Ownership<'_>>) -> Result<(), Refusal> {
    if owner.is_some() { Ok(()) } else { permitted(call, Operation::Alter, Resource::Cluster) }
}

/// Handles `CreateAcls`: adds all valid ACLs of the request in a single metadata change.
pub(in crate::admin) async fn create(call: &Call, request: CreateAclsRequest) -> CreateAclsResponse {
    let items = Items::new(request.creations.into_iter().enumerate());
    let owner = Ownership::confining(&call.node, &call.caller, Operation::Alter);
    let items = items.provided(may_change(call, owner.as_ref()));
    let acls: Vec<_> = items.into_results().map(|binding| validated(call, owner.as_ref(), &binding?)).collect();
    let add = acls.iter().flatten().cloned().collect();
    let stored = alter(call, pb::AlterAclsRequest { add, remove: Vec::new() }).await;
    let results = acls.into_iter().map(|acl| {
        let (error_code, error_message) = error_fields(call, &acl.and_then(|_| stored.clone()));
        AclCreationResult { error_code, error_message }
    });
    CreateAclsResponse { results: results.collect(), ..Default::default() }
}

/// Validates one ACL of a `CreateAcls` request and converts it to protobuf. Each ACL is validated separately, so that
/// an invalid one does not fail the whole request.
fn validated(call: &Call, owner: Option<&Ownership<'_>>, binding: &Binding) -> Result<pb::Acl, Refusal> {
    let acl = Acl::from_pb(&from_binding(binding)?)?.to_pb();
    if let Some(owner) = owner {
        owner.check_adds(&acl).map_err(|error| beyond_ownership(call, error))?;
    }
    Ok(acl)
}

/// Handles `DeleteAcls`: removes all ACLs that match the request's valid filters, in a single metadata change. The
/// response lists an ACL under each filter that matches it. It repeats at most [`ITEMS_MAX`] ACLs, so that a small
/// request cannot cause a huge response.
pub(in crate::admin) async fn delete(call: &Call, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let owner = Ownership::confining(&call.node, &call.caller, Operation::Alter);
    let stored = deletable(call, owner.as_ref()).await;
    let items = Items::new(request.filters.into_iter().enumerate());
    let items = items.provided(stored.as_ref().map(drop).map_err(Refusal::clone));
    let mut left: Vec<_> = stored.unwrap_or_default().into_iter().map(|acl| (to_binding(&acl), Some(acl))).collect();
    let check = |acl: &pb::Acl| owner.as_ref().map_or(Ok(()), |owner| owner.check_removes(acl));
    let (mut selections, mut remove, mut repeats) = (Vec::new(), Vec::new(), 0);
    for filter in items.into_results() {
        let filter = filter.and_then(Filter::new).and_then(|it| within(call, owner.as_ref(), Operation::Alter, it));
        selections.push(filter.map(|filter| {
            let mut bindings = Vec::new();
            for (binding, acl) in left.iter_mut().filter(|(binding, _)| filter.selects(binding)) {
                let allowed = acl.as_ref().map_or(Ok(()), check);
                match acl.take_if(|_| allowed.is_ok()) {
                    Some(acl) => remove.push(acl),
                    None if repeats < ITEMS_MAX => repeats += 1,
                    None => continue,
                }
                bindings.push(deleted(call, binding.clone(), &allowed.map_err(|error| beyond_ownership(call, error))));
            }
            bindings
        }));
        tokio::task::yield_now().await;
    }
    let removed = alter(call, pb::AlterAclsRequest { add: Vec::new(), remove }).await;
    let filter_results = selections.into_iter().map(|selection| {
        let result = selection.and_then(|acls| removed.clone().map(|()| acls));
        let (error_code, error_message) = error_fields(call, &result);
        let matching_acls = result.unwrap_or_default();
        DeleteAclsFilterResult { error_code, error_message, matching_acls }
    });
    DeleteAclsResponse { filter_results: filter_results.collect(), ..Default::default() }
}

/// Returns the candidates for a `DeleteAcls` request: all ACLs of the cluster, or those in the spaces of an `owner`.
/// Fails if the caller is no owner, and lacks the `Alter` permission on the cluster.
async fn deletable(call: &Call, owner: Option<&Ownership<'_>>) -> Result<Vec<pb::Acl>, Refusal> {
    may_change(call, owner)?;
    let mut acls = list_acls(&call.node, &call.caller, pb::ListAclsRequest::default()).await?.acls;
    acls.retain(|acl| owner.is_none_or(|owner| owner.covers(acl)));
    Ok(acls)
}

fn deleted(call: &Call, acl: Binding, result: &Result<(), Refusal>) -> DeleteAclsMatchingAcl {
    let (error_code, error_message) = error_fields(call, result);
    DeleteAclsMatchingAcl {
        error_code,
        error_message,
        resource_type: acl.resource_type,
        resource_name: acl.resource_name,
        pattern_type: acl.resource_pattern_type,
        principal: acl.principal,
        host: acl.host,
        operation: acl.operation,
        permission_type: acl.permission_type,
    }
}

async fn alter(call: &Call, request: pb::AlterAclsRequest) -> Result<(), Refusal> {
    if !request.add.is_empty() || !request.remove.is_empty() {
        call.audited(alter_acls(&call.node, &call.caller, request)).await?;
    }
    Ok(())
}
