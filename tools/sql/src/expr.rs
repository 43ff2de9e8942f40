//! Typed expressions, and how they are computed for a row.

pub(crate) mod eval;
pub(crate) mod function;
pub(crate) mod pattern;
pub(crate) mod sums;
pub(crate) mod tree;
