//! The arithmetic of windows of a fixed length. A slice of time and a window are named by their ends.

use super::calendar::Calendar;
use crate::engine::Moment;

/// With a calendar, each slice is one window. `length` and `every` are then 1, which keeps the arithmetic right.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    pub(crate) length: i64,
    pub(crate) every: i64,
    pub(crate) grace: i64,
    pub(crate) calendar: Option<Calendar>,
}

impl Shape {
    /// Returns the slice that has a time.
    #[inline]
    pub(crate) fn slice_of(self, time: i64) -> i64 {
        match self.calendar {
            None => (time.div_euclid(self.every) + 1) * self.every,
            Some(calendar) => calendar.around(time).1,
        }
    }

    pub(crate) fn start_of(self, window: i64) -> i64 {
        self.calendar.map_or(window - self.length, |calendar| calendar.around(window - 1).0)
    }

    pub(crate) fn oldest_slice(self, window: i64) -> i64 {
        window - self.length + self.every
    }

    pub(crate) fn last_window(self, slice: i64) -> i64 {
        slice + self.length - self.every
    }

    /// Returns the windows that have a slice, and end after `after`.
    pub(crate) fn windows(self, slice: i64, after: i64) -> impl Iterator<Item = i64> {
        let skipped = if slice > after { 0 } else { (after - slice) / self.every + 1 };
        (slice + skipped * self.every..=self.last_window(slice)).step_by(self.every as usize)
    }

    /// Returns the time up to which windows have closed in a record's own partition.
    #[inline]
    pub(crate) fn closed_to(self, moment: Moment) -> i64 {
        moment.seen - self.grace
    }
}
