//! The cluster's metadata, and the controller's logic for changing it.
//!
//! - [`commands`]: the changes that can be requested.
//! - [`table`]: the state. [`archive`] is its part about backups and restores, [`mirror`] that about mirror topics.
//! - [`known_mirrors`]: the mirrors that other clusters have of this one's topics.
//! - [`lineage`]: what shows a copier whether this cluster has gone back in time.
//! - [`queues`]: the queues, with their settings and where they begin in their topics.
//! - [`deleted`]: the deleted topics that can come back. [`give_way`] says when they go, [`wholeness`] whether their
//!   replicas are left, and [`owed_markers`] has the ends of their transactions.
//! - [`ranking`]: which brokers may get a new replica, and which is the best, given the [`usage`] of their disks.
//! - [`placement`] and [`balance`]: the replicas of new partitions, and the moves of a drain.
//! - [`autopilot`]: the autopilot's pause, and the brokers in maintenance.
//! - [`change`]: the steps in which a partition's replicas change.
//! - [`order`] and [`past_actions`]: who has ordered a move, and what the autopilot has done.
//! - [`lacking`]: whether a partition is under-replicated, also while it moves.
//! - [`liveness`], [`upkeep`] and [`lost`]: commands that the controller issues on its own.
//! - [`upgrade`]: when the feature level rises.
//! - [`unfit`]: the brokers that run, but should not serve. [`degraded`] finds the slow ones, [`links`] the unreachable
//!   ones, [`trials`] those that fail again and again, and `listeners` those that some clients cannot use.
//! - [`wanted_replica`] and [`group_goal`]: derive from the metadata which replicas a data directory should hold, and
//!   which members a partition's Raft group should have.
//!
//! All modules are pure: time and random seeds are arguments.

pub mod absence;
pub mod archive;
pub mod autopilot;
pub mod balance;
pub mod change;
pub mod chunked;
pub mod commands;
pub mod degraded;
pub mod deleted;
pub mod deletion;
pub mod emptied;
pub mod empty_start;
pub mod give_way;
pub mod group_goal;
pub mod known_mirrors;
pub mod lacking;
pub mod lineage;
pub mod links;
mod listeners;
pub mod liveness;
pub mod losses;
pub mod lost;
pub mod mirror;
pub mod order;
pub mod owed_markers;
pub mod past_actions;
pub mod placement;
pub mod queues;
pub mod racks;
pub mod ranking;
mod records;
pub mod skipped;
pub mod table;
pub mod trials;
pub mod unfit;
pub mod upgrade;
pub mod upkeep;
pub mod usage;
pub mod wanted_replica;
pub mod wholeness;

#[cfg(test)]
mod archive_tests;
#[cfg(test)]
mod autopilot_tests;
#[cfg(test)]
mod command_tests;
#[cfg(test)]
mod deleted_tests;
#[cfg(test)]
mod emptied_tests;
#[cfg(test)]
mod mirror_tests;
#[cfg(test)]
mod order_tests;
#[cfg(test)]
mod parcels_tests;
#[cfg(test)]
mod protection_tests;
#[cfg(test)]
mod queue_tests;
#[cfg(test)]
mod refusal_tests;
#[cfg(test)]
mod replay_tests;
#[cfg(test)]
mod scaling_tests;
#[cfg(test)]
mod schemas_tests;
pub mod slow_disks;
#[cfg(test)]
mod space_tests;
#[cfg(test)]
mod table_tests;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod unfit_tests;
