//! Ids of the partitions and test values in a history.

use std::fmt;

/// Identifies a partition in a [`History`](crate::History).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LogId(pub(crate) u32);

/// Identifies a test value (the payload of one record) in a [`History`](crate::History). Values are numbered from
/// 0 in the order in which they are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ValueId(pub(crate) u64);

impl ValueId {
    /// Creates the id of a test value from its sequence number. Values are numbered from 0 in send order.
    pub const fn new(number: u64) -> Self {
        ValueId(number)
    }

    /// Returns the sequence number of the test value. Values are numbered from 0 in send order.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for ValueId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}
