//! Tests of clients that are slow, demand too much, or use the protocols in unusual ways.

mod admin_port;
mod hostile;
mod http2;
mod limits;
mod stalled;
mod wire;
