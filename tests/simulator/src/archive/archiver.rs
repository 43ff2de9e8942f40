//! Starts the archive's procedures on a simulated broker, and connects them to its replicas and reads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flowstone_archive::backup::{Backups, Cluster};
use flowstone_archive::cache::Cache;
use flowstone_archive::env::timeout;
use flowstone_archive::restore::{Cuts, Restorer};
use flowstone_archive::{Env, Store, Uploads};
use flowstone_coordination::metadata::wanted_replica::RestoredVoter;
use flowstone_protocol::{PartitionId, ReplicaId, TopicPartition};
use flowstone_replication::{ReadAnswer, Start};

use super::losses::keep_local;
use super::services::Services;
use crate::World;
use crate::broker::local::Local;
use crate::broker::outbox::{Answer, Out};
use crate::broker::process::Process;
use crate::clients::PATIENCE;
use crate::tasks::Tasks;

/// Interval at which the controller continues a restore.
const UPKEEP_EVERY: Duration = Duration::from_millis(500);

/// The archive's part of a broker process.
pub(crate) struct Archiver {
    pub(super) tasks: Tasks,
    services: Services,
    /// The first states of restored replicas; `None` while the backup is being read.
    starts: BTreeMap<ReplicaId, Option<Start>>,
}

impl Archiver {
    fn new(process: Process) -> Option<Self> {
        let (plan, cluster, process) = (process.plan.archive.clone()?, process.plan.cluster(), Arc::new(process));
        let (store, env) = (|| -> Arc<dyn Store> { process.clone() }, || -> Arc<dyn Env> { process.clone() });
        let uploads = Arc::new(Uploads::new(cluster, store(), env(), plan.uploads));
        let services = Services {
            backups: Arc::new(Backups::new(store(), env(), process.clone(), Arc::clone(&uploads), plan.timing)),
            restorer: Arc::new(Restorer::new(store(), env(), process.clone())),
            cache: Arc::new(Cache::new(store(), env(), plan.cache).reporting_to(uploads.noticed())),
            cuts: Arc::new(Cuts::new(store(), env())),
            process,
        };
        let mut it = Self { tasks: Tasks::default(), services, starts: BTreeMap::new() };
        it.spawn(async move |Services { process, .. }| {
            uploads.run(|| process.replicas.lock().values().filter_map(|local| local.handle.clone()).collect()).await;
        });
        it.spawn(async |it| it.backups.run().await);
        it.spawn(async |it| it.cache.run().await);
        it.spawn(keep_local);
        it.spawn(async |it| {
            loop {
                it.process.sleep(UPKEEP_EVERY).await;
                if it.process.is_controller() {
                    drop(it.restorer.upkeep(it.backups.status().newest_whole).await);
                }
            }
        });
        if let Some(gap) = plan.extra_sweeps_within {
            it.spawn(async move |it| {
                while it.process.ask(|world, waiting| waiting.answer_now(!world.is_healing)).await {
                    it.process.idle(1, gap.as_millis() as u64).await;
                    drop(it.backups.sweep().await);
                }
            });
        }
        Some(it)
    }

    fn spawn(&mut self, task: impl AsyncFnOnce(Services) + 'static) {
        self.tasks.spawn(task(self.services.clone()));
    }

    /// Polls the tasks until all of them wait. Returns whether it has polled one.
    pub(crate) fn run_tasks(&mut self) -> bool {
        self.tasks.run()
    }

    pub(crate) fn cache(&self) -> Arc<Cache> {
        Arc::clone(&self.services.cache)
    }

    /// Tells the tasks which replicas the broker has.
    pub(crate) fn set_replicas(&self, replicas: &BTreeMap<TopicPartition, Local>) {
        self.services.process.replicas.lock().clone_from(replicas);
    }

    /// Returns how a restored replica without files starts. Returns `None` while its backup is being read; the broker
    /// then looks at its metadata again.
    pub(crate) fn start_of(
        &mut self,
        partition: PartitionId,
        replica: ReplicaId,
        voter: Arc<RestoredVoter>,
    ) -> Option<Start> {
        if let Some(start) = self.starts.get(&replica) {
            return start.clone();
        }
        self.starts.insert(replica, None);
        self.spawn(async move |it| {
            let (broker, start) = (it.process.broker, it.cuts.start(partition, &voter).await);
            // A failure is cached for a while, so that without a pause no simulated time would pass.
            if start.is_err() {
                it.process.sleep(UPKEEP_EVERY).await;
            }
            it.process.tell(move |world| {
                let Some(archiver) = world.archiver(broker) else { return };
                match start {
                    Ok(start) => archiver.starts.insert(replica, Some(start)),
                    Err(_) => archiver.starts.remove(&replica),
                };
                world.tell(broker);
            });
        });
        None
    }
}

impl World {
    /// Starts the archive's tasks on a broker, once it has a view of the metadata.
    pub(crate) fn start_archiver(&mut self, broker: usize) {
        if self.plan.archive.is_none() || self.archiver(broker).is_some() {
            return;
        }
        let (Some(process), Some(running)) = (Process::of(self, broker, 21), &mut self.brokers[broker].running) else {
            return;
        };
        // All simulated brokers have the same store, so none needs to compare its id.
        running.shards.shards().allow_offloading(Duration::from_secs(3_600));
        running.archiver = Archiver::new(process);
        self.archive.lost.told.remove(&broker);
    }

    pub(super) fn archiver(&mut self, broker: usize) -> Option<&mut Archiver> {
        self.brokers[broker].running.as_mut()?.archiver.as_mut()
    }

    /// Runs `task` on a broker, until the broker's process ends. Does nothing if the broker is down.
    pub(super) fn spawn(&mut self, broker: usize, task: impl AsyncFnOnce(Services) + 'static) {
        if let Some(archiver) = self.archiver(broker) {
            archiver.spawn(task);
            self.later(Duration::ZERO, move |world| world.after(broker));
        }
    }

    /// Answers a client's read below the local start, once the records are loaded.
    pub(crate) fn read_archived(&mut self, broker: usize, operation: u64, answer: ReadAnswer) {
        self.counts.archived_reads += 1;
        self.spawn(broker, async move |it| {
            if let Some(read) = timeout(&*it.process, PATIENCE, it.complete(answer)).await {
                it.process.outbox.put(Out::Answered { operation, answer: Answer::Read(read) });
            }
        });
    }
}
