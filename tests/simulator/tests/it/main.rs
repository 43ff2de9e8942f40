//! The tests that run the simulator, as one program.
//!
//! - `simulator`: random runs, each twice. A new kind of fault or a new invariant needs no new test.
//! - `scenarios`: a failure that needs its steps in a certain order gets a test here.
//! - `archive`: the same for uploads, backups and sweeps.
//! - `features`: the same for mirrors and the key index.
//! - `ways_out`: the same for an operator's commands that end a bad state, with their injected bugs.
//! - `autopilot`: seeds with the autopilot, and its injected bugs.
//! - `queues`: the same with a queue.
//! - `moves`: the same with a zone that fails during a move.
//! - `erasures`: the same with erased keys.
//! - `undelete`: the same with a deleted topic that comes back.
//! - `snapshots`: the same with a disk that is put back to an earlier state.
//! - `slowness`: the same with one fault of all brokers.
//! - `vanishing`: the same with files that are deleted under all brokers.
//! - `rot`: bits that flip in active segments, and the injected bug about them.
//! - `equality`: a replica with other records, and the injected bugs of its comparison and repair.
//! - `backfill`: records with old timestamps, and the injected bug about their age.
//! - `clocks`: the same with clocks that are far off.
//! - `parcels`: the same with batches that cross racks through a bucket.
//! - `mixed_groups`: seeds with a group that changes its protocol.
//! - `combined`: the same with all features.
//! - `injected_bugs`, `feature_bugs`: a new injected bug gets a row here. A bug is injected into one thread only, so
//!   the other tests are not affected.

mod archive;
mod autopilot;
mod backfill;
mod clocks;
mod combined;
mod equality;
mod erasures;
#[cfg(any(debug_assertions, feature = "injected_bugs"))]
mod feature_bugs;
mod features;
#[cfg(any(debug_assertions, feature = "injected_bugs"))]
mod injected_bugs;
#[cfg(any(debug_assertions, feature = "injected_bugs"))]
#[path = "../../../../storage/tests/it/journal_model.rs"]
mod journal_model;
#[cfg(any(debug_assertions, feature = "injected_bugs"))]
mod known_seeds;
mod mixed_groups;
mod moves;
mod panics;
mod parcels;
mod queues;
mod rot;
mod scenarios;
mod simulator;
mod slowness;
mod snapshots;
mod undelete;
mod vanishing;
mod ways_out;
