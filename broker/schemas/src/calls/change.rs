//! The calls that delete versions and change settings.

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::schemas_routing::coordinator;
use flowstone_coordination::schemas::commands::{SchemaCommand, SchemaReply};
use flowstone_protocol::pb;

use super::access::{Answer, check_name, limits, odd_reply};
use crate::state::Schemas;

#[inline(never)]
pub fn delete<'a>(
    schemas: &'a Schemas,
    caller: &'a Caller,
    request: pb::DeleteSchemaVersionsRequest,
) -> Answer<'a, pb::DeleteSchemaVersionsResponse> {
    Box::pin(async move {
        check_name(&request.subject)?;
        match request.permanent {
            true => caller.check_change(Operation::Alter, Resource::Cluster, &request)?,
            false => caller.check_change(Operation::Delete, Resource::Subject(&request.subject), &request)?,
        }
        match coordinator(&schemas.node)?.submit(SchemaCommand::Delete(request)).await? {
            SchemaReply::Deleted(versions) => Ok(pb::DeleteSchemaVersionsResponse { versions }),
            _ => Err(odd_reply()),
        }
    })
}

#[inline(never)]
pub fn alter_settings<'a>(
    schemas: &'a Schemas,
    caller: &'a Caller,
    request: pb::AlterSchemaSettingsRequest,
) -> Answer<'a, pb::AlterSchemaSettingsResponse> {
    Box::pin(async move {
        let subject = request.subject.as_str();
        if !subject.is_empty() {
            check_name(subject)?;
        }
        let (operation, resource) = match subject {
            _ if request.set.is_some_and(|set| set.mode() == pb::SchemaMode::Import) || request.reserve_ids_to > 0 => {
                (Operation::Alter, Resource::Cluster)
            }
            "" => (Operation::AlterConfigs, Resource::Cluster),
            _ => (Operation::AlterConfigs, Resource::Subject(subject)),
        };
        caller.check_change(operation, resource, &request)?;
        let coordinator = coordinator(&schemas.node)?;
        let reply = coordinator.submit(SchemaCommand::AlterSettings(request, limits(schemas))).await?;
        let SchemaReply::Settings(response) = reply else { return Err(odd_reply()) };
        // A command that changes nothing writes nothing, so no majority has confirmed that these are the settings.
        if response.previous == response.own {
            coordinator.confirmed().await?;
        }
        Ok(response)
    })
}
