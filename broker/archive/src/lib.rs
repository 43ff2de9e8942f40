//! The archive's part in a broker. It gives the procedures of `flowstone_archive` a runtime, a store and the other
//! brokers, runs them as tasks, and answers the calls of administrators.
//!
//! | module | job |
//! |---|---|
//! | `state` | [`Archive`], which owns all else, and its tasks |
//! | `runtime`, `metrics`, `absent` | tokio as the procedures' surroundings; a store that counts its requests; one that refuses them |
//! | `marker`, `enable` | the file `id`, by which a broker knows that it sees the cluster's archive |
//! | [`calls`], `jobs`, `status` | administrators' calls: permissions, forwarding to the controller, long work |
//! | `backups`, `restores`, `reads` | connect those procedures to the node |

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "only the broker's other crates use this one")]

mod absent;
mod backups;
pub mod calls;
mod enable;
mod jobs;
mod marker;
mod metrics;
mod reads;
mod restores;
mod runtime;
mod state;
mod status;

pub use runtime::Runtime;
pub use state::{Archive, Connection};
