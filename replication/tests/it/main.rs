//! The integration tests of replicas and shards, as one program.
//!
//! A new test goes into the module of its subject. Prefer a harness without threads: `shell` runs one replica, and
//! `manual` lets a test run the background jobs and set the clock of whole shards. Faults of whole clusters are tested
//! in `tests/simulator`.

// Harnesses. The benchmarks include `ledger` and `shell` too, so these two must not use other modules.
mod ledger;
mod manual;
mod shell;

// Replicas, driven step by step.
mod archive;
mod commanded_entries;
mod conditions;
mod flush_modes;
mod one_voter;
mod peers;
mod retention;
mod rollbacks;
mod transactions;
mod writers;

// Replicas under random faults.
mod simulation;
mod three_voters;

// Shards in one thread, with a manual clock.
mod compaction;
mod hard_states;
mod late_answers;
mod new_replicas;
mod quiescence;

// Shards with real threads.
mod failures;
mod shards;
mod slow_disk;
mod three_brokers;
