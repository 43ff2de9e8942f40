//! Connections that clients and other brokers open to this broker. Limits their number, their duration, and the memory
//! for received requests. Also runs their TLS handshakes. `names`, `dial` and `outgoing` open the connections that
//! this broker makes to others.

pub mod acceptor;
pub mod admission;
pub mod buffer_space;
pub mod busy_poll;
mod client_chain;
pub mod connections;
pub mod cpu_quota;
pub mod guarded_calls;
pub mod listener;
pub mod machine;
pub mod origin;
pub mod pipes;
pub mod rare;
pub mod receiving;
pub mod refusals;
mod send_file;
mod slots;
pub mod stream;

pub use flowstone_outgoing::{dial, names, proxy, requests as outgoing};
