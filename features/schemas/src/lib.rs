//! Schemas in Avro, Protobuf and JSON Schema.
//!
//! A [`Schema`] is parsed from text and from the texts that it refers to. It can be printed in a canonical form and
//! checked for compatibility with another schema, and it converts records to JSON and back. [`wire`] reads and writes
//! the schema id in a record's prefix or header.
//!
//! The crate uses no files, sockets or clocks. Any input gives a result or an error, within the [`limits`].
//! Each format is a cargo feature.

#![forbid(unsafe_code)]
#![cfg_attr(not(all(feature = "avro", feature = "json", feature = "protobuf")), allow(dead_code))]

#[cfg(feature = "avro")]
mod avro;
mod dialect;
mod error;
#[cfg(all(test, feature = "avro", feature = "json", feature = "protobuf"))]
mod fuzz_corpus;
#[doc(hidden)]
pub mod fuzz_targets;
pub mod json;
#[cfg(feature = "json")]
mod json_schema;
pub mod limits;
#[cfg(all(feature = "avro", feature = "json"))]
pub mod names;
#[cfg(feature = "protobuf")]
mod protobuf;
mod schema;
pub mod typed;
pub mod wire;

pub use dialect::{Form, MapSpelling, Newer, Referenced, Strictness};
pub use error::{RecordError, SchemaError};
pub use schema::{Format, Schema};
