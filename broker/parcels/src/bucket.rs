//! [`Bucket`]: the requests to the store of parcels. Each has a time limit and is counted.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_archive::{Request, Store, StoreError};
use flowstone_broker_config::ParcelsConfig;
use parking_lot::Mutex;

use crate::failures::Failures;
use crate::metrics::{Operation, Outcome, Requests};

/// Time limit of a delete. It also bounds how many deletes wait for a bucket that hangs.
const DELETING_MAX: Duration = Duration::from_secs(20);
/// Time limit of a list with all its pages. Keys that may not delete leave a million parcels in a day.
pub(crate) const LISTING_MAX: Duration = Duration::from_secs(600);
/// Minimum time between two warnings in the log about one operation.
const WARNING_PAUSE: Duration = Duration::from_secs(60);

pub(crate) struct Bucket {
    store: Arc<dyn Store>,
    requests: Requests,
    /// Why the last put has failed; `None` if it has succeeded.
    put_failure: Mutex<Option<String>>,
    pub(crate) failed_deletes: Failures,
    pub(crate) failed_lists: Failures,
    /// Time of the last warning, by the name of its operation.
    warned_at: Mutex<BTreeMap<&'static str, Instant>>,
}

impl Bucket {
    pub(crate) fn new(store: Arc<dyn Store>, requests: Requests) -> Self {
        let (failed_deletes, failed_lists) = Default::default();
        Self {
            store,
            requests,
            put_failure: Mutex::default(),
            failed_deletes,
            failed_lists,
            warned_at: Mutex::default(),
        }
    }

    /// Returns whether the parcel was stored by `deadline`.
    pub(crate) async fn put(&self, name: &str, parcel: Bytes, deadline: Instant) -> bool {
        let bytes = parcel.len();
        let result = self.send(Operation::Put, self.store.put(name, vec![parcel]), deadline).await;
        let is_stored = result.is_ok();
        if is_stored {
            self.requests.count_bytes(Operation::Put, bytes);
        }
        *self.put_failure.lock() = result.err();
        is_stored
    }

    pub(crate) async fn get(&self, name: &str, range: Range<u64>, deadline: Instant) -> Option<Bytes> {
        let bytes = self.send(Operation::Get, self.store.get_range(name, range), deadline).await.ok()?;
        self.requests.count_bytes(Operation::Get, bytes.len());
        Some(bytes)
    }

    /// Deletes a parcel. If that fails, a sweep finds it.
    pub(crate) async fn delete(&self, name: &str) {
        let deleted = self.send(Operation::Delete, self.store.delete(name), Instant::now() + DELETING_MAX).await;
        self.failed_deletes.count(deleted.err().as_deref(), Instant::now());
    }

    /// Returns the names of all files below `folder`.
    pub(crate) async fn list(&self, folder: &str) -> Option<Vec<String>> {
        let listed = self.send(Operation::List, self.store.list(folder), Instant::now() + LISTING_MAX).await;
        self.failed_lists.count(listed.as_ref().err().map(String::as_str), Instant::now());
        Some(listed.ok()?.into_iter().map(|file| file.key).collect())
    }

    /// Logs that a get has returned other bytes than were put.
    pub(crate) fn note_damage(&self, name: &str) {
        let why = format!("the parcel {name} fails its check: it was changed in the bucket or on its way");
        self.warn(Operation::Get, &why);
    }

    pub(crate) fn put_failure(&self) -> Option<String> {
        self.put_failure.lock().clone()
    }

    /// Waits for `request` until `deadline`. The error is a text for the operator.
    async fn send<T>(&self, operation: Operation, request: Request<'_, T>, deadline: Instant) -> Result<T, String> {
        let (mut running, retries) = (self.requests.begin(operation), self.store.retries());
        let why = match tokio::time::timeout_at(deadline.into(), request).await {
            Ok(Ok(answer)) => {
                running.outcome = Outcome::Ok;
                return Ok(answer);
            }
            Ok(Err(StoreError::NotFound(name))) => {
                running.outcome = Outcome::NotFound;
                format!("the parcel {name} is missing; if all are, check that the brokers have the same `parcels.url`")
            }
            Ok(Err(error)) => {
                running.outcome = Outcome::Failed;
                ParcelsConfig::reword(&error.to_string())
            }
            Err(_) if self.store.retries() > retries => {
                "the bucket throttles, fails or drops requests, and repeating them has taken too long".to_owned()
            }
            Err(_) => "the bucket has not answered in time".to_owned(),
        };
        self.warn(operation, &why);
        Err(why)
    }

    fn warn(&self, operation: Operation, why: &str) {
        let mut warned_at = self.warned_at.lock();
        if warned_at.get(operation.name()).is_none_or(|at| at.elapsed() >= WARNING_PAUSE) {
            warned_at.insert(operation.name(), Instant::now());
            tracing::warn!(operation = operation.name(), why, "a request for parcels has failed; no record is lost");
        }
    }
}
