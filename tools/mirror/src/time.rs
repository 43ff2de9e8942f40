//! The destination's clock. A `Duration` that stands for a moment counts from any fixed point, and never decreases.

use std::time::Duration;

use flowstone_protocol::Timestamp;

/// The destination's clock, known from a response. The copier's own wall clock may be wrong, and is never used.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Clock {
    /// The destination has read this time between `asked` and `answered`.
    pub(crate) read: Timestamp,
    pub(crate) asked: Duration,
    pub(crate) answered: Duration,
}

impl Clock {
    /// Returns a time that the destination's clock had reached at `moment`.
    pub(crate) fn at_least(&self, moment: Duration) -> Timestamp {
        self.shifted(self.answered, moment)
    }

    /// Returns a time that the destination's clock had not passed at `moment`.
    pub(crate) fn at_most(&self, moment: Duration) -> Timestamp {
        self.shifted(self.asked, moment)
    }

    fn shifted(&self, from: Duration, to: Duration) -> Timestamp {
        if to >= from { self.read.after(to - from) } else { self.read.before(from - to) }
    }
}
