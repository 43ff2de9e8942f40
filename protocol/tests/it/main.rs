//! Tests of the protocol crate through its public interface: `cargo t --test protocol NAME`.
//!
//! A new test goes into the file of its subject. A new subject gets a file here and a line below. Only a test that
//! limits or measures its whole process is a program of its own, as `../memory.rs` is.

// Each kind of invalid batch.
mod bad_batches;
// Batches that a mirror copies, and keys for a topic with a key index.
mod copied;
// Batches of another implementation of Kafka's format.
mod foreign;
// The saved inputs of the fuzz targets.
mod fuzz_corpus;
// Random batches, built and read again.
mod round_trips;
