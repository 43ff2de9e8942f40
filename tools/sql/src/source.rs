//! Topics as tables: where their columns come from, and how their records become rows.

pub(crate) mod catalog;
mod fitting;
pub(crate) mod placeholders;
pub(crate) mod reader;
pub(crate) mod shapes;
pub(crate) mod topic;
