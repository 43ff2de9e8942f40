//! The copier: copies topics, at their offsets, and the offsets of consumer groups from a source cluster into mirror
//! topics of a Flowstone cluster.
//!
//! A mirror never has a record twice, at another offset, or from an aborted transaction. The copier stores nothing:
//! each append names the offset at which the mirror must end, so the mirror's log is all its state.
//!
//! [`Copier`] makes all decisions, and knows no socket, clock or runtime. The simulator runs it as it is. `task` carries
//! out its requests, with `source` and the client. docs/internals/mirroring.md gives the reasons.
//!
//! | file | decides |
//! |---|---|
//! | `history`, `clearance`, `differences` | whether the source still has the history that was copied, without which nothing else happens |
//! | `releases` | whether a Flowstone cluster is too old for a mirror |
//! | `follow` | which topics have mirrors, with which partitions, settings and log starts |
//! | `links` | what is fetched next, over which connection |
//! | `partition`, `batches`, `stop` | what is appended, and when a partition stops |
//! | `beginning` | where a new mirror begins |
//! | `compare`, `mirror_reads` | whether the mirror's records and keys are the source's |
//! | `repair`, `removal` | how keys are removed whose deletion the mirror has missed |
//! | `snapshot`, `readiness`, `round` | when the groups' offsets are copied, and for which topics; when schemas are imported |
//! | `access` | nothing: beside the state machine, it hands users, ACLs and quotas to the destination |
//! | `omissions` | beside the state machine: what the source has, and the mirror does not get |
//! | `promotion` | when a mirror ends |
//! | `report`, `problems` | what the destination and the operator are told |

#![forbid(unsafe_code)]

#[cfg(feature = "net")]
pub mod access;
mod appends;
mod batches;
mod beginning;
mod clearance;
mod compare;
mod context;
mod copier;
mod differences;
#[cfg(feature = "net")]
pub mod file;
mod follow;
mod history;
mod links;
mod losses;
mod mirror_reads;
#[cfg(feature = "net")]
pub mod omissions;
mod partition;
mod problems;
mod promotion;
mod readiness;
mod releases;
mod removal;
mod repair;
mod report;
mod requests;
mod round;
mod settings;
mod snapshot;
pub mod source;
mod stop;
#[cfg(feature = "net")]
pub mod task;
#[cfg(test)]
mod tests;
mod time;
mod topics;

pub use copier::{Copier, Status};
pub use differences::{ComparedTopic, Differences, Question};
pub use flowstone_protocol::pb::MirrorVerdict;
pub use follow::is_copied_setting;
pub use history::explain_verdict;
pub use requests::{
    Action, Answer, Checked, Destination, Effect, LinkId, Listing, MirrorRecords, Note, Outcome, PlannedTopic, Refusal,
    Request, RequestId,
};
pub use settings::{Job, Mode, Selection, Settings, Start};
pub use stop::{is_held, is_repairable};
