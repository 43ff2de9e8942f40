//! The operations of the commands `flowstone streams`. They are no part of the crate's API.
//!
//! They know an app only by what it has stored: its manifest, `APP.tasks`, its changelogs and its groups. Each returns
//! a value, whose fields are those of `-o json`. They need no permission that the app itself does not have.

mod access;
mod app;
pub mod describe;
mod failure;
pub mod get;
mod key_text;
pub mod lag;
pub mod list;
pub mod reset;
pub mod resume;
pub mod verify;

pub use access::Access;
pub use failure::{Exit, Failure, Outcome};
