//! Turns the bytes of a file or of stdin into text and lines.

pub(crate) mod keys;
pub(crate) mod lines;
pub(crate) mod reader;
pub(crate) mod text;
