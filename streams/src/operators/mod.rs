//! The steps that remember something. Each file has one kind; `api` connects them.

pub(crate) mod adder;
pub(crate) mod at_end;
pub(crate) mod calendar;
pub(crate) mod calls;
pub(crate) mod children;
pub(crate) mod combiner;
pub(crate) mod counted;
pub(crate) mod follower;
pub(crate) mod join;
pub(crate) mod lookup;
pub(crate) mod pairs;
pub(crate) mod pattern;
pub(crate) mod presence;
pub(crate) mod processor;
pub(crate) mod ranks;
pub(crate) mod sessions;
pub(crate) mod shape;
pub(crate) mod slices;
pub(crate) mod table;
pub(crate) mod truncations;
pub(crate) mod writer;
