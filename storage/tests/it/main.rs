//! Tests of the storage crate through its public interface: `cargo t --test storage NAME`.
//!
//! A new test goes into the file of its subject. A new subject gets a file here and a line below. Only a test that
//! limits or measures its whole process is a program of its own, as `../descriptors.rs` is.

// Files with any content.
mod anchor;
mod arbitrary_bytes;
// Damaged files, failing disks and wrong directories.
mod bad_input;
// The list of a log's objects in the archive.
mod catalog;
// Compaction, compared with a model.
mod compaction;
// Copies of compacted logs.
mod copying;
// Long runs of the entries of queues.
mod deliveries;
// Erasing keys, compared with a model.
mod erasure;
// The saved inputs of the fuzz targets.
mod fuzz_corpus;
// The files with terms and votes.
mod hard_state;
// Installing a copy of a replica.
mod install;
// The journal that many logs share.
mod journal;
// The journal on a disk of its own.
mod journal_place;
// The log, compared with a model.
mod log_model;
// Logs with the batches of a mirror.
mod mirrored;
// Deleting segments that the archive has.
mod offloading;
// The same, with crashes and damage.
mod offloading_crashes;
// What opening makes durable, and which batches fit into a segment.
mod opening;
// Who may read a data directory.
mod permissions;
// Ranges of entries for other replicas.
mod ranges;
// A new log from what is left of a damaged one.
mod rebuild;
// Opening a log under a new replica id.
mod reidentify;
// What retention and compaction may remove, and when.
mod retaining;
// Finding and repairing damage.
mod scrub;

// These have no tests: the models of logs, and the logs that tests start from.
mod archived_log;
mod journal_model;
mod model;
mod source;
