//! Finds the files that another program has taken from an open log, and saves them from their descriptors.
//!
//! The log itself does not notice the loss, because writes and flushes of a deleted file succeed. See
//! `docs/internals/vanished-files.md`.

pub mod advice;
mod look;
mod saving;

pub use self::look::{Listing, Look, Seen};
pub use self::saving::{HeldFiles, Saved};
