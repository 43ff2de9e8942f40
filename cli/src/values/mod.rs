//! Parsers of the values that the flags and arguments of several commands accept: times, sizes, positions and names.

pub(crate) mod escape;
pub(crate) mod name_pattern;
pub(crate) mod principal;
pub(crate) mod size;
pub(crate) mod topics;

pub(crate) use flowstone_notation::{moment, position};
