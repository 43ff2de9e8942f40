//! The ways that work on macOS too.

mod c_library;
pub mod files;
pub mod machine;
pub mod process;
pub mod sockets;
