//! Handles Kafka's requests `DescribeAcls`, `CreateAcls` and `DeleteAcls`.

use std::collections::BTreeMap;

use flowstone_broker_node::access::{Operation, Resource};
use flowstone_broker_node::admin::security::{alter_acls, list_acls};
use flowstone_coordination::access::Acl;
use flowstone_inventory::census::ANY_RESOURCE;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    AclCreationResult, AclDescription, CreateAclsRequest, CreateAclsResponse, DeleteAclsFilter, DeleteAclsFilterResult,
    DeleteAclsMatchingAcl, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest, DescribeAclsResource,
    DescribeAclsResponse,
};
use flowstone_protocol::pb;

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
    Ok(stored.iter().map(to_binding).filter(|acl| filter.selects(acl)).collect())
}

/// Handles `CreateAcls`: adds all valid ACLs of the request in a single metadata change.
pub(in crate::admin) async fn create(call: &Call, request: CreateAclsRequest) -> CreateAclsResponse {
    let items = Items::new(request.creations.into_iter().enumerate());
    let items = items.provided(permitted(call, Operation::Alter, Resource::Cluster));
    let acls: Vec<_> = items.into_results().map(|binding| validated(&binding?)).collect();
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
fn validated(binding: &Binding) -> Result<pb::Acl, Refusal> {
    Ok(Acl::from_pb(&from_binding(binding)?)?.to_pb())
}

/// Handles `DeleteAcls`: removes all ACLs that match the request's valid filters, in a single metadata change. The
/// response lists an ACL under each filter that matches it. It repeats at most [`ITEMS_MAX`] ACLs, so that a small
/// request cannot cause a huge response.
pub(in crate::admin) async fn delete(call: &Call, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let stored = deletable(call).await;
    let items = Items::new(request.filters.into_iter().enumerate());
    let items = items.provided(stored.as_ref().map(drop).map_err(Refusal::clone));
    let mut left: Vec<_> = stored.unwrap_or_default().into_iter().map(|acl| (to_binding(&acl), Some(acl))).collect();
    let (mut selections, mut remove, mut repeats) = (Vec::new(), Vec::new(), 0);
    for filter in items.into_results() {
        selections.push(filter.and_then(Filter::new).map(|filter| {
            let mut bindings = Vec::new();
            for (binding, acl) in left.iter_mut().filter(|(binding, _)| filter.selects(binding)) {
                match acl.take() {
                    Some(acl) => remove.push(acl),
                    None if repeats < ITEMS_MAX => repeats += 1,
                    None => continue,
                }
                bindings.push(binding.clone());
            }
            bindings
        }));
        tokio::task::yield_now().await;
    }
    let removed = alter(call, pb::AlterAclsRequest { add: Vec::new(), remove }).await;
    let filter_results = selections.into_iter().map(|selection| {
        let result = selection.and_then(|acls| removed.clone().map(|()| acls));
        let (error_code, error_message) = error_fields(call, &result);
        let matching_acls = result.unwrap_or_default().into_iter().map(deleted).collect();
        DeleteAclsFilterResult { error_code, error_message, matching_acls }
    });
    DeleteAclsResponse { filter_results: filter_results.collect(), ..Default::default() }
}

/// Returns all ACLs of the cluster, as the candidates for a `DeleteAcls` request. Fails if the caller lacks the `Alter`
/// permission on the cluster.
async fn deletable(call: &Call) -> Result<Vec<pb::Acl>, Refusal> {
    permitted(call, Operation::Alter, Resource::Cluster)?;
    Ok(list_acls(&call.node, &call.caller, pb::ListAclsRequest::default()).await?.acls)
}

fn deleted(acl: Binding) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl {
        error_code: ErrorCode::NONE,
        error_message: None,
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
        alter_acls(&call.node, &call.caller, request).await?;
    }
    Ok(())
}
