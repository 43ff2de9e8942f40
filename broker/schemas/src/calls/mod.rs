//! The calls of the gRPC service `Schemas`. Only the coordinator answers them.

mod access;
mod change;
mod read;
mod register;

pub use change::{alter_settings, delete};
pub use read::{describe_settings, describe_subject, get, get_here, get_version, list_subjects};
pub use register::{check, look_up, register};
