//! The columns of a topic's table, and its Parquet files.
//!
//! ```text
//! record --Schema::read--> tokens --Step, Plan--> a Leaf for each column --FileWriter--> DataFile
//!                                    ^                        ^                              |
//! shape -----evolution----> Columns -'                        '---------- Rewriter <---------'
//! ```
//!
//! [`Columns`] is the table's schema in Iceberg's terms. [`Rows`] turns records into files, and adds the columns that
//! their schemas need. [`Rewriter`] merges files and drops rows. The crate uses no files, sockets or clocks, and knows
//! nothing of snapshots or commits.

#![forbid(unsafe_code)]

mod columns;
pub mod declared;
mod digest;
mod dropped;
mod error;
mod evolution;
mod keys;
mod layout;
mod leaf;
mod origins;
mod parts;
mod plan;
mod planned;
mod reading;
mod record;
mod rows;
mod splitting;
mod step;
#[cfg(test)]
mod tests;
mod types;
mod writing;

pub use columns::Columns;
pub use digest::{Digest, Likeness, digests};
pub use error::Error;
pub use keys::{KeyColumns, KeyField};
pub use reading::{Rewriter, RowHead, scan};
pub use record::{Reading, Record};
pub use rows::Rows;
pub use splitting::split;
pub use writing::DataFile;
