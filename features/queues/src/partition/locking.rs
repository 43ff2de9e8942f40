//! Locks records for workers: first open ones that are ready, then ones that were not read yet.

use std::sync::Arc;
use std::time::Duration;

use flowstone_deliveries::{LockId, OpenRecord, Phase};
use flowstone_protocol::Offset;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::blocks::Found;
use super::open::Open;
use super::{Context, Partition};
use crate::block::{Block, Due, Entry};
use crate::delivery::{Delivery, Job, Place};
use crate::rules::{DELAY_MAX, Rules};
use crate::workers::{Holder, WorkerId, WorkerKind};

/// A delivery that is being filled.
struct Basket {
    holder: Holder,
    is_kafka: bool,
    lock: LockId,
    jobs_max: usize,
    bytes_max: usize,
    jobs: Vec<Job>,
    bytes: usize,
}

impl Basket {
    fn is_full(&self) -> bool {
        self.jobs.len() >= self.jobs_max || self.bytes >= self.bytes_max
    }

    /// Locks the record at `place`.
    fn add(&mut self, place: Place, open: &mut Open) {
        open.record.deliveries += 1;
        let deliveries = open.record.deliveries;
        let lock = if is_injected(Bug::CountAsLockId) { LockId(deliveries.into()) } else { self.lock };
        (open.record.phase, open.holder) = (Phase::Locked { id: lock, is_kafka: self.is_kafka }, Some(self.holder));
        self.bytes += place.entry().bytes as usize;
        self.jobs.push(Job { place, lock, deliveries });
    }
}

impl Partition {
    /// Returns whether a record must come alone, and nothing but a free worker is missing for it.
    pub(crate) fn has_suspects(&self, rules: &Rules) -> bool {
        let is_readable = |offset| self.blocks.error().is_none() || self.blocks.cached(offset).is_some();
        self.open.first_suspect().is_some_and(is_readable) && self.open.locked() < rules.locks_max
    }

    /// Asks for the block of a record that must come alone, after a read has failed. No worker waits for the record then,
    /// and a read at the end of the log ends the error only with the next record.
    pub(super) fn read_suspect_again(&mut self) {
        if let Some(offset) = self.open.first_suspect().filter(|_| self.blocks.error().is_some()) {
            self.blocks.covering(offset);
        }
    }

    /// Locks a record that must come alone for a free worker. Returns false if its block is being read.
    pub(crate) fn lock_suspect(&mut self, worker: WorkerId, context: &mut Context<'_>) -> bool {
        let (Some(offset), Some(mut basket)) = (self.open.first_suspect(), self.basket(worker, true, context)) else {
            return false;
        };
        let is_found = self.lock_open(offset, &mut basket, context);
        self.hand_over(basket, context);
        is_found
    }

    /// Returns about how many records could be locked without a read.
    pub(crate) fn at_hand(&self) -> usize {
        let unread = self.blocks.cached(self.next).map(|block| block.records.len() - block.index_from(self.next));
        self.open.ready() + unread.unwrap_or(0)
    }

    /// Locks as many records as a worker may get, up to `share`. Returns whether there were any.
    pub(crate) fn lock_for(&mut self, worker: WorkerId, share: usize, context: &mut Context<'_>) -> bool {
        let Some(mut basket) = self.basket(worker, false, context) else { return false };
        basket.jobs_max = basket.jobs_max.min(share);
        while !basket.is_full() {
            let goes_on = match self.open.first_ready() {
                Some(offset) => self.lock_open(offset, &mut basket, context),
                None => self.open_next(&mut basket, context),
            };
            if !goes_on {
                break;
            }
        }
        self.blocks.read_ahead(self.next, context.now);
        self.hand_over(basket, context)
    }

    fn basket(&self, id: WorkerId, is_alone: bool, context: &mut Context<'_>) -> Option<Basket> {
        let worker = context.workers.get(id)?;
        Some(Basket {
            holder: Holder { worker: id, is_alone },
            is_kafka: worker.kind == WorkerKind::Kafka,
            lock: LockId(context.random.bits()),
            jobs_max: context.rules.locks_max.saturating_sub(self.open.locked()).min(worker.credit as usize),
            bytes_max: worker.bytes_max.saturating_sub(worker.unsent_bytes),
            jobs: Vec::new(),
            bytes: 0,
        })
    }

    /// Locks an open record, or finishes it if the log has lost it. Returns false if its block is being read.
    fn lock_open(&mut self, offset: Offset, basket: &mut Basket, context: &mut Context<'_>) -> bool {
        match self.blocks.find(offset) {
            Found::Record(place) => self.change(offset, context, |open| basket.add(place, open)),
            Found::Removed => self.finish_removed(offset, context),
            Found::Later => return false,
        }
        true
    }

    /// Opens records of the block at `next`, and locks those that need not wait. Returns false if it cannot go on.
    fn open_next(&mut self, basket: &mut Basket, context: &mut Context<'_>) -> bool {
        if self.open.is_full() {
            return false;
        }
        let Some(block) = self.blocks.covering(self.next) else { return false };
        for index in block.index_from(self.next)..block.records.len() {
            let Entry { offset, key, .. } = block.records[index];
            if basket.is_full() || self.open.is_full() {
                self.pass(&block, offset);
                return true;
            }
            let record = OpenRecord { deliveries: 0, has_expired: false, key, phase: Phase::Available };
            let mut open = Open { record, deadline: None, holder: None, is_abandoned: false };
            match self.delay(&block.records[index], context) {
                Some(delay) => open.wait(delay, context.now),
                None if self.open.has_key(key) => {}
                None => basket.add(Place { block: Arc::clone(&block), index }, &mut open),
            }
            self.open.insert(offset, open, context.rules);
            self.rounds.changed(offset);
        }
        self.pass(&block, block.offsets.end);
        self.free_blocks(block.offsets());
        true
    }

    /// Moves `next` to the offset `to` of `block`, and counts the lost jobs in between.
    fn pass(&mut self, block: &Block, to: Offset) {
        if let Some((first, count)) = block.lost_in(self.next..to) {
            let counts = self.rounds.counts();
            counts.removed += count;
            counts.lost += count;
            counts.lost_at.get_or_insert(first);
            // Otherwise the next leader would count them again.
            self.rounds.store_next();
        }
        self.next = to;
    }

    /// Returns how long the record's header makes it wait.
    fn delay(&mut self, entry: &Entry, context: &Context<'_>) -> Option<Duration> {
        let delay = match entry.due {
            Due::Now => return None,
            Due::At(due) if due <= context.now.wall => return None,
            Due::At(due) => Some(Duration::from_millis(due.get().abs_diff(context.now.wall.get()))),
            Due::Malformed => None,
        };
        // A producer whose clock is a little ahead may ask for the longest delay.
        let delay = delay.filter(|delay| *delay <= DELAY_MAX + Duration::from_secs(3600));
        if delay.is_none() {
            self.rounds.counts().bad_delay_at.get_or_insert(entry.offset);
        }
        delay.map(|delay| delay.min(DELAY_MAX))
    }

    /// Holds the basket's records until their locks are committed. Returns false if it has none.
    fn hand_over(&mut self, basket: Basket, context: &mut Context<'_>) -> bool {
        let Basket { holder: Holder { worker, is_alone }, jobs, bytes, .. } = basket;
        if jobs.is_empty() {
            return false;
        }
        context.workers.end_turn(worker);
        context.workers.change(worker, |worker| {
            worker.credit -= jobs.len() as u32;
            worker.locks += jobs.len() as u32;
            worker.unsent_bytes += bytes;
            worker.pending += 1;
            worker.alone += u32::from(is_alone);
            if !is_alone {
                worker.served_at = context.now.monotonic;
            }
        });
        self.locks_changed_at = context.now.monotonic;
        self.rounds.deliver(worker, Delivery { tp: self.slot.tp, is_alone, jobs, bytes });
        true
    }

    /// Frees the blocks around `offsets` that have neither open nor unread records.
    pub(super) fn free_blocks(&mut self, offsets: std::ops::Range<Offset>) {
        self.blocks.free(offsets, |block| block.end > self.next || self.open.range(block).next().is_some());
    }
}
