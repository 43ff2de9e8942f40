//! The routes that read and delete the versions of a subject.

use flowstone_client::schemas::{DeleteVersions, GetVersion, LATEST, VersionedSchema};
use serde_json::Value;

use super::answers::{self, Shown};
use super::errors::{SCHEMA_NOT_FOUND, refusal};
use super::request::soon;
use crate::call::Call;
use crate::failure::Failure;
use crate::route::Answer;

pub(super) async fn version(call: Call) -> Answer {
    let found = find(&call, call.version()?.unwrap_or(LATEST)).await?;
    Shown::version(&found.version, &found.source).answer()
}

pub(super) async fn text(call: Call) -> Answer {
    answers::bytes(find(&call, call.version()?.unwrap_or(LATEST)).await?.source.text.into_bytes())
}

pub(super) async fn referrers(call: Call) -> Answer {
    let version = call.version()?.unwrap_or(LATEST);
    let request = GetVersion::new(call.subject()?, version).deleted(version != LATEST).with_referrers(true);
    let request = request.deleted_referrers(call.is_set("deleted"));
    let ids = soon(call.schema_api()?.get_version(request)).await?.referenced_by;
    answers::value(call.page(ids)?.into())
}

/// Returns the latest version whose `metadata.properties` have each pair of the parameters `key` and `value`.
pub(super) async fn latest_with_metadata(call: Call) -> Answer {
    let (keys, values): (Vec<_>, Vec<_>) = (call.query.all("key").collect(), call.query.all("value").collect());
    if keys.len() != values.len() {
        return Err(Failure::invalid("the parameters `key` and `value` are not pairs; give a value for each key"));
    }
    let versions = soon(call.schema_api()?.versions(call.subject()?, call.is_set("deleted"))).await?;
    for version in versions.into_iter().rev() {
        let found = find(&call, version.version).await?;
        let metadata: Value = serde_json::from_str(&found.source.metadata).unwrap_or_default();
        if keys.iter().zip(&values).all(|(key, value)| metadata["properties"][*key] == *value) {
            return Shown::version(&found.version, &found.source).answer();
        }
    }
    Err(refusal(SCHEMA_NOT_FOUND, "no version of the subject has these properties in its `metadata`"))
}

/// Deletes the version in the path, or else the subject.
pub(super) async fn delete(call: Call) -> Answer {
    let (subject, version) = (call.subject()?, call.version()?);
    let request = version.map_or_else(|| DeleteVersions::all(subject), |one| DeleteVersions::one(subject, one));
    let deleted = soon(call.schema_api()?.delete(request.permanent(call.is_set("permanent")))).await?;
    answers::value(if version.is_some() { deleted.first().copied().into() } else { deleted.into() })
}

async fn find(call: &Call, version: i32) -> Result<VersionedSchema, Failure> {
    let request = GetVersion::new(call.subject()?, version).deleted(call.is_set("deleted")).form(call.form());
    let found = soon(call.schema_api()?.get_version(request)).await?;
    call.check_format(&found.source)?;
    Ok(found)
}
