//! Consumer groups: members share the partitions of topics, and the cluster stores the positions of the group.

mod builder;
mod commits;
mod consumer;
mod events;
mod leases;
mod leaving;
mod life;
pub(crate) mod member;
mod membership;
mod session;
mod shared;
mod unfinished;

pub use builder::{Assignor, GroupBuilder};
pub use consumer::{GroupConsumer, GroupRecords};
pub use events::{GroupEvent, GroupEvents, Revocation};
pub use leases::{Lease, LeaseHolder, LeaseState};
pub(crate) use membership::Part;
