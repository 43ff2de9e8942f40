//! [`Salvage`]: a backup as it is restored, with replacements for what the archive has lost of it.
//!
//! - A partition of a lost broker's file comes from the newest earlier backup that has it.
//! - A lost object is replaced by its intact batches, by earlier backups' objects with the same records, and by empty
//!   batches for the offsets that remain.
//!
//! The changed cuts go into new brokers' files, in folders that have no manifest. Only the restore's hold names those
//! files and the new objects. So the backup stays as it is, and replicas and sweeps treat them like all that is held.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::archive::BackupId;
use flowstone_protocol::{BrokerId, Error, ErrorCode, Offset, TopicId, TopicPartition};
use flowstone_storage::{ArchivedObject, CatalogChange, Checkpoint, ObjectName};

use super::mend::{self, Remains};
use super::step;
use super::survey::{Survey, read_remains};
use crate::backup::hold::{Gone, Omissions};
use crate::backup::reading::{read_manifest, read_part};
use crate::backup::{self, BrokerFile, Loaded, Manifest, Part, Report, SavedCut, keys};
use crate::object::Written;
use crate::{Env, Store, names};

/// What a restore takes from a backup.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scope {
    /// `None` for all topics.
    pub(super) topic: Option<TopicId>,
    pub(super) groups: bool,
}

pub(super) struct Salvage {
    /// Its manifest has no part that cannot be read.
    pub(super) loaded: Loaded,
    pub(super) omissions: Omissions,
    /// The parts whose files are missing or damaged.
    pub(super) unread: Vec<(Part, Error)>,
    /// The earlier backups from which something is taken.
    lenders: BTreeMap<BackupId, Manifest>,
    /// The new brokers' files, by their folders.
    files: BTreeMap<BackupId, BrokerFile>,
    copies: Vec<Copies>,
    /// The objects of empty batches, by their names.
    fillers: Vec<(ObjectName, Written)>,
}

/// The new objects with the intact batches of a damaged one. The batches are read again when these are written.
struct Copies {
    tp: TopicPartition,
    cut: Arc<Checkpoint>,
    from: ArchivedObject,
    entries: Vec<ArchivedObject>,
}

/// A partition that lacks objects.
struct Holed {
    cut: Arc<Checkpoint>,
    /// The objects that it has so far, sorted.
    objects: Vec<ArchivedObject>,
    /// The objects that were looked at.
    seen: BTreeSet<ObjectName>,
}

impl Holed {
    fn holes(&self) -> Vec<Range<Offset>> {
        let catalog = &self.cut.catalog;
        catalog.start().zip(catalog.end()).map_or_else(Vec::new, |(start, end)| mend::holes(start..end, &self.objects))
    }

    /// Returns the objects of the partition's `earlier` state that fit into a hole, and have the lost records.
    fn spares(&self, earlier: &Checkpoint) -> Vec<ArchivedObject> {
        let holes = self.holes();
        let is_spare = |object: &&ArchivedObject| {
            // After a forced recovery, the same offsets have other records, and another epoch.
            let epoch = |cut: &Checkpoint| mend::epoch_at(&cut.epochs, object.end.plus(-1));
            !self.seen.contains(&object.name)
                && holes.iter().any(|hole| hole.start <= object.first() && object.end <= hole.end)
                && epoch(earlier).is_some_and(|found| Some(found) == epoch(&self.cut))
                // Below this offset, an older object may have aborted records that the partition has forgotten.
                && object.first() >= self.cut.catalog.cleanness().clean_to
        };
        earlier.catalog.objects().iter().filter(is_spare).copied().collect()
    }
}

/// Returns `None` for a file that is missing or damaged.
fn if_intact<T>(read: Result<T, Error>) -> Result<Option<T>, Error> {
    match read {
        Err(error) if error.code == ErrorCode::CorruptLog => Ok(None),
        read => read.map(Some),
    }
}

impl Salvage {
    /// Begins with a backup of which the parts `unread` could not be loaded.
    pub(super) fn new((mut loaded, unread): (Loaded, Vec<(Part, Error)>)) -> Self {
        loaded.manifest.parts.retain(|part| unread.iter().all(|(lost, _)| lost != part));
        let (omissions, lenders, files, copies, fillers) = Default::default();
        Self { loaded, omissions, unread, lenders, files, copies, fillers }
    }

    /// Returns whether a restore of `scope` takes the partition `tp`.
    pub(super) fn needs(&self, scope: Scope, tp: TopicPartition) -> bool {
        match self.loaded.table.topic_named(InternalTopic::Groups.name()) {
            Some(groups) if groups.id == tp.topic => scope.groups,
            _ => scope.topic.is_none_or(|topic| topic == tp.topic),
        }
    }

    /// Replaces all that is lost of `scope`, in memory. `random` becomes part of the new files' names.
    pub(super) async fn mend(
        &mut self,
        survey: &mut Survey<'_>,
        scope: Scope,
        random: u64,
        progress: &Report,
    ) -> Result<(), Error> {
        self.replace_unread(survey.store, scope, random, progress).await?;
        let mut holed = self.find_holes(survey, scope, progress).await?;
        self.borrow_objects(survey, &mut holed, progress).await?;
        for (tp, holed) in holed {
            self.fill(survey.env, tp, holed, random)?;
        }
        self.omissions.offsets.sort_by_key(|gone| (gone.tp, gone.first));
        self.list_new_files();
        Ok(())
    }

    /// Makes the manifest take each changed partition from its new file.
    pub(super) fn list_new_files(&mut self) {
        self.files.retain(|_, file| *file != BrokerFile::default());
        let parts = &mut self.loaded.manifest.parts;
        for (backup, file) in &self.files {
            let sizes = file.cuts.iter().map(|(tp, cut)| (*tp, cut.objects().iter().map(|it| it.bytes).sum::<u64>()));
            let coordinators = file.groups.keys().chain(file.schemas.keys());
            let partitions: BTreeMap<_, _> = sizes.chain(coordinators.map(|tp| (*tp, 0))).collect();
            parts.iter_mut().for_each(|part| part.partitions.retain(|tp, _| !partitions.contains_key(tp)));
            parts.push(Part { backup: *backup, broker: BrokerId::default(), partitions });
        }
        parts.retain(|part| !part.partitions.is_empty());
    }

    /// Writes the new objects and files. The hold must exist already, or a sweep could delete them.
    pub(super) async fn write(&self, store: &dyn Store, env: &dyn Env, progress: &Report) -> Result<(), Error> {
        for manifest in self.lenders.values() {
            backup::check_kept(store, manifest).await?;
        }
        for (done, Copies { tp, cut, from, entries }) in self.copies.iter().enumerate() {
            progress(step("copying the intact records of damaged objects", done, self.copies.len()));
            let runs = match read_remains(store, env, *from, (*tp, cut)).await? {
                Remains::Runs(runs) if are_described(&runs, entries) => runs,
                _ => {
                    let text = format!("the archive's object {} has changed; try again", names::object(&from.name));
                    return Err(Error::new(ErrorCode::StorageFailed, text));
                }
            };
            for (entry, run) in entries.iter().zip(&runs) {
                put(store, &entry.name, run).await?;
            }
        }
        for (done, (name, filler)) in self.fillers.iter().enumerate() {
            progress(step("replacing lost objects", done, self.fillers.len()));
            put(store, name, filler).await?;
        }
        for (backup, file) in &self.files {
            store.put(&keys::broker(*backup, BrokerId::default()), vec![file.encode()]).await?;
        }
        Ok(())
    }

    /// Returns the new broker's file for what comes from `backup`. Its folder keeps that backup's number.
    fn file(&mut self, backup: BackupId, random: u64) -> (BackupId, &mut BrokerFile) {
        let id = BackupId { random, ..backup };
        (id, self.files.entry(id).or_default())
    }

    /// Changes a cut. It counts once [`Self::list_new_files`] was called.
    pub(super) fn set_cut(&mut self, tp: TopicPartition, mut cut: SavedCut, random: u64) {
        if let Some(changed_before) = self.files.get_mut(&cut.backup) {
            changed_before.cuts.remove(&tp);
        }
        let (backup, file) = self.file(cut.backup, random);
        cut.backup = backup;
        file.cuts.insert(tp, cut.clone());
        self.loaded.cuts.insert(tp, cut);
    }

    /// Notes that a partition has lost all from `first` on, unless no backup has its records anyway.
    fn lose_rest(&mut self, tp: TopicPartition, first: Offset) {
        let table = &self.loaded.table;
        if table.topic(tp.topic).is_some_and(|topic| !topic.internal && table.is_archived(topic)) {
            self.omissions.offsets.push(Gone { tp, first, end: None });
        }
    }

    /// Reads what the earlier backup `id` has of the `wanted` partitions. Returns `None` if its manifest is gone.
    async fn read_earlier(
        store: &dyn Store,
        id: BackupId,
        wanted: &BTreeSet<TopicPartition>,
    ) -> Result<Option<(Manifest, BrokerFile)>, Error> {
        let Some(manifest) = if_intact(read_manifest(store, id).await)? else { return Ok(None) };
        let mut found = BrokerFile::default();
        for part in &manifest.parts {
            let is_wanted = part.partitions.keys().any(|tp| wanted.contains(tp));
            if is_wanted && let Some(file) = if_intact(read_part(store, part).await)? {
                found.cuts.extend(file.cuts.into_iter().filter(|(tp, _)| wanted.contains(tp)));
                found.schemas.extend(file.schemas.into_iter().filter(|(tp, _)| wanted.contains(tp)));
                found.groups.extend(file.groups.into_iter().filter(|(tp, _)| wanted.contains(tp)));
            }
        }
        Ok(Some((Manifest { earlier: Vec::new(), ..manifest }, found)))
    }

    fn earlier(&self) -> Vec<BackupId> {
        self.loaded.manifest.earlier.iter().map(|summary| summary.id).collect()
    }

    async fn replace_unread(
        &mut self,
        store: &dyn Store,
        scope: Scope,
        random: u64,
        progress: &Report,
    ) -> Result<(), Error> {
        let mut lacking = BTreeSet::new();
        for (part, error) in std::mem::take(&mut self.unread) {
            lacking.extend(part.partitions.into_keys().filter(|tp| self.needs(scope, *tp)));
            self.omissions.warnings.push(error.message);
        }
        let (earlier, mut groups_from) = (self.earlier(), None);
        for (done, id) in earlier.iter().enumerate() {
            if lacking.is_empty() {
                break;
            }
            progress(step("looking for lost partitions in earlier backups", done, earlier.len()));
            let Some((manifest, found)) = Self::read_earlier(store, *id, &lacking).await? else { continue };
            if !found.cuts.is_empty() {
                self.lenders.insert(*id, manifest);
            }
            for (tp, cut) in found.cuts {
                lacking.remove(&tp);
                self.lose_rest(tp, cut.end);
                self.set_cut(tp, cut, random);
            }
            for (tp, schemas) in found.schemas {
                lacking.remove(&tp);
                self.omissions.warnings.push(format!(
                    "the schemas are those of backup {}; records with later ones cannot be decoded",
                    id.number
                ));
                self.loaded.schemas = Some(schemas.clone());
                self.file(*id, random).1.schemas.insert(tp, schemas);
            }
            for (tp, groups) in found.groups {
                lacking.remove(&tp);
                groups_from = Some(id.number);
                self.loaded.groups.extend(groups.iter().cloned());
                self.file(*id, random).1.groups.insert(tp, groups);
            }
        }
        self.loaded.groups.sort_by(|a, b| a.group.cmp(&b.group));
        self.omissions.warnings.extend(groups_from.map(|number| {
            format!("groups may get offsets as old as backup {number}, and then read some records again")
        }));
        let table = &self.loaded.table;
        let lacks = |kind| table.internal_topic(kind).is_some_and(|it| lacking.iter().any(|tp| tp.topic == it.id));
        if lacks(InternalTopic::Schemas) {
            let text = "no backup has the schemas, which were in a lost file; records that name them cannot be decoded";
            self.omissions.warnings.push(text.to_owned());
        }
        if lacks(InternalTopic::Groups) {
            let text =
                "no backup has the offsets of the groups in a lost file; give them some with `flowstone group seek`";
            self.omissions.warnings.push(text.to_owned());
        }
        lacking.into_iter().for_each(|tp| self.lose_rest(tp, Offset::ZERO));
        Ok(())
    }

    /// Adds what is left of `object` to `holed`. Returns whether the object is whole.
    async fn take(
        &mut self,
        survey: &mut Survey<'_>,
        (tp, holed): (TopicPartition, &mut Holed),
        object: ArchivedObject,
    ) -> Result<bool, Error> {
        holed.seen.insert(object.name);
        let Remains::Runs(runs) = survey.remains(object, (tp, &holed.cut)).await? else {
            holed.objects.push(object);
            return Ok(true);
        };
        let cluster = self.loaded.manifest.summary.id.cluster;
        let entries: Vec<_> =
            runs.iter().map(|run| run.entry(cluster, survey.env.random(), object.uploaded_at)).collect();
        if !entries.is_empty() {
            holed.objects.extend(&entries);
            self.copies.push(Copies { tp, cut: Arc::clone(&holed.cut), from: object, entries });
        }
        Ok(false)
    }

    async fn find_holes(
        &mut self,
        survey: &mut Survey<'_>,
        scope: Scope,
        progress: &Report,
    ) -> Result<BTreeMap<TopicPartition, Holed>, Error> {
        let cuts: Vec<(TopicPartition, Arc<Checkpoint>)> = (self.loaded.cuts.iter())
            .filter_map(|(tp, cut)| Some((*tp, cut.checkpoint.clone().filter(|_| self.needs(scope, *tp))?)))
            .collect();
        let total: usize = cuts.iter().map(|(_, cut)| cut.catalog.objects().len()).sum();
        let (mut all, mut done) = (BTreeMap::new(), 0);
        for (tp, cut) in cuts {
            let mut holed = Holed { cut: Arc::clone(&cut), objects: Vec::new(), seen: BTreeSet::new() };
            let mut is_whole = true;
            for object in cut.catalog.objects() {
                progress(step("checking objects", done, total));
                is_whole &= self.take(survey, (tp, &mut holed), *object).await?;
                done += 1;
            }
            if !is_whole {
                all.insert(tp, holed);
            }
        }
        Ok(all)
    }

    /// Fills holes with objects of earlier backups. Those have tail objects where a later backup has one large object.
    async fn borrow_objects(
        &mut self,
        survey: &mut Survey<'_>,
        all: &mut BTreeMap<TopicPartition, Holed>,
        progress: &Report,
    ) -> Result<(), Error> {
        let earlier = self.earlier();
        for (done, id) in earlier.iter().enumerate() {
            let wanted: BTreeSet<_> = all.iter().filter(|(_, it)| !it.holes().is_empty()).map(|(tp, _)| *tp).collect();
            if wanted.is_empty() {
                break;
            }
            progress(step("looking for lost records in earlier backups", done, earlier.len()));
            let Some((manifest, found)) = Self::read_earlier(survey.store, *id, &wanted).await? else { continue };
            let mut has_lent = false;
            for (tp, cut) in found.cuts {
                let (Some(holed), Some(cut)) = (all.get_mut(&tp), cut.checkpoint) else { continue };
                let before = holed.objects.len();
                for object in holed.spares(&cut) {
                    self.take(survey, (tp, &mut *holed), object).await?;
                }
                has_lent |= holed.objects.len() > before;
                holed.objects.sort_by_key(ArchivedObject::first);
            }
            if has_lent {
                self.lenders.insert(*id, manifest);
            }
        }
        Ok(())
    }

    /// Gives up the offsets that are still missing, and changes the partition's cut.
    fn fill(&mut self, env: &dyn Env, tp: TopicPartition, holed: Holed, random: u64) -> Result<(), Error> {
        let (holes, cluster) = (holed.holes(), self.loaded.manifest.summary.id.cluster);
        let (mut cut, mut objects) = (Checkpoint::clone(&holed.cut), holed.objects);
        for hole in holes {
            let Some(filler) = mend::filler(hole.clone(), (tp, &cut.epochs)) else { continue };
            let entry = filler.entry(cluster, env.random(), env.now());
            objects.push(entry);
            self.fillers.push((entry.name, filler));
            if hole.end > cut.log_start {
                self.omissions.offsets.push(Gone { tp, first: hole.start.max(cut.log_start), end: Some(hole.end) });
            }
        }
        objects.sort_by_key(ArchivedObject::first);
        let change = CatalogChange::ReplaceAll { objects, cleaning: cut.catalog.cleaning() };
        cut.catalog.trim(cut.log_start);
        let is_mended = cut.catalog.is_empty() || cut.catalog.apply(&change, cut.log_start);
        let saved = self.loaded.cuts.get(&tp).filter(|_| is_mended).cloned().ok_or_else(|| {
            Error::new(ErrorCode::Internal, format!("the new objects of {tp} do not fit its catalog; report this bug"))
        })?;
        self.set_cut(tp, SavedCut { checkpoint: Some(Arc::new(cut)), ..saved }, random);
        Ok(())
    }
}

/// Returns whether `entries` are those of `runs`.
fn are_described(runs: &[Written], entries: &[ArchivedObject]) -> bool {
    let fits =
        |(run, it): (&Written, &ArchivedObject)| run.entry(it.name.cluster, it.name.random, it.uploaded_at) == *it;
    runs.len() == entries.len() && runs.iter().zip(entries).all(fits)
}

async fn put(store: &dyn Store, name: &ObjectName, written: &Written) -> Result<(), Error> {
    let mut parts = written.parts.clone();
    parts.retain(|part| !part.is_empty());
    parts.push(written.encoded_index.clone());
    Ok(store.put(&names::object(name), parts).await?)
}
