//! Decides when a shard's thread keeps looking at its inbox for a moment instead of sleeping.
//!
//! A client that waits for each write sends the next one within microseconds. Waking a sleeping thread for it can take
//! as long as the whole write, especially in a virtual machine. Polling costs processor time, so a shard polls only
//! after a small write, and ever more rarely while nothing arrives in time.

use std::time::Duration;

use crate::shard::poll_backoff::{POLLED_WRITE_BYTES_MAX, PollBackoff};

/// Maximum time for which a shard polls before it sleeps.
pub(crate) const POLL_MAX: Duration = Duration::from_micros(250);

#[derive(Debug, Default)]
pub(crate) struct Polling {
    /// Whether the shard's last write since its last wait was small.
    follows_small_write: bool,
    backoff: PollBackoff,
}

impl Polling {
    /// Notes that the shard has received a batch of `bytes` bytes.
    pub(crate) fn note_write(&mut self, bytes: usize) {
        self.follows_small_write = bytes <= POLLED_WRITE_BYTES_MAX;
    }

    /// Returns whether to poll before the next sleep. Call it once per wait. A shard that `awaits_flush` does not poll,
    /// because its client cannot go on before the flush.
    pub(crate) fn is_due(&mut self, awaits_flush: bool) -> bool {
        std::mem::take(&mut self.follows_small_write) && !awaits_flush && self.backoff.is_due()
    }

    /// Notes whether a poll has found a message other than a read.
    pub(crate) fn polled(&mut self, has_found: bool) {
        self.backoff.polled(has_found);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::poll_backoff::SKIPS_MAX;

    /// Returns how often the shard polls during `writes` small writes.
    fn polls(polling: &mut Polling, writes: u32, has_found: bool) -> u32 {
        let mut polls = 0;
        for _ in 0..writes {
            polling.note_write(1000);
            if polling.is_due(false) {
                polling.polled(has_found);
                polls += 1;
            }
        }
        polls
    }

    #[test]
    fn shard_polls_once_after_small_write_that_needs_no_more_waiting() {
        let mut polling = Polling::default();
        assert!(!polling.is_due(false), "an idle shard never polls");
        polling.note_write(1 << 20);
        assert!(!polling.is_due(false));
        polling.note_write(1000);
        assert!(!polling.is_due(true));
        polling.note_write(1000);
        assert!(polling.is_due(false) && !polling.is_due(false));
    }

    #[test]
    fn slow_clients_cost_few_polls_and_fast_ones_get_them_back() {
        let mut polling = Polling::default();
        assert!(polls(&mut polling, 10_000, false) < 50);
        assert!(polls(&mut polling, 1000, true) >= 1000 - SKIPS_MAX);
    }
}
