//! Finds a schema by its id, its version or its text, and checks one for compatibility.

use bytes::Bytes;
use flowstone_protocol::pb;
use futures::future::BoxFuture;

use super::Schemas;
use super::settings::Compatibility;
use super::source::{Form, Guid, SchemaVersion, Source, check_size, present};
use crate::error::Result;

/// Request for the schema with an id or a GUID.
#[derive(Clone, Debug)]
#[must_use]
pub struct GetSchema(pb::GetSchemaRequest);

/// Result of [`Schemas::get`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Schema {
    /// Id of the schema.
    pub id: i32,
    /// GUID of the schema.
    pub guid: Guid,
    /// The schema.
    pub source: Source,
    /// With [`GetSchema::with_versions`]: the versions that have this schema and that the caller may describe, deleted
    /// ones too. Sorted; at most 10 000.
    pub versions: Vec<SchemaVersion>,
    /// The highest id that the registry has given out or imported.
    pub id_max: i32,
}

/// Request for one version of a subject.
#[derive(Clone, Debug)]
#[must_use]
pub struct GetVersion(pb::GetSchemaVersionRequest);

/// Request for the version of a subject that has a schema.
#[derive(Clone, Debug)]
#[must_use]
pub struct LookUpSchema(pb::LookUpSchemaRequest);

/// A version with its schema.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct VersionedSchema {
    /// The version.
    pub version: SchemaVersion,
    /// Its schema.
    pub source: Source,
    /// With [`GetVersion::with_referrers`]: sorted ids of the schemas that refer to this version, and have a version
    /// that is not deleted.
    pub referenced_by: Vec<i32>,
}

/// Request to check a schema against a subject.
#[derive(Clone, Debug)]
#[must_use]
pub struct CheckSchema(pb::CheckSchemaRequest);

/// Result of [`Schemas::check`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verdict {
    /// Why the schema is incompatible, each with a remedy; at most 100. Empty if it is compatible.
    pub reasons: Vec<String>,
    /// The level that was applied.
    pub compatibility: Compatibility,
    /// What may go wrong with the schema's records, such as a pattern that cannot be checked.
    pub warnings: Vec<String>,
}

impl Schema {
    /// Converts the answer of a broker in the same process. It is no part of this crate's interface.
    #[doc(hidden)]
    pub fn from_pb(response: pb::GetSchemaResponse) -> Result<Self> {
        let pb::GetSchemaResponse { id, guid, source, versions, id_max } = response;
        let (source, versions) = (Source::from_pb(source)?, SchemaVersion::all_from_pb(versions)?);
        Ok(Self { id, guid: Guid::from_pb(&guid), source, versions, id_max })
    }
}

impl GetSchema {
    /// Returns the message for a broker in the same process. It is no part of this crate's interface.
    #[doc(hidden)]
    pub fn to_pb(&self) -> pb::GetSchemaRequest {
        self.0.clone()
    }

    /// Creates a request for the schema with this id.
    pub fn by_id(id: i32) -> Self {
        Self(pb::GetSchemaRequest { id: Some(id), ..Default::default() })
    }

    /// Creates a request for the schema with this GUID.
    pub fn by_guid(guid: Guid) -> Self {
        Self(pb::GetSchemaRequest { guid: Bytes::copy_from_slice(&guid.bytes()), ..Default::default() })
    }

    /// Sets how the schema's text is returned.
    pub fn form(mut self, form: Form) -> Self {
        self.0.form = form.to_pb();
        self
    }

    /// Sets whether to also return [`Schema::versions`].
    pub fn with_versions(mut self, with_versions: bool) -> Self {
        self.0.with_versions = with_versions;
        self
    }
}

impl GetVersion {
    /// Creates a request for this version, which may be [`LATEST`](super::LATEST).
    pub fn new(subject: impl Into<String>, version: i32) -> Self {
        Self(pb::GetSchemaVersionRequest { subject: subject.into(), version, ..Default::default() })
    }

    /// Sets whether to also find deleted versions.
    pub fn deleted(mut self, deleted: bool) -> Self {
        self.0.deleted = deleted;
        self
    }

    /// Sets how the schema's text is returned.
    pub fn form(mut self, form: Form) -> Self {
        self.0.form = form.to_pb();
        self
    }

    /// Sets whether to also return [`VersionedSchema::referenced_by`].
    pub fn with_referrers(mut self, with_referrers: bool) -> Self {
        self.0.with_referrers = with_referrers;
        self
    }

    /// Sets whether [`VersionedSchema::referenced_by`] also has the schemas whose versions are all deleted.
    pub fn deleted_referrers(mut self, deleted: bool) -> Self {
        self.0.deleted_referrers = deleted;
        self
    }
}

impl LookUpSchema {
    /// Creates a request for the version of `subject` that has this schema.
    pub fn new(subject: impl Into<String>, source: Source) -> Self {
        Self(pb::LookUpSchemaRequest { subject: subject.into(), source: Some(source.into_pb()), ..Default::default() })
    }

    /// Sets whether to prefer a version that has the normalized form. A schema that is not found as it is given is
    /// always tried in that form.
    pub fn normalize(mut self, normalize: bool) -> Self {
        self.0.normalize = normalize;
        self
    }

    /// Sets whether to also find deleted versions.
    pub fn deleted(mut self, deleted: bool) -> Self {
        self.0.deleted = deleted;
        self
    }

    /// Sets how the schema's text is returned.
    pub fn form(mut self, form: Form) -> Self {
        self.0.form = form.to_pb();
        self
    }
}

impl CheckSchema {
    /// Creates a request to check a schema as a registration would. A subject that does not exist accepts any schema.
    pub fn new(subject: impl Into<String>, source: Source) -> Self {
        Self(pb::CheckSchemaRequest { subject: subject.into(), source: Some(source.into_pb()), ..Default::default() })
    }

    /// Supplies the text of a schema that the checked one reaches under `name`, so that it need not be registered.
    /// Supply each schema after those that it refers to.
    pub fn supply(mut self, name: impl Into<String>, text: impl Into<String>) -> Self {
        self.0.supplied.push(pb::SuppliedSchema { name: name.into(), text: text.into() });
        self
    }

    /// Compares only with this version, which may be [`LATEST`](super::LATEST). 0 is the default.
    pub fn version(mut self, version: i32) -> Self {
        self.0.version = version;
        self
    }
}

impl Schemas {
    /// Returns the schema with an id or a GUID, even if its versions are deleted. Needs `describe` on a subject that
    /// has the schema, or whose schemas refer to it.
    ///
    /// # Errors
    /// `UNKNOWN_SCHEMA`.
    pub async fn get(&self, request: GetSchema) -> Result<Schema> {
        self.get_boxed(request.0).await
    }

    #[inline(never)]
    fn get_boxed(&self, request: pb::GetSchemaRequest) -> BoxFuture<'_, Result<Schema>> {
        Box::pin(async move { Schema::from_pb(self.coordinator.call(&request).await?) })
    }

    /// Returns one version of a subject. Needs `describe` on the subject, or on one whose schemas refer to the version.
    ///
    /// # Errors
    /// `UNKNOWN_SUBJECT`, `UNKNOWN_SCHEMA_VERSION`.
    pub async fn get_version(&self, request: GetVersion) -> Result<VersionedSchema> {
        self.get_version_boxed(request.0).await
    }

    #[inline(never)]
    fn get_version_boxed(&self, request: pb::GetSchemaVersionRequest) -> BoxFuture<'_, Result<VersionedSchema>> {
        Box::pin(async move {
            let answer = self.coordinator.call(&request).await?;
            let (version, source) = (SchemaVersion::from_pb(answer.version)?, Source::from_pb(answer.source)?);
            Ok(VersionedSchema { version, source, referenced_by: answer.referenced_by })
        })
    }

    /// Returns the version of a subject that has a schema. Needs `describe` on the subject.
    ///
    /// # Errors
    /// `UNKNOWN_SUBJECT`, `UNKNOWN_SCHEMA`, `INVALID_SCHEMA`.
    pub async fn look_up(&self, request: LookUpSchema) -> Result<VersionedSchema> {
        self.look_up_boxed(request.0).await
    }

    #[inline(never)]
    fn look_up_boxed(&self, request: pb::LookUpSchemaRequest) -> BoxFuture<'_, Result<VersionedSchema>> {
        Box::pin(async move {
            check_size(request.source.as_ref())?;
            let answer = self.coordinator.call(&request).await?;
            let (version, source) = (SchemaVersion::from_pb(answer.version)?, Source::from_pb(answer.source)?);
            Ok(VersionedSchema { version, source, referenced_by: Vec::new() })
        })
    }

    /// Checks whether a schema is compatible with a subject, and changes nothing. Needs `describe` on the subject.
    ///
    /// # Errors
    /// `INVALID_SCHEMA`; `UNKNOWN_SUBJECT` or `UNKNOWN_SCHEMA_VERSION` if the request names a version.
    pub async fn check(&self, request: CheckSchema) -> Result<Verdict> {
        self.check_boxed(request.0).await
    }

    #[inline(never)]
    fn check_boxed(&self, request: pb::CheckSchemaRequest) -> BoxFuture<'_, Result<Verdict>> {
        Box::pin(async move {
            check_size(request.source.as_ref())?;
            let answer = self.coordinator.call(&request).await?;
            let compatibility = present(Compatibility::from_pb(answer.compatibility)?, "the level of compatibility")?;
            Ok(Verdict { reasons: answer.reasons, compatibility, warnings: answer.warnings })
        })
    }
}
