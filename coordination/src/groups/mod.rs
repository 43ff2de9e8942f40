//! Consumer groups: their members, the partitions that each member owns, and their committed offsets.
//!
//! ```text
//!   sessions, calls --command--> GroupTable (commands) --records--> __consumer_offsets
//!        ^                            |
//!        +---- what changed ---- committed view <---- driver: silence, deadlines, new topics, targets
//! ```
//!
//! In the diagram, "sessions" are the members' open streams, and "calls" are other client requests. Both submit
//! commands to `GroupTable`, the state machine. The "committed view" is its committed state. The "driver" is a
//! background task of the broker. It removes members that time out, computes target assignments (the partitions that
//! each member should own) when members or topics change, and notifies the sessions of changes.
//!
//! [`state`] holds the groups, and [`commands`] decides how they change. [`assignment`], [`tasks`] and [`plan`] compute
//! the target assignments. These modules are pure.
//!
//! Members of [`classic`] groups assign the partitions themselves. The state machine only stores the result. While
//! they share a group with other members, the coordinator assigns for all ([`commands::mixed`]).
//!
//! The broker that leads a partition of `__consumer_offsets` also keeps three things in memory: which members are
//! alive ([`liveness`]), which state they have ([`tasks`]), and for how long no member of a group has read a topic
//! ([`unread`]). These are lost when its leadership ends.

pub mod assignment;
pub mod classic;
pub mod commands;
pub mod identity;
pub mod kept;
pub mod liveness;
#[cfg(test)]
mod mixed_tests;
pub mod pattern;
pub mod plan;
pub mod records;
pub mod state;
#[cfg(test)]
mod table_tests;
pub mod tasks;
pub mod unread;
