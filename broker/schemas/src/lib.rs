//! The schema registry's part in a broker: the [`calls`] that its coordinator answers, and the validation of records.
//!
//! The state is `coordination`'s `SchemaTable`, and `flowstone-schemas` knows the formats. This crate checks
//! permissions, and runs the formats' code on threads of its own.

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "only the broker's other crates use this one")]

mod broker_calls;
pub mod calls;
mod candidate;
mod compatibility;
mod matching;
mod parser;
mod sources;
mod state;
mod validation;

pub use broker_calls::CALL_NAMES;
pub use state::Schemas;
