//! The steps that remember something. Each file has one kind; `api` connects them.

pub(crate) mod calls;
pub(crate) mod combiner;
pub(crate) mod counted;
pub(crate) mod join;
pub(crate) mod pattern;
pub(crate) mod processor;
pub(crate) mod sessions;
pub(crate) mod slices;
pub(crate) mod table;
