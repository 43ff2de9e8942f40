//! Files in memory, whose requests pause before and after their effect, and may fail at either point.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use flowstone_basics::random::Random;
use serde_json::{Value, json};

use crate::metadata::Reference;
use crate::update::Update;
use crate::{Catalog, ErrorKind, Files, Folder, NewTable, Period, Progress, Request, Result, Table};

pub(super) const LOCATION: &str = "s3://lake/orders";
type Stored = BTreeMap<String, Bytes>;

#[derive(Clone, Default)]
pub(super) struct Memory {
    pub(super) stored: Arc<Mutex<Stored>>,
    pub(super) faults: Option<Arc<Mutex<Random>>>,
    pub(super) ignores_conditions: bool,
}

impl Memory {
    /// Returns a store with an empty table of a topic with two partitions.
    pub(super) fn with_table() -> Self {
        Self::with_table_of(&[0, 0], None)
    }

    /// Returns a store with an empty table of a topic whose partitions begin at `starts`.
    pub(super) fn with_table_of(starts: &[i64], period: Option<Period>) -> Self {
        let progress = Progress::new("orders".into(), "id".into(), starts);
        let uuid = "11111111-2222-3333-4444-55555f0c2a1e".to_owned();
        let memory = Self::default();
        finish(memory.folder().create(NewTable::new(uuid, schema(&[]), &progress, period, 0))).unwrap();
        memory
    }

    pub(super) fn folder(&self) -> Folder {
        Folder::new(Arc::new(self.clone()), LOCATION.to_owned())
    }

    pub(super) fn table(&self) -> Table {
        let metadata = finish(Self { faults: None, ..self.clone() }.folder().load()).unwrap().unwrap();
        Table::new(Arc::new(self.folder()), Arc::new(self.clone()), &metadata)
    }

    fn request<'a, T: Send + 'a>(
        &'a self,
        effect: impl FnOnce(&mut Stored) -> Result<T> + Send + 'a,
    ) -> Request<'a, T> {
        Box::pin(async move {
            self.travel().await?;
            let answer = effect(&mut self.stored.lock().unwrap());
            self.travel().await.and(answer)
        })
    }

    async fn travel(&self) -> Result<()> {
        futures::pending!();
        let is_lost = self.faults.as_ref().is_some_and(|random| random.lock().unwrap().one_in(100));
        if is_lost { Err(ErrorKind::Unavailable.because("lost")) } else { Ok(()) }
    }
}

impl Files for Memory {
    fn put<'a>(&'a self, key: &'a str, bytes: Bytes) -> Request<'a, ()> {
        self.request(move |stored| {
            stored.insert(key.to_owned(), bytes);
            Ok(())
        })
    }

    fn put_new<'a>(&'a self, key: &'a str, bytes: Bytes) -> Request<'a, bool> {
        self.request(move |stored| {
            let is_written = self.ignores_conditions || !stored.contains_key(key);
            stored.extend(is_written.then(|| (key.to_owned(), bytes)));
            Ok(is_written)
        })
    }

    fn get<'a>(&'a self, key: &'a str) -> Request<'a, Bytes> {
        self.request(move |stored| stored.get(key).cloned().ok_or_else(|| ErrorKind::NoFile.because(key)))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<String>> {
        self.request(move |stored| Ok(stored.keys().filter(|key| key.starts_with(prefix)).cloned().collect()))
    }

    fn delete<'a>(&'a self, key: &'a str) -> Request<'a, ()> {
        self.request(move |stored| {
            stored.remove(key);
            Ok(())
        })
    }
}

/// Returns a schema with the bounded columns, and then these.
pub(super) fn schema(more: &[&str]) -> Value {
    let names = ["_partition_id", "_offset", "_time"].iter().chain(more);
    json!({ "type": "struct", "fields": Vec::from_iter(names.zip(1..).map(|(name, id)| json!({ "id": id, "name": name }))) })
}

pub(super) fn point(name: &str, kind: &str, snapshot_id: i64) -> Update {
    let reference = Reference { snapshot_id, kind: kind.to_owned(), retention: Default::default() };
    Update::SetSnapshotRef { ref_name: name.to_owned(), reference }
}

pub(super) fn finish<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return output;
        }
    }
}
