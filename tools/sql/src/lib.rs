//! SQL over topics, compiled for the stream engine.
//!
//! ```text
//! text --syntax--> tree --bind--> Plan --steps--> App --+--rows---> the caller, once or following
//!                          ^                            '--output-> a topic, as a pipe
//!        source::catalog --'
//! ```
//!
//! A query that is accepted means what it means in DuckDB. All else is refused before it runs, with its place in the
//! text. A record that does not fit is a bad record, never a silent null. `docs/build/sql.md` is the manual, and
//! `docs/internals/sql.md` has the reasons. The crate knows the cluster only as a client.

#![forbid(unsafe_code)]

mod bind;
mod error;
mod expr;
#[doc(hidden)]
pub mod fuzz_targets;
mod json;
mod order;
mod output;
mod plan;
mod program;
mod query;
mod rows;
mod source;
mod steps;
mod syntax;
#[cfg(test)]
mod tests;
mod value;

pub use error::{Error, ErrorKind, Place};
pub use plan::Mode;
pub use query::{Query, compile, compile_pipe, compile_with};
pub use rows::{GRACE, Limits, Row, Rows};
pub use source::placeholders::is_placeholder;
pub use syntax::TEXT_BYTES_MAX;
pub use value::types::{Column, Type};
