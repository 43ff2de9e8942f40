//! Brings erasures into the archive at once, and reads which backups still have their records.

use std::sync::Arc;
use std::time::Duration;

use flowstone_archive::erasures::{Keeper, Kept};
use flowstone_broker_node::beat;
use flowstone_broker_node::partitions::open::OpenPartition;
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::{Error, ErrorCode, pb};
use futures::future::BoxFuture;

use crate::Archive;
use crate::backups::timed_store;

const RECORD_EVERY: Duration = Duration::from_secs(2);
/// Time for which a status waits for the archive. The next one continues the reading.
const READ_WITHIN: Duration = Duration::from_secs(5);

/// Stores the erasures of all partitions that this broker leads. Those that are not archived count too, since earlier
/// backups may have their records.
pub(crate) async fn run(archive: Arc<Archive>) {
    let mut has_failed = false;
    loop {
        beat::sleep(RECORD_EVERY).await;
        let mut failure = None;
        for partition in archive.node.replicas.open() {
            failure = archive.record_erasures(&partition).await.err().or(failure);
        }
        if let Some(error) = failure.as_ref().filter(|_| !has_failed) {
            tracing::warn!(%error, "cannot store erasures in the archive, so a restore would miss them; trying again");
        }
        has_failed = failure.is_some();
    }
}

impl Archive {
    /// Stores the erasures of `partition` that the archive lacks, if this broker leads it.
    #[inline(never)]
    pub fn record_erasures<'a>(&'a self, partition: &'a OpenPartition) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let (erasures, status) = (partition.replica.erasures(), partition.replica.status());
            if erasures.is_empty() || !status.is_ready() || self.id().is_none() {
                return Ok(());
            }
            self.marker.confirmed()?;
            self.uploads.ledger().record(partition.tp, status.term, &erasures).await
        })
    }

    /// Returns what has records of `topic` in the archive, beside its current objects.
    #[inline(never)]
    pub fn kept<'a>(&'a self, table: &'a MetadataTable, topic: &'a Topic) -> BoxFuture<'a, Kept> {
        Box::pin(async move {
            if self.id().is_none() {
                return Kept::default();
            }
            let read = async {
                // A directory that is not mounted would seem to have no backups.
                self.marker.confirmed()?;
                self.keepers.of(&timed_store(self)?, table, topic, self.env.now()).await
            };
            let slow = |_| Err(Error::new(ErrorCode::TimedOut, "the backups are not all read yet; ask again"));
            let read = tokio::time::timeout(READ_WITHIN, read).await.unwrap_or_else(slow);
            read.unwrap_or_else(|error| Kept {
                keepers: vec![Keeper::unknown(pb::CopyKind::Backup, "all".to_owned(), error)],
                ..Kept::default()
            })
        })
    }
}
