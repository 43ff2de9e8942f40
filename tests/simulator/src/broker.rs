//! A simulated broker. It runs the real broker's shards (the event loops that drive replicas) on a simulated disk.

pub(crate) mod host;
pub(crate) mod local;
pub(crate) mod outbox;
pub(crate) mod process;
mod workers;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::coordination::{ControllerUpkeep, FirstWriters, LocalReplica, LogMachine, METADATA, MetadataView};
use flowstone_autopilot::PartitionReport;
use flowstone_basics::random::{Random, mix};
use flowstone_protocol::{BrokerId, ControlFormat, DirectoryId, Offset, ReplicaId, Term, TopicPartition};
use flowstone_replication::{Doubt, Reconfigure, ShardsConfig, Start};
use flowstone_replication::{FlushMode, JobKind, LogConfig, ManualShards, ReplicaHandle, ReplicaSpec};
use flowstone_storage::data_dir::{Anchors, Standing};
use flowstone_storage::flush::Job;
use flowstone_storage::injected_bugs::{Bug, is_injected};
use flowstone_storage::{
    ArchiveConfig, CompactionConfig, DataDir, Disk, HardStateFile, JournalConfig, OpenMode, ReplicaIdentity, SimDisk,
};

use self::host::Hosting;
use self::local::{Local, View};
use self::outbox::{Out, Outbox, SimTransport};
use self::workers::SimWorkers;
use super::group_coordinators::Grouping;
use super::invariants::Seen;
use super::machine::{Ears, Listener, SimMachine};
use super::plan::Plan;
use super::time::LocalClock;
use super::transactions::Transacting;
use super::wrong_clocks::state::Comparing;
use crate::archive::archiver::Archiver;
use crate::autopilot::pilot::Pilot;
use crate::groups::group::{Group, ReplicaLocation};
use crate::names::{Kind, broker_id};

/// Path of the data directory on the simulated disk.
pub(crate) const DATA_DIR: &str = "/data";
const JOURNAL_DIR: &str = "/data/journal";
/// Path of the anchors in a machine's memory.
const ANCHORS_DIR: &str = "/anchors";
/// Free disk space below which a broker considers its disk full.
pub(crate) const HEADROOM_BYTES: u64 = 32 << 10;

/// A simulated broker with its disk and its clock. Its process may or may not be running.
pub(crate) struct SimBroker {
    pub(crate) disk: SimDisk,
    /// The machine's memory, which has the anchor. Without it, each start trusts the disk.
    pub(crate) memory: Option<SimDisk>,
    /// Sequence number of the broker's current simulated disk. It increases each time the simulator replaces the disk
    /// with an empty one.
    pub(crate) directory: u32,
    pub(crate) clock: Arc<LocalClock>,
    pub(crate) comparing: Comparing,
    /// Counter that increases whenever the broker's process starts or ends. Events that were scheduled under an earlier
    /// value are ignored.
    pub(crate) life: u64,
    /// Number of power failures of this broker so far. The simulated machine's boot id includes this number, and so
    /// changes with each power failure.
    pub(crate) boots: u64,
    /// State of the broker's process. `None` while the broker is down. The state is boxed to make it cheap to move, as
    /// the invariant checks often take it out of this struct and put it back.
    pub(crate) running: Option<Box<Running>>,
    pub(crate) is_paused: bool,
    /// Whether the broker has not joined yet, or is lost for good. Nothing starts it then.
    pub(crate) is_away: bool,
    pub(crate) is_full: bool,
    /// Whether the simulator has flipped a bit on this broker's disk. If so, replicas that are opened from the disk may
    /// be damaged.
    pub(crate) rots: bool,
    /// When a bit was last flipped on this disk.
    pub(crate) rotted_at: Option<Duration>,
    /// Highest feature level that the broker's current software version supports.
    pub(crate) release: u32,
    /// Highest feature level that the broker will support after its next start.
    next_release: u32,
    /// Whether the broker has crashed and has not yet reopened all its replicas. The simulator flips no bits on the
    /// broker's disk during this time. Until a replica is reopened, the flushed index that it has recorded on disk may
    /// be too low, so it could mistake a damaged entry for a torn write and silently truncate it.
    pub(crate) crashed: bool,
    /// Duration of each flush while the disk is slow. `None` otherwise.
    pub(crate) slow_flushes: Option<Duration>,
    pub(crate) random: Random,
    index: usize,
    seed: u64,
}

/// State of a broker while its process runs.
pub(crate) struct Running {
    pub(crate) shards: ManualShards<SimMachine>,
    pub(crate) workers: Arc<SimWorkers>,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) ears: Arc<Ears>,
    pub(crate) data_dir: Arc<DataDir>,
    pub(crate) doubt: Arc<Doubt>,
    pub(crate) replicas: BTreeMap<TopicPartition, Local>,
    /// Background jobs that have not run yet, keyed by job number. Each entry has the job's kind, the job, and the
    /// number of operations that the simulated disk had performed when the job was submitted.
    pub(crate) jobs: BTreeMap<u64, (JobKind, Job, u64)>,
    pub(crate) round_at: Option<Duration>,
    /// State of each replica on this broker when the simulator last checked the invariants.
    pub(crate) seen: BTreeMap<Listener, Seen>,
    /// The replicas of the partition that stores the cluster metadata, as far as this broker knows. May be outdated.
    pub(crate) metadata: Group,
    /// Committed metadata that this broker has applied. `None` if it has no metadata replica.
    pub(crate) view: Option<MetadataView>,
    /// Offset of the last record in `view` when the simulator last looked.
    pub(crate) viewed_at: Option<Offset>,
    /// Highest feature level that the software version of this process supports.
    release: u32,
    /// Random number that distinguishes this run of the simulated broker's process from its other runs.
    pub(crate) incarnation: u64,
    /// If this broker is the controller: the term in which it became the controller, and the controller's in-memory
    /// state. `None` on other brokers.
    pub(crate) upkeep: Option<(Term, ControllerUpkeep)>,
    /// The controller's autopilot. `None` on other brokers, and in a run without it.
    pub(crate) pilot: Option<Pilot>,
    /// The partitions' figures that the autopilot has accepted from this process. `None` if it needs a complete report.
    pub(crate) reported: Option<BTreeMap<TopicPartition, PartitionReport>>,
    /// Transaction work in progress on this broker, both as transaction coordinator and as partition leader.
    pub(crate) transacting: Transacting,
    /// This broker's in-memory state as group coordinator.
    pub(crate) grouping: Grouping,
    /// The archive's tasks. `None` in a run without an archive, and until the broker has a view of the metadata.
    pub(crate) archiver: Option<Archiver>,
    /// The tasks of mirrors and key indexes. `None` in a run without them, and until the broker has a view.
    pub(crate) host: Option<Hosting>,
    pub(crate) is_stopping: bool,
}

impl SimBroker {
    pub(crate) fn new(index: usize, plan: &Plan, clock: Arc<LocalClock>) -> Self {
        let seed = plan.seed;
        let mut broker = Self {
            disk: SimDisk::new(0),
            memory: None,
            directory: 0,
            clock,
            comparing: Comparing::default(),
            life: 0,
            boots: 0,
            running: None,
            is_paused: false,
            is_away: index >= plan.first_brokers(),
            is_full: false,
            rots: false,
            rotted_at: None,
            release: plan.feature_level,
            next_release: plan.feature_level,
            crashed: false,
            slow_flushes: None,
            random: Random::for_purpose(seed, 100 + index as u64),
            index,
            seed,
        };
        broker.new_disk();
        broker
    }

    /// Makes the broker run the newest release from its next start on.
    pub(crate) fn upgrade(&mut self) {
        self.next_release = flowstone_basics::levels::NEWEST;
    }

    /// Replaces the broker's disk by an empty one.
    pub(crate) fn new_disk(&mut self) {
        let counts = self.disk.counts();
        if self.directory == 0 || !is_injected(Bug::VoterWithAmnesia) {
            self.directory += 1;
        }
        self.rots = false;
        self.rotted_at = None;
        self.disk = SimDisk::new(self.random.bits());
        self.disk.set_loses_dirs(true);
        self.disk.add_counts(counts);
    }

    /// Returns the id of the current data directory.
    pub(crate) fn directory_id(&self) -> DirectoryId {
        DirectoryId::new(u128::from(mix(mix(self.seed) ^ (self.index as u64) << 32 ^ u64::from(self.directory)) | 1))
    }

    /// Starts the process of the broker. `plan` holds the settings of the simulation, and `metadata` lists the replicas
    /// of the metadata partition. Returns an error if the disk fails.
    pub(crate) fn start(&mut self, plan: &Plan, metadata: &Group) -> Result<(), String> {
        let index = self.index;
        let disk: Arc<dyn Disk> = self.disk.shared();
        let data_dir = DataDir::open_or_create(disk, Path::new(DATA_DIR), self.directory_id(), 1)
            .map_err(|error| error.to_string())?;
        let data_dir = Arc::new(data_dir);
        let workers = SimWorkers::new(Arc::clone(&self.clock));
        let outbox = Arc::new(Outbox::default());
        let config = ShardsConfig {
            shards: 1,
            checkpoint_entries: plan.checkpoint_entries,
            checkpoint_bytes: 1 << 20,
            retention_every: Duration::from_secs(if plan.has_few_clients() { 1 } else { 2 }),
            relaxed_flush_within: Duration::from_millis(300),
            scrub_every: Duration::from_secs(3),
            compare_every: plan.compares.then_some(Duration::from_secs(3)),
            watch_files_every: plan.watch_files_every(),
            // For an archive and an index, it matters that some replicas are compacted much further than others.
            compaction_every: Duration::from_millis(match plan.archive.is_some() || plan.index.is_some() {
                true => [300, 900, 6_000][index % 3],
                false => 900,
            }),
            compaction_memory_bytes: [1 << 10, 4 << 10, 1 << 20][plan.seed as usize % 3],
            created_together_min: [2, 16][index % 2],
            seed: mix(plan.seed ^ index as u64),
            journal: JournalConfig {
                bytes_max: plan.journal_bytes,
                seed: mix(mix(plan.seed ^ index as u64) ^ self.life),
            },
            feature_level: plan.feature_level,
            boot_id: format!("boot {}", self.boots),
            // A flush within a shard's round takes no simulated time, so it would escape a slow disk.
            inline_flush_bytes_max: if self.random.one_in(4) && plan.slowness.is_none() { 256 << 10 } else { 0 },
            doubt: Arc::new(self.check_anchor(&data_dir)),
            agreed_clock: self.comparing.restart(plan.wrong_clocks.is_some()),
            ..ShardsConfig::default()
        };
        let shards = ManualShards::start(
            &config,
            Arc::clone(&data_dir),
            self.clock.wall_clock(),
            workers.clone(),
            Arc::new(SimTransport(Arc::clone(&outbox))),
        )
        .map_err(|error| error.to_string())?;
        self.life += 1;
        self.release = self.next_release;
        self.running = Some(Box::new(Running {
            release: self.release,
            shards,
            workers,
            outbox,
            ears: Arc::new(Ears::default()),
            data_dir,
            doubt: Arc::clone(&config.doubt),
            replicas: BTreeMap::new(),
            jobs: BTreeMap::new(),
            round_at: None,
            seen: BTreeMap::new(),
            metadata: metadata.clone(),
            view: None,
            viewed_at: None,
            incarnation: mix(plan.seed ^ (index as u64) << 40 ^ self.life) | 1,
            upkeep: None,
            pilot: None,
            reported: None,
            transacting: Transacting::default(),
            grouping: None,
            archiver: None,
            host: None,
            is_stopping: false,
        }));
        Ok(())
    }

    /// Returns the doubt with which a process starts. It lasts as long as the process, so the next one is in doubt too.
    fn check_anchor(&self, data_dir: &DataDir) -> Doubt {
        let doubt = Doubt::default();
        let Some(memory) = &self.memory else { return doubt };
        memory.create_dir_all(Path::new(ANCHORS_DIR)).expect("the memory does not fail");
        let anchors =
            Anchors::new(memory.shared(), ANCHORS_DIR.into(), format!("boot {}", self.boots), Duration::default);
        match data_dir.check_anchor(Some(anchors), self.life) {
            Standing::New | Standing::Proven => data_dir.cast_anchor(),
            Standing::Lapsed | Standing::Unproven | Standing::NeverAnchored => doubt.set_unproven(),
            Standing::Outdated { .. } => {
                let folders = data_dir.replicas().unwrap_or_default().into_iter().map(|tp| data_dir.replica_dir(tp));
                let found = folders.filter_map(|folder| ReplicaIdentity::read(data_dir.disk(), &folder).ok());
                doubt.inherit(found.map(|identity| identity.replica));
                doubt.set_outdated();
            }
        }
        doubt
    }

    /// Returns the handle of this broker's replica of a partition. `None` if the replica is not open.
    pub(crate) fn handle(&self, tp: TopicPartition) -> Option<&ReplicaHandle<SimMachine>> {
        self.running.as_ref()?.replicas.get(&tp)?.handle.as_ref()
    }

    /// Deletes the files of a replica. The broker must not be running.
    pub(crate) fn destroy(&self, folder: &Path) {
        let disk = self.disk.shared();
        // If the disk fails here, the files remain, and no data is lost.
        drop(disk.remove_dir_all(folder).and_then(|()| folder.parent().map_or(Ok(()), |parent| disk.sync_dir(parent))));
    }

    /// Flushes the hard-state file, as the broker does within a second. Returns whether that has succeeded.
    pub(crate) fn flush_hard_states(&self) -> bool {
        // A planned failure would drop pages without the broker's knowledge.
        self.disk.cancel_faults();
        self.disk.cancel_crash();
        let file = self.disk.open(&Path::new(DATA_DIR).join(HardStateFile::file_name(0)), OpenMode::ReadWrite);
        file.and_then(|file| file.sync_data()).is_ok()
    }

    /// Returns the files of the journal.
    pub(crate) fn journal_files(&self) -> Vec<PathBuf> {
        let names = self.disk.read_dir(Path::new(JOURNAL_DIR)).unwrap_or_default();
        names.iter().map(|name| Path::new(JOURNAL_DIR).join(name)).collect()
    }

    /// Returns the files in which the simulator may flip bits. Files that identify the data directory are excluded.
    pub(crate) fn files(&self) -> Vec<PathBuf> {
        let disk = self.disk.shared();
        let mut found = Vec::new();
        let mut folders = vec![PathBuf::from(DATA_DIR)];
        while let Some(folder) = folders.pop() {
            for name in disk.read_dir(&folder).unwrap_or_default() {
                let path = folder.join(&name);
                if self.disk.bytes(&path).is_none() {
                    folders.push(path);
                } else if folder != Path::new(DATA_DIR) || name.starts_with("hard-state-") {
                    found.push(path);
                }
            }
        }
        found.sort();
        found
    }
}

/// A replica that the metadata assigns to this broker.
struct AssignedReplica {
    replica: ReplicaId,
    peers: Arc<[(ReplicaId, BrokerId)]>,
    start: Start,
    control_format: ControlFormat,
    archive: Option<ArchiveConfig>,
    first_writers: FirstWriters,
}

impl Running {
    /// Tells the broker's tasks which replicas are open.
    pub(crate) fn show_replicas(&self) {
        if let Some(archiver) = &self.archiver {
            archiver.set_replicas(&self.replicas);
        }
        if let Some(hosting) = &self.host {
            hosting.host.process.replicas.lock().clone_from(&self.replicas);
        }
    }

    /// Returns whether this broker has applied the metadata record that registers its current process. Until then, the
    /// broker must ignore replica assignments, because they may refer to a data directory that the broker had before.
    /// See "Identity" in `docs/internals/replication.md`.
    pub(crate) fn is_registered(&self, index: usize, directory: DirectoryId) -> bool {
        let known = self.view.as_ref().and_then(|view| view.broker(broker_id(index)));
        known.is_some_and(|known| known.incarnation == self.incarnation && known.directory == directory)
    }

    /// Opens the replicas that the metadata assigns to this broker, and closes all others. `index` is this broker's
    /// position in the simulator's list of brokers, and `directory` is the id of its current data directory.
    pub(crate) fn reconcile(&mut self, index: usize, directory: DirectoryId, plan: &Plan) {
        if self.is_stopping {
            return;
        }
        let group = &self.metadata;
        let is_here = |place: &&ReplicaLocation| place.broker == index && place.directory == directory;
        // All replicas of a partition on this broker use the same folder. So a new one is opened only after the old one
        // is closed.
        let here = group.places().find(is_here);
        let wanted = here.map(|place| AssignedReplica {
            replica: place.replica,
            peers: group.places().map(|place| (place.replica, broker_id(place.broker))).collect::<Vec<_>>().into(),
            start: if group.initial_voters.contains(&place.replica) {
                Start::FirstVoter { voters: Arc::clone(&group.initial_voters) }
            } else {
                Start::Learner
            },
            control_format: ControlFormat::WithOffset,
            archive: None,
            first_writers: FirstWriters::default(),
        });
        self.reconcile_replica(METADATA, wanted, plan);
        if let Some(view) = &self.view {
            self.shards.shards().set_feature_level(view.feature_level().max(plan.feature_level));
        }
        if !self.is_registered(index, directory) {
            return;
        }
        let wanted = self.view.as_ref().map(|view| view.replicas_in(directory)).unwrap_or_default();
        let gone: Vec<_> = self
            .replicas
            .keys()
            .copied()
            .filter(|&tp| tp != METADATA && !wanted.iter().any(|replica| replica.tp == tp))
            .collect();
        for tp in gone {
            self.reconcile_replica(tp, None, plan);
        }
        for replica in wanted {
            let LocalReplica { tp, replica, peers, mut start, restored, control_format, archive, first_writers } =
                replica;
            if let Some(voter) = restored.filter(|_| !self.replicas.contains_key(&tp) && !self.has_files(tp, replica)) {
                let read = self.archiver.as_mut().and_then(|archiver| archiver.start_of(tp.partition, replica, voter));
                let Some(read) = read else { continue };
                start = read;
            }
            let wanted = AssignedReplica { replica, peers, start, control_format, archive, first_writers };
            self.reconcile_replica(tp, Some(wanted), plan);
        }
    }

    fn has_files(&self, tp: TopicPartition, replica: ReplicaId) -> bool {
        let identity = ReplicaIdentity::read(self.data_dir.disk(), &self.data_dir.replica_dir(tp));
        identity.is_ok_and(|identity| identity.replica == replica)
    }

    fn reconcile_replica(&mut self, tp: TopicPartition, wanted: Option<AssignedReplica>, plan: &Plan) {
        match (wanted, self.replicas.get_mut(&tp)) {
            (Some(wanted), None) => self.open(tp, wanted, plan),
            (Some(AssignedReplica { replica, peers, archive, .. }), Some(local)) if replica == local.replica => {
                if let Some(handle) = &local.handle {
                    handle.set_peers(peers);
                    if std::mem::replace(&mut local.archive, archive) != archive {
                        handle.reconfigure(settings(plan, tp, archive));
                    }
                }
            }
            (wanted, Some(local)) => {
                if !local.is_closing {
                    local.is_closing = true;
                    let closed = self.outbox.reply(move |()| Out::Closed { tp });
                    // The files are deleted only if no new replica of the partition follows, because that one may
                    // continue to use them. So may the replica of a deleted topic that comes back.
                    let is_kept = self.view.as_ref().is_some_and(|view| view.keeps_deleted(tp.topic));
                    self.shards.shards().close(tp, wanted.is_none() && !is_kept, closed);
                }
            }
            (None, None) => {}
        }
    }

    fn open(&mut self, tp: TopicPartition, wanted: AssignedReplica, plan: &Plan) {
        let AssignedReplica { replica, peers, start, control_format, archive, first_writers } = wanted;
        let who = Listener { tp, replica };
        let kind = Kind::of(tp.topic);
        let (mut inner, view) = match (kind, &self.view) {
            (Kind::Transactions, _) => {
                let (machine, view) = LogMachine::transactions();
                (machine, View::Transactions(view))
            }
            (Kind::Groups, _) => {
                let (machine, view) = LogMachine::groups(plan.offsets_kept);
                (machine, View::Groups(view))
            }
            (Kind::Metadata, Some(view)) => (LogMachine::metadata_again(view), View::None),
            (Kind::Metadata, None) => {
                let (machine, view) =
                    LogMachine::metadata(self.release, plan.undelete_window(), plan.control_format(self.release));
                self.view = Some(view);
                (machine, View::None)
            }
            _ => (LogMachine::forgetful_records(plan.producers_kept), View::None),
        };
        inner.begin_with(first_writers);
        // Without an archive, the topics of coordinators are not internal, so that operators can move their partitions.
        let is_internal = matches!(kind, Kind::Transactions | Kind::Groups);
        let has_control_offsets = is_internal || plan.queue.as_ref().is_some_and(|queue| queue.has_control_offsets);
        let control_format = if has_control_offsets { ControlFormat::WithOffset } else { control_format };
        let Reconfigure { log, retention, flush, max_message_bytes } = settings(plan, tp, archive);
        let spec = ReplicaSpec {
            tp,
            replica,
            dir: self.data_dir.replica_dir(tp).into(),
            log,
            flush,
            retention,
            internal: is_internal || kind == Kind::Metadata,
            control_format,
            max_message_bytes,
            peers,
            start,
        };
        self.replicas.insert(tp, Local { replica, handle: None, is_closing: false, view, archive });
        let machine = SimMachine::new(inner, who, Arc::clone(&self.ears));
        let opened = self.outbox.reply(move |handle| Out::Opened { tp, handle });
        self.shards.shards().open(spec, machine, opened);
    }
}

/// Returns the compaction settings of a topic, or `None` if it is not compacted. The thresholds are low, so that
/// compaction happens even in a short run.
fn compaction(plan: &Plan, kind: Kind) -> Option<CompactionConfig> {
    let (tombstones_kept, dirty_per_mille_min) = match kind {
        Kind::Records if plan.queue.as_ref().is_some_and(|queue| queue.is_compacted) => (plan.tombstones_kept(), 50),
        Kind::Records if plan.erasures.is_some_and(|it| it.is_compacted) => (plan.erasures?.tombstones_kept, 50),
        Kind::Records | Kind::Plain | Kind::Temporary | Kind::Copy | Kind::Mirror | Kind::Idle | Kind::Metadata => {
            return None;
        }
        Kind::Indexed | Kind::IndexedMirror => (plan.index.as_ref()?.tombstones_kept()?, 50),
        Kind::Keyed => (plan.tombstones_kept(), plan.archive.as_ref().map_or(50, |plan| plan.dirty_permille)),
        Kind::Transactions | Kind::Groups => (Duration::from_secs(2), 300),
    };
    Some(CompactionConfig { tombstones_kept, dirty_per_mille_min, ..CompactionConfig::default() })
}

fn settings(plan: &Plan, tp: TopicPartition, archive: Option<ArchiveConfig>) -> Reconfigure {
    let kind = Kind::of(tp.topic);
    let compaction = compaction(plan, kind);
    let segment_bytes = match kind {
        Kind::Metadata | Kind::Transactions | Kind::Groups if plan.has_few_clients() => 16 << 10,
        // Only sealed segments are compacted, and small segments are sealed early.
        _ if compaction.is_some() => plan.segment_bytes.min(6 << 10),
        _ => plan.segment_bytes,
    };
    let log = LogConfig {
        compaction,
        archive,
        segment_bytes,
        zero_ahead_bytes: 4 << 10,
        headroom_bytes: HEADROOM_BYTES,
        ..LogConfig::default()
    };
    let flush = if plan.is_relaxed(tp) { FlushMode::Relaxed } else { FlushMode::Quorum };
    Reconfigure { log, retention: plan.retention(tp.topic), flush, max_message_bytes: 1 << 20 }
}
