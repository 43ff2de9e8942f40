//! [`KnownLosses`]: reads and stores what the archive is known to have lost.

use std::sync::Arc;
use std::time::Duration;

use flowstone_coordination::metadata::commands::{ArchiveCommand, MetadataCommand};
use flowstone_coordination::metadata::losses::Losses;
use flowstone_protocol::Error;

use crate::backup::cluster::{Cluster, deposed};
use crate::env::{Env, timeout};

/// The losses in the metadata.
pub(crate) struct KnownLosses {
    cluster: Arc<dyn Cluster>,
    env: Arc<dyn Env>,
    /// Timeout of a command.
    limit: Duration,
}

impl KnownLosses {
    pub(crate) fn new(cluster: Arc<dyn Cluster>, env: Arc<dyn Env>, limit: Duration) -> Self {
        Self { cluster, env, limit }
    }

    pub(crate) fn get(&self) -> Arc<Losses> {
        self.cluster.table().with(|table| Arc::clone(table.archive().losses()))
    }

    /// Replaces the losses `old` by `new`, and returns these.
    pub(crate) async fn replace(&self, old: Arc<Losses>, new: Losses) -> Result<Arc<Losses>, Error> {
        let new = Arc::new(new);
        if new != old {
            let command = MetadataCommand::Archive(ArchiveCommand::SetLosses { old, new: Arc::clone(&new) });
            timeout(&*self.env, self.limit + self.cluster.slowness(), self.cluster.command(command))
                .await
                .ok_or_else(deposed)??;
        }
        Ok(new)
    }

    /// Treats all objects as lost until a backup with a number above `through` has been checked.
    pub(crate) async fn doubt(&self, through: u64) -> Result<(), Error> {
        self.cluster.confirm_store().await?;
        let old = self.get();
        let new = Losses { doubted_through: old.doubted_through.max(Some(through)), ..Losses::clone(&old) };
        self.replace(old, new).await.map(drop)
    }
}
