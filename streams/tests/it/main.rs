//! Tests of `flowstone-streams`. Those of the steps need no broker; the others run against real `flowstone` processes.

mod cluster;
mod commands;
mod compiler;
mod event_sourcing;
mod examples;
mod faults;
mod owners;
mod parcels;
mod postgres;
mod racks;
mod steps;
mod stored;
mod support;
mod tables;
mod twin;
