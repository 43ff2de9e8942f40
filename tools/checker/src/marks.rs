//! Tracks what clients observe of a partition's high watermark, and of its other offsets that must never decrease.

use std::collections::HashMap;

use crate::ids::LogId;

/// Identifies a consumer group whose committed offsets are checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct GroupId(pub(crate) u32);

/// Identifies a client that queries offsets such as the high watermark, one request at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ObserverId(pub(crate) u32);

/// Kind of partition offset that must never decrease, such as the high watermark.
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

/// Consistency level of a query for an offset, such as the high watermark. The level determines which earlier
/// observations the query's result must not contradict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum View {
    /// The queried offset must not contradict anything that any client observed before the query. Used for linearizable
    /// queries.
    Fresh,
    /// The queried offset must not contradict offsets that the same client observed earlier. Used for queries to a
    /// replica that may lag behind the leader.
    Session(ObserverId),
}

/// Token for an in-flight query of an offset such as the high watermark. Pass the token and the broker's response to
/// [`History::told`](crate::History::told).
#[derive(Clone, Copy, Debug)]
#[must_use = "the response is checked only if it is recorded"]
pub struct Asked {
    pub(crate) log: LogId,
    pub(crate) mark: Mark,
    pub(crate) view: View,
    /// Lowest offset that a correct broker may return for this query, given what clients had observed when the query
    /// was sent.
    pub(crate) floor: i64,
}

/// Highest observed value of each monotonic offset, such as a partition's high watermark.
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

    /// Forgets the values observed so far for one offset, such as a group's committed offset. Called when that offset,
    /// which normally never decreases, was lowered on purpose.
    pub(crate) fn forget(&mut self, log: LogId, mark: Mark) {
        self.0.retain(|(of, known, _), _| (*of, *known) != (log, mark));
    }
}
