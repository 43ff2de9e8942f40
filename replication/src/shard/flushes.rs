//! Flushes the logs of a shard's replicas to disk, either on a thread pool or on the shard's own thread.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Shard;
use crate::effects::Event;
use crate::port::Message;
use crate::replica::SLOW_FLUSH_TICKS;
use crate::state_machine::Machine;
use crate::workers::JobKind;

/// Average flush time above which a shard stops flushing logs on its own thread, and runs every log flush on the thread
/// pool.
const INLINE_FLUSH_TIME_MAX: Duration = Duration::from_micros(500);

impl<M: Machine> Shard<M> {
    pub(super) fn note_flush_time(&mut self, took: Duration) {
        // A moving average over about eight flushes. A single slow flush counts at once, as the next one could block
        // the shard.
        self.port.counters.flushed(took);
        if took >= self.shared.config.tick * SLOW_FLUSH_TICKS {
            self.port.counters.disk_is_slow(self.now);
        }
        self.flushes.average_time = (self.flushes.average_time * 7 + took) / 8;
    }

    pub(super) fn submit_flushes(&mut self) {
        loop {
            let alone = self.flushes.requested.len() == 1
                && self.flushes.in_flight == 0
                && self.flushes.requested[0].1.bytes <= self.shared.config.inline_flush_bytes_max
                && self.shared.config.inline_flush_bytes_max > 0
                && self.flushes.average_time < INLINE_FLUSH_TIME_MAX
                && self.port.inbox.is_empty();
            if alone {
                self.send_messages();
                self.send_answers();
                self.flush_inline();
                // The step after the flush may have ordered the next one. Requests that arrived meanwhile go first.
                continue;
            }
            for (slot, order) in std::mem::take(&mut self.flushes.requested) {
                self.flushes.in_flight += 1;
                let (port, workers) = (Arc::clone(&self.port), Arc::clone(&self.shared.workers));
                self.shared.workers.submit(
                    JobKind::Flush,
                    Box::new(move || {
                        let began = workers.now();
                        let done = order.job.run();
                        let took = workers.now().saturating_duration_since(began);
                        drop(port.inbox.report(Message::Flushed { slot, done, took }));
                    }),
                );
            }
            self.send_messages();
            self.send_answers();
            return;
        }
    }

    /// Runs a log flush on the shard's own thread. Used if a single replica needs a flush, no message is waiting and
    /// the disk is fast: passing the flush to a pool would take longer than the flush.
    ///
    /// If the disk suddenly hangs, this flush blocks the whole shard. The shard then sends no heartbeats, so other
    /// brokers take over its partitions after an election timeout. Later flushes run on the pool, because one hung
    /// flush keeps the average flush time far above [`INLINE_FLUSH_TIME_MAX`] even after dozens of fast flushes.
    fn flush_inline(&mut self) {
        let Some((key, order)) = self.flushes.requested.pop() else { return };
        self.port.counters.flushes_inline.fetch_add(1, Ordering::Relaxed);
        let began = self.shared.workers.now();
        self.port.counters.waits_for_flush(Some(began + self.shared.config.tick * SLOW_FLUSH_TICKS));
        let done = order.job.run();
        let ended = self.shared.workers.now();
        self.port.counters.waits_for_flush(None);
        self.now = ended;
        self.note_flush_time(ended - began);
        self.report(key, Event::Flushed(done));
        // The flushed index is written before the answers are sent.
        self.settle(ended);
        self.send_answers();
    }
}
