//! Locks records for workers: first open ones that are ready, then ones that were not read yet.

use std::sync::Arc;
use std::time::Duration;

use flowstone_deliveries::{Caution, LockId, OPEN_MAX, OpenRecord, Phase, is_packing_due};
use flowstone_protocol::Offset;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::blocks::Choice;
use super::open::Open;
use super::{Context, Partition, RETRY};
use crate::attempts::Company;
use crate::block::{Block, Due, Entry};
use crate::delivery::{Delivery, Job, Place};
use crate::rules::DELAY_MAX;
use crate::workers::{Holder, WorkerId, WorkerKind};

/// Number of open records without a lock that a partition may have even if the budget is used up. So the delayed jobs of
/// one queue stop no other.
const UNLOCKED_MIN: usize = 100;

/// The reason with which a record is given up if nobody can tell when it is due.
const BAD_DELAY: &str = "the header `flowstone-deliver-at` is not a number of milliseconds since 1970";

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

/// Why unread records are opened.
enum Purpose<'a> {
    /// A worker wants some.
    Fill(&'a mut Basket),
    /// An operator has named the one at this offset.
    Reach(Offset),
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
        open.record.phase = Phase::Locked { id: lock, is_kafka: self.is_kafka };
        open.holder = Some(self.holder);
        self.bytes += place.entry().bytes as usize;
        self.jobs.push(Job { place, lock, deliveries });
    }
}

impl Partition {
    /// Returns whether a record must come in this company, and can soon be locked. Asks for its block.
    pub(crate) fn has_ready(&mut self, company: Company, context: &mut Context<'_>) -> bool {
        self.open.locked() < context.rules.locks_max
            && self.blocks.choose(self.open.ready(company), context.random) != Choice::Nothing
    }

    /// Returns the number of records that wait only for a worker with this company.
    pub(crate) fn ready(&self, company: Company) -> usize {
        self.open.ready(company).len()
    }

    /// Locks up to `share` records that need a small company, as far as the worker's other such records allow. Returns
    /// whether there were any.
    pub(crate) fn lock_suspects(
        &mut self,
        worker: WorkerId,
        company: Company,
        share: usize,
        context: &mut Context<'_>,
    ) -> bool {
        let Some(mut basket) = self.basket(worker, company, share, context) else { return false };
        let held = context.workers.get(worker).map_or(0, |worker| worker.few as usize);
        while !basket.is_full()
            && let Choice::Cached(offset) = self.blocks.choose(self.open.ready(company), context.random)
        {
            if let Some(Caution::Few(count)) = self.open.get(offset).map(|open| open.record.caution) {
                basket.jobs_max = basket.jobs_max.min(usize::from(count).saturating_sub(held));
            }
            if !basket.is_full() {
                self.lock_open(offset, &mut basket, context);
            }
        }
        self.hand_over(basket, context)
    }

    /// Returns about how many records could be locked without a read.
    pub(crate) fn at_hand(&self) -> usize {
        let unread = self.blocks.cached(self.next).map(|block| block.records.len() - block.index_from(self.next));
        self.ready(Company::Any) + unread.unwrap_or(0)
    }

    /// Locks as many records as a worker may get, up to `share`. Returns whether there were any.
    pub(crate) fn lock_for(&mut self, worker: WorkerId, share: usize, context: &mut Context<'_>) -> bool {
        let Some(mut basket) = self.basket(worker, Company::Any, share, context) else { return false };
        // A backlog must not take the credit while the block of an earlier record is being read.
        if self.blocks.choose(self.open.ready(Company::Few), context.random) == Choice::Soon {
            return false;
        }
        while !basket.is_full() {
            match self.blocks.choose(self.open.ready(Company::Any), context.random) {
                Choice::Cached(offset) => self.lock_open(offset, &mut basket, context),
                Choice::Soon => break,
                Choice::Nothing => {
                    if !self.open_next(Purpose::Fill(&mut basket), context) {
                        break;
                    }
                }
            }
        }
        self.blocks.read_ahead(self.next, context.now);
        self.hand_over(basket, context)
    }

    fn basket(&self, id: WorkerId, company: Company, share: usize, context: &mut Context<'_>) -> Option<Basket> {
        let worker = context.workers.get(id)?;
        let locks_left = context.rules.locks_max.saturating_sub(self.open.locked());
        Some(Basket {
            holder: Holder { worker: id, company },
            is_kafka: worker.kind == WorkerKind::Kafka,
            lock: LockId(context.random.bits()),
            jobs_max: locks_left.min(worker.credit as usize).min(share),
            bytes_max: worker.bytes_max.saturating_sub(worker.unsent_bytes),
            jobs: Vec::new(),
            bytes: 0,
        })
    }

    /// Locks an open record whose block is cached, unless it turns out to be gone or delayed.
    fn lock_open(&mut self, offset: Offset, basket: &mut Basket, context: &mut Context<'_>) {
        let Some(place) = self.find_or_finish(offset, context) else { return };
        // The header of a record that was opened without a read is seen here for the first time.
        let is_unread = self.open.get(offset).is_some_and(|open| open.record.is_unread);
        if is_unread && matches!(place.entry().due, Due::Malformed) {
            self.change(offset, context, |open| open.record.is_unread = false);
            return self.give_up_undatable(offset, context);
        }
        let delay = if is_unread { delay(place.entry(), context) } else { None };
        let now = context.now;
        self.change(offset, context, |open| {
            open.record.is_unread = false;
            match delay {
                Some(delay) => open.wait(delay, now),
                None => basket.add(place, open),
            }
        });
    }

    /// Opens all records up to and including `offset`. Returns false if it cannot go on now.
    pub(super) fn open_through(&mut self, offset: Offset, context: &mut Context<'_>) -> bool {
        while self.next <= offset && self.open_next(Purpose::Reach(offset), context) {}
        self.next > offset
    }

    /// Returns whether a further record may be opened.
    pub(super) fn has_room(&self) -> bool {
        let count = self.open.len();
        let unlocked = count - self.open.locked();
        !self.open.is_full() && (unlocked < UNLOCKED_MIN || self.memory.allows(count + 1))
    }

    /// Opens records of the block at `next`, and locks those that are wanted and need not wait. Returns false if it
    /// cannot go on.
    fn open_next(&mut self, mut purpose: Purpose<'_>, context: &mut Context<'_>) -> bool {
        if !self.has_room() {
            // Nothing reports that another queue has freed memory.
            self.memory_retry_at = (!self.open.is_full()).then(|| context.now.monotonic + RETRY);
            return false;
        }
        let Some(block) = self.blocks.covering(self.next) else { return self.pass_archive(context) };
        let mut end = block.offsets.end;
        let mut has_waits = false;
        for index in block.index_from(self.next)..block.records.len() {
            let Entry { offset, key, due, .. } = block.records[index];
            let is_done = match &purpose {
                Purpose::Fill(basket) => basket.is_full(),
                Purpose::Reach(last) => offset > *last,
            };
            if is_done || !self.has_room() {
                end = offset;
                break;
            }
            let place = Place { block: Arc::clone(&block), index };
            if !context.rules.delivers_erasures && self.is_erasure(&place) {
                self.rounds.store_next();
                continue;
            }
            let mut open = Open::new(OpenRecord { key, ..OpenRecord::default() });
            let is_undatable = matches!(due, Due::Malformed);
            match (delay(place.entry(), context), &mut purpose) {
                (Some(delay), _) => {
                    open.wait(delay, context.now);
                    has_waits = true;
                }
                (None, Purpose::Fill(basket)) if !is_undatable && !self.open.has_key(key) => {
                    basket.add(place, &mut open)
                }
                // It stays available: an earlier record has its key, or no worker has asked.
                (None, _) => {}
            }
            self.open.insert(offset, open, context.rules);
            self.rounds.changed(offset);
            if is_undatable {
                self.give_up_undatable(offset, context);
            }
        }
        if has_waits && is_packing_due(self.open.len(), self.next, end) {
            self.open.pack();
        }
        self.memory.set(self.open.len());
        self.pass(&block, end);
        if end == block.offsets.end {
            self.free_blocks(block.offsets());
        }
        true
    }

    /// Opens the unread offsets of an archive that does not answer, so that the records on the disk can be delivered.
    /// Returns false if they are too many. An ordered queue must wait, because it does not know their keys.
    fn pass_archive(&mut self, context: &mut Context<'_>) -> bool {
        if !self.blocks.is_front_stuck(self.next) || context.rules.is_ordered {
            return false;
        }
        let offsets = self.next.get()..self.blocks.local_start.get();
        let count = self.open.len() + offsets.end.abs_diff(offsets.start) as usize;
        // The other half of the limit stays for the records on the disk.
        if count > OPEN_MAX / 2 || !self.memory.allows(count + 1) {
            return false;
        }
        for offset in offsets.map(Offset::new) {
            self.open.insert(offset, Open::new(OpenRecord { is_unread: true, ..OpenRecord::default() }), context.rules);
            self.rounds.changed(offset);
        }
        self.next = self.blocks.local_start;
        self.blocks.pass_archive();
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
        if block.has_aborted {
            // Otherwise a queue that holds its jobs would hold these records.
            self.rounds.store_next();
        }
        self.next = to;
    }

    /// Gives up a record whose delay header is malformed. Delivering it could run it early.
    fn give_up_undatable(&mut self, offset: Offset, context: &mut Context<'_>) {
        self.rounds.counts().bad_delay_at.get_or_insert(offset);
        self.give_up(offset, Some(BAD_DELAY.into()), context);
    }

    /// Holds the basket's records until their locks are committed. Returns false if it has none.
    fn hand_over(&mut self, basket: Basket, context: &mut Context<'_>) -> bool {
        let Basket { holder: Holder { worker, company }, mut jobs, bytes, .. } = basket;
        if jobs.is_empty() {
            return false;
        }
        jobs.sort_unstable_by_key(Job::offset);
        let is_alone = company.is_alone();
        context.workers.end_turn(worker);
        context.workers.change(worker, |worker| {
            worker.credit -= jobs.len() as u32;
            worker.lock(jobs.len() as u32, company);
            worker.unsent_bytes += bytes;
            worker.pending += 1;
            if !is_alone {
                worker.served_at = context.now.monotonic;
            }
        });
        self.locks_changed_at = context.now.monotonic;
        self.rounds.deliver(worker, Delivery { tp: self.slot.tp, is_alone, jobs, bytes, must_copy: false });
        true
    }

    /// Frees the blocks around `offsets` that have neither open nor unread records.
    pub(super) fn free_blocks(&mut self, offsets: std::ops::Range<Offset>) {
        self.blocks.free(offsets, |block| block.end > self.next || self.open.range(block).next().is_some());
    }
}

/// Returns how long the record's header makes it wait.
fn delay(entry: &Entry, context: &Context<'_>) -> Option<Duration> {
    match entry.due {
        Due::At(due) if due > context.now.wall => {
            Some(Duration::from_millis(due.get().abs_diff(context.now.wall.get())).min(DELAY_MAX))
        }
        _ => None,
    }
}
