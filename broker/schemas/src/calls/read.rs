//! The calls that read schemas, subjects and settings.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Instant;

use flowstone_broker_node::access::{Caller, Operation, Resource, Usage};
use flowstone_broker_node::metrics::Api;
use flowstone_broker_node::schemas_routing::{SchemasCoordinator, coordinator};
use flowstone_coordination::schemas::table::{GUID_BYTES, LATEST, SchemaTable};
use flowstone_protocol::{Error, ErrorCode, pb};
use flowstone_schemas::Form;
use flowstone_schemas::wire::SchemaId;
use futures::future::BoxFuture;
use prost::Message;

use super::access::{Answer, check_schema, check_subject, check_version, current, reaches};
use crate::candidate::source_of;
use crate::sources::Sources;
use crate::state::Schemas;

/// Maximum number of subjects in a response.
const SUBJECTS_MAX: usize = 2_000;
/// Maximum number of versions that are returned for a schema.
const HOLDERS_MAX: usize = 10_000;

/// Returns the stored schema `id` in `form`.
pub(super) async fn source(
    schemas: &Schemas,
    coordinator: &SchemasCoordinator<'_>,
    id: i32,
    form: pb::SchemaForm,
) -> Result<pb::SchemaSource, Error> {
    let mut source = coordinator.table().with(|table| table.schema(id).map(|schema| source_of(schema)))?;
    let form = match form {
        pb::SchemaForm::Serialized => Form::Serialized,
        pb::SchemaForm::ShortMaps if source.text.contains("map_entry") => Form::Canonical,
        _ => return Ok(source),
    };
    if source.format() == pb::SchemaFormat::Protobuf {
        let sources = coordinator.table().with(|table| Sources::of(table, id))?;
        source.text = schemas.parser.run(move || sources.parse().map(|it| it.text(form))).await??;
    }
    Ok(source)
}

#[inline(never)]
pub fn get<'a>(
    schemas: &'a Schemas,
    caller: &'a Caller,
    request: pb::GetSchemaRequest,
) -> Answer<'a, pb::GetSchemaResponse> {
    Box::pin(async move {
        let coordinator = coordinator(&schemas.node)?;
        let find = || coordinator.table().with(|table| find_schema(table, caller, &request));
        // An id keeps its schema, so even a deposed coordinator may answer with that. It may not say that there is none.
        let is_known = coordinator.table().with(|table| named_ids(table, &request).is_ok());
        if !is_known || request.with_versions {
            coordinator.confirmed().await?;
        }
        let found = find()?;
        Ok(pb::GetSchemaResponse {
            source: Some(source(schemas, &coordinator, found.id, request.form()).await?),
            ..found
        })
    })
}

/// Answers like [`get`] for a user of the HTTP port, if this broker is the coordinator and the user may read the schema.
/// After `None` the user makes the ordinary call, which finds the coordinator, or gives and records the refusal.
#[inline(never)]
pub fn get_here(
    schemas: Arc<Schemas>,
    caller: Caller,
    request: pb::GetSchemaRequest,
) -> BoxFuture<'static, Option<pb::GetSchemaResponse>> {
    Box::pin(async move {
        let is_readable =
            |table: &SchemaTable| named_ids(table, &request).is_ok_and(|ids| reaches(table, &caller, ids));
        if !coordinator(&schemas.node).ok()?.table().with(is_readable) {
            return None;
        }
        let wait = caller.throttle(Usage::Requests, 1);
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
        let (received, request_bytes, metrics) = (Instant::now(), request.encoded_len(), &schemas.node.metrics);
        let found = get(&schemas, &caller, request).await.ok()?;
        metrics.received(Api::Admin, request_bytes);
        metrics.answered(Api::Admin, received, None);
        metrics.sent_bytes(Api::Admin, found.encoded_len());
        Some(found)
    })
}

/// Returns the ids that a request names; at least one.
fn named_ids(table: &SchemaTable, request: &pb::GetSchemaRequest) -> Result<Vec<i32>, Error> {
    match (request.id, <[u8; GUID_BYTES]>::try_from(&request.guid[..])) {
        (Some(id), _) if request.guid.is_empty() => table.schema(id).map(|_| vec![id]),
        (None, Ok(guid)) => {
            Some(table.ids_of(&guid).collect::<Vec<_>>()).filter(|ids| !ids.is_empty()).ok_or_else(|| {
                Error::new(ErrorCode::UnknownSchema, format!("no schema has the GUID {}", SchemaId::Guid(guid)))
            })
        }
        _ => Err(Error::new(ErrorCode::InvalidRequest, "give either an id or a GUID of 16 bytes")),
    }
}

/// Returns the response without its source.
fn find_schema(
    table: &SchemaTable,
    caller: &Caller,
    request: &pb::GetSchemaRequest,
) -> Result<pb::GetSchemaResponse, Error> {
    let ids = named_ids(table, request)?;
    let is_readable = |subject: &str| caller.may(Operation::Describe, Resource::Subject(subject));
    let readable = ids.iter().find(|id| ids.len() == 1 || table.holders(**id).any(|(subject, _)| is_readable(subject)));
    let id = *readable.unwrap_or(&ids[0]);
    check_schema(table, caller, id)?;
    let holders = ids.iter().flat_map(|id| table.holders(*id)).filter(|(subject, _)| is_readable(subject));
    let versions = holders
        .take(if request.with_versions { HOLDERS_MAX } else { 0 })
        .filter_map(|(subject, number)| Some(table.described(subject, table.version(subject, number, true).ok()?)));
    let guid = table.schema(id)?.guid.clone();
    Ok(pb::GetSchemaResponse { id, guid, source: None, versions: versions.collect(), id_max: table.id_max() })
}

#[inline(never)]
pub fn get_version<'a>(
    schemas: &'a Schemas,
    caller: &'a Caller,
    request: pb::GetSchemaVersionRequest,
) -> Answer<'a, pb::GetSchemaVersionResponse> {
    Box::pin(async move {
        let coordinator = current(schemas).await?;
        let subject = &request.subject;
        let (version, referenced_by) = coordinator.table().with(|table| {
            check_version(table, caller, subject, request.version)?;
            let version = table.described(subject, table.version(subject, request.version, request.deleted)?);
            let is_used = |id: &i32| table.holders(*id).any(|(it, number)| table.version(it, number, false).is_ok());
            let referrers = table.referrers(subject, version.version).take_while(|_| request.with_referrers);
            let referenced_by = referrers.filter(|id| request.deleted_referrers || is_used(id)).collect();
            Ok::<_, Error>((version, referenced_by))
        })?;
        let source = Some(source(schemas, &coordinator, version.id, request.form()).await?);
        Ok(pb::GetSchemaVersionResponse { version: Some(version), source, referenced_by })
    })
}

#[inline(never)]
pub fn list_subjects<'a>(
    schemas: &'a Schemas,
    caller: &'a Caller,
    request: pb::ListSubjectsRequest,
) -> Answer<'a, pb::ListSubjectsResponse> {
    Box::pin(async move {
        let pb::ListSubjectsRequest { prefix, deleted, after } = &request;
        let first = if after < prefix { Bound::Included(prefix.as_str()) } else { Bound::Excluded(after.as_str()) };
        Ok(current(schemas).await?.table().with(|table| {
            let mut subjects = table
                .subjects_from(first)
                .take_while(|subject| subject.starts_with(prefix))
                .filter(|subject| *deleted || table.versions(subject, false).next_back().is_some())
                .filter(|subject| caller.may(Operation::Describe, Resource::Subject(subject)));
            let page = subjects.by_ref().take(SUBJECTS_MAX).map(|subject| summary(table, caller, subject)).collect();
            let is_hidden = |subject: &str| !caller.may(Operation::Describe, Resource::Subject(subject));
            let has_hidden =
                (prefix.is_empty() && after.is_empty()).then(|| table.subjects_from(Bound::Unbounded).any(is_hidden));
            pb::ListSubjectsResponse { subjects: page, has_more: subjects.next().is_some(), has_hidden }
        }))
    })
}

fn summary(table: &SchemaTable, caller: &Caller, subject: &str) -> pb::SubjectSummary {
    let latest = table.version(subject, LATEST, false).or_else(|_| table.version(subject, LATEST, true));
    let count = |deleted| table.versions(subject, deleted).count() as u32;
    let may_see_settings = caller.may(Operation::DescribeConfigs, Resource::Subject(subject));
    pb::SubjectSummary {
        subject: subject.to_owned(),
        latest: latest.ok().map(|version| table.described(subject, version)),
        versions: count(false),
        deleted_versions: count(true) - count(false),
        settings: may_see_settings.then(|| table.own_settings(subject)),
    }
}

#[inline(never)]
pub fn describe_subject<'a>(
    schemas: &'a Schemas,
    caller: &'a Caller,
    request: pb::DescribeSubjectRequest,
) -> Answer<'a, pb::DescribeSubjectResponse> {
    Box::pin(async move {
        check_subject(caller, Operation::Describe, &request.subject)?;
        current(schemas).await?.table().with(|table| {
            table.version(&request.subject, LATEST, request.deleted)?;
            let versions = table.versions(&request.subject, request.deleted).map(|it| table.described("", it));
            Ok(pb::DescribeSubjectResponse { versions: versions.collect() })
        })
    })
}

#[inline(never)]
pub fn describe_settings<'a>(
    schemas: &'a Schemas,
    caller: &'a Caller,
    request: pb::DescribeSchemaSettingsRequest,
) -> Answer<'a, pb::DescribeSchemaSettingsResponse> {
    Box::pin(async move {
        let subject = &request.subject;
        if !subject.is_empty() {
            check_subject(caller, Operation::DescribeConfigs, subject)?;
        }
        Ok(current(schemas).await?.table().with(|table| pb::DescribeSchemaSettingsResponse {
            own: Some(table.own_settings(subject)),
            effective: Some(table.effective_settings(subject)),
        }))
    })
}
