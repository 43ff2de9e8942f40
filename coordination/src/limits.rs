//! The shared limits: those that one client can use up, so that other clients are refused.
//!
//! | module | job |
//! |---|---|
//! | `list` | [`Limit`]: all of them, with what they count and how they are freed |
//! | `overrides` | the values that the cluster's settings give them while the brokers run |
//! | [`count`] | their use in this crate's state machines |
//! | `usage`, `users` | the use of one limit, and who has most of it |

pub mod count;
mod list;
mod overrides;
mod usage;
mod users;

pub use self::list::{Limit, Named};
pub use self::overrides::LimitOverrides;
pub use self::usage::{Detail, LimitUse, fill, is_nearly_used_up};

#[cfg(test)]
mod tests;
