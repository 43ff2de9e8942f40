//! Small pieces that brokers, clients and tools all use. None of them knows a record, a file, a socket or a clock.

#![forbid(unsafe_code)]

mod advice;
pub mod backoff;
pub mod levels;
pub mod random;
pub mod shell;
pub mod text;
pub mod units;

pub use advice::Advice;
