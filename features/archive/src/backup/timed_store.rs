//! [`TimedStore`]: a store whose requests fail if they hang.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::env::{Env, timeout};
use crate::store::{FILE_BYTES_MAX, Listed, Request, SoftDeleted, Store, StoreError};

/// A put gets the time limit once more for each piece of this size.
const PUT_PIECE_BYTES: u64 = 16 << 20;
/// A get, whose size is not known before, gets the time limit this many times.
const GET_FACTOR: u32 = 3;
/// A listing of objects, of which there may be millions, gets the time limit this many times.
const OBJECT_LIST_FACTOR: u32 = 30;

/// Passes requests on to another store, and limits their duration. Refuses a file that is too large to be read.
#[derive(Debug)]
pub struct TimedStore {
    store: Arc<dyn Store>,
    env: Arc<dyn Env>,
    limit: Duration,
}

impl TimedStore {
    /// Gives each request to `store` the time `limit`. Gets, large puts and listings of objects get more.
    pub fn new(store: Arc<dyn Store>, env: Arc<dyn Env>, limit: Duration) -> Self {
        Self { store, env, limit }
    }

    fn timed<'a, T: 'a>(&'a self, key: &'a str, factor: u32, request: Request<'a, T>) -> Request<'a, T> {
        let limit = self.limit.saturating_mul(factor);
        Box::pin(async move {
            let late =
                || StoreError::Failed(format!("the archive did not answer a request for `{key}` within {limit:?}"));
            timeout(&*self.env, limit, request).await.unwrap_or_else(|| Err(late()))
        })
    }
}

impl Store for TimedStore {
    fn put<'a>(&'a self, key: &'a str, parts: Vec<Bytes>) -> Request<'a, ()> {
        let bytes: u64 = parts.iter().map(|part| part.len() as u64).sum();
        if bytes > FILE_BYTES_MAX {
            let text = format!(
                "the file {key} would have {bytes} bytes, and only {FILE_BYTES_MAX} can be read; keep fewer objects, \
                 with a shorter `retention.ms` or a longer `segment.ms`"
            );
            return Box::pin(async { Err(StoreError::Failed(text)) });
        }
        let pieces = bytes / PUT_PIECE_BYTES + 1;
        self.timed(key, u32::try_from(pieces).unwrap_or(u32::MAX), self.store.put(key, parts))
    }

    fn get<'a>(&'a self, key: &'a str) -> Request<'a, Bytes> {
        self.timed(key, GET_FACTOR, self.store.get(key))
    }

    fn get_range<'a>(&'a self, key: &'a str, range: Range<u64>) -> Request<'a, Bytes> {
        self.timed(key, 1, self.store.get_range(key, range))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<Listed>> {
        let factor = if prefix.contains("/objects/") { OBJECT_LIST_FACTOR } else { 1 };
        self.timed(prefix, factor, self.store.list(prefix))
    }

    fn folders<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<String>> {
        self.timed(prefix, 1, self.store.folders(prefix))
    }

    fn soft_deleted<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<SoftDeleted>> {
        self.timed(prefix, OBJECT_LIST_FACTOR, self.store.soft_deleted(prefix))
    }

    fn delete<'a>(&'a self, key: &'a str) -> Request<'a, ()> {
        self.timed(key, 1, self.store.delete(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{MemoryStore, TestEnv};

    #[test]
    fn file_too_large_to_read_is_not_written() {
        let env = TestEnv::new();
        let inner = MemoryStore::new(&env);
        let store = TimedStore::new(inner.clone(), env.clone(), Duration::from_secs(1));
        let parts = vec![Bytes::from(vec![0; 1 << 20]); 1_025];
        assert!(env.run(store.put("a/hold", parts)).is_err_and(|error| error.to_string().contains("can be read")));
        assert_eq!(inner.count("put"), 0);
        assert!(inner.files.lock().is_empty());
    }
}
