//! Runs clusters of real broker processes and causes faults: killed and paused processes, network cuts and delays,
//! wiped data, damaged files and full disks.
//!
//! A [`Cluster`] starts broker processes. Each broker advertises the address of a [`proxy`] instead of its own, both to
//! clients and to other brokers. So all bytes between two processes pass through a proxy. The [`Network`] decides for
//! each pair of nodes and each direction whether bytes pass, and when. This needs neither a packet filter nor root.
//! Functions that need root say so.
//!
//! A [`Schedule`] is a list of faults, generated from a random seed. [`run()`] causes these faults in a cluster while
//! `flowstone verify` writes, reads and checks records.
//!
//! # What it guarantees
//! - Every process that was started is ended, by its process id.
//! - Whatever faults a schedule causes, a majority of the replicas keeps all acknowledged records.
//!
//! The crate must not depend on how a broker works internally. It uses only files, processes, sockets, and commands of
//! the `flowstone` binary.

#![forbid(unsafe_code)]

mod broker;
mod cluster;
mod dialer;
mod disk;
mod failure;
mod namespaces;
mod network;
pub mod proxy;
mod run;
mod schedule;
mod workload;

pub use broker::{Broker, Ended};
pub use cluster::{Cluster, HANG, Setup};
pub use disk::{SmallDisk, active_segments, flip_byte, forget_tail, sealed_segments};
pub use failure::{Failure, Outcome};
pub use flowstone_test_support::{Process, flowstone_binary, free_address, free_block};
pub use namespaces::Namespaces;
pub use network::{Link, Network, Node};
pub use run::{Report, Settings, run};
pub use schedule::{Fault, FaultKind, Schedule, Step};
pub use workload::Workload;
