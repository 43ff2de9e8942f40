//! Tests the processes of brokers: their start, signals, kills and missing resources.

mod cluster;
mod crash;
mod hangup;
mod healthy_start;
mod hung_disk;
mod racks;
mod recovery;
mod resources;
mod unknown_figures;
mod vanished;
