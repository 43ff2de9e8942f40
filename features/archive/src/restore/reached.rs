//! Finds out from the archive how far a partition had come, so that its empty log does not use those offsets again.

use flowstone_coordination::metadata::emptied::Reached;
use flowstone_protocol::{ClusterId, Error, Offset, TopicPartition};
use futures::future::join_all;

use super::{Restorer, own_cluster};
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

    async fn reached_in_backup(&self, me: ClusterId, tp: TopicPartition) -> Result<Reached, Error> {
        let mut reached = Reached::default();
        if backup::list(&*self.store, me).await?.is_empty() {
            return Ok(reached);
        }
        let manifest = backup::manifest(&*self.store, me, None).await?;
        let (loaded, unread) = backup::reading::load_readable(&*self.store, manifest).await?;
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
