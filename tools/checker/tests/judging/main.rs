//! Tests that the checker finds every kind of anomaly, and reports none in correct histories.

mod anomalies;
mod legal;
mod queues;
mod world;
