//! Tests of the archive, with several brokers in one process. The archive is a directory.

mod backups;
mod enabling;
mod reading;
mod restoring;
mod support;
mod sweeps;

use flowstone_test_worlds::cluster as world;
