//! Flushes the logs of a shard's replicas to disk, through the journal, on a thread pool or on the shard's own thread.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use flowstone_storage::{FlushDone, FlushJob};

use super::Shard;
use crate::effects::Event;
use crate::port::{Message, SlotKey};
use crate::replica::SLOW_FLUSH_TICKS;
use crate::request::FlushMode;
use crate::shard::journal_queue::{Flushes, SLOW_FLUSH};
use crate::state_machine::Machine;
use crate::workers::JobKind;

/// Number of requested flushes for which a shard keeps memory between two rounds.
const REQUESTED_KEPT: usize = 64;

impl<M: Machine> Shard<M> {
    fn note_flush_time(&mut self, slot: SlotKey, took: Duration) {
        // The flushes of a relaxed topic are rare and large, so their duration says little about the disk.
        if self.slots[slot.index as usize].spec.flush == FlushMode::Quorum {
            self.port.counters.flush_awaited(took);
        }
        // A moving average over about eight flushes. A single slow flush counts at once, as the next one could block
        // the shard.
        self.port.counters.flushed(took);
        if took >= self.shared.config.tick * SLOW_FLUSH_TICKS {
            self.port.counters.disk_is_slow(self.now);
        }
        self.flushes.average_time = (self.flushes.average_time * 7 + took) / 8;
        self.shared.data_dir.journal().set_slow(self.flushes.average_time >= SLOW_FLUSH);
    }

    pub(super) fn on_flushed(&mut self, slot: SlotKey, done: FlushDone, took: Duration) {
        self.flushes.in_flight -= 1;
        self.note_flush_time(slot, took);
        self.report(slot, Event::Flushed(done));
    }

    pub(super) fn on_journaled(&mut self, done: Vec<(SlotKey, FlushDone)>, refused: Flushes, took: Duration) {
        for (slot, done) in done {
            self.on_flushed(slot, done, took);
        }
        for (slot, job) in refused {
            self.flush_in_pool(slot, job);
        }
    }

    pub(super) fn submit_flushes(&mut self) {
        let has_flushes = !self.flushes.requested.is_empty();
        while self.is_flush_alone() {
            self.send_messages();
            self.send_answers();
            // The step after the flush may order the next one. Requests that arrived meanwhile go first.
            self.flush_inline();
        }
        let mut small = Vec::new();
        let mut requested = std::mem::take(&mut self.flushes.requested);
        for (slot, order) in requested.drain(..) {
            self.flushes.in_flight += 1;
            match order.job.is_for_journal() {
                true => small.push((slot, order.job)),
                false => self.flush_in_pool(slot, order.job),
            }
        }
        requested.shrink_to(REQUESTED_KEPT);
        self.flushes.requested = requested;
        if !small.is_empty()
            && let Some(flusher) = self.journal.add(&self.port, small)
        {
            flusher.submit();
        }
        self.send_messages();
        self.send_answers();
        if has_flushes && self.shared.data_dir.journal().begin_upkeep() {
            let journal = Arc::clone(self.shared.data_dir.journal());
            self.shared.workers.submit(JobKind::Work, Box::new(move || journal.keep_up()));
        }
    }

    /// Returns whether a single small flush is all that the shard has to do, on a fast disk. A shard whose clock
    /// ticks has replicas with peers, and their heartbeats must never wait for a disk.
    fn is_flush_alone(&self) -> bool {
        let bytes_max = self.shared.config.inline_flush_bytes_max;
        matches!(&self.flushes.requested[..], [(_, order)] if order.bytes <= bytes_max && bytes_max > 0)
            && self.timers.tick_at.is_none()
            && self.flushes.in_flight == 0
            && self.flushes.average_time < SLOW_FLUSH
            && self.port.inbox.is_empty()
    }

    fn flush_in_pool(&self, slot: SlotKey, job: FlushJob) {
        let (port, workers) = (Arc::clone(&self.port), Arc::clone(&self.shared.workers));
        self.shared.workers.submit(
            if job.is_large() { JobKind::LargeFlush } else { JobKind::Flush },
            Box::new(move || {
                let began = workers.now();
                let done = job.run();
                let took = workers.now().saturating_duration_since(began);
                drop(port.inbox.report(Message::Flushed { slot, done, took }));
            }),
        );
    }

    /// Runs a log flush on the shard's own thread. Used if a single replica needs a flush, no message is waiting and
    /// the disk is fast: passing the flush to a pool would take longer than the flush.
    ///
    /// If the disk suddenly hangs, this flush blocks the whole shard. Later flushes run on the pool, because one hung
    /// flush keeps the average flush time far above [`SLOW_FLUSH`] even after dozens of fast flushes.
    fn flush_inline(&mut self) {
        let Some((key, order)) = self.flushes.requested.pop() else { return };
        if order.job.is_for_journal() {
            self.flushes.in_flight += 1;
            // The result comes through the inbox, like that of a flush which another thread has taken along.
            if let Some(flusher) = self.journal.add(&self.port, vec![(key, order.job)]) {
                self.blocking(|| flusher.begin_here());
            }
            return;
        }
        let began = self.shared.workers.now();
        let done = self.blocking(|| order.job.run());
        let ended = self.shared.workers.now();
        self.now = ended;
        self.note_flush_time(key, ended - began);
        self.report(key, Event::Flushed(done));
        // The flushed index is written before the answers are sent.
        self.settle(ended);
        self.send_answers();
    }

    /// Runs `flush` on this thread, so that other threads notice if it hangs.
    fn blocking<T>(&self, flush: impl FnOnce() -> T) -> T {
        let slow_from = self.shared.workers.now() + self.shared.config.tick * SLOW_FLUSH_TICKS;
        self.port.counters.flushes_inline.fetch_add(1, Ordering::Relaxed);
        self.port.counters.waits_for_flush(Some(slow_from));
        let done = flush();
        self.port.counters.waits_for_flush(None);
        done
    }
}
