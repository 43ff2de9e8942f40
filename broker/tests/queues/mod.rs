//! Tests of queues, with brokers in one process. The workers are plain `Work` streams.

mod access;
mod admin;
mod backups;
mod bad_input;
mod changes;
mod dead_letters;
mod erasures;
mod failures;
mod handles;
mod holding;
mod kept_work;
mod limits;
mod monitoring;
mod other_features;
mod removed_records;
mod support;
mod transactions;
mod undeleting;
mod working;

use flowstone_test_worlds::cluster as world;
