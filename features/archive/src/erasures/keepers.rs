//! [`Keepers`]: finds the backups, holds and unused objects that have records of a topic, and how far each is erased.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::pb::CopyKind;
use flowstone_protocol::{ClusterId, Error, PartitionId, Timestamp, TopicId, TopicPartition};
use flowstone_storage::ObjectName;
use parking_lot::Mutex;

use super::files::Folder;
use super::{Step, predecessors};
use crate::backup::hold::{self, HoldFile};
use crate::backup::index::Index;
use crate::backup::manifest::{Manifest, Summary};
use crate::backup::reading::{read_manifest, read_metadata, read_part};
use crate::backup::{index, keys};
use crate::names;
use crate::store::Store;

/// A topic's folder stays for as long as it has the file of an interrupted upload, which no listing shows.
const OF_DELETED_KIN: &str = "a deleted topic of the same name or origin has files; sweeps delete them once no backup, \
    hold or restored topic uses them, and up to an hour later if a crash has interrupted an upload";

/// Something in the archive that has records of a topic, beside the topic's current objects.
#[derive(Clone, Debug)]
pub struct Keeper {
    /// What it is.
    pub kind: CopyKind,
    /// Its name, for people.
    pub name: String,
    /// When it is gone at the latest, if no other keeper has the same objects. `None` if that takes an operator.
    pub until: Option<Timestamp>,
    /// For people: why it is kept, or why it cannot be read.
    pub detail: String,
    /// Whether it could be read. If not, it may have any record.
    pub is_known: bool,
    /// Whether it has a deleted topic of the same name or origin. No erasure reaches those records.
    pub has_deleted_kin: bool,
    steps: BTreeMap<PartitionId, Step>,
    /// The step of the partitions that `steps` lacks.
    other_step: Option<Step>,
}

impl Keeper {
    fn new(kind: CopyKind, name: String, until: Option<Timestamp>, detail: String) -> Self {
        let (steps, other_step) = (BTreeMap::new(), Some(Step::default()));
        Self { kind, name, until, detail, is_known: true, has_deleted_kin: false, steps, other_step }
    }

    /// Returns a keeper that cannot be read.
    pub fn unknown(kind: CopyKind, name: String, error: Error) -> Self {
        Self { is_known: false, ..Self::new(kind, name, None, error.message) }
    }

    /// Returns this keeper as one that has done no erasure.
    fn unerased(self) -> Self {
        Self { steps: BTreeMap::new(), other_step: Some(Step::default()), ..self }
    }

    /// Returns the step up to which its records of `partition` are erased; `None` if it has none.
    pub fn erased_to(&self, partition: PartitionId) -> Option<Step> {
        self.steps.get(&partition).copied().or(self.other_step)
    }
}

/// What the archive has beside a topic's current objects.
#[derive(Clone, Debug, Default)]
pub struct Kept {
    /// The topic's keepers. Those of replaced objects are the last.
    pub keepers: Vec<Keeper>,
    /// The other deleted topics that have objects. A name is `None` if it has gone with the topic's last backup.
    pub deleted_topics: BTreeSet<Option<String>>,
}

/// What tells that two topics may have records of the same people.
#[derive(Clone, Debug)]
struct Kinship {
    name: String,
    former_names: Arc<[String]>,
    /// The topic's id, and those of its origins.
    ids: Vec<TopicId>,
}

impl Kinship {
    fn of(topic: &Topic) -> Self {
        let ids = topic.origins.iter().map(|origin| origin.topic).chain([topic.id]).collect();
        Self { name: topic.name.clone(), former_names: Arc::clone(&topic.former_names), ids }
    }

    fn matches(&self, other: &Self) -> bool {
        self.name == other.name
            || self.former_names.contains(&other.name)
            || self.ids.iter().any(|id| other.ids.contains(id))
    }
}

/// What is remembered of a backup or a hold. Neither ever changes.
#[derive(Debug, Default)]
struct Contents {
    /// The topics of which it has objects.
    topics: BTreeMap<TopicId, Kinship>,
    /// How far its objects are erased, in the partitions that have erasures.
    steps: BTreeMap<TopicPartition, Step>,
    /// The cluster that needs it, if it is a hold.
    holder: Option<ClusterId>,
}

/// Reads the archive for the status of erasures.
#[derive(Debug, Default)]
pub struct Keepers {
    /// By cluster and file. An entry goes when its file is no longer listed. The lock is never held across an `await`.
    read: Mutex<BTreeMap<(ClusterId, String), Arc<Contents>>>,
    /// The topics that backups have had, for as long as they have objects. These outlast the backups by two sweeps.
    seen: Mutex<BTreeMap<TopicId, Kinship>>,
}

/// One question to the archive.
struct Search<'a> {
    store: &'a dyn Store,
    table: &'a MetadataTable,
    own: ClusterId,
    topic: TopicId,
    kinship: Kinship,
    predecessors: Vec<TopicId>,
    now: Timestamp,
    /// This cluster's backups, newest first.
    backups: Vec<Summary>,
}

impl Keepers {
    /// Returns the keepers of `topic`, and of the topics whose place it has taken.
    ///
    /// # Errors
    /// If the archive cannot be listed.
    pub async fn of(
        &self,
        store: &dyn Store,
        table: &MetadataTable,
        topic: &Topic,
        now: Timestamp,
    ) -> Result<Kept, Error> {
        let Some(own) = table.cluster_id() else { return Ok(Kept::default()) };
        let origins = predecessors(table, topic);
        let predecessors = origins.iter().map(|origin| origin.topic).collect();
        let index = Index::read(store, own).await?;
        // Sweeps wait for `archive adopt` if the archive has a backup that this cluster has not begun.
        let are_sweeps_stopped = index.newest.is_some_and(|newest| newest.shared_from.is_some())
            || index.backups.iter().any(|backup| is_stranger(table, backup));
        let search = Search {
            store,
            table,
            own,
            topic: topic.id,
            kinship: Kinship::of(topic),
            predecessors,
            now,
            backups: index.backups,
        };

        let mut others = if origins.is_empty() { Vec::new() } else { index::clusters(store).await? };
        others.retain(|cluster| *cluster != own && origins.iter().any(|origin| origin.backup.cluster == *cluster));
        let mut keepers = self.in_cluster(&search, own).await?;
        for cluster in others {
            keepers.extend(self.in_cluster(&search, cluster).await?);
        }
        let (mut replaced, mut deleted_topics) = (search.replaced(table.is_archived(topic)).await?, BTreeSet::new());
        for deleted in self.deleted(&search).await? {
            if deleted.as_ref().is_some_and(|it| it.matches(&search.kinship)) {
                replaced = Keeper { has_deleted_kin: true, detail: OF_DELETED_KIN.to_owned(), ..replaced.unerased() };
            } else {
                deleted_topics.insert(deleted.map(|it| it.name));
            }
        }
        // Sweeps leave the objects of a deleted topic, and those of its origins, while it can come back.
        let kin = table.deleted_topics().all().filter(|deleted| Kinship::of(&deleted.topic).matches(&search.kinship));
        if let Some(purged_at) = kin.map(|deleted| deleted.deletion.until).max() {
            replaced.until = search.swept_after(purged_at);
        }
        if are_sweeps_stopped {
            // The history that this cluster has lost may have left objects, of which no leader knows.
            replaced = replaced.unerased();
        }
        keepers.push(replaced);

        if are_sweeps_stopped {
            // Only the keepers that wait for a sweep have a time.
            for keeper in keepers.iter_mut().filter(|keeper| keeper.until.is_some()) {
                keeper.until = None;
                keeper.detail = sweeps_stopped(own);
            }
        }
        keepers.extend(search.soft_deleted().await?);
        Ok(Kept { keepers, deleted_topics })
    }

    /// Returns the deleted topics that have objects, and that no restored topic continues.
    async fn deleted(&self, search: &Search<'_>) -> Result<Vec<Option<Kinship>>, Error> {
        let prefix = names::objects(search.own);
        let folders = search.store.folders(&prefix).await?;
        let mut ids: BTreeSet<TopicId> = folders.iter().filter_map(|name| name.parse().ok()).collect();
        let mut seen = self.seen.lock();
        seen.extend(search.table.deleted_topics().all().map(|deleted| (deleted.topic.id, Kinship::of(&deleted.topic))));
        seen.retain(|id, _| ids.contains(id));
        for topic in search.table.topics() {
            Kinship::of(topic).ids.iter().for_each(|id| _ = ids.remove(id));
        }
        Ok(ids.iter().map(|id| seen.get(id).cloned()).collect())
    }

    async fn in_cluster(&self, search: &Search<'_>, cluster: ClusterId) -> Result<Vec<Keeper>, Error> {
        let (store, is_own) = (search.store, cluster == search.own);
        let of = if is_own { String::new() } else { format!(" of cluster {cluster}") };
        let backups = if is_own { search.backups.clone() } else { index::list(store, cluster).await? };
        let (mut keepers, mut listed) = (Vec::new(), BTreeSet::new());
        for backup in &backups {
            let (key, name) = (keys::manifest(backup.id), format!("{}{of}", backup.id.number));
            let read = async { contents(store, &read_manifest(store, backup.id).await?, None).await };
            keepers.extend(match self.remembered(cluster, &key, read).await {
                // Its steps count in the indexes of a history that this cluster has lost, and now uses again.
                Ok(contents)
                    if is_own && search.table.archive().is_foreign_backup(backup.id.number, backup.id.random) =>
                {
                    search.with(&contents, search.backup(name, backup, &backups)).map(Keeper::unerased)
                }
                Ok(contents) => search.with(&contents, search.backup(name, backup, &backups)),
                Err(error) => Some(Keeper::unknown(CopyKind::Backup, name, error)),
            });
            listed.insert(key);
        }
        let prefix = names::holds(cluster);
        for file in store.list(&prefix).await? {
            let Some(name) = file.key.strip_prefix(&prefix).filter(|it| keys::parse_name(it).is_some()) else {
                continue;
            };
            let read = async {
                let Some(hold) = hold::read(store, &file.key).await? else { return Ok(Contents::default()) };
                contents(store, &hold.manifest, Some(&hold)).await
            };
            keepers.extend(match self.remembered(cluster, &file.key, read).await {
                Ok(held) => held.holder.and_then(|holder| search.with(&held, search.hold(name, cluster, holder)?)),
                Err(error) => Some(Keeper::unknown(CopyKind::Hold, name.to_owned(), error)),
            });
            listed.insert(file.key);
        }
        self.read.lock().retain(|(of, key), _| *of != cluster || listed.contains(key));
        Ok(keepers)
    }

    async fn remembered(
        &self,
        cluster: ClusterId,
        key: &str,
        read: impl Future<Output = Result<Contents, Error>>,
    ) -> Result<Arc<Contents>, Error> {
        let key = (cluster, key.to_owned());
        let known = self.read.lock().get(&key).cloned();
        if let Some(known) = known {
            return Ok(known);
        }
        let contents = Arc::new(read.await?);
        self.seen.lock().extend(contents.topics.clone());
        self.read.lock().insert(key, Arc::clone(&contents));
        Ok(contents)
    }
}

async fn contents(store: &dyn Store, manifest: &Manifest, hold: Option<&HoldFile>) -> Result<Contents, Error> {
    let held: Option<BTreeSet<ObjectName>> = hold.map(|hold| hold.objects.iter().copied().collect());
    let mut contents = Contents { holder: hold.map(|hold| hold.holder), ..Contents::default() };
    let table = read_metadata(store, manifest.summary.id).await?;
    for part in &manifest.parts {
        for (tp, cut) in read_part(store, part).await?.cuts {
            if cut.objects().iter().any(|object| held.as_ref().is_none_or(|held| held.contains(&object.name))) {
                contents.topics.extend(table.topic(tp.topic).map(|topic| (topic.id, Kinship::of(topic))));
            }
            if let Some(checkpoint) = cut.checkpoint.filter(|it| !it.erasures.is_empty()) {
                contents.steps.insert(tp, Step::new(cut.term, checkpoint.erasures.archived_to()));
            }
        }
    }
    Ok(contents)
}

impl Search<'_> {
    /// Gives `keeper` its steps. Returns `None` if it has no records of the topic.
    fn with(&self, contents: &Contents, keeper: Keeper) -> Option<Keeper> {
        let is_deleted = |id: &TopicId| self.table.topic(*id).is_none() && !self.predecessors.contains(id);
        if contents.topics.iter().any(|(id, it)| is_deleted(id) && it.matches(&self.kinship)) {
            let why = "it has a deleted topic of the same name or origin, which no erasure reaches".to_owned();
            let detail = if keeper.detail.is_empty() { why } else { format!("{why}; {}", keeper.detail) };
            return Some(Keeper { has_deleted_kin: true, detail, ..keeper });
        }
        if self.predecessors.iter().any(|topic| contents.topics.contains_key(topic)) {
            return Some(keeper);
        }
        let own = contents.steps.iter().filter(|(tp, _)| tp.topic == self.topic);
        let steps = own.map(|(tp, step)| (tp.partition, *step)).collect();
        contents.topics.contains_key(&self.topic).then_some(Keeper { steps, ..keeper })
    }

    fn is_swept(&self, cluster: ClusterId) -> bool {
        cluster == self.own || self.table.archive().adopted().any(|(adopted, _)| adopted == cluster)
    }

    /// Returns when objects are deleted that nothing needs from `time` on. That takes two sweeps.
    fn swept_after(&self, time: Timestamp) -> Option<Timestamp> {
        Some(time.max(self.now).after(self.table.config().sweep_interval().saturating_mul(2)))
    }

    /// `all` are the backups of its cluster, newest first.
    fn backup(&self, name: String, backup: &Summary, all: &[Summary]) -> Keeper {
        let (cluster, retention) = (backup.id.cluster, self.table.config().backup_retention());
        let is_last_complete = all.iter().find(|it| it.is_complete()).is_some_and(|it| it.id == backup.id);
        let (until, detail) = if !self.is_swept(cluster) {
            (None, not_adopted(cluster))
        } else if cluster != self.own {
            (self.swept_after(backup.at.after(retention)), String::new())
        } else if is_last_complete && backup.id != all[0].id {
            (None, "it stays until a later backup is complete; see `flowstone archive status`".to_owned())
        } else {
            let age: Duration = all[0].clock.saturating_sub(backup.topic_deleted.unwrap_or(backup.clock));
            (self.swept_after(all[0].at.after(retention.saturating_sub(age))), String::new())
        };
        Keeper::new(CopyKind::Backup, name, until, detail)
    }

    /// Returns `None` for a hold that keeps no more than this cluster's backups do.
    fn hold(&self, name: &str, cluster: ClusterId, holder: ClusterId) -> Option<Keeper> {
        let mut needed = self.table.archive().holds();
        let is_needed = needed.any(|hold| keys::name(hold.id.backup.number, hold.id.random) == name);
        let release = format!("`flowstone backup release {name} --force`");
        let (until, detail) = if !self.is_swept(cluster) {
            (None, not_adopted(cluster))
        } else if holder != self.own {
            let detail = format!(
                "it never expires; cluster {holder} has restored these records, so erase the key there too, and run \
                 {release} once that cluster is gone"
            );
            (None, detail)
        } else if !is_needed {
            (None, format!("it never expires; unless a restore is running, run {release}"))
        } else if cluster == self.own {
            let next = self.now.after(self.table.config().backup_interval());
            (self.swept_after(next), "it ends with the next backup that no partition misses".to_owned())
        } else {
            return None;
        };
        Some(Keeper::new(CopyKind::Hold, name.to_owned(), until, detail))
    }

    async fn replaced(&self, is_archived: bool) -> Result<Keeper, Error> {
        let mut steps = BTreeMap::<PartitionId, Step>::new();
        for file in Folder::Replaced(self.own).list(self.store, Some(self.topic)).await? {
            steps.entry(file.tp.partition).and_modify(|step| *step = file.step.min(*step)).or_insert(file.step);
        }
        // No leader looks after the objects that remain of such a topic.
        if !is_archived {
            let listed = self.store.list(&format!("{}{}/", names::objects(self.own), self.topic)).await?;
            let objects = listed.iter().filter_map(|file| names::parse_object(&file.key));
            steps.extend(objects.map(|name| (name.tp.partition, Step::default())));
        }
        let detail = "sweeps delete them once no backup, hold or restored topic uses them".to_owned();
        let keeper = Keeper::new(CopyKind::ReplacedObjects, "archive".to_owned(), self.swept_after(self.now), detail);
        Ok(Keeper { steps, other_step: None, ..keeper })
    }

    /// Returns the keeper of the replaced objects that a sweep has deleted, and that the bucket can still restore. A sweep
    /// deletes a note after its objects, so the bucket keeps the note at least as long.
    async fn soft_deleted(&self) -> Result<Option<Keeper>, Error> {
        let notes = Folder::Replaced(self.own).list_soft_deleted(self.store, self.topic).await?;
        let Some(until) = notes.iter().map(|(_, until_ms)| Timestamp::new(*until_ms)).max() else { return Ok(None) };
        let mut steps = BTreeMap::<PartitionId, Step>::new();
        for (file, _) in notes {
            steps.entry(file.tp.partition).and_modify(|step| *step = file.step.min(*step)).or_insert(file.step);
        }
        let detail = "they are deleted, but the bucket can restore them until its soft deletion ends".to_owned();
        let keeper = Keeper::new(CopyKind::ReplacedObjects, "soft-deleted".to_owned(), Some(until), detail);
        Ok(Some(Keeper { steps, other_step: None, ..keeper }))
    }
}

/// Returns whether one of this cluster's backups was begun by a copy of the cluster, or before a return from older disks.
fn is_stranger(table: &MetadataTable, backup: &Summary) -> bool {
    !table.archive().knows_backup(backup.id.number, backup.id.random)
}

fn sweeps_stopped(cluster: ClusterId) -> String {
    format!(
        "sweeps are stopped, because the archive has a backup that this cluster has not begun; restore what you need of \
         it, and run `flowstone archive adopt {cluster}`"
    )
}

fn not_adopted(cluster: ClusterId) -> String {
    format!(
        "the topic was restored from cluster {cluster}; if that is gone for good, run `flowstone archive adopt {cluster}`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::format_tests::summary;
    use crate::testing::{MemoryStore, TestEnv, metadata};

    #[test]
    fn replaced_objects_count_until_their_soft_deletion_ends() {
        let (env, table) = (TestEnv::new(), metadata());
        let (store, topic) = (MemoryStore::new(&env), table.topic_named("orders").unwrap());
        let (tp, step) = (TopicPartition::new(topic.id, 0.into()), Step { history: 0, index: 7 });
        let key = Folder::Replaced(table.cluster_id().unwrap()).key(tp, step, 1);
        store.soft_deleted.lock().push(crate::store::SoftDeleted { key, until_ms: 9_000 });
        let kept = env.run(Keepers::default().of(&*store, &table, topic, TestEnv::START)).unwrap();
        let last = kept.keepers.last().unwrap();
        assert_eq!((last.erased_to(tp.partition), last.until), (Some(step), Some(Timestamp::new(9_000))));
    }

    #[test]
    fn own_backup_goes_by_itself_and_that_of_another_cluster_waits_for_an_adoption() {
        let (store, table, mut backup) = (MemoryStore::new(&TestEnv::new()), metadata(), summary(9));
        let topic = table.topic_named("orders").unwrap();
        let search = Search {
            store: &*store,
            table: &table,
            own: backup.id.cluster,
            topic: topic.id,
            kinship: Kinship::of(topic),
            predecessors: Vec::new(),
            now: backup.at,
            backups: Vec::new(),
        };
        let keeper = |backup: &Summary| search.backup("9".into(), backup, std::slice::from_ref(backup));
        let expired = backup.at.after(table.config().backup_retention());
        assert_eq!(keeper(&backup).until, Some(expired.after(2 * table.config().sweep_interval())));

        backup.id.cluster = ClusterId::new(7);
        let Keeper { until, detail, .. } = keeper(&backup);
        assert!(until.is_none() && detail.contains("flowstone archive adopt"), "{until:?}: {detail}");
    }
}
