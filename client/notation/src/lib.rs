//! Records, positions, times and filters as text. The command line and the HTTP API share these forms, so that what one
//! prints or accepts, the other does too.
//!
//! The crate opens no socket and no file. Schemas come from the registry that its caller gives it.

#![forbid(unsafe_code)]

pub mod binary;
pub mod csv;
mod decoding;
mod filter;
pub mod moment;
pub mod name_pattern;
pub mod position;
pub mod preview;
pub mod record_json;
mod record_view;
pub mod resend;

pub use decoding::Decoding;
pub use filter::{Filter, FilterError, Verdict};
pub use record_view::RecordView;
