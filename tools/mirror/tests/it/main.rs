//! Tests of mirroring, with the brokers of both clusters in one process.

mod appends;
mod copier;
mod destination;
mod keys;
mod source;
mod support;

use flowstone_test_worlds::cluster as world;
