//! The calls that delete versions and change settings.

use flowstone_basics::levels::gates;
use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::schemas_routing::coordinator;
use flowstone_coordination::metadata::upgrade::check_level;
use flowstone_coordination::schemas::commands::{SchemaCommand, SchemaReply};
use flowstone_protocol::{Error, pb};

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
    mut request: pb::AlterSchemaSettingsRequest,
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
        if let Some(set) = &mut request.set {
            fit_to_level(schemas, set)?;
        }
        let reply = coordinator.submit(SchemaCommand::AlterSettings(request, limits(schemas))).await?;
        let SchemaReply::Settings(response) = reply else { return Err(odd_reply()) };
        // A command that changes nothing writes nothing, so no majority has confirmed that these are the settings.
        if response.previous == response.own {
            coordinator.confirmed().await?;
        }
        Ok(response)
    })
}

/// Refuses the settings that the cluster's feature level cannot store. Their defaults apply anyway, so a request for a
/// default succeeds without storing it.
fn fit_to_level(schemas: &Schemas, set: &mut pb::SchemaSettings) -> Result<(), Error> {
    let check = |what: &str| schemas.node.table.with(|table| check_level(table, gates::SCHEMA_OPTIONS, what));
    match check("`compatibilityPolicy`") {
        Err(_) if set.policy() != pb::SchemaPolicy::Lenient => set.policy = 0,
        checked => checked?,
    }
    match check("`validateNewSchemas`") {
        Err(_) if set.validate_new != Some(false) => set.validate_new = None,
        checked => checked?,
    }
    Ok(())
}
