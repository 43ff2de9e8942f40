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
//! Reading order: [`Plan`] (settings of a run), [`World`] (the cluster and its queue of events), `faults` (what can go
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
mod faults;
mod features;
mod group_coordinators;
mod groups;
mod index;
mod invariants;
mod machine;
mod mirror;
mod mixed_groups;
mod moves;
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

use std::ops::Range;

pub use archive::{ArchivePlan, Begun, Loss};
pub use autopilot::AutopilotPlan;
pub use combined::plan::{CombinedPlan, Focus};
pub use counts::Counts;
pub use erasures::plan::ErasurePlan;
pub use index::{Cleanup, IndexPlan};
pub use mirror::{MirrorPlan, Promotion};
#[doc(hidden)]
pub use network::Weather;
pub use parcels::plan::ParcelPlan;
pub use plan::{Claims, Fault, Plan};
pub use queues::QueuePlan;
pub use scripted::Owner;
pub use slowness::plan::{CommonFault, SlownessPlan, Victim};
pub use world::{Report, World, hear_panics, take_panic};
pub use wrong_clocks::state::WrongClocks;

/// Simulates a cluster with this seed, and returns the result.
pub fn run(seed: u64) -> Report {
    World::new(Plan::drawn(seed)).run()
}

/// Returns the seeds that a test runs: `0..all`. A debug build is about twenty times slower, so it runs only the first
/// fifth of these seeds.
pub fn seeds(all: u64) -> Range<u64> {
    0..if cfg!(debug_assertions) { all.div_ceil(5) } else { all }
}
