//! State of the log flushes of a shard (a thread that runs replicas).

use std::time::Duration;

use crate::effects::FlushOrder;
use crate::port::SlotKey;

/// The log flushes of one shard. The shard decides from them whether a flush may run on its own thread.
#[derive(Default)]
pub(crate) struct LogFlushes {
    /// Flushes that replicas requested in the current event-loop iteration.
    pub(crate) requested: Vec<(SlotKey, FlushOrder)>,
    /// Number of flushes that run on the thread pool or wait for the journal.
    pub(crate) in_flight: usize,
    /// Moving average of the duration of flushes.
    pub(crate) average_time: Duration,
}
