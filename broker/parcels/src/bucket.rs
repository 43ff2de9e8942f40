//! [`Bucket`]: the requests to the store of parcels. Each has a time limit and is counted.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_archive::{Request, Store, StoreError};
use flowstone_broker_config::ParcelsConfig;
use parking_lot::Mutex;

use crate::metrics::{Operation, Outcome, Requests};

/// Time limit of a delete or a list. It also bounds how many deletes wait for a bucket that hangs.
const TIDYING_MAX: Duration = Duration::from_secs(20);
/// Minimum time between two warnings in the log.
const WARNING_PAUSE: Duration = Duration::from_secs(60);

pub(crate) struct Bucket {
    store: Arc<dyn Store>,
    requests: Requests,
    /// Why the last put has failed; `None` if it has succeeded.
    put_failure: Mutex<Option<String>>,
    warned_at: Mutex<Option<Instant>>,
}

impl Bucket {
    pub(crate) fn new(store: Arc<dyn Store>, requests: Requests) -> Self {
        Self { store, requests, put_failure: Mutex::default(), warned_at: Mutex::default() }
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
        drop(self.send(Operation::Delete, self.store.delete(name), Instant::now() + TIDYING_MAX).await);
    }

    /// Returns the names of all files below `folder`.
    pub(crate) async fn list(&self, folder: &str) -> Option<Vec<String>> {
        let listed = self.send(Operation::List, self.store.list(folder), Instant::now() + TIDYING_MAX).await.ok()?;
        Some(listed.into_iter().map(|file| file.key).collect())
    }

    pub(crate) fn put_failure(&self) -> Option<String> {
        self.put_failure.lock().clone()
    }

    /// Waits for `request` until `deadline`. The error is a text for the operator.
    async fn send<T>(&self, operation: Operation, request: Request<'_, T>, deadline: Instant) -> Result<T, String> {
        let mut running = self.requests.begin(operation);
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
            Err(_) => "the bucket has not answered in time".to_owned(),
        };
        self.warn(operation, &why);
        Err(why)
    }

    fn warn(&self, operation: Operation, why: &str) {
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_PAUSE) {
            *warned_at = Some(Instant::now());
            tracing::warn!(operation = operation.name(), why, "a request for parcels has failed; no record is lost");
        }
    }
}
