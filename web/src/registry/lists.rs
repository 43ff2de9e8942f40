//! The routes that list subjects, versions and schemas.

use bytes::Bytes;
use flowstone_client::ErrorCode;
use flowstone_client::schemas::{Format, GetVersion, ListSubjects, SchemaVersion, Subject};
use futures::future::join_all;
use http::Response;
use serde_json::json;
use tokio::sync::OwnedSemaphorePermit;

use super::answers::{self, Shown};
use super::errors::{NOT_PERMITTED, TOO_LARGE, refusal};
use super::paths::unqualified;
use super::request::soon;
use crate::call::Call;
use crate::encoding;
use crate::failure::Failure;
use crate::route::Answer;

/// Maximum size of the list of schemas.
const LIST_BYTES_MAX: usize = 64 << 20;
/// Number of calls that the list of schemas makes at once.
const CALLS_AT_ONCE: usize = 8;

pub(super) async fn types(_: Call) -> Answer {
    answers::value(Format::ALL.iter().map(|format| format.as_str()).collect())
}

pub(super) async fn contexts(call: Call) -> Answer {
    let is_wanted = ".".starts_with(call.parameter("contextPrefix"));
    answers::value(json!(call.page(if is_wanted { vec!["."] } else { Vec::new() })?))
}

pub(super) async fn subjects(call: Call) -> Answer {
    let only_deleted = wants_only_deleted(&call);
    let mut subjects = with_prefix(&call, only_deleted || call.is_set("deleted")).await?;
    subjects.retain(|it| !only_deleted || it.versions == 0);
    answers::value(call.page(subjects)?.into_iter().map(|it| it.name).collect())
}

/// Tells a program that copies the registry whether its lists are complete. Confluent's API has no such route.
pub(super) async fn visibility(call: Call) -> Answer {
    let page = soon(call.schema_api()?.subject_page(ListSubjects::default())).await?;
    answers::value(json!({"hasHiddenSubjects": page.has_hidden}))
}

pub(super) async fn versions(call: Call) -> Answer {
    let only_deleted = wants_only_deleted(&call);
    let deleted = only_deleted || call.is_set("deleted");
    let mut versions = soon(call.schema_api()?.versions(call.subject()?, deleted)).await?;
    versions.retain(|it| !only_deleted || it.deleted);
    let negates = call.is_set("deletedAsNegative");
    let number = |it: &SchemaVersion| if negates && it.deleted { -it.version } else { it.version };
    answers::value(call.page(versions)?.iter().map(number).collect())
}

/// Lists versions with their schemas. It is no snapshot: what is deleted meanwhile is left out.
pub(super) async fn schemas(call: Call) -> Answer {
    let filters = ["ruleType", "resourceType", "associationType", "lifecycle"];
    // No subject here has an association, so `lifecycle=NONE` selects all.
    let selects_all = |name| name != "ruleType" && call.query.all("lifecycle").any(|it| it == "NONE");
    if let Some(name) = filters.into_iter().find(|name| !call.parameter(name).is_empty() && !selects_all(*name)) {
        return Err(refusal(NOT_PERMITTED, format!("the filter `{name}` is not supported; leave it out")));
    }
    let (registry, deleted) = (call.schema_api()?, call.is_set("deleted"));
    let versions = call.page(all_versions(&call, deleted).await?)?;
    let mut reserved = call.shared.bodies.reserve(LIST_BYTES_MAX).await?;
    let mut body = b"[".to_vec();
    for some in versions.chunks(CALLS_AT_ONCE) {
        let mut calls = Vec::new();
        for it in some {
            let request = GetVersion::new(&it.subject, it.version).deleted(deleted).form(call.form());
            calls.push(soon(registry.get_version(request)));
        }
        for found in join_all(calls).await {
            let Some(found) = unless_gone(found)? else { continue };
            call.check_format(&found.source)?;
            if body.len() > 1 {
                body.push(b',');
            }
            Shown::version(&found.version, &found.source).write(&mut body);
            if body.len() >= LIST_BYTES_MAX {
                let what = format!("the list is larger than {LIST_BYTES_MAX} bytes");
                return Err(refusal(TOO_LARGE, what + "; ask for parts of it with `offset` and `limit`"));
            }
        }
    }
    body.push(b']');
    let _reserved = reserved.split(encoding::kib(body.len()));
    Ok(Response::new(Bytes::from_owner(Counted { body, _reserved }).into()))
}

/// A body whose memory is counted until it is sent.
struct Counted {
    body: Vec<u8>,
    _reserved: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

async fn all_versions(call: &Call, deleted: bool) -> Result<Vec<SchemaVersion>, Failure> {
    let (registry, latest_only, mut all) = (call.schema_api()?, call.is_set("latestOnly"), Vec::new());
    for subject in with_prefix(call, deleted).await? {
        let hidden_by_latest = if deleted { subject.deleted_versions } else { 0 };
        if hidden_by_latest == 0 && (latest_only || subject.versions == 1) {
            all.extend(subject.latest);
        } else if let Some(mut versions) = unless_gone(soon(registry.versions(&subject.name, deleted)).await)? {
            let skipped = if latest_only { versions.len().saturating_sub(1) } else { 0 };
            all.extend(versions.drain(skipped..));
        }
    }
    Ok(all)
}

/// Returns the subjects that begin with `subjectPrefix`, and have a version.
async fn with_prefix(call: &Call, deleted: bool) -> Result<Vec<Subject>, Failure> {
    let prefix = call.parameter("subjectPrefix");
    // `:*:` stands for all contexts.
    let request = ListSubjects::default().prefix(unqualified(prefix.strip_prefix(":*:").unwrap_or(prefix))?);
    let mut subjects = soon(call.schema_api()?.subjects(request.deleted(deleted))).await?;
    subjects.retain(|it| it.latest.is_some());
    Ok(subjects)
}

/// Python's client spells the parameter differently.
fn wants_only_deleted(call: &Call) -> bool {
    call.is_set("deletedOnly") || call.is_set("deleted_only")
}

fn unless_gone<T>(result: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match result {
        Err(it) if matches!(it.code(), ErrorCode::UnknownSubject | ErrorCode::UnknownSchemaVersion) => Ok(None),
        result => result.map(Some),
    }
}
