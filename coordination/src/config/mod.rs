//! Settings of topics, of queues and of the whole cluster, and parsers for their values, such as `7d` or `1 GiB`.

pub mod archive;
pub mod autopilot;
pub mod clock;
pub mod cluster;
pub mod given;
pub mod guards;
pub mod log_level;
pub mod parcels;
pub mod protection;
pub mod queue;
pub mod queue_defaults;
pub mod topic;
pub mod undelete;
pub mod units;
pub mod validation;
