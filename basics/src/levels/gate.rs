//! The type of a gate.

use std::fmt;

use crate::levels::{NEWEST, OLDEST_SERVED};

/// A format or behaviour that is allowed only from a feature level on. All gates are in [`gates`](crate::levels::gates).
///
/// A gate is displayed as the number of its level, for messages such as "needs feature level 7".
#[derive(Clone, Copy, Debug)]
pub struct FeatureGate {
    level: u32,
}

impl FeatureGate {
    /// Returns a gate that opens at `level`. A gate that is always open, or never, does not compile.
    pub(crate) const fn at(level: u32) -> Self {
        assert!(
            level > OLDEST_SERVED && level <= NEWEST,
            "a gate's level must be above `OLDEST_SERVED`, and at most `NEWEST`"
        );
        Self { level }
    }

    /// Returns the lowest feature level at which the gate is open.
    pub const fn level(self) -> u32 {
        self.level
    }

    /// Returns whether a cluster at `level` may use what the gate guards. Messages carry a level as `i32` and logs as
    /// `u32`, so both are accepted.
    pub fn is_open_at(self, level: impl Into<i64>) -> bool {
        level.into() >= i64::from(self.level)
    }
}

impl fmt::Display for FeatureGate {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.level.fmt(formatter)
    }
}
