//! The ways of Linux.

mod control_groups;
pub mod files;
pub mod machine;
pub mod process;
pub mod sockets;
