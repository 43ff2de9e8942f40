//! Starts and stops the key indexes of a broker, connects them to their peers, and causes their faults.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_archive::cache::Cache;
use flowstone_archive::env::timeout;
use flowstone_keys::{Budget, Index, Parts, Remote, Replica, Stop, Topic};
use flowstone_protocol::lost::LostRanges;
use flowstone_protocol::{BrokerId, Error, ErrorCode, Offset, RaftIndex, ReplicaId, TopicPartition};
use flowstone_replication::{ReadAnswer, ReadRequest, ReplicaHandle, ReplicaStatus};
use flowstone_storage::{Disk, Erasures};
use futures::FutureExt;
use futures::future::BoxFuture;

use crate::World;
use crate::broker::process::Process;
use crate::counts::Counts;
use crate::errors::nobody_there;
use crate::machine::SimMachine;
use crate::names::{Kind, broker_id, broker_index};
use crate::network::Node;
use crate::plan::{Fault, Plan};

/// Time after which a broker notices that a link has lost a call or its answer.
const LINK_TIMEOUT: Duration = Duration::from_secs(2);

/// The indexes of one broker process.
#[derive(Clone)]
pub(crate) struct Indexes {
    budget: Arc<Budget>,
    open: Rc<RefCell<BTreeMap<TopicPartition, OpenIndex>>>,
}

struct OpenIndex {
    index: Index,
    replica: ReplicaId,
    is_stopping: bool,
    /// Set when its task has ended. Only then may another index use the folder.
    has_ended: Rc<Cell<bool>>,
}

impl OpenIndex {
    fn stop(&mut self, how: Stop) {
        if !std::mem::replace(&mut self.is_stopping, true) {
            self.index.stop(how);
        }
    }

    fn count(&self, counts: &mut Counts) {
        let status = self.index.status();
        counts.index_rebuilds += status.rebuilds;
        counts.index_copies += status.copies;
    }
}

impl Indexes {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            budget: Budget::new(plan.index.as_ref().map_or(0, |plan| plan.memory_bytes), 1 << 20),
            open: Rc::default(),
        }
    }

    pub(crate) fn get(&self, tp: TopicPartition) -> Result<Index, Error> {
        let index = self.open.borrow().get(&tp).filter(|it| !it.is_stopping).map(|it| it.index.clone());
        index.ok_or_else(|| Error::new(ErrorCode::IndexNotReady, "the replica has no index yet"))
    }

    /// Has each index write its table and end, because the broker stops.
    pub(crate) fn save(&self) {
        self.open.borrow_mut().values_mut().for_each(|it| it.stop(Stop::Save));
    }

    pub(crate) fn count(&self, counts: &mut Counts) {
        self.open.borrow().values().for_each(|it| it.count(counts));
    }
}

/// A replica whose shard is sometimes so busy that compaction comes between a search and the read of its record.
#[derive(Debug)]
struct BusyReplica {
    handle: ReplicaHandle<SimMachine>,
    process: Arc<Process>,
    slow_reads_permille: u64,
}

impl Replica for BusyReplica {
    fn status(&self) -> ReplicaStatus {
        self.handle.status()
    }

    fn progressed(&self, seen: ReplicaStatus) -> BoxFuture<'static, ()> {
        self.handle.progressed(seen).boxed()
    }

    fn read(&self, request: ReadRequest) -> BoxFuture<'static, Result<ReadAnswer, Error>> {
        if !self.process.random.lock().permille(self.slow_reads_permille) {
            return Replica::read(&self.handle, request);
        }
        // Followers of the log have a fault of their own.
        let is_lookup = request.max_bytes <= 1;
        let (handle, wait) = (self.handle.clone(), self.process.idle(0, if is_lookup { 1_200 } else { 100 }));
        wait.then(move |()| Replica::read(&handle, request)).boxed()
    }

    fn read_index(&self) -> BoxFuture<'static, Result<Offset, Error>> {
        Replica::read_index(&self.handle)
    }

    fn skipped_to(&self) -> BoxFuture<'static, Result<Offset, Error>> {
        self.handle.skipped_to()
    }

    fn found_corrupt(&self, offset: Offset) {
        self.handle.found_corrupt(offset);
    }

    fn erasures(&self) -> Erasures {
        self.handle.erasures()
    }

    fn erases_after(&self, seen: RaftIndex) -> BoxFuture<'static, ()> {
        self.handle.erases_after(seen).boxed()
    }

    fn is_unchanged(&self, key: &[u8], from: Offset) -> BoxFuture<'static, Result<bool, Error>> {
        self.handle.is_unchanged(key, from).boxed()
    }
}

/// The archive and the other replicas of a partition, as one index sees them.
#[derive(Debug)]
struct Peers {
    tp: TopicPartition,
    process: Arc<Process>,
    cache: Option<Arc<Cache>>,
}

impl Remote for Peers {
    fn complete(&self, answer: &mut ReadAnswer, bytes_max: usize) -> Result<Option<BoxFuture<'static, ()>>, Error> {
        let cache = self.cache.as_ref().expect("only a run with an archive offloads records");
        Ok(cache.complete(answer, bytes_max)?.map(FutureExt::boxed))
    }

    fn lost(&self) -> LostRanges {
        self.process.view.published().with(|table| table.lost(self.tp))
    }

    fn peers(&self) -> Vec<BrokerId> {
        let places = self.process.view.partition(self.tp).into_iter().flat_map(|it| [it.wanted, it.leaving].concat());
        places.map(|place| place.broker).filter(|broker| *broker != broker_id(self.process.broker)).collect()
    }

    fn call(&self, broker: BrokerId, request: Bytes) -> BoxFuture<'static, Result<Bytes, Error>> {
        let (tp, from, to) = (self.tp, self.process.broker, broker_index(broker));
        let answer = self.process.ask(move |world, waiting| {
            let Some(at) = world.way(Node::Broker(from), to) else { return };
            let after = at - world.now;
            if world.hosting(to).is_none() {
                return waiting.answer(world, after, Err(nobody_there()));
            }
            world.later(after, move |world| {
                world.on_host(to, async move |host| {
                    let result = async { host.indexes.get(tp)?.serve(request).await }.await;
                    host.process.tell(move |world| {
                        if let Some(after) = world.way(Node::Broker(to), from).map(|at| at - world.now) {
                            waiting.answer(world, after, result);
                        }
                    });
                });
            });
        });
        let process = Arc::clone(&self.process);
        Box::pin(async move { timeout(&*process, LINK_TIMEOUT, answer).await.unwrap_or_else(|| Err(nobody_there())) })
    }
}

impl World {
    /// Gives each open replica of an indexed topic its index, and stops the indexes of other replicas.
    pub(crate) fn reconcile_indexes(&mut self, broker: usize) {
        let Some(plan) = self.plan.index.as_ref().filter(|plan| self.now >= plan.begins_at) else { return };
        let it = &mut self.brokers[broker];
        let Some(running) = it.running.as_deref_mut() else { return };
        let Some(hosting) = &mut running.host else { return };
        let host = &hosting.host;
        let mut open = host.indexes.open.borrow_mut();
        for (tp, it) in open.iter_mut() {
            if running.replicas.get(tp).is_none_or(|local| local.replica != it.replica || local.is_closing) {
                it.stop(Stop::Leave);
            }
        }
        open.extract_if(.., |_, it| it.has_ended.get()).for_each(|(_, it)| it.count(&mut self.counts));
        for (&tp, local) in &running.replicas {
            let is_indexed = matches!(Kind::of(tp.topic), Kind::Indexed | Kind::IndexedMirror);
            let is_due = is_indexed && !local.is_closing && !open.contains_key(&tp);
            let Some(handle) = local.handle.clone().filter(|_| is_due) else { continue };
            let index = Index::new(Parts {
                partition: tp.partition,
                topic: Topic {
                    partitions: 1,
                    partitioner: Default::default(),
                    is_compacted: plan.tombstones_kept().is_some(),
                },
                settings: plan.settings,
                replica_dir: running.data_dir.replica_dir(tp).into(),
                disk: it.disk.shared(),
                env: host.process.clone(),
                budget: Arc::clone(&host.indexes.budget),
                replica: Arc::new(BusyReplica {
                    handle,
                    process: Arc::clone(&host.process),
                    slow_reads_permille: plan.slow_reads_permille,
                }),
                remote: Arc::new(Peers { tp, process: Arc::clone(&host.process), cache: host.cache.clone() }),
            });
            let has_ended = Rc::new(Cell::new(false));
            let ended = Rc::clone(&has_ended);
            hosting.followers.spawn(index.run().map(move |()| ended.set(true)));
            open.insert(tp, OpenIndex { index, replica: local.replica, is_stopping: false, has_ended });
        }
    }

    /// Causes one of [`Fault::OF_INDEX`], often on the leader instead of `broker`.
    pub(crate) fn inject_into_index(&mut self, fault: Fault, broker: usize) {
        let tp = Kind::Indexed.first();
        let broker = self.leader_of(self.group_of(tp)).filter(|_| self.random.one_in(2)).unwrap_or(broker);
        match fault {
            Fault::RotRun => self.rot_runs(broker),
            Fault::StarveIndex => {
                let (polls, time) = (self.random.below(20), self.random.millis(200, 3_000));
                self.starve_indexes(broker, Some(polls));
                self.later(time, move |world| world.starve_indexes(broker, None));
            }
            Fault::RemoveIndex => {
                let Some(hosting) = self.hosting(broker) else { return };
                if let Some(it) = hosting.host.indexes.open.borrow_mut().get_mut(&tp) {
                    it.stop(Stop::Remove);
                }
                self.after(broker);
            }
            _ => unreachable!("{fault:?} is no fault of an index"),
        }
    }

    /// Stops a broker's indexes from following their logs after `polls` more polls, or lets them go on.
    pub fn starve_indexes(&mut self, broker: usize, polls: Option<u64>) {
        if let Some(hosting) = self.hosting(broker) {
            hosting.followers.polls_left = polls;
            self.after(broker);
        }
    }

    /// Returns the runs on a broker's disk, with their contents.
    pub fn runs(&self, broker: usize) -> Vec<(PathBuf, Vec<u8>)> {
        let it = &self.brokers[broker];
        let runs = it.files().into_iter().filter(|file| file.extension().is_some_and(|extension| extension == "keys"));
        runs.filter_map(|run| it.disk.bytes(&run).map(|bytes| (run, bytes))).collect()
    }

    /// Puts these runs in the place of a broker's own.
    pub fn replace_runs(&mut self, broker: usize, runs: Vec<(PathBuf, Vec<u8>)>) {
        let disk = &self.brokers[broker].disk;
        self.runs(broker).iter().for_each(|(run, _)| drop(disk.remove_file(run)));
        runs.into_iter().for_each(|(run, bytes)| disk.set_bytes(&run, bytes));
    }

    /// Damages half of a broker's runs. No replica loses data by that, so it is always allowed.
    fn rot_runs(&mut self, broker: usize) {
        for (run, bytes) in self.runs(broker) {
            let disk = &self.brokers[broker].disk;
            match self.random.below(12) {
                0 => drop(disk.remove_file(&run)),
                1..6 if !bytes.is_empty() => {
                    disk.flip_bit(&run, self.random.below(bytes.len() as u64), self.random.below(8) as u8)
                }
                _ => continue,
            }
            self.counts.index_runs_damaged += 1;
            self.note("rot", &[broker as u64], || run.display().to_string());
        }
    }
}
