//! The Flowstone broker: listeners, gRPC services, the coordinators behind them, configuration and metrics.
//!
//! A program builds a [`Config`], calls [`Broker::start`], and later [`RunningBroker::shutdown`]. The broker
//! acknowledges a batch only after the partition's replica on this broker has appended, flushed and committed the
//! batch.
//!
//! This crate starts and stops the parts of a broker. Each part is a crate in a folder beside `src`, and depends only
//! on the rows below it.
//!
//! ```text
//!   grpc, kafka, http   decode a request, call `node`, encode the result. They take no decisions
//!   archive, history    a feature's state and tasks
//!   node                the broker's state, operations and background tasks
//!   net                 sockets, TLS, other brokers
//!   config              the keys, their sources and their checks
//! ```

#![forbid(unsafe_code)]

pub mod config;
pub mod http;
pub mod telemetry;

mod hand_over;
mod running;
mod start;

pub use config::{Config, ConfigError, Explained, Origin};
/// The archive's crate, re-exported for programs that give a broker its [`Store`](archive::Store).
pub use flowstone_archive as archive;
#[doc(hidden)]
pub use flowstone_broker_net::peer;
#[doc(hidden)]
pub use flowstone_broker_node::access::permission_reach;
/// The storage crate, re-exported for tools that inspect the files of a data directory.
pub use flowstone_storage as storage;
pub use running::{RunningBroker, ShutdownReport};
pub use start::{Broker, Listeners, StartError};
