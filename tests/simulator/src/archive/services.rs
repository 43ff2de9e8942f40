//! What the archive's procedures on one broker share.

use std::sync::Arc;

use flowstone_archive::backup::Backups;
use flowstone_archive::cache::Cache;
use flowstone_archive::restore::{Cuts, Restorer};
use flowstone_protocol::Error;
use flowstone_replication::ReadAnswer;

use crate::broker::process::Process;
use crate::clients::READ_BYTES;

/// What the tasks of a broker share.
#[derive(Clone)]
pub(super) struct Services {
    pub(super) process: Arc<Process>,
    pub(super) backups: Arc<Backups>,
    pub(super) restorer: Arc<Restorer>,
    pub(super) cache: Arc<Cache>,
    pub(super) cuts: Arc<Cuts>,
}

impl Services {
    /// Loads the records of a read below the local start through the broker's cache.
    pub(super) async fn complete(&self, mut answer: ReadAnswer) -> Result<ReadAnswer, Error> {
        let bytes_max = if self.process.random.lock().one_in(8) { 300 } else { READ_BYTES };
        while let Some(loading) = self.cache.complete(&mut answer, bytes_max)? {
            loading.await;
        }
        Ok(answer)
    }
}
