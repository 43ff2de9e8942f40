//! Tests the commands that inspect and change a cluster.

mod apply;
mod autopilot;
mod backups;
mod bundle;
mod choosing;
mod comparing;
mod configuring;
mod doctor;
mod failback;
mod groups;
mod limits;
mod mirrors;
mod operations;
mod owners;
mod parcels;
mod protection;
mod repairs;
mod replicas;
mod retention;
mod schemas;
mod security;
mod spaces;
mod topics;
mod traffic;
mod undeleting;
mod usage;
