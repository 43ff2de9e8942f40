//! Tests of the procedures, on files in memory.

mod commits;
mod formats;
mod memory;
mod model;
