//! Invariant: every file exists that a partition's catalog, a kept backup or a confirmed hold names, unless a fault
//! has removed it.
//!
//! A file is looked for when something begins to name it, and each deletion is compared with all that is named.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_archive::backup::{self, Loaded};
use flowstone_archive::names;
use flowstone_coordination::metadata::archive::{BackupId, HoldId};
use flowstone_protocol::{Term, TopicPartition};
use flowstone_replication::Role;
use flowstone_storage::Catalog;
use futures::FutureExt;

use super::Archive;
use crate::World;
use crate::invariants::Sight;

#[derive(Default)]
pub(super) struct Needed {
    /// The catalog of each partition's newest leader, and that leader's term. A replica that lags may name objects that
    /// are deleted.
    pub(super) catalogs: BTreeMap<TopicPartition, (Term, Catalog)>,
    /// The keys of all files of each backup that is offered for a restore.
    backups: BTreeMap<BackupId, BTreeSet<String>>,
    /// The same for each hold on which a drill relies.
    pub(super) holds: BTreeMap<HoldId, BTreeSet<String>>,
}

/// Returns the keys of all files that a restore of the backup reads, except its manifest.
pub(super) fn keys_of(loaded: &Loaded) -> BTreeSet<String> {
    loaded.keys().into_iter().chain(loaded.manifest.files()).collect()
}

/// Returns the result of `work` on a store that answers at once.
pub(super) fn at_once<T>(work: impl Future<Output = T>) -> T {
    work.now_or_never().expect("the work waits only for the store")
}

impl World {
    /// Checks the catalog of a replica whose state has changed.
    pub(crate) fn look_at_catalog(&mut self, sight: &Sight<'_>) {
        self.look_at_local_start(sight);
        let log = sight.replica.log();
        let (tp, term, catalog) = (sight.who.tp, sight.status.term, log.catalog());
        let known = self.archive.needed.catalogs.get(&tp);
        let is_news = known.is_none_or(|known| term > known.0 || (term == known.0 && *catalog != known.1));
        if sight.status.role != Role::Leader || !is_news || self.groups[self.group_of(tp)].is_absent() {
            return;
        }
        let before = self.archive.needed.catalogs.insert(tp, (term, catalog.clone())).unwrap_or_default().1;
        let new = catalog.objects().iter().filter(|object| before.object_at(object.name.first) != Some(object));
        let new: Vec<String> = new.map(|object| names::object(&object.name)).collect();
        self.counts.objects_cataloged += new.len() as u64;
        self.counts.objects_compacted += u64::from(catalog.clean_to() > before.clean_to());
        self.note("catalog", &[catalog.objects().len() as u64], || {
            let objects: Vec<_> = catalog.objects().iter().map(|object| object.name.first.get()).collect();
            format!("{tp} in term {term}: {objects:?} to {:?}, {:?}", catalog.end(), catalog.cleaning())
        });
        self.expect_files(&new, || format!("the catalog of {tp}"));
    }

    pub(super) fn expect_files<'a>(&mut self, keys: impl IntoIterator<Item = &'a String>, of: impl Fn() -> String) {
        let Archive { store, lost, .. } = &self.archive;
        if let Some(key) =
            keys.into_iter().find(|key| store.files.read(key).is_err() && !lost.objects.contains_key(*key))
        {
            self.fail(&format!("needed files exist: {} names {key}, which is missing", of()));
        }
    }

    pub(super) fn on_put(&mut self, key: &str) {
        if key.ends_with("/manifest") {
            self.look_at_backups();
        }
    }

    pub(super) fn on_deleted(&mut self, key: &str) {
        if key.ends_with("/manifest") {
            return self.look_at_backups();
        }
        let (needed, name) = (&self.archive.needed, names::parse_object(key));
        let has = |catalog: &Catalog| {
            name.is_some_and(|name| catalog.object_at(name.first).is_some_and(|it| it.name == name))
        };
        let catalogs =
            needed.catalogs.iter().filter(|(_, it)| has(&it.1)).map(|(tp, _)| format!("the catalog of {tp}"));
        let backups = needed.backups.iter().filter(|it| it.1.contains(key)).map(|it| format!("backup {}", it.0.number));
        let holds = needed.holds.values().filter(|keys| keys.contains(key)).map(|_| "a hold".to_owned());
        if let Some(user) = catalogs.chain(backups).chain(holds).next() {
            self.fail(&format!("needed files exist: {key} is deleted, and {user} names it"));
        }
        self.counts.objects_swept += u64::from(name.is_some());
    }

    /// Fails the run if a new, complete backup has less of a partition than the backup that was offered before it.
    fn check_progress(&mut self, new: &Loaded) {
        let Some(before) = self.archive.offered.last().filter(|_| new.manifest.summary.is_complete()) else { return };
        let end = |it: &Loaded, tp| it.cuts.get(&tp).filter(|cut| cut.checkpoint.is_some()).map(|cut| cut.end);
        let mut kept = self.groups.iter().filter(|group| !group.was_recovered).map(|group| group.tp);
        if let Some(tp) = kept.find(|tp| end(new, *tp).is_some_and(|end_now| Some(end_now) < end(before, *tp)))
            && new.manifest.summary.id > before.manifest.summary.id
        {
            self.fail(&format!("recovery point: it goes back in {tp} with backup {}", new.manifest.summary.id.number));
        }
    }

    /// Finds out which backups an operator is offered now, and loads the new ones.
    fn look_at_backups(&mut self) {
        let (files, cluster) = (self.archive.store.files.clone(), self.plan.cluster());
        let listed = at_once(backup::list(&files, cluster)).unwrap_or_default();
        let kept = &mut self.archive.needed.backups;
        if kept.keys().next_back() > listed.first().map(|newest| &newest.id) {
            return self.fail("needed files exist: the newest backup is gone");
        }
        kept.retain(|id, _| listed.iter().any(|summary| summary.id == *id));
        for summary in listed {
            let number = summary.id.number;
            if self.archive.needed.backups.contains_key(&summary.id) {
                continue;
            }
            let load = async { backup::load(&files, backup::manifest(&files, cluster, Some(number)).await?).await };
            let loaded = match at_once(load) {
                Ok(loaded) => loaded,
                Err(error) => return self.fail(&format!("needed files exist: backup {number} does not load: {error}")),
            };
            self.note("backup", &[number], || {
                let ends: Vec<_> = loaded.cuts.iter().map(|(tp, cut)| (tp.topic, cut.backup.number, cut.end)).collect();
                format!("{number} at {} {:?}: {ends:?}", summary.at.get(), summary.partial)
            });
            self.counts.backups_complete += u64::from(summary.is_complete());
            self.counts.backups_partial += u64::from(!summary.is_complete());
            self.check_progress(&loaded);
            let keys = keys_of(&loaded);
            self.expect_files(&keys, || format!("backup {number}"));
            self.archive.needed.backups.insert(summary.id, keys);
            self.archive.offered.push(loaded);
        }
    }
}
