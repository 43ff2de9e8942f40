//! The autopilot decides which replicas and leaderships move, and can say why. `docs/internals/autopilot.md` gives the
//! reasons for its rules.
//!
//! The controller keeps one [`Autopilot`] while it leads, and drives it:
//!
//! 1. [`Autopilot::report`] takes the sizes and loads that a broker has measured.
//! 2. [`Autopilot::step`] returns the [`Action`]s that are due. Each is one command for the metadata.
//! 3. [`Autopilot::done`] takes the result of that command.
//! 4. [`Autopilot::take_unstored`] returns a command that stores the rest of the history.
//!
//! The autopilot stores no plan, and uses only the moves that a person could begin. It never cancels somebody else's
//! move, decommissions a broker or recovers a partition.
//!
//! This crate must not depend on clocks, threads or sockets: time is an argument, and equal inputs give equal plans.

#![forbid(unsafe_code)]

mod action;
mod loads;
mod machine;
mod plan;
mod shares;
mod status;
mod times;
mod watch;

#[cfg(test)]
mod scaling_tests;
#[cfg(test)]
mod tests;

pub use action::{Action, ActionKind, Obstacle, ObstacleKind};
pub use flowstone_coordination::config::autopilot::Mode;
pub use flowstone_coordination::metadata::change::Rule;
pub use flowstone_coordination::metadata::past_actions::Outcome;
pub use loads::{PartitionReport, Report};
pub use machine::Autopilot;
pub use plan::Rebalance;
pub use status::{BrokerStatus, MoveStatus, PastAction, Status};
pub use times::report_interval;

/// Distance from the mean at which balancing starts, as a share of the mean.
const BAND_START: f64 = 0.20;
/// Distance from the mean at which balancing stops.
const BAND_STOP: f64 = 0.10;
/// Mean load of a broker below which the autopilot ignores loads: half a per cent of one core.
const LOAD_FLOOR: f64 = 5_000.0;
/// Mean of the brokers' stored bytes below which the autopilot ignores sizes, unless the disks are very small.
const BYTES_FLOOR: f64 = (64 << 20) as f64;
