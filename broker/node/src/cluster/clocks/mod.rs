//! Runs the comparison of the brokers' clocks, which [`flowstone_coordination::clocks`] decides.
//!
//! | file | |
//! |---|---|
//! | [`known`] | holds the state machine, and answers other brokers |
//! | [`task`] | asks the other brokers, and logs changes |
//! | `file` | keeps the file `last-run` |
//! | `notes`, `gauges` | show the result in the health and in metrics |

mod file;
mod gauges;
pub mod known;
pub(crate) mod notes;
pub mod task;
