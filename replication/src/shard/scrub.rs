//! Scrubbing: sealed segments are read again in the background to find damaged data, which [`super::repair`]
//! replaces.
//!
//! Each shard reads one piece of a segment at a time, at a limited rate. If a client's read runs into damage, that part
//! of the log is examined at once. A replica with a damaged log keeps running: reads of the damaged range fail with a
//! retriable error until it is repaired.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use flowstone_protocol::Offset;
use flowstone_storage::{DamagedRange, ReadError, ScrubJob, ScrubPosition, Scrubbed};

use super::Shard;
use super::state::slot::State;
use crate::port::{Message, SlotKey};
use crate::state_machine::Machine;
use crate::workers::JobKind;

/// Pause in the background scan for damaged data, after the scan has visited [`REPLICAS_AT_ONCE`] replicas without
/// finding a segment to check.
const NEXT_REPLICAS_AFTER: Duration = Duration::from_millis(10);
/// Maximum number of replicas that the background scan for damaged data visits without a pause. The scan visits
/// replicas to find a segment to check.
const REPLICAS_AT_ONCE: usize = 1_024;

impl<M: Machine> Shard<M> {
    /// Starts to check the next chunk of a sealed segment for damage, once the scrub timer has expired.
    pub(super) fn scrub_if_due(&mut self) {
        if self.stopping.is_some() || self.scrubbing.at.is_none_or(|at| at > self.now) {
            return;
        }
        for _ in 0..REPLICAS_AT_ONCE {
            let index = self.scrubbing.slot;
            let Some(slot) = self.slots.get(index as usize) else {
                // All replicas are checked. The first one is checked again later.
                let again = (self.scrubbing.round_began + self.scrubbing.every).max(self.now + Duration::from_secs(1));
                self.scrubbing.at = Some(again);
                self.scrubbing.round_began = again;
                self.scrubbing.slot = 0;
                self.scrubbing.position = ScrubPosition::START;
                return;
            };
            let job = match &slot.state {
                State::Running(replica) if slot.closing.is_none() => {
                    replica.log().scrub_job(self.scrubbing.position, self.scrubbing.piece_bytes())
                }
                _ => None,
            };
            if let Some(job) = job {
                self.scrubbing.at = None;
                return self.scrub(index, job, false);
            }
            self.scrubbing.slot += 1;
            self.scrubbing.position = ScrubPosition::START;
        }
        self.scrubbing.at = Some(self.now + NEXT_REPLICAS_AFTER);
    }

    /// Makes the background scan for damaged data check the replica at `index` next, without delay. A log that is
    /// damaged in one place may also be damaged in others.
    pub(super) fn scrub_at_once(&mut self, index: u32) {
        if self.scrubbing.at.is_some() {
            self.scrubbing.slot = index;
            self.scrubbing.position = ScrubPosition::START;
            self.scrubbing.at = Some(self.now);
        }
    }

    fn scrub(&mut self, index: u32, job: ScrubJob, by_read: bool) {
        let slot = self.key(index);
        self.slots[index as usize].jobs += 1;
        let port = Arc::clone(&self.port);
        self.shared.workers.submit(
            JobKind::Work,
            Box::new(move || {
                drop(port.inbox.report(Message::Scrubbed { slot, scrubbed: job.run(), by_read }));
            }),
        );
    }

    pub(super) fn on_scrubbed(&mut self, key: SlotKey, scrubbed: Result<Scrubbed, ReadError>, by_read: bool) {
        let index = key.index;
        let slot = &mut self.slots[index as usize];
        assert_eq!(slot.life, key.life, "a slot is not reused while a job of its replica is in flight");
        slot.jobs -= 1;
        let tp = slot.spec.tp;
        if let State::Running(replica) = &mut slot.state {
            // The segment may have been replaced while it was read.
            replica.remove_replaced();
        }
        let bytes = scrubbed.as_ref().map_or(0, |scrubbed| scrubbed.bytes);
        self.port.counters.scrubbed_bytes.fetch_add(bytes, Ordering::Relaxed);
        if by_read {
            self.scrubbing.looking.remove(&index);
        } else {
            match scrubbed.as_ref().ok().and_then(|scrubbed| scrubbed.next) {
                Some(next) => self.scrubbing.position = next,
                None => {
                    self.scrubbing.slot += 1;
                    self.scrubbing.position = ScrubPosition::START;
                }
            }
            let pause = Duration::from_secs_f64(bytes as f64 / self.scrubbing.bytes_per_second.max(1) as f64);
            self.scrubbing.at = Some(self.now + pause);
        }
        match scrubbed {
            Ok(Scrubbed { rotten: Some(rotten), .. }) => self.on_damage_found(index, rotten),
            Ok(_) => {}
            Err(error) => tracing::warn!(%tp, %error, "cannot check a log for damage"),
        }
        if by_read && self.slots[index as usize].repair.is_none() {
            self.mended(index);
        }
        self.close_if_idle(index);
        self.drive_transfer(index);
    }

    /// Handles damage that a read found at `offset`: determines which range is damaged, and repairs it.
    pub(super) fn on_corrupt(&mut self, key: SlotKey, offset: Offset) {
        let index = key.index;
        let Some(slot) = self.slots.get_mut(index as usize).filter(|slot| slot.life == key.life) else { return };
        let State::Running(replica) = &mut slot.state else { return };
        if !slot.spec.has_peers() {
            // The scrub below does not reach the active segment.
            slot.status.note_damage(offset);
        }
        if slot.closing.is_some() || self.stopping.is_some() || slot.repair.is_some() {
            return;
        }
        // The system may have dropped a page that it could not write. A flush reveals that, and the journal has the bytes.
        let (journal, tp) = (Arc::clone(self.shared.data_dir.journal()), slot.spec.tp);
        if replica.log().depends_on_journal() {
            // If this fails, so does the log's next flush, and the replica is reopened.
            self.shared.workers.submit(JobKind::Work, Box::new(move || drop(journal.settle(tp))));
        }
        if slot.spec.has_peers()
            && let Err(error) = replica.seal_at(offset)
        {
            tracing::warn!(tp = %slot.spec.tp, %error, "cannot repair damaged records: the log accepts no writes");
        }
        let job = replica.log().scrub_job_at(offset);
        // The step flushes the segment that was closed.
        self.touch(index);
        if let Some(job) = job
            && self.scrubbing.looking.insert(index)
        {
            self.scrub(index, job, true);
        }
    }

    /// Finds out which range of a replica's log is damaged, after the replica failed on corrupt data.
    pub(super) fn locate_damage(&mut self, index: u32, job: ScrubJob) {
        self.scrubbing.looking.insert(index);
        self.scrub(index, job, true);
    }

    fn on_damage_found(&mut self, index: u32, rotten: DamagedRange) {
        self.port.counters.rotten_ranges.fetch_add(1, Ordering::Relaxed);
        if self.offload_damaged(index, rotten.segment) {
            return;
        }
        let slot = &mut self.slots[index as usize];
        slot.status.note_damage(rotten.first_offset);
        let (tp, offset, detail) = (slot.spec.tp, rotten.first_offset, &rotten.detail);
        let segment = rotten.segment.log_file();
        if !slot.spec.has_peers() {
            tracing::error!(
                %tp, segment, position = rotten.position, bytes = rotten.bytes, %offset, detail,
                "records are damaged on the disk, and there is no other replica to repair them from; read them from a \
                 backup with `flowstone topic restore --as`, or give them up with `flowstone partition recover`"
            );
            return;
        }
        tracing::error!(
            %tp, segment, position = rotten.position, bytes = rotten.bytes, %offset, detail,
            "records are damaged on the disk; repairing them from another replica"
        );
        self.repair(index, rotten);
    }
}
