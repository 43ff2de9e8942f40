//! Uses a schema registry: that of a Flowstone cluster, or a [`Remote`] one that speaks Confluent's REST API.
//!
//! A [`Registry`] loads schemas with their references, and caches them. A [`Decoder`] turns the records that name a
//! schema into JSON, and an [`Encoder`] turns JSON into such records. [`import`] copies another registry's schemas.
//!
//! No schema or record makes the crate open an address or a file. It never knows the broker.

#![forbid(unsafe_code)]

mod cache;
mod decoder;
mod encoder;
mod error;
pub mod import;
mod kinship;
mod mirrored;
mod part;
mod registry;
mod remote;
mod source;
#[cfg(test)]
mod tests;

pub use decoder::{Decoded, Decoder, Named};
pub use encoder::Encoder;
pub use error::{Error, ErrorKind};
pub use flowstone_schemas::names::Names;
pub use flowstone_schemas::wire::SchemaId;
pub use flowstone_schemas::{Format, Schema};
pub use part::Part;
pub use registry::{Loaded, Place, Registry, SchemaCache, Version};
pub use remote::Remote;
