//! The file `id` in the cluster's folder. It has a random number that the metadata has too.
//!
//! A broker with another bucket, or whose directory is not mounted, does not find the number. It must neither upload
//! nor offload, since the other brokers would not find its objects.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_archive::{Store, StoreError, names};
use flowstone_broker_node::node::Node;
use flowstone_coordination::metadata::losses::Losses;
use flowstone_coordination::partition_machine::PartitionMachine;
use flowstone_protocol::{ClusterId, Error, ErrorCode, Timestamp};
use flowstone_replication::Shards;
use futures::future::join;
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::Archive;

/// Time for which one successful read permits uploads and offloading.
const VALID_FOR: Duration = Duration::from_secs(60);
const READ_EVERY: Duration = Duration::from_secs(20);
const RETRY_AFTER: Duration = Duration::from_secs(2);
const READ_MAX: Duration = Duration::from_secs(10);

pub(crate) fn encode(id: u128) -> Bytes {
    format!("{id:032x}\n").into()
}

/// Returns the number in the cluster's file `id`; `None` if there is no such file.
pub(crate) async fn read(store: &dyn Store, cluster: ClusterId) -> Result<Option<u128>, Error> {
    let key = names::id(cluster);
    let failed = |text| Err(Error::new(ErrorCode::StorageFailed, text));
    match timeout(READ_MAX, store.get(&key)).await {
        Ok(Ok(file)) => match str::from_utf8(&file).ok().and_then(|text| u128::from_str_radix(text.trim(), 16).ok()) {
            Some(id) => Ok(Some(id)),
            None => Err(Error::new(ErrorCode::InvalidConfig, format!("the archive's file {key} is damaged"))),
        },
        Ok(Err(StoreError::NotFound(_))) => Ok(None),
        Ok(Err(error)) => failed(error.to_string()),
        Err(_) => failed(format!("the archive has not answered within {} s", READ_MAX.as_secs())),
    }
}

/// Checks that the archive which this broker sees has the number `id`.
pub(crate) async fn check(node: &Node, store: &dyn Store, id: u128) -> Result<(), Error> {
    let what = match read(store, node.cluster).await {
        Ok(Some(found)) if found == id => return Ok(()),
        Ok(Some(_)) => "has another archive's",
        Ok(None) => "lacks the",
        Err(error) if error.code == ErrorCode::InvalidConfig => "has a damaged",
        Err(error) => return Err(error),
    };
    let mut text = format!(
        "{} {what} file {}; give all brokers the same archive.url, and check that a directory is shared and mounted",
        node.config.archive.url,
        names::id(node.cluster)
    );
    if node.table.with(|table| table.archive().id()) == Some(id) {
        text.push_str("; if the archive is gone for good, `flowstone archive enable --afresh` starts a new one");
    }
    Err(Error::new(ErrorCode::InvalidConfig, text))
}

/// What this broker's latest reads of the file have shown.
#[derive(Debug, Default)]
pub(crate) struct Marker {
    seen: Mutex<Seen>,
}

#[derive(Debug, Default)]
struct Seen {
    valid_until: Option<Instant>,
    /// The latest read's error, and since when reads have failed.
    failure: Option<(Timestamp, Error)>,
}

impl Marker {
    /// Succeeds if the broker has read the right number within [`VALID_FOR`], and no wrong one since.
    pub(crate) fn confirmed(&self) -> Result<(), Error> {
        let seen = self.seen.lock();
        if seen.valid_until.is_some_and(|until| Instant::now() < until) {
            return Ok(());
        }
        let why =
            seen.failure.as_ref().map_or("the broker has not reached the archive yet", |(_, error)| &error.message);
        Err(Error::new(ErrorCode::StorageFailed, why))
    }

    pub(crate) fn failure(&self) -> Option<(Timestamp, String)> {
        self.seen.lock().failure.as_ref().map(|(since, error)| (*since, error.message.clone()))
    }

    /// Notes the result of a read that began at `began`. Returns for how long the broker may now offload.
    fn note(&self, result: Result<(), Error>, began: Instant, now: Timestamp) -> Duration {
        let mut seen = self.seen.lock();
        match result {
            Ok(()) => {
                if seen.failure.take().is_some() {
                    tracing::info!("the archive can be used again");
                }
                seen.valid_until = Some(began + VALID_FOR);
            }
            Err(error) => {
                if seen.failure.is_none() {
                    tracing::warn!(error = error.message, "the archive cannot be used: records stay on this disk");
                }
                if !error.is_retriable() {
                    seen.valid_until = None;
                }
                seen.failure = Some((seen.failure.as_ref().map_or(now, |(since, _)| *since), error));
            }
        }
        seen.valid_until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }
}

/// Reads the file again and again, and tells the replicas what they may offload.
pub(crate) async fn watch(archive: Arc<Archive>, shards: Weak<Shards<PartitionMachine>>) {
    let (node, told) = (&archive.node, Mutex::new(Arc::<Losses>::default()));
    let tell_losses = || {
        let (mut told, losses) = (told.lock(), node.table.with(|table| Arc::clone(table.archive().losses())));
        if let Some(shards) = shards.upgrade().filter(|_| *told != losses) {
            shards.keep_local(losses.kept_local());
            *told = losses;
        }
    };
    let follow_losses = async {
        let mut changes = node.table.changes();
        while changes.changed().await.is_ok() {
            tell_losses();
        }
    };
    let read_regularly = async {
        while let Some(id) = archive.id() {
            let began = Instant::now();
            let result = async { check(node, &**archive.store()?, id).await }.await;
            let is_found = result.is_ok();
            let allowed = archive.marker.note(result, began, archive.env.now());
            // A broker that has restarted or is cut off may not know of a loss.
            let is_informed = is_found
                && matches!(timeout(node.control.prolonged(RETRY_AFTER), node.control.caught_up()).await, Ok(Ok(())));
            tell_losses();
            if let Some(shards) = shards.upgrade().filter(|_| is_informed || allowed.is_zero()) {
                shards.allow_offloading(allowed);
            }
            tokio::time::sleep(if is_informed { READ_EVERY } else { RETRY_AFTER }).await;
        }
    };
    join(follow_losses, read_regularly).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_lets_the_permission_run_out_but_a_wrong_archive_ends_it_at_once() {
        let (marker, at) = (Marker::default(), Timestamp::new);
        let fails = |code| Err(Error::new(code, "why"));
        assert!(marker.confirmed().is_err());
        marker.note(Ok(()), Instant::now(), at(1));
        assert!(!marker.note(fails(ErrorCode::StorageFailed), Instant::now(), at(2)).is_zero());
        assert!(marker.confirmed().is_ok());
        assert!(marker.note(fails(ErrorCode::InvalidConfig), Instant::now(), at(3)).is_zero());
        assert!(marker.confirmed().is_err());
        assert_eq!(marker.failure(), Some((at(2), "why".to_owned())));
    }
}
