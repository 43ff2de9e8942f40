//! What operators do with the archive while faults happen, and the faults of the store.

use std::time::Duration;

use flowstone_archive::Env;
use flowstone_archive::backup::{self, HoldFile};
use flowstone_archive::restore::hold_and_check;
use flowstone_coordination::access::Authority;
use flowstone_coordination::config::archive::{ENABLE, LOCAL_BYTES, LOCAL_MS};
use flowstone_coordination::metadata::commands::{
    AlterClusterConfig, AlterTopic, ArchiveCommand, LostMajority, MetadataCommand,
};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{ClusterId, Error, LeaderEpoch, RaftIndex, ReplicaId, Term, TopicPartition, pb};
use flowstone_replication::Health;

use super::needed::keys_of;
use super::plan::LOCAL_LIMITS;
use super::services::Services;
use crate::World;
use crate::coordination::{Command, METADATA, MetadataView};
use crate::names::Kind;
use crate::plan::Fault;

pub(super) fn owned(settings: &[(&str, &str)]) -> Vec<(String, String)> {
    settings.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// Returns the command that sets the shortest intervals, and keeps backups for the time `kept`.
pub(super) fn cluster_settings(kept: Duration) -> MetadataCommand {
    let kept = format!("{}ms", kept.as_millis());
    let set = owned(&[("backup.interval", "1s"), ("archive.sweep_interval", "1s"), ("backup.retention", &kept)]);
    let (unset, authority) = (Vec::new(), Authority::Admin);
    MetadataCommand::AlterClusterConfig(AlterClusterConfig { set, unset, authority, validate_only: false })
}

impl World {
    /// Takes note of the newest committed metadata.
    pub(crate) fn on_archive_metadata(&mut self, view: &MetadataView) {
        let table = view.published().with(MetadataTable::clone);
        self.archive.needed.catalogs.retain(|tp, _| table.partition(*tp).is_some());
        if self.plan.is_restored() && table.topic_count() > 0 && table.archive().restore().is_none() {
            self.fail("restore: clients can use a topic before the restore has begun, and find no offsets");
        }
        self.archive.table = Some(table);
    }

    fn is_enabled(&self) -> bool {
        self.archive.table.as_ref().is_some_and(|table| table.archive().id().is_some())
    }

    fn command_controller(&mut self, command: MetadataCommand) {
        if let Some(controller) = self.leader_of(self.metadata()) {
            self.command(controller, Command::metadata(command));
            self.after(controller);
        }
    }

    /// Enables the archive when its time has come, and lets the further writers write.
    pub(crate) fn operate_archive(&mut self) {
        let Some(plan) = self.plan.archive.as_ref().filter(|plan| !plan.is_restored) else { return };
        if !self.is_enabled() && self.now >= plan.enabled_at && self.registered == self.brokers.len() {
            self.command_controller(cluster_settings(plan.backups_kept));
            self.command_controller(MetadataCommand::Archive(ArchiveCommand::Enable { id: 1, validate_only: false }));
        }
        self.write_more();
    }

    /// Causes one of [`Fault::OF_ARCHIVE`]. `broker` was chosen at random.
    pub(crate) fn inject_into_archive(&mut self, fault: Fault, broker: usize) {
        let controller = self.leader_of(self.metadata());
        match fault {
            Fault::StoreDown | Fault::StoreSlow => {
                let (until, store) = (self.now + self.random.millis(200, 3_000), &mut self.archive.store);
                let times = if fault == Fault::StoreDown { &mut store.down_until } else { &mut store.slow_until };
                if self.random.one_in(3) { times.fill(until) } else { times[broker] = until }
            }
            Fault::DeposeController => match (controller, self.random.below(3)) {
                (Some(controller), 0) => self.cut_off(&[controller]),
                (Some(controller), 1) => {
                    let time = self.random.millis(1_000, 5_000);
                    self.pause(controller, time);
                }
                _ => drop(self.transfer(self.metadata())),
            },
            Fault::StarveTasks => {
                let (polls, time) = (self.random.below(40), self.random.millis(200, 3_000));
                self.starve_tasks(broker, Some(polls));
                self.later(time, move |world| world.starve_tasks(broker, None));
            }
            Fault::Drill => {
                let cluster = self.plan.cluster();
                self.spawn(broker, async move |it| drop(drill(&it, cluster).await));
            }
            Fault::RestoreTopic => {
                let (Some(controller), Some(plan)) = (controller, &self.plan.archive) else { return };
                let (topic, new_name) = (plan.copied.topic().to_owned(), Kind::Copy.topic().to_owned());
                let request = pb::RestoreTopicRequest { topic, new_name, ..Default::default() };
                self.spawn(controller, async move |it| drop(it.restorer.topic(&request, &|_| {}).await));
            }
            Fault::DeleteTopic => {
                // Until its creation is known, the operator would create it again under the same id.
                if self.group_with(Kind::Temporary).is_some_and(|group| self.groups[group].version > 0) {
                    self.command_controller(MetadataCommand::DeleteTopicById(self.plan.topic_id(Kind::Temporary)));
                }
            }
            Fault::LoseObject => self.lose_any_object(),
            Fault::AlterTopic => self.alter_topic(),
            _ => unreachable!("{fault:?} is no fault of the archive"),
        }
    }

    /// Changes a topic's local limit, or whether it is archived. The controller refuses some of these changes.
    fn alter_topic(&mut self) {
        let kind = [Kind::Records, Kind::Keyed, Kind::Temporary][self.random.index(3)];
        let set = match self.random.below(4) {
            0 => owned(&[(ENABLE, "false")]),
            1 => owned(&[(ENABLE, "true")]),
            _ => owned(LOCAL_LIMITS[self.random.index(LOCAL_LIMITS.len())]),
        };
        self.alter(kind, set);
    }

    /// Gives a topic the settings `set`. Without any, removes its local limit.
    pub(super) fn alter(&mut self, kind: Kind, set: Vec<(String, String)>) {
        let unset = if set.is_empty() { vec![LOCAL_BYTES.to_owned(), LOCAL_MS.to_owned()] } else { Vec::new() };
        let name = kind.topic().to_owned();
        let alter = AlterTopic { name, set, unset, partitions: 0, seed: 0, validate_only: false };
        self.command_controller(MetadataCommand::AlterTopic(alter));
    }

    /// Recovers a partition that has lost its majority, on the controller `broker`: from the newest backup if the
    /// replica `survivor` has less, and otherwise with the command `from_survivor`.
    pub(crate) fn recover_with_archive(
        &mut self,
        broker: usize,
        (tp, survivor): (TopicPartition, ReplicaId),
        known_lost: Vec<ReplicaId>,
        from_survivor: Command,
    ) {
        let Some(survivor) = self.last_entry(tp, survivor) else { return };
        let terms = self.brokers.iter().filter_map(|it| LeaderEpoch::from_term(it.handle(tp)?.status().term));
        let epoch = terms.max().unwrap_or(LeaderEpoch::NONE);
        // A survivor is seldom behind the backup, so the operator often names none.
        let survivor = self.random.one_in(2).then_some(survivor);
        let lost = LostMajority { tp, survivor, known_lost, epoch, known_end: 0.into(), validate_only: false };
        self.spawn(broker, async move |it| match it.restorer.partition(lost).await {
            Ok(None) => drop(it.process.submit(METADATA, from_survivor).await),
            Ok(Some(done)) => it.process.tell(move |world| world.note("from backup", &[], || done.detail)),
            Err(_) => {}
        });
    }

    /// Returns the term and index of a replica's last entry, as its broker reports them.
    fn last_entry(&self, tp: TopicPartition, replica: ReplicaId) -> Option<(Term, RaftIndex)> {
        let place = self.groups[self.group_of(tp)].places().find(|place| place.replica == replica)?;
        let broker = &self.brokers[place.broker];
        if let Health::Lost { last_term, last_index, .. } = broker.handle(tp)?.status().health {
            return Some((last_term, last_index));
        }
        let log = broker.running.as_ref()?.shards.replicas().find(|it| it.config().replica == replica)?.log();
        Some((log.term_at(log.last_index())?, log.last_index()))
    }
}

/// Holds the oldest backup for a while, as the restore of another cluster does.
pub(super) async fn drill(it: &Services, cluster: ClusterId) -> Result<(), Error> {
    let process = &*it.process;
    let oldest = backup::list(process, cluster).await?.pop().map(|oldest| oldest.id.number);
    let loaded = backup::load(process, backup::manifest(process, cluster, oldest).await?).await?;
    let hold = HoldFile::new(&loaded, process.random() as u64, ClusterId::new(u128::MAX), None, process.now());
    process.idle(0, 1_000).await;
    hold_and_check(process, process, (&loaded, None), &hold, &|_| {}).await?;
    let (id, keys) = (hold.id, keys_of(&loaded));
    process.tell(move |world| {
        world.counts.drills += 1;
        world.expect_files(&keys, || "a hold".to_owned());
        // Once the faults have ended, the operator may release every hold.
        if !world.is_healing {
            world.archive.needed.holds.insert(id, keys);
        }
    });
    process.idle(1_000, 5_000).await;
    process.tell(move |world| drop(world.archive.needed.holds.remove(&id)));
    backup::delete_hold(process, id).await
}
