//! [`LogFlushes`]: tracks which writes to a log are flushed, and whether acknowledgements must wait for a flush.
//!
//! A flush covers everything that was written before it began. The log decides whether one may begin beside others:
//!
//! ```text
//! flushed <= covered by the flushes in progress <= written
//! ```

use crate::request::FlushMode;

/// Number of timer ticks after which a running log flush counts as slow; roughly the duration of an election. A leader
/// with a slow flush transfers leadership to a replica with a faster disk. If there is no such replica, the leader
/// checks again after the same interval.
pub(crate) const SLOW_FLUSH_TICKS: u32 = 15;
/// Maximum number of unflushed bytes that a follower accepts during a slow flush. Roughly matches the leader's limit on
/// unacknowledged bytes.
const UNFLUSHED_BYTES_MAX: u64 = 64 << 20;

/// Sequence number of a write to the log. Restarts whenever the replica is opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WriteNumber(u64);

/// Progress of the writes and flushes of one log.
#[derive(Debug)]
pub(crate) struct LogFlushes {
    written: WriteNumber,
    flushed: WriteNumber,
    /// Oldest first.
    in_flight: Vec<FlushInFlight>,
    /// Total size in bytes of the batches written since the last flush began. Of the control batches that this replica
    /// wrote while it was the leader, only those of commands are counted.
    bytes_waiting: u64,
    /// Whether a log flush was requested although no acknowledgement is waiting for one. Only a replica that
    /// acknowledges entries before flushing them ([`FlushMode::Relaxed`]) needs this flag.
    is_requested: bool,
    answers: AnswerRule,
}

/// A log flush in progress.
#[derive(Debug)]
struct FlushInFlight {
    covers: WriteNumber,
    /// Bytes of batches that the flush writes to the disk.
    bytes: u64,
    /// Time, in timer ticks, from which this log flush counts as slow if it is still running.
    slow_at: u64,
    began_at: u64,
}

/// When a written entry may be acknowledged.
#[derive(Debug)]
enum AnswerRule {
    /// Acknowledge entries after they are flushed ([`FlushMode::Quorum`]).
    ///
    /// After a switch from [`FlushMode::Relaxed`], some acknowledged entries may still be unflushed. `owed` then
    /// identifies the last write before the switch. `owed` is cleared once that write is flushed.
    AfterFlush { owed: Option<WriteNumber> },
    /// Entries are acknowledged as soon as they are written ([`FlushMode::Relaxed`]), unless `leader_flushes` is set.
    ///
    /// `leader_flushes` is set if the most recent leader required a flush before each acknowledgement. The topic's
    /// flush mode may have changed, and that leader may have learned of it first. This replica then also flushes before
    /// it acknowledges, even if it becomes leader itself. It does so until its own flush mode changes, or a leader no
    /// longer requires the flush.
    AfterWrite { leader_flushes: bool },
}

impl LogFlushes {
    pub(crate) fn new(mode: FlushMode) -> Self {
        let answers = match mode {
            FlushMode::Quorum => AnswerRule::AfterFlush { owed: None },
            FlushMode::Relaxed => AnswerRule::AfterWrite { leader_flushes: false },
        };
        Self {
            written: WriteNumber::default(),
            flushed: WriteNumber::default(),
            in_flight: Vec::new(),
            bytes_waiting: 0,
            is_requested: false,
            answers,
        }
    }

    /// Changes the flush mode.
    pub(crate) fn set_mode(&mut self, mode: FlushMode) {
        match (&self.answers, mode) {
            (AnswerRule::AfterWrite { .. }, FlushMode::Quorum) => {
                // Everything that was acknowledged before its flush is flushed first.
                self.is_requested = true;
                let owed = Some(self.written).filter(|&owed| owed > self.flushed);
                self.answers = AnswerRule::AfterFlush { owed };
            }
            (AnswerRule::AfterFlush { .. }, FlushMode::Relaxed) => {
                self.answers = AnswerRule::AfterWrite { leader_flushes: false };
            }
            (AnswerRule::AfterWrite { .. }, FlushMode::Relaxed)
            | (AnswerRule::AfterFlush { .. }, FlushMode::Quorum) => {}
        }
    }

    /// Records whether the leader requires followers to flush entries before acknowledging them.
    pub(crate) fn follow(&mut self, flush_first: bool) {
        if let AnswerRule::AfterWrite { leader_flushes } = &mut self.answers {
            *leader_flushes = flush_first;
        }
    }

    /// Returns whether the replica acknowledges only flushed entries.
    pub(crate) fn flushes_first(&self) -> bool {
        matches!(self.answers, AnswerRule::AfterFlush { .. } | AnswerRule::AfterWrite { leader_flushes: true })
    }

    /// Returns whether the replica may have acknowledged entries that are not flushed.
    pub(crate) fn is_relaxed(&self) -> bool {
        !matches!(self.answers, AnswerRule::AfterFlush { owed: None })
    }

    /// Adds `bytes` to the count of written bytes that wait for a flush.
    pub(crate) fn add_bytes(&mut self, bytes: u64) {
        self.bytes_waiting += bytes;
    }

    /// Counts a write to the log.
    pub(crate) fn wrote(&mut self) {
        self.written.0 += 1;
    }

    pub(crate) fn written(&self) -> WriteNumber {
        self.written
    }

    pub(crate) fn flushed(&self) -> WriteNumber {
        self.flushed
    }

    /// Returns whether the log has writes that are neither flushed nor covered by a flush in progress.
    pub(crate) fn is_dirty(&self) -> bool {
        self.written > self.in_flight.last().map_or(self.flushed, |flush| flush.covers)
    }

    /// Requests a flush of the log, even if no acknowledgement is waiting for one.
    pub(crate) fn request(&mut self) {
        self.is_requested = true;
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.is_requested
    }

    /// Returns whether unflushed writes should be flushed without delay. True if the flush mode is `FlushMode::Quorum`,
    /// or if a flush was explicitly requested.
    pub(crate) fn is_wanted(&self) -> bool {
        self.is_requested || matches!(self.answers, AnswerRule::AfterFlush { .. })
    }

    /// Cancels the pending request for a log flush. Called when every write is already flushed.
    pub(crate) fn drop_request(&mut self) {
        self.is_requested = false;
    }

    pub(crate) fn is_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Records the start of a flush that covers all writes so far. Returns the total size in bytes of the batches that
    /// it flushes. `ticks` is the current clock tick, from which the flush is timed.
    pub(crate) fn begin(&mut self, ticks: u64) -> u64 {
        let bytes = std::mem::take(&mut self.bytes_waiting);
        let slow_at = ticks + u64::from(SLOW_FLUSH_TICKS);
        self.in_flight.push(FlushInFlight { covers: self.written, bytes, slow_at, began_at: ticks });
        bytes
    }

    /// Records that all flushes have ended except the newest `left`. The writes that they cover count as flushed only if
    /// they succeeded.
    pub(crate) fn end(&mut self, left: usize, has_succeeded: bool) {
        let newest = self.in_flight.drain(..self.in_flight.len() - left).next_back();
        let Some(FlushInFlight { covers, .. }) = newest.filter(|_| has_succeeded) else { return };
        self.flushed = covers;
        if let AnswerRule::AfterFlush { owed } = &mut self.answers {
            *owed = owed.filter(|&owed| owed > covers);
        }
    }

    /// Returns whether the oldest flush in progress has taken too long by the current clock tick, `ticks`.
    pub(crate) fn is_slow(&self, ticks: u64) -> bool {
        self.in_flight.first().is_some_and(|flush| ticks >= flush.slow_at)
    }

    /// Returns the ticks that the oldest flush in progress has taken by the current clock tick, `ticks`.
    pub(crate) fn running_for(&self, ticks: u64) -> u64 {
        self.in_flight.first().map_or(0, |flush| ticks.saturating_sub(flush.began_at))
    }

    /// Restarts the timer after which a flush in progress counts as slow. `ticks` is the current clock tick.
    pub(crate) fn defer_slow(&mut self, ticks: u64) {
        for flush in &mut self.in_flight {
            flush.slow_at = ticks + u64::from(SLOW_FLUSH_TICKS);
        }
    }

    /// Returns whether the backlog of unflushed bytes is too large. To bound memory, a follower then drops new entries
    /// until the running flush ends; the leader resends them.
    pub(crate) fn is_behind(&self) -> bool {
        let in_flight: u64 = self.in_flight.iter().map(|flush| flush.bytes).sum();
        self.flushes_first() && self.is_in_flight() && self.bytes_waiting + in_flight > UNFLUSHED_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flush_covers_only_writes_before_its_begin() {
        let mut flushes = LogFlushes::new(FlushMode::Quorum);
        flushes.wrote();
        let first = flushes.written();
        flushes.add_bytes(10);
        assert_eq!(flushes.begin(0), 10);
        flushes.wrote();
        assert!(flushes.is_dirty());
        flushes.end(0, true);
        assert_eq!(flushes.flushed(), first);
        assert!(flushes.is_dirty());
        flushes.begin(0);
        flushes.end(0, false);
        assert_eq!(flushes.flushed(), first, "a failed flush covers nothing");
    }

    #[test]
    fn overlapping_flushes_count_from_the_oldest() {
        let mut flushes = LogFlushes::new(FlushMode::Quorum);
        let writes = [0, 5, 10].map(|ticks| {
            flushes.wrote();
            flushes.begin(ticks);
            flushes.written()
        });
        assert!(!flushes.is_dirty() && flushes.is_slow(SLOW_FLUSH_TICKS.into()));
        flushes.end(3, true);
        assert_eq!(flushes.flushed(), WriteNumber::default());
        flushes.end(1, true);
        assert_eq!(flushes.flushed(), writes[1]);
        assert!(flushes.is_in_flight() && !flushes.is_slow(SLOW_FLUSH_TICKS.into()));
    }

    #[test]
    fn stricter_mode_flushes_writes_acknowledged_earlier() {
        let mut flushes = LogFlushes::new(FlushMode::Relaxed);
        flushes.wrote();
        assert!(flushes.is_relaxed() && !flushes.flushes_first() && !flushes.is_wanted());
        flushes.begin(0);
        flushes.wrote();
        flushes.set_mode(FlushMode::Quorum);
        assert!(flushes.flushes_first() && flushes.is_wanted());
        flushes.end(0, true);
        assert!(flushes.is_relaxed(), "the second write was acknowledged too");
        flushes.begin(0);
        flushes.end(0, true);
        assert!(!flushes.is_relaxed());
    }

    #[test]
    fn relaxed_follower_of_a_strict_leader_flushes_first() {
        let mut flushes = LogFlushes::new(FlushMode::Relaxed);
        flushes.follow(true);
        assert!(flushes.flushes_first() && flushes.is_relaxed());
        flushes.set_mode(FlushMode::Quorum);
        flushes.set_mode(FlushMode::Relaxed);
        assert!(!flushes.flushes_first(), "the replica's own setting is newer");
    }

    #[test]
    fn bytes_written_during_a_flush_are_limited() {
        let mut flushes = LogFlushes::new(FlushMode::Quorum);
        flushes.add_bytes(UNFLUSHED_BYTES_MAX);
        flushes.add_bytes(1);
        assert!(!flushes.is_behind(), "nothing is slow yet");
        flushes.begin(0);
        assert!(flushes.is_behind());
        flushes.end(0, true);
        assert!(!flushes.is_behind());
    }
}
