//! The routes that find a schema by its id or its GUID.

use flowstone_client::schemas::{GetSchema, Guid, Schema, SchemaVersion};
use serde_json::json;

use super::answers::{self, Shown};
use super::errors::{SCHEMA_NOT_FOUND, refusal};
use super::paths::unqualified;
use super::request::soon;
use crate::call::Call;
use crate::failure::Failure;
use crate::route::Answer;
use crate::visitor::Sharing;

pub(super) async fn schema(call: Call) -> Answer {
    let schema = find(&call, false).await?;
    let mut shown = Shown::schema(schema.guid, &schema.source);
    // Scripts send the answer for an id back as a registration, where `id` would ask for an import.
    shown.id = call.name_if_any("guid").map(|_| schema.id);
    shown.max_id = call.is_set("fetchMaxId").then_some(schema.id_max);
    shown.answer()
}

pub(super) async fn text(call: Call) -> Answer {
    answers::bytes(find(&call, false).await?.source.text.into_bytes())
}

pub(super) async fn subjects(call: Call) -> Answer {
    let mut names: Vec<_> = holders(&call).await?.into_iter().map(|it| it.subject).collect();
    names.dedup();
    answers::value(call.page(names)?.into())
}

pub(super) async fn versions(call: Call) -> Answer {
    let versions = call.page(holders(&call).await?)?;
    answers::value(versions.iter().map(|it| json!({"subject": it.subject, "version": it.version})).collect())
}

pub(super) async fn ids(call: Call) -> Answer {
    answers::value(json!([{"context": ".", "id": find(&call, false).await?.id}]))
}

async fn holders(call: &Call) -> Result<Vec<SchemaVersion>, Failure> {
    let (mut versions, deleted) = (find(call, true).await?.versions, call.is_set("deleted"));
    versions.retain(|it| deleted || !it.deleted);
    Ok(versions)
}

async fn find(call: &Call, with_versions: bool) -> Result<Schema, Failure> {
    // `subject` only selects a context: serializers also send it with the ids of other subjects.
    unqualified(call.parameter("subject"))?;
    let request = match call.name_if_any("id") {
        Some(id) => id.parse().ok().map(GetSchema::by_id),
        None => Guid::parse(call.name("guid")).map(GetSchema::by_guid),
    };
    let malformed = || refusal(SCHEMA_NOT_FOUND, "the path has no valid id or GUID; an id is a number of 32 bits");
    let request = request.ok_or_else(malformed)?.form(call.form()).with_versions(with_versions);
    let found = async {
        match call.visitor.local_schema(&request).await {
            Some(schema) => Ok(schema),
            None => {
                let schemas = call.shared.clients.get(&*call.visitor, Sharing::Address)?.client.schemas();
                schemas.get(request).await
            }
        }
    };
    let schema = soon(found).await?;
    call.check_format(&schema.source)?;
    Ok(schema)
}
