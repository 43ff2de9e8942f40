//! The calls that take a schema: they register it, look it up, or check it.

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::schemas_routing::SchemasCoordinator;
use flowstone_coordination::schemas::commands::{Basis, Import, Registration, SchemaCommand, SchemaReply};
use flowstone_coordination::schemas::table::{GUID_BYTES, LATEST, SchemaTable, Version};
use flowstone_protocol::internal::SchemaValue;
use flowstone_protocol::{Error, ErrorCode, pb};
use flowstone_schemas::Strictness;
use flowstone_schemas::wire::SchemaId;

use super::access::{Answer, check_name, check_subject, check_version, current, limits, odd_reply};
use super::read::source;
use crate::candidate::{Candidate, Unparsed, source_of};
use crate::compatibility;
use crate::state::Schemas;

/// Number of times that a schema is checked while its subject keeps changing. Then the client has to try again.
const CHECKS_MAX: usize = 16;

/// One call about a subject, on the coordinator.
struct Call<'a> {
    schemas: &'a Schemas,
    caller: &'a Caller,
    coordinator: SchemasCoordinator<'a>,
    subject: &'a str,
}

impl Call<'_> {
    /// Parses a schema. Also returns what a registration of it has to be checked against.
    async fn parse(&self, source: &pb::SchemaSource, strictness: Strictness) -> Result<(Candidate, Basis), Error> {
        let (unparsed, basis) = self.coordinator.table().with(|table| {
            for reference in &source.references {
                check_version(table, self.caller, &reference.subject, reference.version)?;
            }
            let unparsed = Unparsed::resolve(table, source, strictness)?;
            let basis = Basis::of(table, self.subject, &unparsed.references());
            Ok::<_, Error>((unparsed, basis))
        })?;
        Ok((self.schemas.parser.run(move || unparsed.parse()).await??, basis))
    }

    /// Returns the subject's version that has `candidate`. With `normalize`, one with the same normalized form counts.
    fn known(&self, candidate: &Candidate, normalize: bool, deleted: bool) -> Option<pb::SchemaVersion> {
        let given = &candidate.as_given;
        self.coordinator.table().with(|table| {
            let find = |deleted| {
                table.find(self.subject, deleted, &|stored| stored.identity == given.identity).or_else(|| {
                    let is_alike = |stored: &SchemaValue| stored.normalized_identity == given.normalized_identity;
                    normalize.then(|| table.find(self.subject, deleted, &is_alike)).flatten()
                })
            };
            let found = find(false).or_else(|| deleted.then(|| find(true)).flatten());
            found.map(|version| table.described(self.subject, version))
        })
    }

    async fn reasons(&self, new: &Candidate, basis: &Basis, versions: &[Version]) -> Result<Vec<String>, Error> {
        let (parser, level) = (&self.schemas.parser, basis.settings.compatibility());
        compatibility::reasons(parser, self.coordinator.table(), &new.schema, level, versions).await
    }

    /// Returns the version that a request repeats. Such a request needs no permission to write, and passes in any mode.
    async fn repeated(
        &self,
        request: &pb::RegisterSchemaRequest,
        source: &pb::SchemaSource,
    ) -> Result<Option<pb::SchemaVersion>, Error> {
        // A stored schema may be one that only an import accepts. The full check reports what is wrong with any other.
        let (candidate, basis) = match self.parse(source, Strictness::Lenient).await {
            Err(error) if error.code == ErrorCode::InvalidSchema => return Ok(None),
            parsed => parsed?,
        };
        let known = self.known(&candidate, request.normalize || basis.settings.normalize(), false);
        let is_meant = |known: &pb::SchemaVersion| {
            [0, known.version].contains(&request.version)
                && request.id.is_none_or(|id| id == known.id)
                && (request.guid.is_empty() || request.guid == known.guid)
        };
        Ok(known.filter(is_meant))
    }

    /// Checks a schema and submits it. Returns `None` if the check is outdated.
    async fn add(
        &self,
        request: &pb::RegisterSchemaRequest,
        source: &pb::SchemaSource,
    ) -> Result<Option<pb::RegisterSchemaResponse>, Error> {
        let import = request.id.map(|id| Import {
            id,
            deleted: request.deleted,
            in_any_mode: request.import,
            reuses_id: request.reuse_id,
        });
        let strictness = if import.is_some() { Strictness::Lenient } else { Strictness::Strict };
        let (candidate, basis) = self.parse(source, strictness).await?;
        let normalize = request.normalize || (import.is_none() && basis.settings.normalize());
        if import.is_none() && self.known(&candidate, false, false).is_none() {
            let reasons = self.reasons(&candidate, &basis, &basis.compared).await?;
            if !reasons.is_empty() {
                let references = &candidate.as_given.references;
                let is_current =
                    self.coordinator.table().with(|table| Basis::of(table, self.subject, references) == basis);
                let refusal = || compatibility::refusal(self.subject, basis.settings.compatibility(), &reasons);
                return if is_current { Err(refusal()) } else { Ok(None) };
            }
        }
        let schema = if normalize { candidate.normalized } else { candidate.as_given };
        let stored = source_of(&schema);
        let registration = Registration {
            subject: self.subject.to_owned(),
            schema: SchemaValue { guid: request.guid.clone(), ..schema },
            version: request.version,
            import,
            basis,
            losses: self.coordinator.losses(),
            limits: limits(self.schemas),
            validate_only: request.validate_only,
        };
        if !request.validate_only {
            let (operation, resource) = permission(request);
            self.caller.check_change(operation, resource, &format_args!("{}", audited(&registration)))?;
        }
        match self.coordinator.submit(SchemaCommand::Register(Box::new(registration))).await? {
            SchemaReply::Registered { version, created } => Ok(Some(pb::RegisterSchemaResponse {
                version: Some(version),
                source: Some(stored),
                created,
                warnings: Vec::new(),
            })),
            SchemaReply::Outdated => Ok(None),
            _ => Err(odd_reply()),
        }
    }
}

/// Fills in what a new version leaves out from the subject's latest one, as Confluent's registry does. So a producer
/// that registers a new version does not end the subject's rules.
fn inherited(table: &SchemaTable, subject: &str, given: &pb::SchemaSource) -> pb::SchemaSource {
    let latest = table.version(subject, LATEST, false).and_then(|(_, version)| table.schema(version.id));
    let Ok(latest) = latest else { return given.clone() };
    let or_latest = |given: &String, latest: &String| if given.is_empty() { latest.clone() } else { given.clone() };
    let (metadata, rule_set) =
        (or_latest(&given.metadata, &latest.metadata), or_latest(&given.rule_set, &latest.rule_set));
    let changes_only_those = given.text.is_empty() && !(given.metadata.is_empty() && given.rule_set.is_empty());
    pb::SchemaSource { metadata, rule_set, ..if changes_only_those { source_of(latest) } else { given.clone() } }
}

/// Describes a registration for the audit log. A new id is not known yet, but the GUID finds the schema.
fn audited(Registration { subject, schema, import, .. }: &Registration) -> String {
    let guid = if schema.guid.is_empty() { &schema.identity } else { &schema.guid };
    let guid = SchemaId::Guid(guid.first_chunk().copied().unwrap_or_default());
    let import = import.map(|import| format!(", {import:?}")).unwrap_or_default();
    format!("RegisterSchema {{ subject: {subject:?}, guid: {guid}{import} }}")
}

/// Returns the permission that a new version needs.
fn permission(request: &pb::RegisterSchemaRequest) -> (Operation, Resource<'_>) {
    match request.id {
        Some(_) => (Operation::Alter, Resource::Cluster),
        None => (Operation::Write, Resource::Subject(&request.subject)),
    }
}

fn check_request(request: &pb::RegisterSchemaRequest) -> Result<(), Error> {
    let what = match request.id {
        _ if request.version < 0 => "a version is 1 or higher",
        Some(..0) => "an id is 0 or higher",
        Some(_) if ![0, GUID_BYTES].contains(&request.guid.len()) => "a GUID has 16 bytes",
        None if request.import || request.deleted || !request.guid.is_empty() => "an import must give the schema's id",
        _ => return Ok(()),
    };
    Err(Error::new(ErrorCode::InvalidRequest, what))
}

#[inline(never)]
pub fn register<'a>(
    schemas: &'a Schemas,
    caller: &'a Caller,
    mut request: pb::RegisterSchemaRequest,
) -> Answer<'a, pb::RegisterSchemaResponse> {
    Box::pin(async move {
        let given = request.source.take().unwrap_or_default();
        let subject = request.subject.as_str();
        check_name(subject)?;
        check_request(&request)?;
        let (operation, resource) = permission(&request);
        match request.import {
            true => caller.check(operation, resource)?,
            false => caller.check(Operation::Describe, Resource::Subject(subject))?,
        }
        let call = Call { schemas, caller, coordinator: current(schemas).await?, subject };
        for _ in 0..CHECKS_MAX {
            let completed = match request.id {
                Some(_) => given.clone(),
                None => call.coordinator.table().with(|table| inherited(table, subject, &given)),
            };
            if !request.import && !request.deleted {
                let mut known = call.repeated(&request, &completed).await?;
                if known.is_none() && completed != given {
                    known = call.repeated(&request, &given).await?;
                }
                if let Some(version) = known {
                    let source =
                        Some(source(schemas, &call.coordinator, version.id, pb::SchemaForm::Unspecified).await?);
                    return Ok(pb::RegisterSchemaResponse {
                        version: Some(version),
                        source,
                        created: false,
                        warnings: Vec::new(),
                    });
                }
            }
            caller.check(operation, resource)?;
            if !request.import {
                call.coordinator.table().with(|table| table.check_takes_versions(subject, request.id.is_some()))?;
            }
            if let Some(response) = call.add(&request, &completed).await? {
                return Ok(response);
            }
        }
        let what = format!("the subject `{subject}` keeps changing while this schema is checked; try again");
        Err(Error::new(ErrorCode::Overloaded, what))
    })
}

#[inline(never)]
pub fn look_up<'a>(
    schemas: &'a Schemas,
    caller: &'a Caller,
    mut request: pb::LookUpSchemaRequest,
) -> Answer<'a, pb::LookUpSchemaResponse> {
    Box::pin(async move {
        let given = request.source.take().unwrap_or_default();
        let subject = request.subject.as_str();
        check_subject(caller, Operation::Describe, subject)?;
        let call = Call { schemas, caller, coordinator: current(schemas).await?, subject };
        call.coordinator.table().with(|table| table.version(subject, LATEST, request.deleted))?;
        let (mut candidate, basis) = call.parse(&given, Strictness::Lenient).await?;
        if request.normalize || basis.settings.normalize() {
            candidate.as_given = candidate.normalized.clone();
        }
        let mut known = call.known(&candidate, true, request.deleted);
        // A producer must find what it has registered, although that has inherited more than it sent.
        let completed = call.coordinator.table().with(|table| inherited(table, subject, &given));
        if known.is_none() && completed != given {
            known = call.known(&call.parse(&completed, Strictness::Lenient).await?.0, true, request.deleted);
        }
        let unknown =
            || Error::new(ErrorCode::UnknownSchema, format!("the subject `{subject}` does not have this schema"));
        let version = known.ok_or_else(unknown)?;
        let source = Some(source(schemas, &call.coordinator, version.id, request.form()).await?);
        Ok(pb::LookUpSchemaResponse { version: Some(version), source })
    })
}

#[inline(never)]
pub fn check<'a>(
    schemas: &'a Schemas,
    caller: &'a Caller,
    mut request: pb::CheckSchemaRequest,
) -> Answer<'a, pb::CheckSchemaResponse> {
    Box::pin(async move {
        let given = request.source.take().unwrap_or_default();
        let subject = request.subject.as_str();
        check_subject(caller, Operation::Describe, subject)?;
        let call = Call { schemas, caller, coordinator: current(schemas).await?, subject };
        let named = match request.version {
            0 => None,
            number => Some([call.coordinator.table().with(|table| table.version(subject, number, false))?]),
        };
        let (candidate, basis) = call.parse(&given, Strictness::Strict).await?;
        let reasons = match named {
            Some(version) => call.reasons(&candidate, &basis, &version).await?,
            None => call.reasons(&candidate, &basis, &basis.compared).await?,
        };
        Ok(pb::CheckSchemaResponse { reasons, compatibility: basis.settings.compatibility, warnings: Vec::new() })
    })
}
