//! Marks of a partition, which are offsets that never decrease, as several observers see them.

use std::collections::HashMap;

use crate::history::LogId;

/// Identifies a consumer group whose committed offsets are checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct GroupId(pub(crate) u32);

/// Identifies an observer, which requests marks one after the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ObserverId(pub(crate) u32);

/// An offset of a partition that never decreases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mark {
    /// High watermark: the exclusive end of the records that can be read.
    HighWatermark,
    /// Last stable offset: the exclusive end of the records that a reader with `ReadCommitted` can read.
    LastStableOffset,
    /// Log start: the offset of the first record that can be read.
    LogStart,
    /// Offset that this consumer group has committed.
    Committed(GroupId),
}

impl Mark {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Mark::HighWatermark => "high watermark",
            Mark::LastStableOffset => "last stable offset",
            Mark::LogStart => "log start",
            Mark::Committed(_) => "committed offset",
        }
    }
}

/// Which earlier observations an answer must not contradict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum View {
    /// All observations from before the request, by any client. For linearizable requests.
    Fresh,
    /// Earlier answers to the same observer. For requests to a replica that may be behind the leader.
    Session(ObserverId),
}

/// A pending request for a mark. Pass it to [`History::told`](crate::History::told) together with the answer.
#[derive(Clone, Copy, Debug)]
#[must_use = "the response is checked only if it is recorded"]
pub struct Asked {
    pub(crate) log: LogId,
    pub(crate) mark: Mark,
    pub(crate) view: View,
    /// Minimum value of the answer, according to what was known when the request was sent.
    pub(crate) floor: i64,
}

/// Highest value of each mark that clients have observed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Marks(HashMap<(LogId, Mark, View), i64>);

impl Marks {
    pub(crate) fn known(&self, log: LogId, mark: Mark, view: View) -> i64 {
        self.0.get(&(log, mark, view)).copied().unwrap_or(i64::MIN)
    }

    pub(crate) fn raise(&mut self, log: LogId, mark: Mark, view: View, to: i64) {
        let known = self.0.entry((log, mark, view)).or_insert(to);
        *known = to.max(*known);
    }

    /// Removes all observations of a mark, because the mark was decreased on purpose.
    pub(crate) fn forget(&mut self, log: LogId, mark: Mark) {
        self.0.retain(|(of, known, _), _| (*of, *known) != (log, mark));
    }
}
