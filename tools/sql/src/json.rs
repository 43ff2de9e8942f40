//! JSON: records into values, and values into results.

pub(crate) mod infer;
mod pieces;
pub(crate) mod read;
pub(crate) mod write;
