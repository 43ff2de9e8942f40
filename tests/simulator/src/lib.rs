//! Simulates whole clusters in a single thread. The simulation runs the real code of replicas, logs and shards (the
//! event loops that drive replicas). Time, network, disks and crashes are simulated, and depend only on a seed.
//!
//! A run never uses the machine's clock, other threads, or random numbers that do not come from the seed. So running a
//! seed again finds the same bug again.
//!
//! The diagram shows the path of a request through one broker. The arrows below the shards stand for their messages to
//! and from other brokers, and for their background jobs.
//!
//! ```text
//!  clients -> requests -> | shards (real) -> replicas (real) -> logs (real) -> simulated disk
//!          <- answers  <- |     ^    |
//!                               |    v
//!                         simulated network, jobs that take random time, clocks that are wrong
//! ```
//!
//! The broker's real state machines apply the logs. One of these state machines holds the cluster metadata, which
//! determines where the replicas of all other partitions are.
//!
//! Reading order: [`Plan`] (settings of a run), `world` (the cluster and its queue of events), `faults` (what can go
//! wrong), `invariants` (what must be true after every step), `clients` (producers and readers, whose history is
//! checked at the end), `archive` (uploads, backups, sweeps and restores), `features` (runs with mirrors and a key index),
//! `autopilot` (runs in which the cluster moves its replicas by itself), `queues` (runs with a queue and its workers),
//! `moves` (runs in which a zone fails during a move), `combined` (runs with backups, mirrors, a queue, keys and moves),
//! `erasures` (runs in which keys are erased), `slowness` (runs in which one fault hits all brokers), `undelete`
//! (runs in which a deleted topic comes back), `parcels` (runs in which batches cross racks through a bucket),
//! `mixed_groups` (runs in which a group changes its protocol).

#![forbid(unsafe_code)]

mod archive;
mod autopilot;
mod backfill;
mod broker;
mod clients;
mod combined;
mod common_faults;
mod controller;
mod coordination;
mod counts;
mod equality;
mod erasures;
mod errors;
mod faults;
mod features;
mod group_coordinators;
mod groups;
mod index;
mod invariants;
mod machine;
mod messages;
mod mirror;
mod mixed_groups;
mod moves;
mod names;
mod network;
mod parcels;
mod plan;
mod queues;
mod rot;
mod scenario;
mod scripted;
mod slowness;
mod snapshots;
mod tasks;
mod time;
mod trace;
mod transactions;
mod transcript;
mod undelete;
mod undeletion;
mod vanishing;
mod ways_out;
mod world;
mod wrong_clocks;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use flowstone_basics::random::Random;
use flowstone_checker::{History, LogId};
use flowstone_protocol::{Offset, ReplicaId, Term};
use flowstone_replication::GroupMessage;

use self::archive::Archive;
use self::autopilot::Piloting;
use self::broker::SimBroker;
use self::clients::callers::Callers;
use self::clients::keyed::KeyedLog;
use self::clients::members::Ownership;
use self::clients::transactors::Fences;
use self::clients::{Client, Operation};
use self::combined::ledger::Effects;
use self::erasures::ledger::ErasureLedger;
use self::faults::{Behind, Strikes};
use self::groups::group::Group;
use self::index::KeyLog;
use self::invariants::Invariant;
use self::machine::Listener;
use self::messages::Request;
use self::mirror::Mirroring;
use self::network::Network;
use self::parcels::state::Parcels;
use self::queues::Queueing;
use self::trace::Trace;
use self::transcript::Transcripts;
use self::undeletion::Undeletion;
use self::world::queue::{Event, Queue};
use self::world::transfers::Asked;
use self::wrong_clocks::state::Ages;

pub use archive::plan::ArchivePlan;
pub use archive::{Begun, Loss};
pub use autopilot::plan::AutopilotPlan;
pub use combined::plan::{CombinedPlan, Focus};
pub use counts::Counts;
pub use erasures::plan::ErasurePlan;
pub use index::plan::{Cleanup, IndexPlan};
pub use mirror::plan::{MirrorPlan, Promotion};
#[doc(hidden)]
pub use network::Weather;
pub use parcels::plan::ParcelPlan;
pub use plan::{Claims, Fault, Plan};
pub use queues::plan::QueuePlan;
pub use scripted::Owner;
pub use slowness::plan::{CommonFault, SlownessPlan, Victim};
pub use world::{Report, hear_panics, take_panic};
pub use wrong_clocks::state::WrongClocks;

/// The simulated cluster, with its clients and its faults.
///
/// An event can affect any actor, so all modules share this state. Each handles its events in methods of `World`.
pub struct World {
    plan: Plan,
    now: Duration,
    queue: Queue,
    numbers: u64,
    random: Random,
    brokers: Vec<SimBroker>,
    network: Network,
    /// Duration of each flush while the disks of all brokers are slow.
    throttled_flush: Option<Duration>,
    groups: Vec<Group>,
    /// Offset of the newest metadata record that is known to be committed.
    table_at: Offset,
    /// Number of registered brokers, according to the newest committed metadata.
    registered: usize,
    /// Feature level of the cluster, according to the newest committed metadata.
    feature_level: u32,
    /// Replicas that were created to recover a partition after the loss of its majority, and are not open yet. Each is
    /// paired with the surviving replica whose log it takes over.
    recovering: Vec<(Listener, ReplicaId)>,
    clients: Vec<Client>,
    /// Time of each client's next step. `None` if none is scheduled.
    turns: Vec<Option<Duration>>,
    operations: BTreeMap<u64, Operation>,
    asked: BTreeMap<u64, Asked>,
    held: Vec<Vec<Event>>,
    history: History,
    logs: Vec<LogId>,
    invariants: Vec<(&'static str, Box<dyn Invariant>)>,
    lives: u64,
    elected: BTreeMap<(usize, u64), ReplicaId>,
    last_index: BTreeMap<Listener, u64>,
    /// Term and end offset of each committed entry, indexed first by partition and then by Raft index.
    committed: Vec<Vec<Option<(Term, Offset)>>>,
    /// For each partition, the committed batches that contain data records. Each map leads from a batch's first offset
    /// to the offset after the batch's last record.
    with_records: Vec<BTreeMap<Offset, Offset>>,
    damaged: Vec<Listener>,
    /// Whether a scenario has given a replica other records.
    has_forged: bool,
    /// Number of comparisons that have found a difference, in the processes that were counted.
    differences_found: u64,
    ages: Ages,
    fences: Fences,
    ownership: Ownership,
    keyed: KeyedLog,
    archive: Archive,
    callers: Callers,
    transcripts: Transcripts,
    mirroring: Mirroring,
    key_log: KeyLog,
    piloting: Piloting,
    queueing: Queueing,
    erasure_ledger: ErasureLedger,
    undeletion: Undeletion,
    parcels: Parcels<Request>,
    effects: Effects,
    strikes: Strikes,
    behind: Option<Behind>,
    /// Raft appends and vote requests that a scenario test records to deliver again later, each with its sender and
    /// receiver. `None` while recording is off.
    copies: Option<Vec<(usize, usize, GroupMessage)>>,
    settled_at: Vec<u64>,
    is_healing: bool,
    stops_sending: bool,
    counts: Counts,
    trace: Trace,
    broken: Option<String>,
}

/// Simulates a cluster with this seed, and returns the result.
pub fn run(seed: u64) -> Report {
    World::new(Plan::drawn(seed)).run()
}

/// Returns the seeds that a test runs: `0..all`. A debug build is about twenty times slower, so it runs only the first
/// fifth of these seeds.
pub fn seeds(all: u64) -> Range<u64> {
    0..if cfg!(debug_assertions) { all.div_ceil(5) } else { all }
}
