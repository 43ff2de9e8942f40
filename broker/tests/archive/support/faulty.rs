//! A directory whose requests a test can make fail or hang.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_archive::{DirectoryStore, Listed, Request, Store, StoreError};
use flowstone_broker_archive::Runtime;
use flowstone_storage::RealDisk;
use parking_lot::Mutex;
use tokio::sync::watch;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Fail,
    /// The file is in a storage class that cannot be read at once.
    Cold,
    /// The request waits until the store is healed, and then runs.
    Hang,
    /// The request runs, and its answer waits until the store is healed.
    HoldAnswer,
}

#[derive(Debug)]
pub(crate) struct FaultyStore {
    store: DirectoryStore,
    /// The fault, and the text that a request's line must contain to suffer it.
    fault: watch::Sender<Option<(Fault, String)>>,
    requests: Mutex<Vec<String>>,
}

impl FaultyStore {
    pub(crate) fn new(root: &Path) -> Arc<Self> {
        let store = DirectoryStore::new(Arc::new(RealDisk::with_process_limit()), root, Arc::new(Runtime::current()));
        Arc::new(Self { store, fault: watch::Sender::new(None), requests: Mutex::default() })
    }

    /// Gives `fault` to the requests whose line contains `part`. A line is `KEY put`, `KEY get`, `KEY list` or
    /// `KEY delete`.
    pub(crate) fn strike(&self, fault: Fault, part: &str) {
        self.fault.send_replace(Some((fault, part.to_owned())));
    }

    pub(crate) fn heal(&self) {
        self.fault.send_replace(None);
    }

    /// Returns the lines of all requests so far that contain `part`, whether they have ended or not.
    pub(crate) fn requests(&self, part: &str) -> Vec<String> {
        self.requests.lock().iter().filter(|line| line.contains(part)).cloned().collect()
    }

    fn run<'a, T: Send + 'a>(
        &'a self,
        verb: &str,
        key: &str,
        request: impl FnOnce() -> Request<'a, T> + Send + 'a,
    ) -> Request<'a, T> {
        let line = format!("{key} {verb}");
        self.requests.lock().push(line.clone());
        Box::pin(async move {
            let mut faults = self.fault.subscribe();
            let suffers = |now: &Option<(Fault, String)>, fault| {
                now.as_ref().is_some_and(|(struck, part)| *struck == fault && line.contains(part))
            };
            drop(faults.wait_for(|now| !suffers(now, Fault::Hang)).await);
            if suffers(&faults.borrow(), Fault::Fail) {
                return Err(StoreError::Failed(format!("the test has failed `{line}`")));
            }
            if suffers(&faults.borrow(), Fault::Cold) {
                return Err(StoreError::Cold("it is in a cold storage class".to_owned()));
            }
            let answer = request().await;
            drop(faults.wait_for(|now| !suffers(now, Fault::HoldAnswer)).await);
            answer
        })
    }
}

impl Store for FaultyStore {
    fn put<'a>(&'a self, key: &'a str, parts: Vec<Bytes>) -> Request<'a, ()> {
        self.run("put", key, move || self.store.put(key, parts))
    }

    fn get<'a>(&'a self, key: &'a str) -> Request<'a, Bytes> {
        self.run("get", key, move || self.store.get(key))
    }

    fn get_range<'a>(&'a self, key: &'a str, range: Range<u64>) -> Request<'a, Bytes> {
        self.run("get", key, move || self.store.get_range(key, range))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<Listed>> {
        self.run("list", prefix, move || self.store.list(prefix))
    }

    fn folders<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<String>> {
        self.run("list", prefix, move || self.store.folders(prefix))
    }

    fn delete<'a>(&'a self, key: &'a str) -> Request<'a, ()> {
        self.run("delete", key, move || self.store.delete(key))
    }
}
