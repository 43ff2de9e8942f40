//! Tests of the archive, with several brokers in one process. The archive is a directory.

mod backups;
mod compacting;
mod enabling;
mod losses;
mod reading;
mod restoring;
pub(crate) mod support;
mod sweeps;
mod uploading;

use flowstone_test_worlds::cluster as world;
