//! Objects that vanish or are damaged, and manifests that vanish. The operator puts back those that are still lost when the faults end.
//!
//! Once a check has found a loss, two invariants hold:
//! - No backup that needs the object is called complete, by any controller.
//! - No replica deletes the object's records from its disk, once its broker has learned of the loss.
//!
//! A backup without its manifest stays in the list, is not complete there, and keeps its other files until it expires.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_archive::backup::{self, Cluster, verify_backup};
use flowstone_archive::names;
use flowstone_coordination::metadata::archive::BackupId;
use flowstone_coordination::metadata::losses::Losses;
use flowstone_protocol::{Error, Offset};
use flowstone_replication::Role;

use super::needed::at_once;
use super::scenario::Begun;
use super::services::Services;
use crate::World;
use crate::invariants::Sight;

/// Time in which a broker's shards take note of the losses that they are told.
const TELLING: Duration = Duration::from_millis(1);

#[derive(Debug, Default)]
pub(super) struct Lost {
    /// The objects that are lost now, each with the number of its loss and its right content.
    pub(super) objects: BTreeMap<String, (u64, Bytes)>,
    /// The losses that each running broker has passed on to its replicas, and when.
    pub(super) told: BTreeMap<usize, (Duration, Arc<Losses>)>,
    /// The first local offset of each replica, by its life.
    local_starts: BTreeMap<u64, Offset>,
}

/// One loss of an object. It ends when the object is put or deleted.
#[derive(Clone, Debug)]
pub struct Loss {
    /// The key of the object.
    pub key: String,
    number: u64,
}

impl World {
    /// Removes or damages a random object. Half of the losses are left to readers and sweeps to find.
    pub(super) fn lose_any_object(&mut self) {
        if self.random.one_in(5) {
            return self.lose_any_manifest();
        }
        let listed = self.archive.store.files.below(&names::objects(self.plan.cluster()));
        let Some(key) = self.random.pick(&listed).map(|file| file.key.clone()) else { return };
        let vanishes = self.random.one_in(2);
        let Some(loss) = self.lose(key, vanishes) else { return };
        if self.random.one_in(2) {
            drop(self.find_loss(&loss));
        }
    }

    /// Removes the manifest of a kept backup. Without a copy, the newest one would look like a failed attempt.
    fn lose_any_manifest(&mut self) {
        let (files, cluster) = (self.archive.store.files.clone(), self.plan.cluster());
        let mut kept = at_once(backup::list(&files, cluster)).unwrap_or_default();
        let copies = self.archive.store.ever.below(&format!("{}copies/", names::backups(cluster)));
        kept.retain(|it| copies.iter().any(|copy| copy.key.ends_with(&format!("-{:016x}", it.id.random))));
        let Some(id) = self.random.pick(&kept).map(|it| it.id) else { return };
        let offered = self.archive.offered.iter().find(|it| it.manifest.summary.id == id);
        let Some(loss) = offered.map(|it| it.manifest.key()).and_then(|key| self.lose(key, true)) else { return };
        let listed = at_once(backup::list(&files, cluster)).unwrap_or_default();
        if !listed.iter().any(|it| it.id == id && it.lacks_manifest()) {
            self.fail(&format!("known loss: backup {} has lost its manifest, and the list does not say so", id.number));
        }
        if self.random.one_in(2) {
            drop(self.find_loss(&loss));
        }
    }

    /// Removes the newest object in the catalog of a partition.
    pub fn lose_newest_object(&mut self, group: usize) -> Loss {
        let (_, catalog) = &self.archive.needed.catalogs[&self.groups[group].tp];
        let key = names::object(&catalog.objects().last().expect("an object").name);
        self.lose(key, true).expect("it exists")
    }

    fn lose(&mut self, key: String, vanishes: bool) -> Option<Loss> {
        let file =
            self.archive.store.files.read(&key).ok().filter(|_| !self.archive.lost.objects.contains_key(&key))?;
        let damaged = (!vanishes).then(|| {
            let (mut bytes, at) = (file.to_vec(), self.random.index(file.len()));
            if self.random.one_in(2) {
                bytes.truncate(at)
            } else {
                bytes[at] ^= 1
            }
            Bytes::from(bytes)
        });
        self.note("lose", &[u64::from(vanishes)], || key.clone());
        self.archive.store.files.set(&key, damaged);
        self.counts.objects_lost += 1;
        self.archive.lost.objects.insert(key.clone(), (self.counts.objects_lost, file));
        Some(Loss { key, number: self.counts.objects_lost })
    }

    /// Returns whether the object has been lost without interruption.
    pub fn lasts(&self, loss: &Loss) -> bool {
        self.archive.lost.objects.get(&loss.key).is_some_and(|(number, _)| *number == loss.number)
    }

    pub(super) fn put_lost_objects_back(&mut self) {
        for (key, (_, file)) in std::mem::take(&mut self.archive.lost.objects) {
            self.archive.store.files.set(&key, Some(file));
        }
    }

    /// Has the controller verify the newest backup. If that makes `loss` known, asks for backups now and later.
    pub fn find_loss(&mut self, loss: &Loss) -> Option<Begun<()>> {
        let (controller, cluster, loss) = (self.leader_of(self.metadata())?, self.plan.cluster(), loss.clone());
        Some(self.begin_on(controller, async move |it| {
            let process = &*it.process;
            let known = Losses::default();
            let (verified, damaged) = verify_backup(process, process, (cluster, None), (true, &known), &|_| {}).await?;
            it.backups.check(damaged).await?;
            if verified.faults.iter().any(|fault| fault.object == loss.key) {
                process.tell(move |world| {
                    for after in [Duration::ZERO, world.random.millis(500, 3_000)] {
                        let loss = loss.clone();
                        world.later(after, move |world| world.ask_for_backup(loss));
                    }
                });
            }
            Ok(())
        }))
    }

    fn ask_for_backup(&mut self, loss: Loss) {
        if let Some(controller) = self.leader_of(self.metadata()).filter(|_| self.lasts(&loss)) {
            self.spawn(controller, async move |it| drop(back_up(&it, loss).await));
        }
    }

    fn expect_without(&mut self, complete: BackupId, loss: &Loss) {
        let loaded = self.archive.offered.iter().find(|it| it.manifest.summary.id == complete);
        let needs = loaded.is_some_and(|it| it.keys().contains(&loss.key) || it.manifest.key() == loss.key);
        if self.lasts(loss) && needs {
            self.fail(&format!("known loss: backup {} is called complete, and needs {}", complete.number, loss.key));
        }
    }

    /// Checks that a replica has kept the records that its broker knows to be at risk.
    pub(super) fn look_at_local_start(&mut self, sight: &Sight<'_>) {
        let (log, tp) = (sight.replica.log(), sight.who.tp);
        let start = log.first_local_offset();
        let before = self.archive.lost.local_starts.insert(sight.life, start).unwrap_or(start).max(log.log_start());
        if start <= before || matches!(sight.status.role, Role::Opening | Role::Pulling) {
            return;
        }
        let place = self.groups[self.group_of(tp)].places().find(|place| place.replica == sight.who.replica);
        let told = place.and_then(|place| self.archive.lost.told.get(&place.broker));
        let ranges = told.filter(|(at, _)| *at + TELLING < self.now).map(|(_, losses)| &losses.at_risk);
        let deleted =
            ranges.into_iter().flatten().find(|it| it.tp == tp && it.first < start && before < it.end).copied();
        if let Some(range) = deleted {
            self.fail(&format!("known loss: replica {} has deleted its copy of {range:?}", sight.who.replica));
        }
    }
}

/// Takes a backup, and judges all that the controller then calls complete.
async fn back_up(it: &Services, loss: Loss) -> Result<(), Error> {
    let created = it.backups.create(&|_| {}).await?;
    let complete = [Some(created).filter(|it| it.is_complete()), it.backups.status().newest_complete];
    it.process.tell(move |world| {
        world.counts.backups_after_losses += 1;
        complete.iter().flatten().for_each(|backup| world.expect_without(backup.id, &loss));
    });
    Ok(())
}

/// Passes the losses in a broker's metadata on to its replicas. Never returns.
pub(super) async fn keep_local(it: Services) {
    let (table, broker, mut told) = (it.process.table(), it.process.broker, Arc::<Losses>::default());
    let mut changes = table.changes();
    loop {
        let losses = table.with(|table| Arc::clone(table.archive().losses()));
        if losses != told {
            told = Arc::clone(&losses);
            it.process.tell(move |world| {
                let Some(running) = &world.brokers[broker].running else { return };
                running.shards.shards().keep_local(losses.kept_local());
                world.archive.lost.told.insert(broker, (world.now, losses));
                world.later(Duration::ZERO, move |world| world.after(broker));
            });
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}
