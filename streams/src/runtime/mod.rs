//! Runs an app against a cluster.
//!
//! - The `supervisor` is a task of Tokio. It holds the membership of the group, and tells each worker which tasks to run
//!   and which to follow.
//! - A `worker` is a thread with one reader and one producer. It runs its tasks, and commits them together.
//! - Each `sink`, and the `copies` of whole tables, are tasks of Tokio that need no worker.
//!
//! `read_only` runs the same tasks without a group, transactions or internal topics.

mod board;
mod commit;
mod copies;
mod denial;
pub(crate) mod lookups;
mod losses;
mod metrics;
mod orders;
mod part;
mod prepare;
mod read_only;
mod running;
mod scrapes;
mod session;
mod shares;
mod sink;
mod slot;
mod supervisor;
mod worker;

pub use board::{TaskState, TaskStatus};
pub use read_only::Reading;
pub(crate) use read_only::read;
pub use running::{Found, FoundRange, MissingTask, Running};
pub(crate) use sink::{SinkRunner, sink_runner};
pub(crate) use supervisor::start;
