//! Adds and deletes versions.

use bytes::Bytes;
use flowstone_protocol::pb;
use futures::future::BoxFuture;

use super::Schemas;
use super::source::{Guid, LATEST, SchemaVersion, Source, check_size};
use crate::error::{ErrorCode, Result};

/// Request to add a version to a subject.
#[derive(Clone, Debug)]
#[must_use]
pub struct RegisterSchema(pb::RegisterSchemaRequest);

/// Result of [`Schemas::register`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Registered {
    /// The version that has the schema. With [`RegisterSchema::validate_only`], a new schema's id is 0.
    pub version: SchemaVersion,
    /// The schema as it is stored.
    pub source: Source,
    /// False if the subject had this schema. That includes the case that a lost attempt of this call had added it.
    pub created: bool,
    /// What may go wrong with the schema's records, such as a pattern that cannot be checked.
    pub warnings: Vec<String>,
}

/// Request to delete one version, or all of a subject.
#[derive(Clone, Debug)]
#[must_use]
pub struct DeleteVersions(pb::DeleteSchemaVersionsRequest);

impl RegisterSchema {
    /// Creates a request to add this schema to `subject`.
    pub fn new(subject: impl Into<String>, source: Source) -> Self {
        let (subject, source) = (subject.into(), Some(source.into_pb()));
        Self(pb::RegisterSchemaRequest { subject, source, ..Default::default() })
    }

    /// Sets whether to store the normalized form. The subject's setting `normalize` has the same effect.
    pub fn normalize(mut self, normalize: bool) -> Self {
        self.0.normalize = normalize;
        self
    }

    /// Sets the version that the schema must get; 0, the default, is the next one. Only an import may leave gaps.
    /// With [`LATEST`] the schema becomes the latest version, even if an earlier version has it.
    pub fn version(mut self, version: i32) -> Self {
        self.0.version = version;
        self
    }

    /// Sets the id that the schema must get. It needs the mode `IMPORT`, or [`import`](Self::import).
    pub fn id(mut self, id: i32) -> Self {
        self.0.id = Some(id);
        self
    }

    /// Sets the GUID that goes with the [`id`](Self::id). By default it is derived from the schema.
    pub fn guid(mut self, guid: Guid) -> Self {
        self.0.guid = Bytes::copy_from_slice(&guid.bytes());
        self
    }

    /// Sets whether to import this one version whatever the subject's mode is. Needs `alter` on the cluster.
    pub fn import(mut self, import: bool) -> Self {
        self.0.import = import;
        self
    }

    /// Sets whether an import may take an id that another schema had until it was deleted permanently. Records that were
    /// written with that one are then misread.
    pub fn reuse_id(mut self, reuse: bool) -> Self {
        self.0.reuse_id = reuse;
        self
    }

    /// Sets whether an import stores the version as deleted, or marks it so if it exists.
    pub fn deleted(mut self, deleted: bool) -> Self {
        self.0.deleted = deleted;
        self
    }

    /// Sets whether to add the version even if it is incompatible. That also needs `alter-configs` on the subject.
    pub fn force(mut self, force: bool) -> Self {
        self.0.force = force;
        self
    }

    /// Sets whether to make all checks, and store nothing.
    pub fn validate_only(mut self, validate_only: bool) -> Self {
        self.0.validate_only = validate_only;
        self
    }
}

impl DeleteVersions {
    /// Creates a request to delete all versions of `subject`, and its level of compatibility.
    pub fn all(subject: impl Into<String>) -> Self {
        Self(pb::DeleteSchemaVersionsRequest { subject: subject.into(), version: 0, ..Default::default() })
    }

    /// Creates a request to delete this version, which may be [`LATEST`].
    pub fn one(subject: impl Into<String>, version: i32) -> Self {
        // The broker would take 0 for all versions. It has no version with the number that is sent instead.
        let version = if version == 0 { i32::MIN } else { version };
        Self(pb::DeleteSchemaVersionsRequest { subject: subject.into(), version, ..Default::default() })
    }

    /// Sets whether to remove versions that were deleted before. A schema that no subject has any more is removed too,
    /// and **its records become unreadable**. Needs `alter` on the cluster.
    pub fn permanent(mut self, permanent: bool) -> Self {
        self.0.permanent = permanent;
        self
    }

    /// Sets whether a permanent deletion passes in any mode, so that a read-only registry can follow another one.
    pub fn import(mut self, import: bool) -> Self {
        self.0.import = import;
        self
    }
}

impl Schemas {
    /// Adds a version to a subject, unless the subject has that schema. It may be repeated. A known schema needs
    /// `describe` on the subject, and a new one `write`.
    ///
    /// # Errors
    /// `INVALID_SCHEMA`, `INCOMPATIBLE_SCHEMA`, `SCHEMA_TOO_LARGE`, `INVALID_SUBJECT`, `SCHEMA_CHANGE_REFUSED`.
    pub async fn register(&self, request: RegisterSchema) -> Result<Registered> {
        self.register_boxed(request.0).await
    }

    #[inline(never)]
    fn register_boxed(&self, request: pb::RegisterSchemaRequest) -> BoxFuture<'_, Result<Registered>> {
        Box::pin(async move {
            check_size(request.source.as_ref())?;
            let pb::RegisterSchemaResponse { version, source, created, warnings } =
                self.coordinator.call(&request).await?;
            Ok(Registered {
                version: SchemaVersion::from_pb(version)?,
                source: Source::from_pb(source)?,
                created,
                warnings,
            })
        })
    }

    /// Deletes versions, and returns their numbers. The ids still give the schemas, unless the deletion is permanent.
    /// Needs `delete` on the subject.
    ///
    /// # Errors
    /// - `UNKNOWN_SUBJECT`, `UNKNOWN_SCHEMA_VERSION`, `SCHEMA_REFERENCED`, `SCHEMA_CHANGE_REFUSED`.
    /// - `SUBJECT_DELETED` or `SCHEMA_VERSION_DELETED` if it was deleted before this call.
    /// - `SUBJECT_NOT_DELETED` or `SCHEMA_VERSION_NOT_DELETED` for a permanent deletion of what is not deleted.
    pub async fn delete(&self, request: DeleteVersions) -> Result<Vec<i32>> {
        self.delete_boxed(request.0).await
    }

    /// Reads the subject first, because an attempt may take effect although its answer is lost. The next attempt must
    /// then neither fail, nor delete the version that has become the latest.
    #[inline(never)]
    fn delete_boxed(&self, mut request: pb::DeleteSchemaVersionsRequest) -> BoxFuture<'_, Result<Vec<i32>>> {
        Box::pin(async move {
            let mut due: Vec<i32> = match self.versions(&request.subject, request.permanent).await {
                Ok(versions) => versions.iter().map(|it| it.version).collect(),
                // The deletion has its own error for this.
                Err(error) if matches!(error.code(), ErrorCode::UnknownSubject | ErrorCode::PermissionDenied) => {
                    Vec::new()
                }
                Err(error) => return Err(error),
            };
            if request.version == LATEST {
                request.version = due.last().copied().unwrap_or(LATEST);
            }
            due.retain(|version| request.version == 0 || request.version == *version);
            let mut retried = false;
            match self.coordinator.call_once(&request, &mut retried).await {
                Ok(answer) => Ok(answer.versions),
                Err(error) if retried && !due.is_empty() && is_gone(error.code()) => Ok(due),
                Err(error) => Err(error),
            }
        })
    }
}

fn is_gone(code: ErrorCode) -> bool {
    use ErrorCode::{SchemaVersionDeleted, SubjectDeleted, UnknownSchemaVersion, UnknownSubject};
    matches!(code, SubjectDeleted | SchemaVersionDeleted | UnknownSubject | UnknownSchemaVersion)
}
