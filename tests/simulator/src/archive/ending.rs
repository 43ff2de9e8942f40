//! The end of a run with an archive: a backup is restored into another cluster, and then everything is deleted.
//!
//! - After a disaster, the new cluster gets the store as it was during the faults. It is read, and adopts the old one.
//! - In a drill, the old cluster deletes its topics and sweeps before the new one is read. Only the hold protects that.

use std::collections::BTreeSet;
use std::time::Duration;

use flowstone_archive::backup::{self, Cluster, Loaded};
use flowstone_archive::names;
use flowstone_checker::TransactionWrites;
use flowstone_coordination::metadata::commands::MetadataCommand;
use flowstone_protocol::{ClusterId, Error, ErrorCode, TopicPartition, pb};

use super::contents::Records;
use super::judge::Restored;
use super::needed::at_once;
use super::operator::cluster_settings;
use super::services::Services;
use super::store::Files;
use crate::World;
use crate::clients::members::GROUP;
use crate::names::Kind;
use crate::time::moment_of_wall;
use crate::world::queue::Event;

/// Time in which each step of the ending must succeed.
const STEP_MAX: Duration = Duration::from_secs(60);
/// Time from the newest backup to the start of the new cluster. The old one then no longer counts as running.
const RESTORED_AFTER: Duration = Duration::from_secs(5);

fn not_yet(what: String) -> Error {
    Error::new(ErrorCode::TimedOut, what)
}

impl World {
    /// Called when the faults end.
    pub(crate) fn heal_archive(&mut self) {
        self.archive.needed.holds.clear();
        self.put_lost_objects_back();
        if self.plan.archive.as_ref().is_some_and(|plan| plan.is_disaster) && !self.archive.offered.is_empty() {
            self.archive.at_disaster = Some(self.archive.store.files.snapshot());
        }
    }

    /// Judges all backups, restores one, and deletes everything. The clients must have finished. Returns `None` once
    /// the run has failed.
    pub(crate) fn finish_archive(&mut self) -> Option<()> {
        self.operations.clear();
        self.turns.fill(None);
        self.back_up()?;
        let transactions = self.history.transaction_writes();
        self.judge_backups(&transactions);
        self.judge_copy()?;

        let disaster = self.archive.at_disaster.take();
        let (is_drill, files) = (disaster.is_none(), disaster.unwrap_or_else(|| self.archive.store.files.clone()));
        let mut new = Self::new(self.plan.of_restored());
        let restored = self.restore_into(&mut new, files, is_drill, &transactions);
        self.end_restored(new);
        restored
    }

    /// Takes over the counts, the trace and the failure of the restored cluster.
    pub(crate) fn end_restored(&mut self, mut new: Self) {
        (0..new.brokers.len()).for_each(|broker| new.count(broker));
        self.counts.add(&new.counts);
        self.note("restored", &[new.trace.hash()], || "the new cluster has ended");
        if let Some(what) = new.broken() {
            self.fail(&format!("in the restored cluster, {what}"));
        }
    }

    /// Restores a random backup into the cluster `new`, and returns it. First, a copy of the store loses the objects that
    /// `lose` chooses.
    pub(crate) fn restore_without(
        &mut self,
        new: &mut Self,
        lose: impl FnOnce(&mut Self, &Loaded) -> Vec<String>,
    ) -> Option<Loaded> {
        let files = self.archive.store.files.snapshot();
        let loaded = self.hand_over_backup(new, files.clone())?;
        let lost = lose(self, &loaded);
        lost.iter().for_each(|key| files.set(key, None));
        new.restore(self.plan.cluster(), loaded.manifest.summary.id.number, !lost.is_empty())?;
        Some(loaded)
    }

    /// Gives the cluster `new` the store `files` and a later time. Returns a random backup in that store.
    fn hand_over_backup(&mut self, new: &mut Self, files: Files) -> Option<Loaded> {
        let old = self.plan.cluster();
        let kept = at_once(backup::list(&files, old)).ok()?;
        let number = self.random.pick(&kept)?.id.number;
        let loaded = at_once(async { backup::load(&files, backup::manifest(&files, old, Some(number)).await?).await });
        let loaded = loaded.expect("it was loaded when it was offered");
        let start = moment_of_wall(kept[0].at).max(self.now) + RESTORED_AFTER;
        new.brokers.iter().for_each(|broker| broker.clock.jump_wall(start.as_millis() as i64));
        new.archive.store.files = files;
        Some(loaded)
    }

    fn restore_into(
        &mut self,
        new: &mut Self,
        files: Files,
        is_drill: bool,
        transactions: &[TransactionWrites],
    ) -> Option<()> {
        let loaded = self.hand_over_backup(new, files)?;
        let (old, number) = (self.plan.cluster(), loaded.manifest.summary.id.number);
        new.restore(old, number, false)?;
        if is_drill {
            self.delete_everything(&[old], Some((new.plan.cluster(), loaded.keys())))?;
        }
        let restored = new.read_restored(&loaded)?;
        if let Err(what) = self.judge(&loaded, &restored, transactions) {
            self.fail(&format!("restore of backup {number}: {what}"));
            return None;
        }
        self.counts.clusters_restored += 1;
        if is_drill {
            return self.delete_everything(&[old], None);
        }
        (0..new.plan.groups).for_each(|group| new.write_anything(group));
        new.back_up()?;
        new.on_controller("adopt", async move |it| it.backups.adopt(old, false).await)?;
        for _ in 0..2 {
            new.on_controller("sweep", async |it| it.backups.sweep().await)?;
        }
        new.delete_everything(&[old, new.plan.cluster()], None)
    }

    /// Takes backups until one is complete.
    pub(crate) fn back_up(&mut self) -> Option<()> {
        self.on_controller("a complete backup", async |it| {
            let summary = it.backups.create(&|_| {}).await?;
            if summary.is_complete() { Ok(()) } else { Err(not_yet(summary.partial)) }
        })
    }

    /// Reads and judges the topic that was restored beside its original, if there is one.
    fn judge_copy(&mut self) -> Option<()> {
        for group in 0..self.metadata() {
            let tp = self.groups[group].tp;
            if Kind::of(tp.topic) == Kind::Copy && !self.groups[group].is_absent() {
                let records = self.read_partition(tp)?;
                self.counts.topics_restored += 1;
                if let Err(what) = self.judge_records(tp, &records) {
                    self.fail(&format!("restored topic: {what}"));
                }
            }
        }
        self.broken().is_none().then_some(())
    }

    /// Restores a backup of the cluster `old` into this new cluster, while faults happen.
    fn restore(&mut self, old: ClusterId, backup: u64, skip_lost: bool) -> Option<()> {
        self.run_until(STEP_MAX, |world| world.registered == world.brokers.len());
        if !self.plan.faults.is_empty() {
            let after = self.random.millis(0, 300);
            self.schedule(after, Event::Fault);
            self.later(Duration::from_secs(2), Self::heal);
        }
        let request =
            pb::RestoreClusterRequest { cluster_id: old.to_string(), backup, skip_lost, ..Default::default() };
        self.on_controller("restore", async move |it| {
            it.restorer.begin_cluster(&request, &|_| {}).await?;
            it.restorer.finish_cluster().await
        })?;
        self.heal();
        Some(())
    }

    /// Reads all that this restored cluster has of the backup `loaded`.
    pub(crate) fn read_restored(&mut self, loaded: &Loaded) -> Option<Restored> {
        let mut restored = Restored::default();
        for (&old, cut) in &loaded.cuts {
            let tp = TopicPartition::new(self.plan.topic_id(Kind::of(old.topic)), old.partition);
            let mut records = self.read_partition(tp)?;
            let start = cut.checkpoint.as_ref().map_or(cut.end, |cut| cut.log_start);
            if records.start != start || records.end < cut.end {
                let has = records.start..records.end;
                self.fail(&format!("restore: {tp} has the offsets {has:?}, and its backup {start}..{}", cut.end));
            }
            // The new leader has added abort markers.
            records.batches.retain(|batch| batch.header.base_offset < cut.end || batch.is_visible);
            records.end = cut.end;
            restored.partitions.extend(cut.checkpoint.is_some().then_some((old, records)));
            let Some(coordinator) = self.group_with(Kind::Groups).filter(|it| !self.groups[*it].is_absent()) else {
                continue;
            };
            let leader = self.on_leader(coordinator, "a group coordinator", async |it| Ok(it.process.broker))?;
            let offset = self.groups_view(leader)?.offset(GROUP, tp).0;
            if offset > Some(cut.end) {
                self.fail(&format!("offset ahead: the group is at {offset:?} in {tp}, which ends at {}", cut.end));
            }
            restored.offsets.extend(offset.map(|offset| (old, offset)));
        }
        self.broken().is_none().then_some(restored)
    }

    fn read_partition(&mut self, tp: TopicPartition) -> Option<Records> {
        self.on_leader(self.group_of(tp), "read a restored partition", async move |it| Records::of_leader(it, tp).await)
    }

    /// Deletes all topics, releases all holds, and sweeps until `clusters` have no objects. `held` is a cluster whose
    /// holds stay, and the objects that may therefore remain.
    fn delete_everything(&mut self, clusters: &[ClusterId], held: Option<(ClusterId, BTreeSet<String>)>) -> Option<()> {
        let (files, clusters) = (self.archive.store.files.clone(), clusters.to_vec());
        let (holder, held) = held.unzip();
        self.on_controller("the store becomes empty", async move |it| {
            let table = it.process.table().with(Clone::clone);
            let topics = table.topics().filter(|topic| !topic.internal);
            let deletions = topics.map(|topic| MetadataCommand::DeleteTopicById(topic.id));
            for command in deletions.chain([cluster_settings(Duration::ZERO)]) {
                it.process.command(command).await?;
            }
            for cluster in &clusters {
                for hold in backup::holds(&files, *cluster).await?.into_iter().filter_map(|(_, hold)| hold.ok()) {
                    // The cluster must drop the holds that it knows of by itself.
                    if Some(hold.holder) != holder && table.archive().holds().all(|own| own.id != hold.id) {
                        let request = pb::ReleaseHoldRequest { hold: hold.name(), force: true, ..Default::default() };
                        drop(it.backups.release(&request).await);
                    }
                }
            }
            it.backups.sweep().await?;
            let mut left = clusters.iter().flat_map(|cluster| files.below(&names::objects(*cluster)));
            let left = left.find(|file| held.as_ref().is_none_or(|held| !held.contains(&file.key)));
            left.map_or(Ok(()), |file| Err(not_yet(format!("{} is left", file.key))))
        })
    }

    fn on_controller<T: 'static>(
        &mut self,
        what: &str,
        work: impl AsyncFnOnce(Services) -> Result<T, Error> + Clone + 'static,
    ) -> Option<T> {
        self.on_leader(self.metadata(), what, work)
    }

    /// Runs `work` on the leader of a partition, again and again until it succeeds. Fails the run if it does not.
    fn on_leader<T: 'static>(
        &mut self,
        group: usize,
        what: &str,
        work: impl AsyncFnOnce(Services) -> Result<T, Error> + Clone + 'static,
    ) -> Option<T> {
        let (until, mut last) = (self.now + STEP_MAX, "no leader".to_owned());
        while self.now < until && self.broken().is_none() {
            if let Some(leader) = self.leader_of(group) {
                let begun = self.begin_on(leader, work.clone());
                last = match self.wait_for(begun) {
                    Some(Ok(result)) => return Some(result),
                    Some(Err(error)) => error.to_string(),
                    None => format!("no answer; before that: {last}"),
                };
                self.note("retry", &[], || format!("{what}: {last}"));
            }
            self.run_for(Duration::from_millis(100));
        }
        self.fail(&format!("stuck: {what}: {last}\n{}", self.describe(group)));
        None
    }
}
