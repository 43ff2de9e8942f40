//! Tests of replication through a bucket, with brokers in one process. The bucket is a directory.

mod direct;
mod features;
mod memory;
mod notes;
mod operations;
mod outages;
mod pump;
mod racks;
mod waiting;

use flowstone_test_worlds::cluster as world;
