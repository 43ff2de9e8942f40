//! [`Admission`]: decides from the order of small flushes whether they have anything to share.

use flowstone_protocol::ReplicaId;

/// Number of small flushes in a row after which a log counts as the only one that writes. One is not enough: at a low
/// rate, most flushes are alone for a moment.
const ALONE_AFTER: u32 = 16;
/// Number of shared flushes before a file is created, so that a broker with few writes never gets one.
const SHARED_BEFORE_FIRST_FILE: u32 = 32;
/// Number of shared flushes before the next attempt, after a file could not be created.
const SHARED_BEFORE_RETRY: u32 = 256;
/// Number of flushes that are refused for lack of file descriptors, for which one segment is flushed early. Without
/// that, logs that have stopped writing would keep the others out.
const REFUSALS_PER_EARLY_FLUSH: u32 = 16;

/// A flush that is small enough for the journal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SmallFlush {
    pub(crate) replica: ReplicaId,
    pub(crate) bytes: u64,
    /// Whether the log's writers wait behind its running flushes on a slow disk. Only the journal's flushes overlap.
    pub(crate) is_pressed: bool,
    /// Whether a flush of the log is running. Without the journal, this one begins when that has ended.
    pub(crate) can_wait: bool,
    /// Whether the journal already holds the segment's file open.
    pub(crate) is_held: bool,
    /// Disk space that must stay free.
    pub(crate) headroom_bytes: u64,
}

#[derive(Debug)]
pub(super) struct Admission {
    /// The log of the latest small flush, and how many of them it has made in a row.
    latest: Option<(ReplicaId, u32)>,
    /// Number of shared flushes that must still happen before a file is created.
    file_after: u32,
    crowded_refusals: u32,
    headroom_bytes: u64,
}

impl Default for Admission {
    fn default() -> Self {
        Self { latest: None, file_after: SHARED_BEFORE_FIRST_FILE, crowded_refusals: 0, headroom_bytes: 0 }
    }
}

impl Admission {
    /// Returns whether other logs or writers write too. A single writer's log is flushed faster by itself.
    pub(super) fn is_shared(&mut self, flush: SmallFlush) -> bool {
        let in_a_row = match self.latest {
            _ if flush.is_pressed => 1,
            None => ALONE_AFTER,
            Some((replica, count)) if replica == flush.replica => (count + 1).min(ALONE_AFTER),
            Some(_) => 1,
        };
        self.latest = Some((flush.replica, in_a_row));
        self.headroom_bytes = flush.headroom_bytes;
        self.file_after = self.file_after.saturating_sub(u32::from(in_a_row == 1));
        in_a_row < ALONE_AFTER
    }

    pub(super) fn may_create_file(&self) -> bool {
        self.file_after == 0
    }

    pub(super) fn note_no_file(&mut self) {
        self.file_after = SHARED_BEFORE_RETRY;
    }

    pub(super) fn headroom_bytes(&self) -> u64 {
        self.headroom_bytes
    }

    pub(super) fn note_crowded(&mut self) {
        self.crowded_refusals = (self.crowded_refusals + 1).min(REFUSALS_PER_EARLY_FLUSH);
    }

    pub(super) fn is_early_flush_due(&self) -> bool {
        self.crowded_refusals == REFUSALS_PER_EARLY_FLUSH
    }

    pub(super) fn note_early_flush(&mut self) {
        self.crowded_refusals = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flush(id: u64) -> SmallFlush {
        let replica = ReplicaId::new(id);
        SmallFlush { replica, bytes: 100, is_pressed: false, can_wait: false, is_held: false, headroom_bytes: 0 }
    }

    fn shared(admission: &mut Admission, replicas: impl IntoIterator<Item = u64>) -> usize {
        replicas.into_iter().filter(|&id| admission.is_shared(flush(id))).count()
    }

    #[test]
    fn log_that_writes_alone_shares_nothing_and_needs_no_file() {
        let mut admission = Admission::default();
        assert_eq!(shared(&mut admission, [1; 1_000]), 0);
        assert!(!admission.may_create_file());
    }

    #[test]
    fn single_log_shares_while_its_writers_wait_for_each_other() {
        let mut admission = Admission::default();
        assert!((0..100).all(|_| admission.is_shared(SmallFlush { is_pressed: true, ..flush(1) })));
        assert!(admission.may_create_file());
        assert_eq!(shared(&mut admission, [1; 100]), ALONE_AFTER as usize - 2);
    }

    #[test]
    fn logs_share_until_one_has_been_alone_for_a_while() {
        let mut admission = Admission::default();
        assert_eq!(shared(&mut admission, (0..100).map(|number| 1 + number % 2)), 99);
        assert!(admission.may_create_file());
        assert_eq!(shared(&mut admission, [1; 100]), ALONE_AFTER as usize - 1);
    }
}
