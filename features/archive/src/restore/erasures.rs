//! Adds to a backup's cuts the erasures that came after it. The restored partitions then hide those records from their
//! first read on, and replace the objects that have them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flowstone_coordination::metadata::table::Topic;
use flowstone_inventory::some_of;
use flowstone_protocol::{ClusterId, Error, ErrorCode, Offset, Timestamp, TopicId, TopicPartition};
use flowstone_storage::{Checkpoint, ErasedKey, ErasureChange};

use super::salvage::Salvage;
use super::{Restorer, own_cluster};
use crate::backup::{self, Loaded, SavedCut};
use crate::erasures::files::{File, Folder, keep_latest};
use crate::erasures::ledger::read_erasures;
use crate::erasures::{for_copy, history};

/// Number of times that the files are read, while leaders replace them.
const ATTEMPTS: usize = 5;
/// Age, at the time of a later erasure, before which no list forgets an erasure.
const REMEMBERED_FOR: Duration = Duration::from_secs(24 * 60 * 60);

/// The erasures that a backup lacks.
#[derive(Default)]
struct Later {
    keys: BTreeMap<TopicPartition, Vec<ErasedKey>>,
    /// The errors of the files that are damaged.
    damage: Vec<Error>,
}

impl Restorer {
    /// Applies the later erasures of `topic`, or of all topics, to `source`. Writes nothing.
    pub(super) async fn apply_erasures(
        &self,
        source: &mut Salvage,
        topic: Option<TopicId>,
        skip_lost: bool,
    ) -> Result<(), Error> {
        let table = self.controller.table();
        let trusted = [source.loaded.manifest.summary.id.cluster, own_cluster(&table)?];
        let (trusted, others): (Vec<_>, Vec<_>) =
            backup::clusters(&*self.store).await?.into_iter().partition(|cluster| trusted.contains(cluster));
        let mut later = Later::default();
        for cluster in trusted {
            self.read_later(cluster, (&source.loaded, topic), &mut later).await?;
        }
        for Error { code, message, .. } in later.damage {
            if !skip_lost {
                let text = format!("{message}, so erased records could come back; `--skip-lost` accepts that");
                return Err(Error::new(code, text));
            }
            source.omissions.warnings.push(format!("{message}; keys that were erased after the backup may be back"));
        }
        if let Some(names) = names(&source.loaded, later.keys.keys()) {
            source.omissions.warnings.push(format!(
                "keys that were erased after the backup stay erased in {names}; `--without-erasures` restores them"
            ));
            add_to_cuts(source, later.keys, self.env.random() as u64);
        }
        let from = source.loaded.manifest.summary.id.cluster;
        let is_deleted = table.cluster_id() == Some(from) && topic.is_some_and(|id| table.topic(id).is_none());
        let deleted = topic.and_then(|id| table.deleted_topics().get(id));
        let has_missed = match (deleted, topic) {
            (Some(deleted), _) => deleted.missed_erasure_at.is_some(),
            // The mark of a missed erasure has gone with the purge.
            (None, Some(id)) if is_deleted && !skip_lost => self.has_erased_since(&source.loaded, id).await?,
            (None, _) => false,
        };
        // An erasure in a topic that was restored from the deleted one is in the archive's list of that one too.
        let old = deleted.map(|deleted| &deleted.topic).or_else(|| source.loaded.table.topic(topic?));
        let was_restored = old.is_some_and(|old| {
            let is_restored = |living: &Topic| living.origins.iter().any(|origin| origin.topic == old.id);
            match table.topic_named(&old.name) {
                Some(namesake) => is_restored(namesake),
                None => table.topics().any(|living| is_restored(living)),
            }
        });
        if has_missed && !was_restored && !skip_lost {
            let missed = match deleted {
                Some(_) => "keys were erased under this topic's name after its deletion",
                None => "this cluster has erased keys since the backup, and no erasure reaches a purged topic",
            };
            let text = format!(
                "{missed}, so erased records could come back; `--skip-lost` accepts that, and you must then erase these \
                 keys again"
            );
            return Err(Error::new(ErrorCode::InvalidRequest, text));
        }
        if has_missed || (is_deleted && !Folder::Erasures(from).list(&*self.store, None).await?.is_empty()) {
            let text = "this cluster has erased keys, and erasures do not reach a deleted topic; repeat in the restored \
                        topic those that came after its deletion";
            source.omissions.warnings.push(text.to_owned());
        }
        // Another restored cluster may be a drill, so its erasures are not applied. Its files need not be readable.
        for cluster in others {
            let mut later = Later::default();
            drop(self.read_later(cluster, (&source.loaded, topic), &mut later).await);
            let Some(names) = names(&source.loaded, later.keys.keys()) else { continue };
            let restored = format!("cluster {cluster} has restored {names} too, and the keys that it has erased since");
            if !skip_lost {
                let text = format!(
                    "{restored} would come back; restore from that cluster, or if it was a drill, add `--skip-lost`"
                );
                return Err(Error::new(ErrorCode::InvalidRequest, text));
            }
            source.omissions.warnings.push(format!("{restored} are back; unless it was a drill, erase them again"));
        }
        Ok(())
    }

    /// Returns whether the cluster of the backup `loaded` has erased a key since, in another topic than `topic`.
    async fn has_erased_since(&self, loaded: &Loaded, topic: TopicId) -> Result<bool, Error> {
        let summary = &loaded.manifest.summary;
        let files = Folder::Erasures(summary.id.cluster).list(&*self.store, None).await?;
        for file in files.iter().filter(|file| file.tp.topic != topic) {
            let is_later = match read_erasures(&*self.store, &*self.env, &file.key).await {
                // The file is damaged, or was just joined with a newer one.
                Err(error) if error.code == ErrorCode::CorruptLog => true,
                keys => keys?.iter().any(|erased| erased.finding.at.is_some_and(|at| at >= summary.at)),
            };
            if is_later {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Lists the files of `cluster` about partitions whose records are restored.
    async fn list_erasures(
        &self,
        cluster: ClusterId,
        (loaded, topic): (&Loaded, Option<TopicId>),
    ) -> Result<Vec<File>, Error> {
        let mut files = Folder::Erasures(cluster).list(&*self.store, topic).await?;
        files.retain(|file| loaded.cuts.get(&file.tp).is_some_and(|cut| !cut.objects().is_empty()));
        Ok(files)
    }

    /// A leader writes a joined file, and then deletes its parts. A listing may miss both, so the reading ends only
    /// when a further listing has all the files of the one before.
    async fn read_later(
        &self,
        cluster: ClusterId,
        backup: (&Loaded, Option<TopicId>),
        later: &mut Later,
    ) -> Result<(), Error> {
        let (mut read, mut before) = (BTreeMap::<String, Option<Error>>::new(), None::<BTreeSet<String>>);
        for _ in 0..ATTEMPTS {
            let files = self.list_erasures(cluster, backup).await?;
            for file in &files {
                let cut = backup.0.cuts[&file.tp].checkpoint.as_deref();
                let Some(cut) = cut.filter(|_| !read.contains_key(&file.key)) else { continue };
                let damage = match read_erasures(&*self.store, &*self.env, &file.key).await {
                    Err(error) if error.code == ErrorCode::CorruptLog => Some(error),
                    keys => {
                        let mut keys = keys?;
                        keys.retain(|erased| !is_overtaken(erased, backup.0, file.tp.topic));
                        for erased in lacking(cut, file.step.history, keys) {
                            later.keys.entry(file.tp).or_default().push(for_copy(erased, self.env.now()));
                        }
                        None
                    }
                };
                read.insert(file.key.clone(), damage);
            }
            let listed: BTreeSet<String> = files.into_iter().map(|file| file.key).collect();
            if before.is_some_and(|before| before.is_subset(&listed)) {
                later.damage.extend(listed.iter().filter_map(|key| read.remove(key)?));
                return Ok(());
            }
            before = Some(listed);
        }
        Err(Error::new(ErrorCode::StorageFailed, "the archive's files of erasures keep changing; try again"))
    }
}

/// `random` becomes part of the names of the files with the changed cuts.
fn add_to_cuts(source: &mut Salvage, keys: BTreeMap<TopicPartition, Vec<ErasedKey>>, random: u64) {
    for (tp, mut keys) in keys {
        let saved = source.loaded.cuts[&tp].clone();
        let Some(mut cut) = saved.checkpoint.as_deref().cloned() else { continue };
        keep_latest(&mut keys);
        cut.erasures.apply(ErasureChange::BeginAll { now: Timestamp::NONE, keys }, cut.applied, cut.log_start);
        source.set_cut(tp, SavedCut { checkpoint: Some(Arc::new(cut)), ..saved }, random);
    }
    source.list_new_files();
}

/// Returns the warnings for a restore that leaves the later erasures out.
pub(super) fn left_out(loaded: &Loaded, topic: Option<TopicId>) -> impl Iterator<Item = String> + use<> {
    let erased = loaded.cuts.iter().filter(|(tp, cut)| {
        topic.is_none_or(|id| id == tp.topic) && cut.checkpoint.as_ref().is_some_and(|it| !it.erasures.is_empty())
    });
    let earlier = names(loaded, erased.map(|(tp, _)| tp)).map(|names| {
        format!(
            "keys that were erased before backup {} stay erased in {names}; to get one of those back, choose a backup \
             from before its erasure with `--at TIME`",
            loaded.manifest.summary.id.number
        )
    });
    let later = "all keys that were erased after the backup are back; erase again those that must stay erased";
    [later.to_owned()].into_iter().chain(earlier)
}

fn names<'a>(loaded: &Loaded, partitions: impl Iterator<Item = &'a TopicPartition>) -> Option<String> {
    some_of(partitions.filter_map(|tp| Some(&loaded.table.topic(tp.topic)?.name)).collect::<BTreeSet<_>>())
}

/// Returns whether `erased` is from a time in which `topic` was deleted, and the backup from after its return.
///
/// A restored topic erases all offsets of its deleted origin. An administrator can still bring that origin back, with
/// `--without-erasures`. The key may then get new records, which the erasure must not take.
fn is_overtaken(erased: &ErasedKey, loaded: &Loaded, topic: TopicId) -> bool {
    erased.end == Offset::new(i64::MAX)
        && loaded.table.topic(topic).is_some_and(|topic| !topic.former_names.is_empty())
        && erased.finding.at.is_some_and(|at| at < loaded.manifest.summary.at)
}

/// Returns what `cut` lacks of `keys`, which were erased in the history `of`.
fn lacking(cut: &Checkpoint, of: u64, keys: Vec<ErasedKey>) -> impl Iterator<Item = ErasedKey> {
    // Offsets behind the cut, and behind a later recovery, are used again for other records.
    let recovery = cut.epochs.iter().find(|start| start.epoch.term().is_some_and(|term| history(term) > of));
    let end = recovery.map_or(cut.end_offset_at_applied, |start| start.offset);
    let start = cut.catalog.start().unwrap_or(Offset::ZERO);
    // The cut has had such erasures. They would only fill its list again.
    let forgotten_to =
        cut.erasures.all().iter().filter_map(|it| it.finding.at).max().map(|at| at.before(REMEMBERED_FOR));
    let needed = keys.into_iter().filter(move |it| !it.finding.is_nothing() || it.finding.at >= forgotten_to);
    let shortened = needed.map(move |erased| erased.up_to(end));
    shortened.filter(move |erased| erased.end > cut.erasures.end_of(erased.key).max(start))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use flowstone_protocol::{LeaderEpoch, RaftIndex, Term};
    use flowstone_replication::RECOVERED_TERMS;
    use flowstone_storage::{EpochStart, Finding, KeyHash};

    use super::*;

    #[test]
    fn erasure_ends_at_the_cut_and_at_a_later_recovery() {
        let epochs = [(1, 0), (2, 40), (RECOVERED_TERMS + 2, 80)].map(|(term, offset)| EpochStart {
            epoch: LeaderEpoch::from_term(Term::new(term)).unwrap(),
            index: RaftIndex::default(),
            offset: Offset::new(offset),
        });
        let (epochs, end_offset_at_applied) = (epochs.into_iter().collect(), Offset::new(120));
        let cut = Checkpoint { epochs, end_offset_at_applied, ..Checkpoint::creation(Bytes::new()) };
        for (history, end, expected) in [(0, 60, 60), (0, 100, 80), (1, 100, 100), (1, 150, 120), (2, 150, 120)] {
            let (key, finding) = (KeyHash::of(b"ada"), Finding::default());
            let keys = vec![ErasedKey { key, end: Offset::new(end), tombstone_until: None, finding }];
            assert_eq!(Vec::from_iter(lacking(&cut, history, keys).map(|it| it.end.get())), [expected]);
        }
    }
}
