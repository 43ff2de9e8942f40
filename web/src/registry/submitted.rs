//! The routes that take a schema: they register it, look it up, or check it.

use flowstone_client::ErrorCode;
use flowstone_client::schemas::{
    CheckSchema, Format, GetVersion, Guid, LATEST, LookUpSchema, Reference, RegisterSchema, Source,
};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::answers::{self, Shown};
use super::errors::{INVALID_SCHEMA, INVALID_VERSION, refusal};
use super::paths::unqualified;
use super::request::{LeftOut, refuse_left_out, soon};
use crate::call::Call;
use crate::failure::Failure;
use crate::route::Answer;

/// The body of these routes. Clients write null, an empty text, 0 or the id -1 for a field that they do not set.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Submitted {
    schema: Option<Box<RawValue>>,
    schema_type: Option<String>,
    references: Option<Vec<Referenced>>,
    metadata: Option<Box<RawValue>>,
    rule_set: Option<Box<RawValue>>,
    id: Option<i32>,
    guid: Option<String>,
    version: Option<i32>,
    schema_tags_to_add: Option<LeftOut>,
    schema_tags_to_remove: Option<LeftOut>,
    propagate_schema_tags: Option<LeftOut>,
}

#[derive(Deserialize)]
struct Referenced {
    name: Option<String>,
    subject: Option<String>,
    version: Option<i32>,
}

pub(super) async fn register(call: Call) -> Answer {
    let body: Submitted = call.document().await?;
    let mut request = RegisterSchema::new(call.subject()?, body.source(&call).await?);
    match body.version.unwrap_or(0) {
        LATEST if body.id.is_none_or(|id| id <= 0) => request = request.version(LATEST),
        0 | LATEST => {}
        version @ 1.. => request = request.version(version),
        _ => {
            return Err(refusal(
                INVALID_VERSION,
                "`version` is not valid; give a number from 1 or -1, or leave it out",
            ));
        }
    }
    if let Some(id) = body.id.filter(|id| *id > 0) {
        request = request.id(id).reuse_id(call.is_set("force"));
        if let Some(guid) = body.guid.as_deref().filter(|guid| !guid.is_empty()) {
            let malformed = || refusal(INVALID_SCHEMA, "`guid` is not valid; write it like a UUID, or leave it out");
            request = request.guid(Guid::parse(guid).ok_or_else(malformed)?);
        }
    }
    let (registry, request) =
        (call.schema_api()?, request.normalize(call.is_set("normalize")).force(call.is_set("force")));
    let stored = soon(registry.register(request)).await?;
    let version = &stored.version;
    if body.schema.is_none() {
        return Shown::version(version, &stored.source).answer();
    }
    // Without the schema: Python's client would cache that text, and use it where it has asked for a descriptor.
    let answer = json!({"id": version.id, "guid": version.guid.to_string(), "version": version.version});
    with_warnings(answer, stored.warnings)
}

fn with_warnings(mut answer: Value, warnings: Vec<String>) -> Answer {
    if !warnings.is_empty() {
        answer["warnings"] = warnings.into();
    }
    answers::value(answer)
}

pub(super) async fn look_up(call: Call) -> Answer {
    let source = call.document::<Submitted>().await?.source(&call).await?;
    let request = LookUpSchema::new(call.subject()?, source).form(call.form());
    let request = request.normalize(call.is_set("normalize")).deleted(call.is_set("deleted"));
    let found = soon(call.schema_api()?.look_up(request)).await?;
    call.check_format(&found.source)?;
    Shown::version(&found.version, &found.source).answer()
}

/// Compares with the version in the path, or else as a registration would.
pub(super) async fn check(call: Call) -> Answer {
    let (registry, version, is_verbose) = (call.schema_api()?, call.version()?, call.is_set("verbose"));
    let source = call.document::<Submitted>().await?.source(&call).await?;
    let request = CheckSchema::new(call.subject()?, source);
    let mut verdict = soon(registry.check(request.clone().version(version.unwrap_or(0)))).await;
    // Pipelines also check the first version of a subject against `latest`.
    if version == Some(LATEST) && verdict.as_ref().is_err_and(|it| it.code() == ErrorCode::UnknownSubject) {
        verdict = soon(registry.check(request)).await;
    }
    let (reasons, warnings) = match verdict {
        Ok(verdict) => (verdict.reasons, verdict.warnings),
        Err(failure) if is_verbose && failure.code() == ErrorCode::InvalidSchema => {
            (vec![failure.message().to_owned()], Vec::new())
        }
        Err(failure) => return Err(failure),
    };
    let mut answer = json!({"is_compatible": reasons.is_empty()});
    if is_verbose {
        answer["messages"] = reasons.into();
        return with_warnings(answer, warnings);
    }
    answers::value(answer)
}

impl Submitted {
    /// Returns the schema. A body with only `metadata` or `ruleSet` takes the rest from the subject's latest version.
    async fn source(&self, call: &Call) -> Result<Source, Failure> {
        refuse_left_out(&[
            ("schemaTagsToAdd", &self.schema_tags_to_add),
            ("schemaTagsToRemove", &self.schema_tags_to_remove),
            ("propagateSchemaTags", &self.propagate_schema_tags),
        ])?;
        let mut source = match &self.schema {
            Some(schema) => self.given(schema)?,
            None if self.metadata.is_some() || self.rule_set.is_some() => {
                soon(call.schema_api()?.get_version(GetVersion::new(call.subject()?, LATEST))).await?.source
            }
            None => return Err(refusal(INVALID_SCHEMA, "the body has no `schema`; send {\"schema\": \"TEXT\"}")),
        };
        for (given, field) in [(&self.metadata, &mut source.metadata), (&self.rule_set, &mut source.rule_set)] {
            if let Some(object) = given {
                object.get().clone_into(field);
            }
        }
        Ok(source)
    }

    fn given(&self, schema: &RawValue) -> Result<Source, Failure> {
        let invalid = |message| refusal(INVALID_SCHEMA, message);
        let text: String = serde_json::from_str(schema.get())
            .map_err(|_| invalid("`schema` is not a string; send the schema's text as a JSON string"))?;
        let name = self.schema_type.as_deref().filter(|name| !name.is_empty());
        let format = name.map_or(Some(Format::Avro), Format::named);
        let format = format.ok_or_else(|| invalid("`schemaType` is not valid; use AVRO, PROTOBUF or JSON"))?;
        let mut source = Source::new(format, text);
        for reference in self.references.iter().flatten() {
            let Referenced { name: Some(name), subject: Some(subject), version: Some(version) } = reference else {
                return Err(invalid("a reference is incomplete; give its `name`, `subject` and `version`"));
            };
            source.references.push(Reference::new(name, unqualified(subject)?, *version));
        }
        Ok(source)
    }
}
