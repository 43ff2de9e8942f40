//! The simulator for whole Flowstone clusters. This package also holds the tests that need several Flowstone crates,
//! and the programs that measure performance.

#![forbid(unsafe_code)]

pub mod sim;
