//! The files of a catalog's table in a bucket. Keys from the catalog are renewed before they expire.

use std::sync::Arc;

use bytes::Bytes;
use flowstone_notation::moment::now_ms;
use flowstone_tables::{ErrorKind, Files, Request, Result};
use tokio::sync::Mutex;

use super::entry::Entry;
use super::storage::Storage;
use crate::place;

/// Keys are renewed after half of the time that they have left, within these limits.
const RENEW_MS_MIN: i64 = 200;
const RENEW_MS_MAX: i64 = 30 * 60_000;
/// The lifetime that is assumed if the catalog names none.
const UNKNOWN_LIFETIME_MS: i64 = 10 * 60_000;

pub(super) struct CatalogFiles {
    entry: Arc<Entry>,
    url: String,
    /// Locked during a renewal, so that requests share one.
    opened: Mutex<Option<Opened>>,
}

/// Times are those of the wall clock, because keys also expire while a machine sleeps.
struct Opened {
    files: Arc<dyn Files>,
    expires_ms: i64,
    renew_ms: i64,
}

impl CatalogFiles {
    /// Returns the files below `url`, which begins with `s3://`. The first request asks the catalog about them.
    pub(super) fn new(entry: Arc<Entry>, url: String) -> Self {
        Self { entry, url, opened: Mutex::default() }
    }

    /// Returns the files with keys that are still valid.
    pub(super) async fn current(&self) -> Result<Arc<dyn Files>> {
        let mut opened = self.opened.lock().await;
        if let Some(old) = opened.as_ref().filter(|old| now_ms() < old.renew_ms) {
            return Ok(Arc::clone(&old.files));
        }
        match (self.open().await, opened.as_mut()) {
            (Ok(new), _) => Ok(Arc::clone(&opened.insert(new).files)),
            // The old keys outlast a short outage of the catalog.
            (Err(error), Some(old)) if error.is_passing() && now_ms() < old.expires_ms => {
                old.renew_ms = renewal(old.expires_ms, now_ms());
                Ok(Arc::clone(&old.files))
            }
            (Err(error), _) => Err(error),
        }
    }

    async fn open(&self) -> Result<Opened> {
        let server = &self.entry.server;
        let Storage { files, expires_ms } = Storage::open(server, &self.entry.load_for_storage().await?, &self.url)?;
        if !server.wants_keys() {
            return Ok(Opened { files, expires_ms: i64::MAX, renew_ms: i64::MAX });
        }
        let expires_ms = expires_ms.unwrap_or_else(|| now_ms() + UNKNOWN_LIFETIME_MS);
        Ok(Opened { files, expires_ms, renew_ms: renewal(expires_ms, now_ms()) })
    }

    /// Runs `request`. If the store does not accept the catalog's keys, runs it once more with new ones.
    async fn run<T, F: Future<Output = Result<T>>>(&self, request: impl Fn(Arc<dyn Files>) -> F) -> Result<T> {
        let files = self.current().await?;
        match request(Arc::clone(&files)).await {
            Err(error) if error.kind() == ErrorKind::Denied && self.entry.server.wants_keys() => {}
            result => return result,
        }
        self.opened.lock().await.take_if(|opened| Arc::ptr_eq(&opened.files, &files));
        request(self.current().await?).await
    }
}

impl Files for CatalogFiles {
    fn put<'a>(&'a self, key: &'a str, bytes: Bytes) -> Request<'a, ()> {
        Box::pin(self.run(move |files| {
            let bytes = bytes.clone();
            async move { files.put(key, bytes).await }
        }))
    }

    fn put_new<'a>(&'a self, key: &'a str, bytes: Bytes) -> Request<'a, bool> {
        Box::pin(self.run(move |files| {
            let bytes = bytes.clone();
            async move { files.put_new(key, bytes).await }
        }))
    }

    fn get<'a>(&'a self, key: &'a str) -> Request<'a, Bytes> {
        Box::pin(self.run(move |files| async move { files.get(key).await }))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<String>> {
        Box::pin(self.run(move |files| async move { files.list(prefix).await }))
    }

    fn delete<'a>(&'a self, key: &'a str) -> Request<'a, ()> {
        Box::pin(self.run(move |files| async move { files.delete(key).await }))
    }

    fn is_managed(&self) -> bool {
        place::is_table_bucket(&self.url)
    }
}

/// Returns when to renew keys that expire at `expires_ms`.
fn renewal(expires_ms: i64, now_ms: i64) -> i64 {
    now_ms + (expires_ms.saturating_sub(now_ms) / 2).clamp(RENEW_MS_MIN, RENEW_MS_MAX)
}
