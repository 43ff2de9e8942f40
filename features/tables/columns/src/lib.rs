//! The columns of a topic's table, and its Parquet files.
//!
//! ```text
//! record --Schema::read--> tokens --Plan--> a Leaf for each column --FileWriter--> DataFile
//!                                    ^                  ^                              |
//! shape -----evolution----> Columns -'                  '---------- Rewriter <---------'
//! ```
//!
//! [`Columns`] is the table's schema in Iceberg's terms. [`Rows`] turns records into files, and adds the columns that
//! their schemas need. [`Rewriter`] merges files and drops rows. The crate uses no files, sockets or clocks, and knows
//! nothing of snapshots or commits.

#![forbid(unsafe_code)]

mod columns;
mod error;
mod evolution;
mod layout;
mod leaf;
mod plan;
mod reading;
mod rows;
#[cfg(test)]
mod tests;
mod types;
mod writing;

pub use columns::Columns;
pub use error::Error;
pub use reading::{Rewriter, RowHead, scan};
pub use rows::{Reading, Record, Rows};
pub use writing::DataFile;
