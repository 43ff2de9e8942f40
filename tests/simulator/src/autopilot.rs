//! Runs the real autopilot on the controller, and judges what it does.
//!
//! Its moves are real, but sizes and loads are made up: a partition of a few KiB stands for some GiB. A new replica gets
//! its vote only when that larger copy would be complete.
//!
//! | module | job |
//! |---|---|
//! | `plan` | the settings of a run |
//! | `state` | the true sizes, loads and disks |
//! | `machines` | a broker's part: copies and reports |
//! | `pilot` | the controller's part: takes reports, and carries actions out |
//! | `operator` | the faults, and the person who pins, pauses and maintains |
//! | `judge` | the rules for each action |
//! | `ending` | what must be true once the faults have ended |

mod ending;
mod judge;
mod machines;
mod operator;
mod pilot;
mod plan;
mod state;

pub(crate) use self::pilot::Pilot;
pub use self::plan::AutopilotPlan;
pub(crate) use self::state::Piloting;
