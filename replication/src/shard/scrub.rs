//! Scrubbing: logs are read again in the background to find damaged data, which [`super::repair`] replaces.
//!
//! Each shard reads one piece of a segment at a time, at a limited rate. If a client's read runs into damage, that part
//! of the log is examined at once. A replica with a damaged log keeps running: reads of the damaged range fail with a
//! retriable error until it is repaired.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use flowstone_basics::levels::gates;
use flowstone_protocol::Offset;
use flowstone_storage::{DamagedRange, ReadError, ScrubJob, Scrubbed};

use super::Shard;
use super::state::slot::State;
use crate::port::{Message, SlotKey};
use crate::state_machine::Machine;
use crate::workers::JobKind;

/// Pause in the background scan for damaged data, after the scan has visited [`REPLICAS_AT_ONCE`] replicas without
/// finding a segment to check.
pub(super) const NEXT_REPLICAS_AFTER: Duration = Duration::from_millis(10);
/// Maximum number of replicas that the background scan for damaged data visits without a pause. The scan visits
/// replicas to find a segment to check.
pub(super) const REPLICAS_AT_ONCE: usize = 1_024;

impl<M: Machine> Shard<M> {
    /// Starts to check the next chunk of a segment for damage, once the scrub timer has expired.
    pub(super) fn scrub_if_due(&mut self) {
        if self.stopping.is_some() || self.scrubbing.at.is_none_or(|at| at > self.now) {
            return;
        }
        for _ in 0..REPLICAS_AT_ONCE {
            let index = self.scrubbing.slot;
            if index as usize >= self.slots.len() {
                return self.scrubbing.end_round(self.now);
            }
            if let Some(job) = self.next_scrub_job(index) {
                self.scrubbing.at = None;
                return self.scrub(index, job, false);
            }
            self.scrubbing.next_replica();
        }
        self.scrubbing.at = Some(self.now + NEXT_REPLICAS_AFTER);
    }

    /// Returns the job that begins or continues the pass over the replica at `index`; `None` if there is nothing to
    /// check now.
    fn next_scrub_job(&mut self, index: u32) -> Option<ScrubJob> {
        let slot = &self.slots[index as usize];
        let State::Running(replica) = &slot.state else { return None };
        if slot.closing.is_some() {
            return None;
        }
        let pass = match self.scrubbing.pass {
            // After an opening, the slot may have other files, or another replica.
            Some(pass) if pass.began >= slot.running_since => pass,
            _ if slot.repair.is_some() => return None,
            _ => self.scrubbing.pass_if_due(slot.status.checked_at(), self.now)?,
        };
        self.scrubbing.pass = Some(pass);
        let job = replica.log().scrub_job(pass.position, self.scrubbing.piece_bytes());
        if job.is_none() && !replica.log().scrub_must_wait() {
            self.complete_pass(index);
        }
        job
    }

    /// Records that the current pass has read the whole log of the replica at `index`.
    fn complete_pass(&self, index: u32) {
        let slot = &self.slots[index as usize];
        if let Some(pass) = self.scrubbing.pass.filter(|pass| !pass.is_void && pass.began >= slot.running_since) {
            slot.status.set_checked_at(Some(pass.began));
        }
    }

    /// Makes the background scan for damaged data check the replica at `index` next, without delay. A log that is
    /// damaged in one place may also be damaged in others.
    pub(super) fn scrub_at_once(&mut self, index: u32) {
        self.slots[index as usize].status.set_checked_at(None);
        if self.scrubbing.at.is_some() {
            self.scrubbing.slot = index;
            self.scrubbing.pass = None;
            self.scrubbing.at = Some(self.now);
        }
    }

    /// Begins the checks of the replica at `index`, which has just been opened. Reports the damage that was known before,
    /// and repairs it.
    pub(super) fn recall_damage(&mut self, index: u32) {
        let slot = &self.slots[index as usize];
        let State::Running(replica) = &slot.state else { return };
        slot.status.set_checked_at(None);
        let recalled = replica.log().recalled_damage().to_vec();
        for rotten in recalled {
            self.on_damage_found(index, rotten);
        }
    }

    fn scrub(&mut self, index: u32, job: ScrubJob, by_read: bool) {
        let level = self.shared.feature_level.load(Ordering::Relaxed);
        let job = if gates::DAMAGE_NOTES.is_open_at(level) { job.leaving_notes() } else { job };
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
            self.advance_pass(index, scrubbed.as_ref().ok());
            self.scrubbing.pause_after(bytes, self.now);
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

    /// Moves the background scan on, after one of its jobs. `scrubbed` is `None` if the job has failed. The next round
    /// then begins the pass again.
    fn advance_pass(&mut self, index: u32, scrubbed: Option<&Scrubbed>) {
        if let (Some(pass), Some(scrubbed)) = (&mut self.scrubbing.pass, scrubbed) {
            pass.is_void |= scrubbed.rotten.is_some() && self.slots[index as usize].spec.has_peers();
            if let Some(next) = scrubbed.next {
                pass.position = next;
                return;
            }
            self.complete_pass(index);
        }
        self.scrubbing.next_replica();
    }

    /// Handles damage that a read found at `offset`: determines which range is damaged, and repairs it.
    pub(super) fn on_corrupt(&mut self, key: SlotKey, offset: Offset) {
        let index = key.index;
        let Some(slot) = self.slots.get_mut(index as usize).filter(|slot| slot.life == key.life) else { return };
        let State::Running(replica) = &mut slot.state else { return };
        if !slot.spec.has_peers() {
            // The scrub below may have no job, or find the bytes on the device intact.
            slot.status.note_damage(offset);
        }
        if slot.closing.is_some() || self.stopping.is_some() || slot.repair.is_some() {
            return;
        }
        if slot.spec.has_peers()
            && let Err(error) = replica.seal_at(offset)
        {
            tracing::warn!(tp = %slot.spec.tp, %error, "cannot repair damaged records: the log accepts no writes");
        }
        let job = replica.log().scrub_job_at(offset).or_else(|| replica.log().scrub_job_in_active(offset));
        self.settle_journal(index);
        // The step flushes the segment that was closed.
        self.touch(index);
        if let Some(job) = job
            && self.scrubbing.looking.insert(index)
        {
            self.scrub(index, job, true);
        }
    }

    /// Flushes the bytes of a damaged log that are durable only in the journal. The system may have dropped a page that
    /// it could not write. A flush reveals that, and the journal has the bytes.
    fn settle_journal(&self, index: u32) {
        let slot = &self.slots[index as usize];
        if matches!(&slot.state, State::Running(replica) if replica.log().depends_on_journal()) {
            let (journal, tp) = (Arc::clone(self.shared.data_dir.journal()), slot.spec.tp);
            // If this fails, so does the log's next flush, and the replica is reopened.
            self.shared.workers.submit(JobKind::Work, Box::new(move || drop(journal.settle(tp))));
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
        self.settle_journal(index);
        let slot = &self.slots[index as usize];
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
