//! Tests of the autopilot, through its public interface, on a [`world::World`].

mod agreement;
mod balancing;
mod brakes;
mod healing;
mod random;
mod rebalancing;
mod repairs;
pub(crate) mod world;
