//! The schema registry. A subject is a named list of versions. Each version is a schema, which has one id in all
//! subjects. Records name their schema by that id.
//!
//! ```no_run
//! # async fn run(client: flowstone_client::Client) -> flowstone_client::Result<()> {
//! use flowstone_client::schemas::{Format, GetSchema, RegisterSchema, Source};
//!
//! let source = Source::new(Format::Avro, r#"{"type":"string"}"#);
//! let registered = client.schemas().register(RegisterSchema::new("notes-value", source)).await?;
//! let schema = client.schemas().get(GetSchema::by_id(registered.version.id)).await?;
//! assert_eq!(schema.source.text, r#""string""#);
//! # Ok(())
//! # }
//! ```

mod changes;
mod reads;
mod settings;
mod source;
mod subjects;

use std::sync::Arc;

use flowstone_protocol::pb::CoordinatorKind;
use futures::future::BoxFuture;

use crate::cluster::Cluster;
use crate::cluster::coordinator::Coordinator;
use crate::error::{ErrorCode, Result};

pub use changes::{DeleteVersions, RegisterSchema, Registered};
pub use reads::{CheckSchema, GetSchema, GetVersion, LookUpSchema, Schema, Verdict, VersionedSchema};
pub use settings::{
    AlterSettings, AlteredSettings, Compatibility, DescribedSettings, Effective, Mode, Policy, Settings,
};
pub use source::{Form, Format, Guid, LATEST, Reference, SchemaVersion, Source};
pub use subjects::{ListSubjects, Subject, SubjectPage};

/// Registers, reads and deletes schemas; made by [`Client::schemas`](crate::Client::schemas). Cheap to clone.
///
/// A permission on the subject `T-key` or `T-value` can also be given on the topic `T`. All calls fail with
/// `UNSUPPORTED` while an ordinary topic has the name `__schemas`.
#[derive(Clone, Debug)]
pub struct Schemas {
    coordinator: Arc<Coordinator>,
}

impl Schemas {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        Self { coordinator: Arc::new(Coordinator::new(cluster, CoordinatorKind::Schemas, "schemas")) }
    }

    /// Returns false if the cluster's registry was never used, and so has neither schemas nor settings. Every other call
    /// creates the registry's topic `__schemas`. Returns true if the caller may not see that topic.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `TIMED_OUT`.
    pub async fn is_in_use(&self) -> Result<bool> {
        self.is_in_use_boxed().await
    }

    #[inline(never)]
    fn is_in_use_boxed(&self) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            match self.coordinator.cluster().topic("__schemas").await {
                Ok(topic) => Ok(topic.internal),
                Err(error) if error.is_not_found() || error.code() == ErrorCode::InvalidTopicName => Ok(false),
                Err(error) if error.code() == ErrorCode::PermissionDenied => Ok(true),
                Err(error) => Err(error),
            }
        })
    }
}
