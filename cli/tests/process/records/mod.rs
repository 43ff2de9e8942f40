//! Tests the commands that write and read records.

mod benchmarks;
mod ending;
mod erasing;
mod filter;
mod idle;
mod input;
mod keys;
mod round_trip;
mod schemas;
mod sql;
mod verify;
