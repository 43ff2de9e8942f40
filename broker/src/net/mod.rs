//! Connections that clients and other brokers open to this broker. Limits their number, their duration, and the memory
//! for received requests. Also runs their TLS handshakes.

pub(crate) mod acceptor;
pub(crate) mod admission;
pub(crate) mod buffer_space;
pub(crate) mod busy_poll;
pub(crate) mod connections;
pub(crate) mod guarded_calls;
pub(crate) mod listener;
pub(crate) mod receiving;
mod send_file;
mod slots;
pub(crate) mod status_details;
pub(crate) mod stream;
