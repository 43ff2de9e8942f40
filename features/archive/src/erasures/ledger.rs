//! [`Ledger`]: writes a partition's erasures into the archive, and the names of the objects that they have replaced.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::archive::Origin;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{ClusterId, Error, ErrorCode, Offset, Term, TopicPartition};
use flowstone_storage::{ErasedKey, Erasures, ObjectName};
use parking_lot::Mutex;

use super::files::{File, Folder, decode_erasures, encode_erasures, encode_replaced, keep_latest};
use super::{Step, predecessors};
use crate::backup::index::clusters;
use crate::env::{Env, blocking};
use crate::names;
use crate::store::Store;

/// Number of a partition's files at which the next one takes all their erasures in.
pub(super) const FILES_MAX: usize = 32;
/// Time after which a leader looks whether the archive still has its newest file.
const CHECKED_FOR: Duration = Duration::from_secs(600);

type Metadata = Box<dyn Fn() -> Published<MetadataTable> + Send + Sync>;

/// One broker's writer of the files about erasures.
pub struct Ledger {
    cluster: ClusterId,
    store: Arc<dyn Store>,
    env: Arc<dyn Env>,
    metadata: OnceLock<Metadata>,
    /// What is known to be stored, and since which [`Env::elapsed`] time. The lock is never held across an `await`.
    stored: Mutex<BTreeMap<TopicPartition, (Stored, Duration)>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Stored {
    archive: u128,
    step: Step,
}

impl fmt::Debug for Ledger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ledger").finish_non_exhaustive()
    }
}

impl Ledger {
    /// The requests of `store` must have time limits.
    pub(crate) fn new(cluster: ClusterId, store: Arc<dyn Store>, env: Arc<dyn Env>) -> Self {
        Self { cluster, store, env, metadata: OnceLock::new(), stored: Mutex::default() }
    }

    /// Gives the ledger the cluster's metadata. It writes nothing before.
    pub(crate) fn connect(&self, metadata: Metadata) {
        self.metadata.get_or_init(|| metadata);
    }

    /// Returns the archive's number and the topic's predecessors; `None` if nothing is to be written for `tp`.
    fn setting(&self, tp: TopicPartition) -> Option<(u128, Vec<Origin>)> {
        self.metadata.get()?().with(|table| {
            let predecessors = table.topic(tp.topic).map(|topic| predecessors(table, topic));
            Some((table.archive().id()?, predecessors.unwrap_or_default()))
        })
    }

    /// Returns whether `origin` has no record that is newer than the erasures which `tp` begins now. Another cluster may
    /// still write to it, and a mirror repeats erasures of the past.
    fn has_ended(&self, origin: &Origin, tp: TopicPartition) -> bool {
        let has_ended = |table: &MetadataTable| {
            let cluster = origin.backup.cluster;
            (cluster == self.cluster || table.archive().adopted().any(|(adopted, _)| adopted == cluster))
                && table.topic(tp.topic).is_some_and(|topic| topic.mirror.is_none())
        };
        self.metadata.get().is_some_and(|metadata| metadata().with(has_ended))
    }

    /// Stores those of `erasures` that the archive lacks. They are the list of a replica in `term`.
    ///
    /// # Errors
    /// If the archive fails. The call may be repeated, also by several brokers at once.
    pub async fn record(&self, tp: TopicPartition, term: Term, erasures: &Erasures) -> Result<(), Error> {
        let Some((archive, predecessors)) = self.setting(tp).filter(|_| !erasures.is_empty()) else { return Ok(()) };
        let (step, now) = (Step::new(term, erasures.last_index()), self.env.elapsed());
        let stored = Stored { archive, step };
        if self.stored.lock().get(&tp).is_some_and(|(known, at)| *known == stored && now < *at + CHECKED_FOR) {
            return Ok(());
        }
        let files = self.files(tp, step).await?;
        let recorded_to = files.iter().map(|file| file.step.index).max().unwrap_or(0);
        let new = Vec::from_iter(erasures.all().iter().filter(|it| it.index.get() > recorded_to).map(|it| it.target()));
        // An earlier backup has the same records under the predecessor's id. The own file comes last, since it says
        // that all are written.
        let restored_end = predecessors.first().and_then(|origin| shared_part(origin, tp)).map(|(_, end)| end);
        for origin in &predecessors {
            let Some((shared, end)) = shared_part(origin, tp) else { continue };
            let has_ended = self.has_ended(origin, tp);
            let keys = Vec::from_iter(new.iter().map(|it| match has_ended && Some(it.end) > restored_end {
                // All its records are older than this erasure, also those of a later backup than the restored one.
                true => ErasedKey { end: Offset::new(i64::MAX), ..*it },
                false => it.up_to(end),
            }));
            self.add(shared, step, keys, self.files(shared, step).await?).await?;
        }
        self.add(tp, step, new, files).await?;
        let mut known = self.stored.lock();
        known.retain(|_, (_, at)| now < *at + CHECKED_FOR);
        known.insert(tp, (stored, now));
        Ok(())
    }

    /// Lists the partition's files of the history of `step`.
    pub(super) async fn files(&self, tp: TopicPartition, step: Step) -> Result<Vec<File>, Error> {
        let mut files = Folder::Erasures(self.cluster).list_partition(&*self.store, tp).await?;
        files.retain(|file| file.step.history == step.history);
        Ok(files)
    }

    /// Writes a file with `keys`. If there are many `files`, it replaces them.
    pub(super) async fn add(
        &self,
        tp: TopicPartition,
        step: Step,
        mut keys: Vec<ErasedKey>,
        files: Vec<File>,
    ) -> Result<(), Error> {
        if keys.is_empty() {
            return Ok(());
        }
        let mut merged = Vec::new();
        // Not at each further file, since a locked bucket keeps them all.
        for File { key, .. } in if files.len().is_multiple_of(FILES_MAX) { files } else { Vec::new() } {
            match read_erasures(&*self.store, &*self.env, &key).await {
                Ok(read) => keys.extend(read),
                // A damaged file stays, so that a restore reports it.
                Err(error) if error.code == ErrorCode::CorruptLog => continue,
                Err(error) => return Err(error),
            }
            merged.push(key);
        }
        let encode = move || {
            keep_latest(&mut keys);
            encode_erasures(&keys)
        };
        let key = Folder::Erasures(self.cluster).key(tp, step, self.env.random() as u64);
        self.store.put(&key, vec![blocking(&*self.env, encode).await]).await?;
        for key in merged {
            if let Err(error) = self.store.delete(&key).await {
                tracing::debug!(%error, "cannot delete a file of erasures that a newer one includes");
                break;
            }
        }
        Ok(())
    }

    /// Lists all objects that may have records of `tp` below `end`, whether the partition still uses them or not.
    pub(crate) async fn objects_below(&self, tp: TopicPartition, end: Offset) -> Result<Vec<ObjectName>, Error> {
        let Some((_, predecessors)) = self.setting(tp) else { return Ok(Vec::new()) };
        let mut folders = vec![(self.cluster, tp, end)];
        let present = if predecessors.is_empty() { Vec::new() } else { clusters(&*self.store).await? };
        for origin in predecessors.iter().filter(|origin| present.contains(&origin.backup.cluster)) {
            folders.extend(shared_part(origin, tp).map(|(tp, shared)| (origin.backup.cluster, tp, shared.min(end))));
        }
        let mut objects = Vec::new();
        for (cluster, tp, end) in folders {
            let folder = format!("{}{tp}/", names::objects(cluster));
            let listed = self.store.list(&folder).await?.into_iter().map(|file| file.key);
            // Their note is deleted after them, so the store keeps it at least as long, and a status finds it.
            let deleted = self.store.soft_deleted(&folder).await?.into_iter().map(|file| file.key);
            objects
                .extend(listed.chain(deleted).filter_map(|key| names::parse_object(&key)).filter(|it| it.first < end));
        }
        objects.sort_unstable();
        objects.dedup();
        Ok(objects)
    }

    /// Stores that `objects` may have the records of erasures after `step`. A sweep deletes the note after them.
    pub(crate) async fn note_replaced(
        &self,
        tp: TopicPartition,
        step: Step,
        objects: &[ObjectName],
    ) -> Result<(), Error> {
        if !objects.is_empty() {
            let key = Folder::Replaced(self.cluster).key(tp, step, self.env.random() as u64);
            self.store.put(&key, vec![encode_replaced(objects)]).await?;
        }
        Ok(())
    }
}

/// Returns the partition of `origin` that `tp` continues, and the offset below which both have the same records.
fn shared_part(origin: &Origin, tp: TopicPartition) -> Option<(TopicPartition, Offset)> {
    let end = origin.ends.get(usize::try_from(tp.partition.get()).ok()?)?;
    Some((TopicPartition::new(origin.topic, tp.partition), *end))
}

pub(crate) async fn read_erasures(store: &dyn Store, env: &dyn Env, key: &str) -> Result<Vec<ErasedKey>, Error> {
    let (file, key) = (store.get(key).await?, key.to_owned());
    blocking(env, move || decode_erasures(&key, &file)).await
}
