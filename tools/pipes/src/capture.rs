//! From PostgreSQL to topics: a copy of the tables, and then each change exactly once, in Debezium's envelope.
//!
//! The records and the position in the WAL are committed in one transaction, and only then is the slot told. A
//! transaction of the database is committed whole. Where PostgreSQL would leave a gap, the pipe copies again or stops.
//!
//! ```text
//! feed ──frames──▶ stream ─┐
//!                          ├─ envelope ──chunks──▶ outbox ──▶ the tables' topics, and NAME.pipe
//! COPY ───rows───▶ snapshot┘
//! ```
//!
//! docs/internals/capturing.md has the reasons.

mod catalog;
mod check;
mod chunk;
mod drift;
mod envelope;
mod feed;
pub mod fuzz_targets;
mod java;
mod keys;
mod layout;
mod outbox;
mod pgoutput;
mod publication;
mod reset;
mod rules;
mod run;
mod schemas;
mod settings;
mod slot;
mod snapshot;
mod state;
mod stream;
mod table;
mod times;
mod topics;
mod tuple;
mod types;
mod values;

pub(crate) use check::check;
pub(crate) use reset::reset;
pub(crate) use run::run;
pub(crate) use settings::Settings;
