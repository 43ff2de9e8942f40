//! Replaces damaged data in logs with the data of another replica.
//!
//! The method depends on what is damaged:
//!
//! - Damaged Raft entries: the same entries are copied from another replica. The segment's file is written again with
//!   these entries.
//! - A damaged compacted segment: the segment's offset range is copied from another replica, and the segment is written
//!   again.
//! - Data that all other replicas have compacted or deleted: all offsets up to the end of the damaged segment are
//!   copied from another replica and stored as compacted segments. Offsets that the other replica has left to the
//!   archive are left to it here too.
//! - An archived segment of a topic with a local limit: it is deleted, together with all segments before it.
//!
//! A damaged active segment is sealed first. Each replica repairs one range at a time. Reads of the damaged range fail
//! with a retriable error until it is repaired.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use flowstone_basics::backoff::delay_after;
use flowstone_protocol::{Error, ErrorCode};
use flowstone_storage::{DamagedRange, NoRepair, OffsetCopy, StorageError};

use super::Shard;
use super::state::repair::{Repairing, Step, Way};
use super::state::slot::State;
use crate::archive::Offloading;
use crate::effects::Event;
use crate::port::{Message, Repaired, SlotKey, Work};
use crate::reply::Reply;
use crate::state_machine::Machine;
use crate::transport::{PullAnswer, PullRequest, PullWhat};
use crate::workers::JobKind;

/// Maximum number of damaged ranges queued for repair per replica. Further ranges are dropped; a later scrub finds them
/// again.
const WAITING_MAX: usize = 64;
/// Retry delay after another broker failed to return data for a repair. The delay doubles with each further failure.
const PAUSE_MIN: Duration = Duration::from_millis(200);
/// Maximum delay between two attempts to repair a damaged log. The delay is short because a follower may be waiting for
/// the data that is being repaired.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Retry delay for the repair of a damaged segment that can be replaced only after a new checkpoint is written.
const CHECKPOINT_PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of consecutive failed attempts to repair a replica's log. At this limit, the shard gives up and marks
/// the replica as lost. The limit applies only if the damage keeps the replica from running. All attempts together take
/// about three minutes.
const MENDING_FAILURES_MAX: u32 = 38;
/// Retry delay of a repair after another replica did not have the requested data.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);
/// Maximum time for which the repair of a damaged compacted segment waits for other replicas that refuse to send its
/// data. After that, the repair replaces the whole log up to the end of the segment.
///
/// A replica refuses if compaction has progressed differently in its log, which its next compaction may resolve. So
/// this time is longer than the interval between compaction checks.
const UNEQUAL_WAITED_MAX: Duration = Duration::from_secs(20);

impl<M: Machine> Shard<M> {
    /// Starts to repair a damaged range of a replica's log. If the replica is already repairing another range, queues
    /// the new range instead.
    pub(super) fn repair(&mut self, index: u32, rotten: DamagedRange) {
        let slot = &mut self.slots[index as usize];
        match &mut slot.repair {
            Some(repairing) => {
                let is_it = |other: &DamagedRange| (other.segment, other.position) == (rotten.segment, rotten.position);
                let is_known = is_it(&repairing.rotten) || repairing.waiting.iter().any(is_it);
                if !is_known && repairing.waiting.len() < WAITING_MAX {
                    repairing.waiting.push_back(rotten);
                }
            }
            None => {
                slot.repair = Some(Box::new(Repairing::of(rotten)));
                if !self.repairs.slots.contains(&index) {
                    self.repairs.slots.push(index);
                }
                self.drive_repair(index);
            }
        }
    }

    /// Resumes the log repairs whose retry delay has expired.
    pub(super) fn repair_if_due(&mut self) {
        for index in std::mem::take(&mut self.repairs.slots) {
            let Some(repairing) = &mut self.slots[index as usize].repair else { continue };
            self.repairs.slots.push(index);
            if matches!(repairing.step, Step::Until(at) if at <= self.now) {
                repairing.step = Step::Ask;
                self.drive_repair(index);
            }
        }
    }

    /// Pauses a repair until its segment is sealed and committed, and seals the segment. Returns whether it has paused.
    fn wait_for_sealing(&mut self, index: u32) -> bool {
        let slot = &mut self.slots[index as usize];
        let (State::Running(replica), Some(repairing)) = (&mut slot.state, &mut slot.repair) else { return false };
        let is_ending = slot.closing.is_some() || self.stopping.is_some();
        if is_ending || repairing.step != Step::Ask || !replica.log().repair_must_wait(&repairing.rotten) {
            return false;
        }
        if let Err(error) = replica.seal_at(repairing.rotten.first_offset) {
            tracing::warn!(tp = %slot.spec.tp, %error, "cannot repair damaged records: the log accepts no writes");
        }
        repairing.step = Step::Until(self.now + PAUSE_MIN);
        // The step flushes the segment that was closed.
        self.touch(index);
        true
    }

    fn drive_repair(&mut self, index: u32) {
        if self.wait_for_sealing(index) {
            return;
        }
        // The other replicas may have left the segment to the archive too. This is tried before each new attempt.
        let repairing = self.slots[index as usize].repair.as_deref();
        let unstarted = repairing.filter(|repairing| repairing.step == Step::Ask && repairing.work.is_none());
        if let Some(segment) = unstarted.map(|repairing| repairing.rotten.segment)
            && self.offload_damaged(index, segment)
        {
            return self.next_repair(index);
        }
        let key = self.key(index);
        let slot = &mut self.slots[index as usize];
        let (State::Running(replica) | State::Mending { replica, .. }) = &slot.state else {
            slot.repair = None;
            return;
        };
        if slot.closing.is_some() || self.stopping.is_some() {
            slot.repair = None;
            return;
        }
        let Some(repairing) = slot.repair.as_mut().filter(|repairing| repairing.step == Step::Ask) else { return };
        if repairing.work.is_none() {
            let (log, segment) = (replica.log(), repairing.rotten.segment);
            let by_offset = |copy: OffsetCopy| {
                Some(Work::Offsets(copy.with_sources_clean_to(replica.aborts_forgotten_to()).into()))
            };
            let begun = match repairing.way {
                Way::Part if segment.is_cleaned() => log.copy_segment(segment).map(by_offset),
                Way::Part => log.repair(&repairing.rotten).map(|repair| Some(Work::Entries(repair.into()))),
                Way::All { start: Some(start) } => log.copy_all_to(segment, start).map(by_offset),
                Way::All { start: None } => Ok(None),
            };
            drop(log);
            match begun {
                Ok(work) => repairing.work = work,
                // The segment was deleted or replaced meanwhile.
                Err(NoRepair::Gone) => return self.next_repair(index),
                Err(NoRepair::NotTrimmed) => return self.repair_above_archive(index),
                Err(why) => return self.repair_waits(index, why),
            }
        }
        let what = match &repairing.work {
            Some(Work::Entries(repair)) if repair.has_all() => {
                if let Some(Work::Entries(repair)) = repairing.work.take() {
                    self.repair_job(index, JobKind::Work, move || Repaired::Ended(repair.finish()));
                }
                return;
            }
            Some(Work::Entries(repair)) => PullWhat::Batches {
                first: repair.next_index(),
                last: repairing.rotten.last_index,
                max_bytes: self.shared.config.pull_bytes,
                committed: None,
            },
            Some(Work::Offsets(copy)) => {
                let Some((from, to)) = copy.wanted() else { return };
                PullWhat::Offsets { from, to, max_bytes: self.shared.config.pull_bytes, held: copy.held() }
            }
            None => PullWhat::Checkpoint,
        };
        let leader = replica.leader().filter(|&leader| leader != slot.spec.replica);
        let leader = leader.and_then(|leader| slot.places.broker_of(leader));
        let Some((source, of)) = repairing.source.of(&slot.places.sources(slot.spec.replica, leader)) else {
            repairing.step = Step::Until(self.now + PAUSE_MAX);
            return;
        };
        let (tp, number) = (slot.spec.tp, self.repairs.next_number());
        (repairing.step, repairing.number) = (Step::Answer, number);
        let port = Arc::clone(&self.port);
        let reply = Reply::new(move |answer| {
            let outcome = Repaired::Answered(answer);
            drop(port.inbox.report(Message::Repaired { slot: key, number, outcome }));
        });
        self.shared.transport.pull(source, PullRequest { tp, of, what }, reply);
    }

    /// Continues a repair whose source begins later than this log, if the archive has the records in between.
    ///
    /// Waiting for this log to offload them may never end. Its segment may reach beyond the archived records, and a
    /// leader archives nothing beyond its damage.
    fn repair_above_archive(&mut self, index: u32) {
        let Some(repairing) = self.slots[index as usize].repair.as_deref() else { return };
        let (segment, way) = (repairing.rotten.segment, repairing.way);
        let begun = match (way, self.replica_to_offload(index)) {
            (Way::All { start: Some(start) }, Some(replica)) => replica.copy_tail_to(segment, start),
            _ => Err(NoRepair::NotTrimmed),
        };
        match (begun, &mut self.slots[index as usize].repair) {
            (Ok(copy), Some(repairing)) => {
                repairing.work = Some(Work::Offsets(copy.into()));
                self.drive_repair(index);
            }
            (Err(why), _) => self.repair_waits(index, why),
            (Ok(_), None) => {}
        }
    }

    /// Returns whether the repair would delete local records, although the permission to offload has ended since it
    /// began. They may be the last copy of what the archive has lost.
    fn repair_offloads_without_permission(&self, index: u32) -> bool {
        let slot = &self.slots[index as usize];
        let (State::Running(replica) | State::Mending { replica, .. }) = &slot.state else { return false };
        let Some(Way::All { start: Some(start) }) = slot.repair.as_ref().map(|repairing| repairing.way) else {
            return false;
        };
        start > replica.log().first_local_offset() && self.offloading(index) == Offloading::Forbidden
    }

    fn repair_job(&mut self, index: u32, kind: JobKind, job: impl FnOnce() -> Repaired + Send + 'static) {
        let (slot, number) = (self.key(index), self.repairs.next_number());
        self.slots[index as usize].jobs += 1;
        if let Some(repairing) = &mut self.slots[index as usize].repair {
            (repairing.step, repairing.number) = (Step::Job, number);
        }
        let port = Arc::clone(&self.port);
        self.shared.workers.submit(
            kind,
            Box::new(move || {
                let outcome = job();
                drop(port.inbox.report(Message::Repaired { slot, number, outcome }));
            }),
        );
    }

    pub(super) fn on_repaired(&mut self, key: SlotKey, number: u64, outcome: Repaired) {
        let index = key.index;
        let Some(slot) = self.slots.get_mut(index as usize).filter(|slot| slot.life == key.life) else { return };
        if !matches!(outcome, Repaired::Answered(_)) {
            slot.jobs -= 1;
        }
        let (State::Running(replica) | State::Mending { replica, .. }) = &mut slot.state else {
            slot.repair = None;
            // Dropping the result removes its files, which must happen before the directory is used again.
            drop(outcome);
            self.close_if_idle(index);
            return self.drive_transfer(index);
        };
        let is_awaited = slot.repair.as_ref().is_some_and(|repairing| repairing.number == number);
        match outcome {
            Repaired::Answered(answer) if is_awaited => self.on_repair_answer(index, answer),
            Repaired::Answered(_) => {}
            // Applied even if this repair no longer waits for it: the files are already in place.
            Repaired::Taken(Work::Offsets(mut copy), None) if copy.wanted().is_none() => {
                replica.copied(&mut copy);
                drop(copy);
                self.event(index, Event::Recount);
                self.port.counters.repaired_ranges.fetch_add(1, Ordering::Relaxed);
                if is_awaited {
                    self.repair_succeeded(index);
                }
            }
            Repaired::Taken(work, error) if is_awaited => self.on_repair_taken(index, work, error),
            Repaired::Taken(..) => {}
            Repaired::Ended(done) => match replica.repaired(done) {
                Ok(is_whole) => {
                    self.port.counters.repaired_ranges.fetch_add(1, Ordering::Relaxed);
                    if is_awaited {
                        self.repair_succeeded(index);
                    }
                    if !is_whole {
                        self.scrub_at_once(index);
                    }
                }
                Err(error) if is_awaited => self.repair_failed(index, &error.to_string()),
                Err(_) => {}
            },
        }
        self.close_if_idle(index);
    }

    /// Handles another broker's response to a request for intact data with which to repair a damaged local log. `index`
    /// is the position of the damaged replica in the shard's list of replicas.
    fn on_repair_answer(&mut self, index: u32, answer: Result<PullAnswer, Error>) {
        let must_not_finish = self.repair_offloads_without_permission(index);
        let Some(repairing) = &mut self.slots[index as usize].repair else { return };
        let pulled = answer.as_ref().map_or(0, |answer| answer.bytes().len());
        self.port.counters.pulled_bytes.fetch_add(pulled as u64, Ordering::Relaxed);
        match (repairing.work.take(), &mut repairing.way, answer) {
            (None, Way::All { start }, Ok(PullAnswer::Checkpoint { local_start, .. })) => {
                *start = Some(local_start.0);
                repairing.step = Step::Ask;
                self.drive_repair(index);
            }
            (Some(Work::Entries(mut repair)), _, Ok(PullAnswer::Batches { bytes, .. })) => {
                self.repair_job(index, JobKind::Work, move || {
                    let error = repair.append(bytes).err();
                    Repaired::Taken(Work::Entries(repair), error)
                });
            }
            // Any chunk may be the last one, whose job replaces the files.
            (Some(Work::Offsets(copy)), ..) if must_not_finish => {
                drop(copy);
                self.repair_waits(index, NoRepair::NotTrimmed);
            }
            (Some(Work::Offsets(mut copy)), _, Ok(PullAnswer::Offsets { bytes, cleanness, .. })) => {
                self.repair_job(index, JobKind::Clean, move || {
                    let error = copy.append(bytes, cleanness).err();
                    Repaired::Taken(Work::Offsets(copy), error)
                });
            }
            (work, _, answer) => {
                repairing.work = work;
                repairing.source.moves_on = true;
                match answer {
                    Err(error) if error.code == ErrorCode::OffsetOutOfRange => self.repair_refused(index, &error),
                    Err(error) => self.repair_failed(index, &error.to_string()),
                    Ok(_) => self.repair_failed(index, "the source sent an unexpected answer"),
                }
            }
        }
    }

    /// Continues a log repair after a chunk fetched from another replica was written. If storage rejected the chunk,
    /// handles that error instead.
    fn on_repair_taken(&mut self, index: u32, work: Work, error: Option<StorageError>) {
        let Some(repairing) = &mut self.slots[index as usize].repair else { return };
        match error {
            None => {
                repairing.work = Some(work);
                repairing.step = Step::Ask;
                (repairing.failures, repairing.refusals, repairing.refused_since) = (0, 0, None);
                self.drive_repair(index);
            }
            // These errors occur before anything is written.
            Some(error @ (StorageError::Refused { .. } | StorageError::DiskFull { .. })) => {
                repairing.work = Some(work);
                repairing.source.moves_on = matches!(error, StorageError::Refused { .. });
                self.repair_failed(index, &error.to_string());
            }
            // The source has more batches for the segment than the segment has entries.
            Some(StorageError::NotInstallable { .. }) if repairing.way == Way::Part => self.replace_all(index),
            Some(error) => self.repair_failed(index, &error.to_string()),
        }
    }

    /// Schedules another attempt of a log repair that cannot start yet, for the reason `why`. If the repair needs a new
    /// checkpoint and the replica is running, also requests that checkpoint.
    fn repair_waits(&mut self, index: u32, why: NoRepair) {
        let slot = &mut self.slots[index as usize];
        let Some(repairing) = &mut slot.repair else { return };
        if why == NoRepair::NotTrimmed {
            // Another source may begin at another offset.
            repairing.way = Way::All { start: None };
            repairing.source.moves_on = true;
            return self.repair_failed(index, "the source has deleted records that are still needed here");
        }
        if matches!(slot.state, State::Mending { .. }) {
            return self
                .repair_failed(index, "the damaged segment is not covered by a checkpoint, or is being compacted");
        }
        if why == NoRepair::NoCheckpoint {
            repairing.step = Step::Until(self.now + CHECKPOINT_PAUSE);
            tracing::debug!(tp = %slot.spec.tp, "writing a checkpoint so that the damaged segment can be replaced");
            return self.event(index, Event::CheckpointNow);
        }
        // A compaction pass in progress finds the damage too, and ends.
        repairing.step = Step::Until(self.now + PAUSE_MIN);
    }

    fn repair_failed(&mut self, index: u32, error: &str) {
        let slot = &mut self.slots[index as usize];
        let Some(repairing) = &mut slot.repair else { return };
        repairing.failures += 1;
        tracing::warn!(
            tp = %slot.spec.tp, error, failures = repairing.failures,
            "damaged records could not be repaired; trying again"
        );
        let pause = delay_after(repairing.failures, PAUSE_MIN..=PAUSE_MAX);
        repairing.step = Step::Until(self.now + pause);
        if repairing.failures >= MENDING_FAILURES_MAX && matches!(slot.state, State::Mending { .. }) {
            self.lose(index);
        }
    }

    /// Handles another replica's refusal to send data for a log repair. The other replica refuses in two cases:
    ///
    /// - It has deleted the data.
    /// - Compaction has progressed differently in the two logs, so their data cannot be combined.
    fn repair_refused(&mut self, index: u32, error: &Error) {
        let now = self.now;
        self.repair_failed(index, &error.to_string());
        let slot = &mut self.slots[index as usize];
        let Some(repairing) = &mut slot.repair else { return };
        repairing.step = Step::Until(now + REFUSED_PAUSE);
        repairing.refusals += 1;
        let waited = now.saturating_duration_since(*repairing.refused_since.get_or_insert(now));
        // Other sources may still have the data, and unreachable ones may return. So all are asked first.
        let others = slot.places.sources(slot.spec.replica, None).len();
        let may_change = repairing.way == Way::Part && repairing.rotten.segment.is_cleaned();
        if repairing.refusals >= others && (!may_change || waited >= UNEQUAL_WAITED_MAX) {
            self.replace_all(index);
        }
    }

    /// Widens the repair of a damaged log. The repair now copies everything from the start of another replica's log to
    /// the end of the damaged segment. This is needed when no replica can supply just the damaged range.
    fn replace_all(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        let Some(repairing) = &mut slot.repair else { return };
        if repairing.way == Way::Part {
            let segment = repairing.rotten.segment.log_file();
            tracing::info!(
                tp = %slot.spec.tp, segment,
                "other replicas have compacted or trimmed the damaged records: replacing the log up to that point with \
                 their copy"
            );
        }
        repairing.way = Way::All { start: None };
        (repairing.work, repairing.refusals, repairing.refused_since) = (None, 0, None);
        if !matches!(repairing.step, Step::Until(_)) {
            repairing.step = Step::Until(self.now + PAUSE_MIN);
        }
    }

    fn repair_succeeded(&mut self, index: u32) {
        let slot = &self.slots[index as usize];
        if let Some(repairing) = &slot.repair {
            let (tp, segment) = (slot.spec.tp, repairing.rotten.segment.log_file());
            match repairing.way {
                Way::Part => tracing::info!(%tp, segment, "damaged records are repaired"),
                Way::All { .. } => tracing::info!(%tp, segment, "replaced the log up to the damaged records"),
            }
        }
        self.next_repair(index);
    }

    /// Starts repairing the next damaged range in the replica's repair queue, or ends the replica's repair if the queue
    /// is empty. A range is skipped if its segment has disappeared since the range was queued.
    fn next_repair(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        let Some(repairing) = &mut slot.repair else { return };
        match repairing.waiting.pop_front() {
            Some(next) => {
                let waiting = std::mem::take(&mut repairing.waiting);
                **repairing = Repairing { waiting, ..Repairing::of(next) };
                self.drive_repair(index);
            }
            None => {
                slot.repair = None;
                slot.status.forget_damage();
                self.mended(index);
            }
        }
    }
}
