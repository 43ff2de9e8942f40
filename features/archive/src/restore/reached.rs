//! Finds out from the archive how far a partition had come, so that new records do not take those offsets again.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_coordination::metadata::archive::BackupId;
use flowstone_coordination::metadata::emptied::Reached;
use flowstone_coordination::metadata::skipped::skips_lost_offsets;
use flowstone_protocol::{ClusterId, Error, Offset, TopicId, TopicPartition};
use futures::future::join_all;

use super::{Restorer, own_cluster};
use crate::backup::Loaded;
use crate::backup::reading::{load_readable, read_manifest};
use crate::object::Index;
use crate::{Listed, StoreError, backup, names};

/// Number of a partition's last objects whose ends are read. Objects overlap, so the last one need not end last.
const OBJECTS_MAX: usize = 256;
const READS_AT_ONCE: usize = 32;
/// Number of bytes at the end of an object in which its index is sought.
const TAIL_BYTES: u64 = 256 << 10;

impl Restorer {
    /// Returns how far `tp` had come, by the newest backup and by its objects. A backup also has the ends of topics
    /// that are not archived.
    ///
    /// # Errors
    /// The archive cannot be read, or the partition's part of the newest backup is damaged.
    pub async fn reached(&self, tp: TopicPartition) -> Result<Reached, Error> {
        let me = own_cluster(&self.controller.table())?;
        let mut reached = self.reached_in_backup(me, tp).await?;
        let listed = self.store.list(&format!("{}{tp}/", names::objects(me))).await?;
        for objects in listed[listed.len().saturating_sub(OBJECTS_MAX)..].chunks(READS_AT_ONCE) {
            let reads: Vec<_> = objects.iter().map(|object| self.end_of(object)).collect();
            for end in join_all(reads).await {
                reached.raise(end?, || "an object in the archive".to_owned());
            }
        }
        Ok(reached)
    }

    /// Returns the partitions of `topic`, or of all topics, that have grown after the backup `loaded`, each with the
    /// offset that it reached. Asks the later backups, and the groups if the backup is this cluster's own.
    pub(super) async fn later_ends(
        &self,
        loaded: &Loaded,
        topic: Option<TopicId>,
    ) -> Result<BTreeMap<TopicPartition, Offset>, Error> {
        let (table, id) = (self.controller.table(), loaded.manifest.summary.id);
        let restored = loaded.table.topics().filter(|old| topic.is_none_or(|id| id == old.id));
        let skipping = restored.filter(|old| skips_lost_offsets(&table, old));
        let partitions: BTreeSet<TopicPartition> = skipping.flat_map(|old| old.entries().map(|(tp, _)| tp)).collect();
        let mut ends = self.ends_in_backups_after(id, partitions.clone()).await?;
        if table.cluster_id() == Some(id.cluster) {
            for some in Vec::from_iter(partitions).chunks(READS_AT_ONCE) {
                let questions: Vec<_> = some.iter().map(|tp| self.controller.furthest_group(*tp)).collect();
                for (committed, tp) in join_all(questions).await.into_iter().zip(some) {
                    let end = ends.entry(*tp).or_default();
                    *end = committed.max(*end);
                }
            }
        }
        ends.retain(|tp, end| *end > loaded.cuts.get(tp).map_or(Offset::ZERO, |cut| cut.end));
        Ok(ends)
    }

    /// Returns the end of each of `partitions` in the newest backup after `id` that has it. Passes over damaged
    /// backups: they are the reason why many restores take an earlier one.
    async fn ends_in_backups_after(
        &self,
        id: BackupId,
        mut partitions: BTreeSet<TopicPartition>,
    ) -> Result<BTreeMap<TopicPartition, Offset>, Error> {
        let mut ends = BTreeMap::new();
        let backups = unless_damaged(backup::list(&*self.store, id.cluster).await)?.unwrap_or_default();
        for summary in backups {
            if partitions.is_empty() || summary.id.number <= id.number {
                break;
            }
            let Some(manifest) = unless_damaged(read_manifest(&*self.store, summary.id).await)? else { continue };
            if !manifest.parts.iter().flat_map(|part| part.partitions.keys()).any(|tp| partitions.contains(tp)) {
                continue;
            }
            let Some((later, _)) = unless_damaged(load_readable(&*self.store, manifest).await)? else { continue };
            ends.extend(later.cuts.iter().filter(|(tp, _)| partitions.remove(*tp)).map(|(tp, cut)| (*tp, cut.end)));
        }
        Ok(ends)
    }

    async fn reached_in_backup(&self, me: ClusterId, tp: TopicPartition) -> Result<Reached, Error> {
        let mut reached = Reached::default();
        if backup::list(&*self.store, me).await?.is_empty() {
            return Ok(reached);
        }
        let manifest = backup::manifest(&*self.store, me, None).await?;
        let (loaded, unread) = load_readable(&*self.store, manifest).await?;
        if let Some((_, error)) = unread.into_iter().find(|(part, _)| part.partitions.contains_key(&tp)) {
            return Err(error);
        }
        if let Some(cut) = loaded.cuts.get(&tp) {
            reached.raise(cut.end, || format!("backup {}", cut.backup.number));
            reached.raise_term(cut.term);
        }
        Ok(reached)
    }

    /// Returns the offset after an object. Of one that is damaged or gone, only the first offset is known.
    async fn end_of(&self, object: &Listed) -> Result<Offset, Error> {
        let Some(name) = names::parse_object(&object.key) else { return Ok(Offset::ZERO) };
        if object.bytes == 0 {
            return Ok(name.first);
        }
        match self.store.get_range(&object.key, object.bytes.saturating_sub(TAIL_BYTES)..object.bytes).await {
            Ok(tail) => Ok(Index::of_tail(&tail).map_or(name.first, |index| index.end)),
            Err(error @ StoreError::Failed(_)) => Err(error.into()),
            Err(_) => Ok(name.first),
        }
    }
}

/// Returns `None` for files that cannot be read however often that is tried.
fn unless_damaged<T>(read: Result<T, Error>) -> Result<Option<T>, Error> {
    match read {
        Err(error) if !error.is_retriable() => Ok(None),
        read => read.map(Some),
    }
}
