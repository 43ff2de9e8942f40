//! Pipes between Flowstone and other systems: from PostgreSQL to topics, from topics to PostgreSQL or a webhook, and
//! continuous queries.
//!
//! A pipe is a client of the cluster. [`PipeFile`] describes it, and [`run`] runs it. Each kind has one module, which
//! checks, makes one attempt to run, and resets. The runner repeats the attempts, and reports the status.

#![forbid(unsafe_code)]

mod bad_records;
mod capture;
mod database;
mod election;
mod error;
mod file;
mod finding;
mod inputs;
mod metrics;
mod monitor;
mod own_topic;
mod pipe;
mod query;
mod reports;
mod runner;
mod sink;
mod status;
mod webhook;

#[doc(hidden)]
pub use capture::fuzz_targets;
pub use error::Error;
pub use file::PipeFile;
pub use finding::{Finding, Level};
pub use flowstone_tool_file::FileError;
pub use monitor::{Event, Monitor};
pub use pipe::Reset;
pub use reports::list;
pub use runner::{check, describe_reset, reset, run};
pub use status::{Snapshot, State, Status};
