//! The calls that take a schema: they register it, look it up, or check it.

mod java_form;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::schemas_routing::SchemasCoordinator;
use flowstone_coordination::metadata::commands::check_gives_ids;
use flowstone_coordination::schemas::commands::{Basis, Import, Registration, SchemaCommand, SchemaReply};
use flowstone_coordination::schemas::table::{GUID_BYTES, LATEST, SchemaTable, Version};
use flowstone_protocol::internal::SchemaValue;
use flowstone_protocol::{Error, ErrorCode, pb};
use flowstone_schemas::wire::SchemaId;
use flowstone_schemas::{MapSpelling, Strictness};

use super::access::{Answer, check_name, check_subject, check_version, current, limits, odd_reply};
use super::read::source;
use crate::candidate::{Candidate, Normalizer, Unparsed, source_of};
use crate::compatibility;
use crate::matching::{Search, without_version};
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
    /// Checks that `schema` has an id already, or may get a new one.
    fn check_gets_id(&self, schema: &SchemaValue) -> Result<(), Error> {
        let has_id = self.coordinator.table().with(|table| table.ids_of(&schema.identity).next().is_some());
        if has_id { Ok(()) } else { self.schemas.node.table.with(check_gives_ids) }
    }

    /// Parses a schema. Also returns what a registration of it has to be checked against.
    async fn parse(
        &self,
        source: &pb::SchemaSource,
        supplied: &[pb::SuppliedSchema],
        strictness: Strictness,
    ) -> Result<(Candidate, Basis), Error> {
        let (mut unparsed, basis) = self.coordinator.table().with(|table| {
            for reference in &source.references {
                check_version(table, self.caller, &reference.subject, reference.version)?;
            }
            let validates = table.effective_settings(self.subject).validate_new();
            let unparsed = Unparsed::resolve(table, source, if validates { strictness } else { Strictness::Lenient })?;
            let basis = Basis::of(table, self.subject, &unparsed.references());
            Ok::<_, Error>((unparsed, basis))
        })?;
        unparsed.sources.supply(supplied);
        Ok((self.schemas.parser.run(move || unparsed.parse()).await??, basis))
    }

    fn search(&self, normalize: bool, basis: &Basis, is_lookup: bool) -> Search<'_> {
        let normalizer = Normalizer::of(normalize, basis.settings.normalize());
        Search { subject: self.subject, normalizer, is_lookup, counts_entries: false, deleted: false }
    }

    /// Returns the subject's version that has `candidate`.
    async fn known(&self, candidate: &Candidate, search: Search<'_>) -> Result<Option<pb::SchemaVersion>, Error> {
        let table = self.coordinator.table();
        let found = search.run(&self.schemas.parser, table, candidate).await?;
        Ok(found.map(|version| table.with(|table| table.described(self.subject, version))))
    }

    async fn reasons(&self, new: &Candidate, basis: &Basis, versions: &[Version]) -> Result<Vec<String>, Error> {
        compatibility::reasons(&self.schemas.parser, self.coordinator.table(), &new.schema, basis.settings, versions)
            .await
    }

    /// Answers a request that repeats a version. Such a request needs no permission to write, and passes in any mode.
    ///
    /// `was_refused` is for a Java producer, whose spelling of maps is a new version. If it cannot add that, it gets
    /// what a lookup finds.
    async fn repeated(
        &self,
        request: &pb::RegisterSchemaRequest,
        given: &pb::SchemaSource,
        was_refused: bool,
    ) -> Result<Option<pb::RegisterSchemaResponse>, Error> {
        // A stored schema may be one that only an import accepts. The full check reports what is wrong with any other.
        let (candidate, basis) = match self.parse(given, &[], Strictness::Lenient).await {
            Err(error) if error.code == ErrorCode::InvalidSchema => return Ok(None),
            parsed => parsed?,
        };
        let search =
            self.search(request.normalize, &basis, was_refused && is_spelled(&candidate, MapSpelling::Entries));
        let found = match request.validate_only {
            true => self.known(&candidate, search).await,
            false => self.usable(&candidate, &basis, search).await,
        };
        let known = match found {
            Ok(Some(known)) => known,
            Err(error) if error.code != ErrorCode::UnknownSchema => return Err(error),
            _ => return Ok(None),
        };
        let is_meant = self.is_requested(request, known.version)
            && request.id.is_none_or(|id| id == known.id)
            && (request.guid.is_empty() || request.guid == known.guid);
        if !is_meant {
            return Ok(None);
        }
        let source = source(self.schemas, &self.coordinator, known.id, pb::SchemaForm::Unspecified).await?;
        let warnings = candidate.warnings(&source.text);
        Ok(Some(pb::RegisterSchemaResponse { version: Some(known), source: Some(source), created: false, warnings }))
    }

    /// Returns whether the request's `version` allows the existing version `number` as its result.
    fn is_requested(&self, request: &pb::RegisterSchemaRequest, number: i32) -> bool {
        let named = |table: &SchemaTable| table.version(self.subject, request.version, false);
        request.version == 0 || self.coordinator.table().with(named).is_ok_and(|it| it.0 == number)
    }

    /// Returns the form of `candidate` that a registration stores.
    fn form_to_store(&self, request: &pb::RegisterSchemaRequest, candidate: &Candidate, basis: &Basis) -> SchemaValue {
        let normalizer = match request.id {
            // The records of an imported schema exist, and their indexes must keep their meaning.
            Some(_) => Normalizer::of(false, request.normalize),
            None => Normalizer::of(request.normalize, basis.settings.normalize()),
        };
        let plain = candidate.plain(normalizer);
        // A repeated import keeps the form that its id has.
        // STORED(0.3.0): It stored only the plain form, so its descriptors keep that.
        let keeps_plain = self.coordinator.table().with(|table| {
            table.ids_of(&plain.identity).any(|id| match request.id {
                Some(imported) => imported == id,
                None => {
                    is_spelled(candidate, MapSpelling::Descriptor)
                        && table.schema(id).is_ok_and(|it| !it.has_maps_as_sent)
                }
            })
        });
        let form = if keeps_plain { plain } else { candidate.preferred(normalizer) };
        let has_maps_as_sent = request.id.is_none() && form.format == i32::from(pb::SchemaFormat::Protobuf);
        SchemaValue { guid: request.guid.clone(), has_maps_as_sent, ..form.clone() }
    }

    /// Returns whether the subject has `schema` as the version that the request asks for.
    fn has(&self, request: &pb::RegisterSchemaRequest, schema: &SchemaValue) -> bool {
        self.coordinator.table().with(|table| {
            let is_it = |stored: &SchemaValue| stored.identity == schema.identity;
            match request.version {
                0 => table.find(self.subject, false, &is_it).is_some(),
                number => table
                    .version(self.subject, number, false)
                    .and_then(|it| table.schema(it.1.id))
                    .is_ok_and(|it| is_it(it)),
            }
        })
    }

    /// Checks a schema and submits it. Returns `None` if the check is outdated.
    async fn add(
        &self,
        request: &pb::RegisterSchemaRequest,
        source: &pb::SchemaSource,
    ) -> Result<Option<pb::RegisterSchemaResponse>, Error> {
        let (operation, resource) = permission(request);
        self.caller.check(operation, resource)?;
        if !request.import {
            self.coordinator.table().with(|table| table.check_takes_versions(self.subject, request.id.is_some()))?;
        }
        let import = request.id.map(|id| Import {
            id,
            deleted: request.deleted,
            in_any_mode: request.import,
            reuses_id: request.reuse_id,
        });
        let strictness = if import.is_some() { Strictness::Lenient } else { Strictness::Strict };
        let (candidate, basis) = self.parse(source, &[], strictness).await?;
        let schema = self.form_to_store(request, &candidate, &basis);
        let mut warnings = candidate.warnings(&schema.text);
        if import.is_none() && !self.has(request, &schema) {
            let reasons = self.reasons(&candidate, &basis, &basis.compared).await?;
            if !reasons.is_empty() {
                let refusal = compatibility::refusal(self.subject, basis.settings.compatibility(), &reasons);
                if !request.force {
                    let references = &candidate.as_given.references;
                    let is_current =
                        self.coordinator.table().with(|table| Basis::of(table, self.subject, references) == basis);
                    return if is_current { Err(refusal) } else { Ok(None) };
                }
                // Otherwise every producer could override the subject's level.
                self.caller.check(Operation::AlterConfigs, Resource::Subject(self.subject))?;
                warnings.push(refusal.message);
            }
        }
        if import.is_none() {
            self.check_gets_id(&schema)?;
        }
        let stored = source_of(&schema);
        let registration = Registration {
            subject: self.subject.to_owned(),
            schema,
            version: request.version,
            import,
            basis,
            losses: self.coordinator.losses(),
            limits: limits(self.schemas),
            validate_only: request.validate_only,
        };
        if !request.validate_only {
            let forced = if request.force { " with force" } else { "" };
            self.caller.check_change(operation, resource, &format_args!("{}{forced}", audited(&registration)))?;
        }
        match self.coordinator.submit(SchemaCommand::Register(Box::new(registration))).await? {
            SchemaReply::Registered { version, created } => {
                Ok(Some(pb::RegisterSchemaResponse { version: Some(version), source: Some(stored), created, warnings }))
            }
            SchemaReply::Outdated => Ok(None),
            _ => Err(odd_reply()),
        }
    }
}

fn is_spelled(candidate: &Candidate, spelling: MapSpelling) -> bool {
    candidate.map_forms.as_ref().is_some_and(|it| it.spelling == spelling)
}

/// Fills in what a new version leaves out from the subject's latest one, as Confluent's registry does. So a producer
/// that registers a new version does not end the subject's rules.
fn inherited(table: &SchemaTable, subject: &str, given: &pb::SchemaSource) -> pb::SchemaSource {
    let latest = table.version(subject, LATEST, false).and_then(|(_, version)| table.schema(version.id));
    let Ok(latest) = latest else { return given.clone() };
    let or_latest = |given: &String, latest: &String| if given.is_empty() { latest.clone() } else { given.clone() };
    let (metadata, rule_set) =
        (or_latest(&given.metadata, &without_version(&latest.metadata)), or_latest(&given.rule_set, &latest.rule_set));
    let changes_only_those = given.text.is_empty() && !(given.metadata.is_empty() && given.rule_set.is_empty());
    pb::SchemaSource { metadata, rule_set, ..if changes_only_those { source_of(latest) } else { given.clone() } }
}

fn not_found(subject: &str) -> Error {
    Error::new(ErrorCode::UnknownSchema, format!("the subject `{subject}` does not have this schema"))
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
        _ if request.version < LATEST => "a version is 1 or higher, or -1 for the latest",
        Some(_) if request.version == LATEST => "an imported version is 1 or higher",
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
                for source in [&completed].into_iter().chain((completed != given).then_some(&given)) {
                    if let Some(response) = call.repeated(&request, source, false).await? {
                        return Ok(response);
                    }
                }
            }
            let refusals = [ErrorCode::PermissionDenied, ErrorCode::SchemaChangeRefused, ErrorCode::IncompatibleSchema];
            match call.add(&request, &completed).await {
                Ok(Some(response)) => return Ok(response),
                Ok(None) => {}
                Err(error)
                    if request.id.is_none()
                        && given.format() == pb::SchemaFormat::Protobuf
                        && refusals.contains(&error.code) =>
                {
                    return call.repeated(&request, &completed, true).await?.ok_or(error);
                }
                Err(error) => return Err(error),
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
        let (candidate, basis) = call.parse(&given, &[], Strictness::Lenient).await?;
        let counts_entries = request.form() == pb::SchemaForm::ShortMaps;
        let search =
            Search { deleted: request.deleted, counts_entries, ..call.search(request.normalize, &basis, true) };
        let mut known = call.usable(&candidate, &basis, search).await?;
        // A producer must find what it has registered, although that has inherited more than it sent.
        let completed = call.coordinator.table().with(|table| inherited(table, subject, &given));
        if known.is_none() && completed != given {
            let (candidate, basis) = call.parse(&completed, &[], Strictness::Lenient).await?;
            known = call.usable(&candidate, &basis, search).await?;
        }
        let version = known.ok_or_else(|| not_found(subject))?;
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
        let (candidate, basis) = call.parse(&given, &request.supplied, Strictness::Strict).await?;
        let reasons = match named {
            Some(version) => call.reasons(&candidate, &basis, &version).await?,
            None => call.reasons(&candidate, &basis, &basis.compared).await?,
        };
        let warnings = candidate.warnings(&candidate.preferred(Normalizer::Nobody).text);
        Ok(pb::CheckSchemaResponse { reasons, compatibility: basis.settings.compatibility, warnings })
    })
}
