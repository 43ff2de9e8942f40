//! Tests of the autopilot, through its public interface, on a [`world::World`].

mod agreement;
mod balancing;
mod brakes;
mod healing;
mod history;
mod random;
mod rebalancing;
mod repairs;
mod unfit_brokers;
pub(crate) mod world;
