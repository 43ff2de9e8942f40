//! The history of one broker: what it has measured in the last hour and the last day, for the console's charts.
//!
//! Its memory stays within `limits.history_bytes`. A time without a measurement is a gap, never 0. The crate must not
//! know other brokers: a client asks each of them, and combines the answers.
//!
//! ```text
//!   node's counters --> sampler --> store --> recorder: the task, and the call `ReadHistory`
//!                                   |  '----> file
//!                                   '-- a shelf each for the broker, topics, groups and queues -- two rings for each item
//! ```
//!
//! Only `sampler` and `recorder` know the broker. The other modules are pure, and get the time as an argument.

#![forbid(unsafe_code)]

mod file;
mod layout;
mod recorder;
mod ring;
mod sampler;
mod shelf;
mod store;

pub use recorder::Recorder;
