//! [`Shards`]: the threads that run a broker's replicas, and the interface through which services call them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use flowstone_protocol::{BrokerId, Error, ReplicaId, TopicPartition};
use flowstone_storage::{DataDir, JournalMetrics};
use tokio::sync::{oneshot, watch};

use crate::archive::KeptLocal;
use crate::handle::ReplicaHandle;
use crate::hard_state_writer::HardStateWriter;
use crate::hard_state_writer::shared_file::SharedFile;
use crate::metrics::ShardMetrics;
use crate::opening::{mark_running, mark_stopped};
use crate::port::inbox::Refused;
use crate::port::{Message, OpenedSlot, Port};
use crate::replica::Replica;
use crate::reply::Reply;
use crate::request::{ReplicaSpec, SoftStates};
use crate::shard::config::{Clock, ShardsConfig, StartError};
use crate::shard::journal_queue::JournalQueue;
use crate::shard::state::quiescence::HeartbeatSessions;
use crate::shard::{Shard, ShardContext};
use crate::state_machine::Machine;
use crate::transport::{GroupMessage, PeerTransport, PullAnswer, PullRequest};
use crate::workers::{ThreadPools, Workers, run_or_stop};

/// All shards of a broker. Dropping this value stops them like [`Shards::shutdown`].
#[derive(Debug)]
pub struct Shards<M: Machine> {
    ports: Vec<Arc<Port<M>>>,
    // Locked only to take the handles. The first caller joins the threads.
    threads: Mutex<Vec<JoinHandle<()>>>,
    data_dir: Arc<DataDir>,
    /// Boot id of the operating system, which changes with every reboot.
    boot_id: String,
    peer_bytes_max: usize,
    /// Feature level of the cluster, which determines the storage formats that replicas may write.
    feature_level: Arc<AtomicU32>,
    /// Counter that is incremented to wake watchers when the role, term, leader or health of any replica changes.
    changes: Arc<watch::Sender<u64>>,
}

impl<M: Machine> Shards<M> {
    /// Starts the shards, which are the threads that run this broker's replicas. No replica is open yet.
    ///
    /// # Errors
    /// The files with the Raft hard states (terms and votes) cannot be read, or threads cannot be started.
    pub fn start(
        config: ShardsConfig,
        data_dir: Arc<DataDir>,
        clock: Clock,
        transport: Arc<dyn PeerTransport>,
    ) -> Result<Self, StartError> {
        let workers = ThreadPools::start(config.flush_threads, config.read_threads, config.work_threads)
            .map_err(|source| StartError::Io { action: "start the threads of a worker pool", source })?;
        let (all, shards) = Self::assemble(&config, data_dir, clock, Arc::new(workers), transport)?;
        for (number, shard) in shards.into_iter().enumerate() {
            let thread = std::thread::Builder::new()
                .name(format!("shard-{number}"))
                .spawn(move || run_or_stop(|| shard.run()))
                .map_err(|source| StartError::Io { action: "start a shard's thread", source })?;
            all.threads.lock().unwrap_or_else(PoisonError::into_inner).push(thread);
        }
        Ok(all)
    }

    /// Creates the shards (event loops that run replicas) without starting them. The caller either gives each one a
    /// thread or runs its iterations manually.
    fn assemble(
        config: &ShardsConfig,
        data_dir: Arc<DataDir>,
        clock: Clock,
        workers: Arc<dyn Workers>,
        transport: Arc<dyn PeerTransport>,
    ) -> Result<(Self, Vec<Shard<M>>), StartError> {
        let lost_memory = mark_running(data_dir.disk(), &data_dir, &config.boot_id).map_err(|source| {
            StartError::Io { action: "record in the data directory that a broker is running", source }
        })?;
        let shards = config.shards.max(1);
        let files = (0..data_dir.hard_state_files()).map(|number| SharedFile::start(&data_dir, number));
        let files = files.collect::<Result<Vec<_>, _>>()?;
        // Later starts get larger numbers, as far as the clock is right. Otherwise a new session takes a moment to
        // replace an old one.
        let start = u64::try_from(clock().get()).unwrap_or_default();
        data_dir.enable_journal(config.journal);
        let journal = JournalQueue::new(Arc::clone(data_dir.journal()), Arc::clone(&workers));
        let context = ShardContext {
            config: config.clone(),
            data_dir,
            clock,
            lost_memory,
            workers,
            transport,
            disk_reads: Arc::default(),
            feature_level: Arc::new(AtomicU32::new(config.feature_level)),
            changes: Arc::default(),
        };
        let (mut ports, mut cores) = (Vec::with_capacity(shards), Vec::with_capacity(shards));
        for number in 0..shards {
            let port = Arc::new(Port::new(config.inbox_requests_max, config.inbox_bytes_max));
            cores.push(Shard::new(
                context.clone(),
                Arc::clone(&port),
                Arc::clone(&journal),
                hard_state_writers(&files, number, shards, &port),
                HeartbeatSessions::new(number, start),
            ));
            ports.push(port);
        }
        let all = Self {
            ports,
            threads: Mutex::new(Vec::new()),
            data_dir: context.data_dir,
            boot_id: config.boot_id.clone(),
            peer_bytes_max: config.peer_bytes_max,
            feature_level: context.feature_level,
            changes: context.changes,
        };
        Ok((all, cores))
    }

    /// Returns a function that tells which shard runs a partition. It does not keep the shards alive.
    pub fn shard_of(&self) -> impl Fn(TopicPartition) -> usize + Send + Sync + use<M> {
        let shards = self.ports.len();
        move |tp| shard_of(tp, shards)
    }

    fn port(&self, tp: TopicPartition) -> &Arc<Port<M>> {
        &self.ports[shard_of(tp, self.ports.len())]
    }

    /// Opens a replica, creating it if necessary. Sends its handle to `opened` once the log has been loaded from the
    /// disk. The replica then takes part in elections automatically. To wait until it leads, use
    /// [`ReplicaHandle::ready`].
    ///
    /// The caller gets a handle even if the replica's files are temporarily or permanently unusable. The handle's
    /// status then gives the reason.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if the partition is already open; `SHUTTING_DOWN`.
    pub fn open(&self, spec: ReplicaSpec, machine: M, opened: Reply<Result<ReplicaHandle<M>, Error>>) {
        let (port, tp) = (self.port(spec.tp), spec.tp);
        // The reference is weak, because the port has this reply in its inbox. After the shard was killed, a strong
        // reference would keep both in memory forever.
        let own = Arc::downgrade(port);
        let opened = Reply::new(move |place: Result<OpenedSlot, Error>| {
            opened.send(place.map(|OpenedSlot { slot, status }| {
                let port = own.upgrade().expect("the responding shard has a port");
                ReplicaHandle { port, slot, tp, status }
            }));
        });
        if let Some(message) = port.inbox.report(Message::Open { spec: Box::new(spec), machine, opened }) {
            message.refuse(&Error::shutting_down());
        }
    }

    /// Closes the replica of `tp` and fails its waiting requests. Removes its directory if `delete_files` is set.
    /// Notifies `closed` when done, or immediately if the replica is not open.
    pub fn close(&self, tp: TopicPartition, delete_files: bool, closed: Reply<()>) {
        if let Some(message) = self.port(tp).inbox.report(Message::Close { tp, delete_files, closed }) {
            message.refuse(&Error::shutting_down());
        }
    }

    /// Removes the term and vote of a replica whose files were deleted while it was closed. Its id must never be opened
    /// again.
    pub fn forget(&self, tp: TopicPartition, replica: ReplicaId) {
        // A shard that has stopped keeps them, which does no harm.
        drop(self.port(tp).inbox.report(Message::Forget { tp, replica }));
    }

    /// Routes Raft messages received from broker `from` to the local shards. May be called from any thread. Messages
    /// beyond the memory budget are dropped, which Raft tolerates.
    pub fn deliver(&self, from: BrokerId, messages: Vec<GroupMessage>) {
        let mut by_shard: Vec<Vec<GroupMessage>> = self.ports.iter().map(|_| Vec::new()).collect();
        for message in messages {
            by_shard[shard_of(message.tp, self.ports.len())].push(message);
        }
        for (port, messages) in self.ports.iter().zip(by_shard).filter(|(_, messages)| !messages.is_empty()) {
            let bytes: usize = messages.iter().map(|message| message.message.bytes()).sum();
            // A single message above the whole budget is accepted if no other is waiting.
            let before = port.peer_bytes.fetch_add(bytes, Ordering::Relaxed);
            if before > 0 && before + bytes > self.peer_bytes_max {
                port.peer_bytes.fetch_sub(bytes, Ordering::Relaxed);
                port.counters.messages_dropped.fetch_add(messages.len() as u64, Ordering::Relaxed);
                continue;
            }
            // A shard that has stopped needs no messages.
            drop(port.inbox.report(Message::Peers { from, messages, bytes }));
        }
    }

    /// Tells all shards that recent messages to `broker` may be lost, because the send queue overflowed or the
    /// connection broke.
    pub fn unreachable(&self, broker: BrokerId) {
        for port in &self.ports {
            drop(port.inbox.report(Message::Unreachable { broker }));
        }
    }

    /// Tells all shards that the process of `broker` has exited. Followers of leaders on that broker then need not wait
    /// for the full election timeout.
    pub fn peer_gone(&self, broker: BrokerId) {
        for port in &self.ports {
            drop(port.inbox.report(Message::PeerGone { broker }));
        }
    }

    /// Serves another broker's request for a local replica's checkpoint or committed batches. The replica need not be
    /// the leader.
    pub fn serve_pull(&self, request: PullRequest, reply: Reply<Result<PullAnswer, Error>>) {
        if let Err(Refused::Full(message) | Refused::Closed(message)) =
            self.port(request.tp).inbox.request(Message::ServePull { request, reply })
        {
            message.refuse(&Error::shutting_down());
        }
    }

    /// Sets the cluster's feature level, which determines the storage formats that replicas may write.
    pub fn set_feature_level(&self, level: u32) {
        self.feature_level.store(level, Ordering::Relaxed);
    }

    /// Lets replicas delete archived segments, and leave them out of copies, for `time` from now on. The broker calls
    /// this each time it has found the archive intact. A `time` of zero withdraws the permission.
    pub fn allow_offloading(&self, time: Duration) {
        for port in &self.ports {
            drop(port.inbox.report(Message::AllowOffloading(time)));
        }
    }

    /// Makes replicas keep these records on their disks, in place of those of the previous call.
    pub fn keep_local(&self, kept: KeptLocal) {
        let kept = Arc::new(kept);
        for port in &self.ports {
            drop(port.inbox.report(Message::KeepLocal(Arc::clone(&kept))));
        }
    }

    /// Returns a receiver that is notified when the role, term, leader or health of any replica changes. Several
    /// changes may cause one notification. For a single replica use [`ReplicaHandle::changed`].
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Asks each shard for the soft states of its replicas. A shard that has stopped closes its channel.
    pub fn soft_states(&self) -> Vec<oneshot::Receiver<SoftStates>> {
        let ask = |port: &Arc<Port<M>>| {
            let (sender, answer) = oneshot::channel();
            drop(port.inbox.report(Message::SoftStates { reply: Reply::from(sender) }));
            answer
        };
        self.ports.iter().map(ask).collect()
    }

    /// Returns the counters of each shard.
    pub fn metrics(&self) -> Vec<ShardMetrics> {
        self.ports.iter().map(|port| port.counters.read(port.inbox.len(), port.budget.free())).collect()
    }

    /// Returns the duration of the last flush that an acknowledgement waited for, of each shard that had one since the
    /// previous call.
    pub fn take_flush_times(&self) -> Vec<Duration> {
        self.ports.iter().filter_map(|port| port.counters.take_flush_time()).collect()
    }

    /// Returns the metrics of the journal, which all shards share.
    pub fn journal_metrics(&self) -> JournalMetrics {
        self.data_dir.journal().metrics()
    }

    /// Stops the shards: refuses new requests, completes accepted ones, writes checkpoints, closes the logs cleanly and
    /// joins the threads.
    pub fn shutdown(self) {
        drop(self);
    }
}

/// Returns which of `shards` runs a partition. With as many shards as hard-state files, each has one file to itself.
fn shard_of(tp: TopicPartition, shards: usize) -> usize {
    DataDir::place_among(tp, u32::try_from(shards).expect("fewer shards than 2^32")) as usize
}

/// Returns a writer of each file in which the shard `number` can have partitions.
fn hard_state_writers<M: Machine>(
    files: &[Arc<SharedFile>],
    number: usize,
    shards: usize,
    port: &Arc<Port<M>>,
) -> BTreeMap<u32, HardStateWriter> {
    let writer = |shared: &Arc<SharedFile>| {
        let (port, file) = (Arc::clone(port), shared.number());
        let wake = move || drop(port.inbox.report(Message::HardStatesFlushed { file, done: None }));
        (file, HardStateWriter::new(Arc::clone(shared), Arc::new(wake)))
    };
    // A partition's shard and its file are remainders of one hash. These are the hashes of this shard, as far as their
    // files differ.
    (number..).step_by(shards).take(files.len()).map(|hash| writer(&files[hash % files.len()])).collect()
}

impl<M: Machine> Drop for Shards<M> {
    fn drop(&mut self) {
        // Manually stepped shards are stopped by their caller.
        if self.threads.lock().unwrap_or_else(PoisonError::into_inner).is_empty() {
            return;
        }
        let (done, finished) = mpsc::channel();
        for port in &self.ports {
            // A shard that is gone has nothing to stop.
            drop(port.inbox.report(Message::Shutdown { done: done.clone() }));
        }
        drop(done);
        let clean = (0..self.ports.len()).all(|_| finished.recv() == Ok(true));
        for thread in self.threads.lock().unwrap_or_else(PoisonError::into_inner).drain(..) {
            drop(thread.join());
        }
        self.data_dir.journal().close();
        if clean {
            mark_stopped(&self.data_dir, &self.boot_id);
        }
    }
}

/// Shards that have no threads and no clock of their own. A simulation runs them one event-loop iteration (round) at a
/// time. Background jobs go to the given [`Workers`]. The simulation runs these jobs between rounds, in an order that
/// depends only on its seed.
///
/// Dropping this value is like killing the process: no job is completed and nothing is flushed.
#[derive(Debug)]
pub struct ManualShards<M: Machine> {
    shards: Shards<M>,
    cores: Vec<Shard<M>>,
    /// During shutdown: the channel on which each shard reports whether it stopped cleanly, and the number of shards
    /// yet to report.
    finished: Option<(mpsc::Receiver<bool>, usize)>,
    clean: bool,
}

impl<M: Machine> ManualShards<M> {
    /// Creates the shards like [`Shards::start`], but without threads: the caller runs their event loops.
    ///
    /// # Errors
    /// The files with the Raft hard states (terms and votes) cannot be read.
    pub fn start(
        config: &ShardsConfig,
        data_dir: Arc<DataDir>,
        clock: Clock,
        workers: Arc<dyn Workers>,
        transport: Arc<dyn PeerTransport>,
    ) -> Result<Self, StartError> {
        let (shards, cores) = Shards::assemble(config, data_dir, clock, workers, transport)?;
        Ok(Self { shards, cores, finished: None, clean: true })
    }

    /// Returns the wrapped `Shards`, which the caller uses to open replicas and deliver messages.
    pub fn shards(&self) -> &Shards<M> {
        &self.shards
    }

    /// Returns whether any shard has unprocessed messages in its inbox.
    pub fn is_waiting(&self) -> bool {
        self.shards.ports.iter().any(|port| !port.inbox.is_empty())
    }

    /// Returns the earliest time at which any shard's event loop must run if no message arrives; `None` if no timer is
    /// set.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.cores.iter().filter_map(Shard::next_deadline).min()
    }

    /// Runs one event-loop iteration of every shard, with all waiting messages and everything that is due at `now`.
    pub fn round(&mut self, now: Instant) {
        self.cores.retain_mut(|core| !core.round_at(now));
    }

    /// Starts a shutdown like [`Shards::shutdown`], without waiting. The caller must keep calling `round` and running
    /// background jobs until [`ManualShards::stopped`] returns `Some`.
    pub fn stop(&mut self) {
        let (done, finished) = mpsc::channel();
        for port in &self.shards.ports {
            drop(port.inbox.report(Message::Shutdown { done: done.clone() }));
        }
        self.finished.get_or_insert((finished, self.shards.ports.len()));
    }

    /// Returns whether all shards shut down cleanly; `None` until all of them have stopped.
    pub fn stopped(&mut self) -> Option<bool> {
        let (finished, left) = self.finished.as_mut()?;
        while let Ok(clean) = finished.try_recv() {
            self.clean &= clean;
            *left -= 1;
        }
        if *left > 0 {
            return None;
        }
        self.shards.data_dir.journal().close();
        if self.clean {
            mark_stopped(&self.shards.data_dir, &self.shards.boot_id);
        }
        Some(self.clean)
    }

    /// Returns the running replicas, for inspection.
    pub fn replicas(&self) -> impl Iterator<Item = &Replica<M>> {
        self.cores.iter().flat_map(Shard::replicas)
    }
}
