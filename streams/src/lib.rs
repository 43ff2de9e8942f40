//! Stream processing inside a Rust program: filter, enrich, count over windows, join, detect patterns and keep state,
//! exactly once. Nothing runs beside the program and the Flowstone brokers. Start the program twice, and the work is shared.
//!
//! ```
//! use flowstone_streams::{App, Timestamp, Topic, json, text};
//!
//! const LINES: Topic<(), String> = Topic::new("lines", text());
//! const COUNTS: Topic<String, u64> = Topic::new("counts", json());
//!
//! let app = App::new("word-count");
//! app.stream(LINES)
//!     .flat_map(|line| line.split_whitespace().map(str::to_lowercase).collect::<Vec<_>>())
//!     .key_by(|word| word.clone())
//!     .count("words")
//!     .to(COUNTS);
//!
//! // `app.run(&client).await` runs it against a cluster. A test needs none:
//! let mut test = app.test();
//! test.send(LINES, Timestamp(0), (), "to be or not to be".into());
//! test.crash(); // before the commit
//! assert_eq!(test.read(COUNTS), [("be", 2), ("not", 1), ("or", 1), ("to", 2)].map(|(word, n)| (word.to_owned(), n)));
//! ```
//!
//! # Guarantees
//! - Results, state and positions are committed in one transaction. No crash, of a process or of a broker, counts a record
//!   twice or skips one.
//! - State is kept in compacted topics. A process has a copy on its disk, which may be lost at any time.
//! - The last result for each key and window depends on the records, not on pauses, speed or the clock. So a replay gives
//!   the same. A result that the clock has caused is [corrected](RecordInfo::is_correction) if a record changes it.
//! - What cannot go on correctly stops, with an [`Error`] that says what to do.
//!
//! `docs/build/streams.md` is the manual, and `docs/internals/streams.md` has the reasons. The crate knows only the public API of
//! `flowstone-client`. Its feature `registry` adds the codec `registered()`, for Avro, Protobuf and JSON Schema.
//!
//! # Internals
//! `api` builds a `plan`, and `layout` fits that to a cluster's partitions. `engine` runs a task and its `operators`,
//! without sockets or clocks, on a `store`. `runtime` and `testing` are the shells around it.

#![forbid(unsafe_code)]

#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod admin;
mod api;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli;
mod counters;
mod engine;
mod error;
mod key;
mod layout;
mod manifest;
mod operators;
mod origins;
mod packing;
mod plan;
mod processor;
mod query;
#[cfg(feature = "registry")]
mod registry;
mod runtime;
#[cfg(test)]
mod simulator;
mod store;
mod testing;
mod timestamp;
mod topic;
mod windowed;

pub use api::{
    Aggregate, App, Change, Everywhere, Groups, InWindow, Number, Pattern, Record, RecordInfo, Results, Row, Sink,
    Stream, Table, Window, Within,
};
pub use counters::Counts;
pub use error::{BoxError, Error, ErrorKind, Stop};
pub use flowstone_client::Client;
#[cfg(feature = "registry")]
pub use flowstone_registry::Remote as RemoteRegistry;
pub use key::Key;
pub use processor::{Context, Processor};
pub use query::{Keys, Page};
#[cfg(feature = "registry")]
pub use registry::Schema;
pub use runtime::{Found, FoundRange, MissingTask, Reading, Running, TaskState, TaskStatus};
pub use testing::{DeadLetter, Test, TestOnce, TestRecord};
pub use timestamp::Timestamp;
pub use topic::{Codec, Data, Topic, Value, bytes, json, text};
#[cfg(feature = "registry")]
pub use topic::{registered, registered_with};
pub use windowed::Windowed;

/// Locks the mutex, even if a thread panicked while it held the lock. No step of a user runs under such a lock.
fn locked<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
