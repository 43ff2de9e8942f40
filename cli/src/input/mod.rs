//! Turns the bytes of a file or of stdin into text, lines, rows and keys.

pub(crate) mod csv_records;
mod csv_rows;
pub(crate) mod keys;
pub(crate) mod lines;
mod packed;
pub(crate) mod reader;
pub(crate) mod text;
