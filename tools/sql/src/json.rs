//! JSON: records into values, and values into results.

pub(crate) mod infer;
pub(crate) mod read;
pub(crate) mod scanner;
pub(crate) mod write;
