//! Snapshot transfers: a replica copies committed data from replicas on other brokers. The other side, which
//! serves the data, is in `snapshot_serving`.
//!
//! There are two kinds of transfers:
//!
//! - Catch up: the leader told a lagging follower to copy a snapshot, and other replicas still have the entries after
//!   the follower's last committed one. The follower copies these entries and appends them as if the leader had sent
//!   them. It keeps running meanwhile.
//! - Install: a replica has no log that it could continue. It copies a checkpoint, and the entries that the checkpoint
//!   covers, into `<dir>.incoming`, where `<dir>` is its directory. The complete copy replaces that directory and is
//!   opened.
//!
//! Each copying replica has one request in progress at a time, and continues after the data that it already has. If the
//! source replica does not have the requested data or returns something else, the next one is asked after a growing
//! pause.
//!
//! A voter does not vote while it is installing a copy of the whole log. This could block the Raft group as follows:
//!
//! 1. The leader is lost during the copy, and the other voters need this replica's vote.
//! 2. Until one of them leads, they do not know that the entries which this replica requests are committed. So they
//!    refuse to send the entries, and the copy never ends.
//!
//! So a voter whose requests are refused for the time [`REFUSED_MAX`] stops copying and continues with the log that it
//! had before.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use flowstone_basics::backoff::delay_after;
use flowstone_protocol::{Error, ErrorCode, RaftIndex, ReplicaId, TopicPartition};
use flowstone_storage::{
    Cleanness, DataDir, Disk, HardState, Install, KeptLog, Log, OpenError, ReplicaIdentity, StorageError, checkpoint,
};

use super::Shard;
use super::state::copy_flushes::{CopyFlush, CopyFlushes};
use super::state::slot::State;
use super::state::snapshot_transfer::{Action, CatchUp, FullCopy, Goal, Pull, Step};
use crate::effects::{Event, HardStateNumber, SnapshotRequest};
use crate::port::{Copied, Installed, Message, SlotKey};
use crate::reply::Reply;
use crate::request::GroupStatus;
use crate::state_machine::Machine;
use crate::transport::{PullAnswer, PullRequest, PullWhat};
use crate::workers::JobKind;

/// Retry delay of a snapshot transfer after its first failed request. The delay doubles with each further failure.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// Maximum pause between two requests of a snapshot transfer.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Retry delay of a snapshot transfer while the disk is full.
const FULL_PAUSE: Duration = Duration::from_secs(1);
/// How long a voter keeps requesting a snapshot that the other replicas refuse to send. The voter then abandons the
/// transfer and continues with its previous log.
///
/// A voter cannot vote during a transfer. If the refusals last this long, the Raft group probably needs this vote to
/// elect a leader.
const REFUSED_MAX: Duration = Duration::from_secs(10);
/// Sequence number that identifies a hard-state write made by a snapshot transfer. That write lowers the index up to
/// which the replica's log is recorded as flushed, before diverged entries are deleted. The hard-state writes of
/// running replicas never use this number.
pub(super) const LOWERED_FLUSHED_INDEX: HardStateNumber = HardStateNumber(u64::MAX);
/// Maximum number of bytes that one background job copies from the replica's existing log before it flushes them. A
/// snapshot transfer reuses valid entries of that log to save network traffic.
const COPY_BYTES_MAX: u64 = 32 << 20;
/// Maximum size of one read from the replica's old local log during a snapshot transfer. The transfer reuses valid
/// entries from the old log instead of fetching them from other replicas.
const COPY_PIECE_BYTES: usize = 1 << 20;
/// Maximum exponent `n` of a snapshot transfer's backoff between searches for reusable local entries.
///
/// A transfer first searches the old log in the replica's directory for the entries that it needs. After `n` failed
/// searches in a row, the transfer fetches `2^n` entries from other replicas before it searches again.
const COPY_MISSES_MAX: u32 = 16;

/// Copies valid entries from a replica's old log into the snapshot that the replica is receiving. These entries then
/// need not be fetched from other brokers. Stops after [`COPY_BYTES_MAX`] bytes.
///
/// `kept` is the old log, which was already in the replica's directory. `misses` is the number of preceding calls in a
/// row that found no usable entry. The higher it is, the more entries are fetched from other brokers before the old log
/// is searched again.
fn copy_kept(mut install: Box<Install>, mut kept: Box<KeptLog>, misses: u32) -> Result<Copied, StorageError> {
    let target = install.target().applied;
    let mut bytes_max = COPY_PIECE_BYTES;
    let (mut bytes, mut missing, mut refused) = (0, None, None);
    while bytes < COPY_BYTES_MAX && !install.has_all() {
        let next = install.next_index();
        let appended = kept.read(next, target, bytes_max).map(|batches| (batches.len(), install.append(batches)));
        match appended {
            Some((count, Ok(()))) => bytes += count as u64,
            // One of several batches was refused. They are tried one by one.
            Some((_, Err(StorageError::Refused { .. }))) if bytes_max > 1 => bytes_max = 1,
            Some((_, Err(StorageError::Refused { .. }))) | None => {
                let misses = if bytes > 0 { 0 } else { misses };
                missing = Some(next.plus((1 << misses.min(COPY_MISSES_MAX)) - 1).min(target));
                break;
            }
            Some((_, Err(error @ StorageError::DiskFull { .. }))) => {
                refused = Some(error);
                break;
            }
            Some((_, Err(error))) => return Err(error),
        }
    }
    if bytes > 0 {
        install.flush()?;
    }
    let goes_on = missing.map(|missing| kept.resumes_after(missing));
    let kept = (goes_on != Some(None)).then_some(kept);
    Ok(Copied { install, kept, bytes, missing: goes_on.flatten().map(|on| RaftIndex::new(on.get() - 1)), refused })
}

/// Appends received batches to a copy, and flushes what `flush` names. `cleanness` is `Some` if the source sent a
/// range of offsets, and `None` if it sent a range of entries.
fn append_range(mut install: Box<Install>, bytes: Bytes, cleanness: Option<Cleanness>, flush: CopyFlush) -> Installed {
    // The content shows whether the answer matches the request.
    let appended = match (install.wanted_offsets(), cleanness) {
        (Some(_), Some(cleanness)) => install.append_offsets(bytes, cleanness),
        (Some(_), None) => {
            let detail = "the snapshot transfer expects a range of offsets, not of entries".to_owned();
            Err(StorageError::Refused { index: install.next_index(), detail })
        }
        (None, _) => install.append(bytes),
    };
    let flushed = appended.and_then(|()| match flush {
        CopyFlush::Nothing => Ok(()),
        CopyFlush::Batches => install.flush_batches(),
        CopyFlush::BatchesAndProgress => install.flush(),
    });
    match flushed {
        Ok(()) => Installed::Goes(install, None),
        // These two errors occur before anything is written. After any other error the state of the copy is unknown.
        Err(error @ (StorageError::DiskFull { .. } | StorageError::Refused { .. })) => {
            Installed::Goes(install, Some(error))
        }
        Err(error) => Installed::Broken(error),
    }
}

/// Sets the files of the replica `replaced` aside if it lacks its first segments. Whatever has deleted those may have
/// been at the copy's source too, so these files may have records that the copy lacks.
///
/// This happens only once the copy is complete. Until then, a forced recovery may need the files in their place.
fn keep_if_it_begins_late(data_dir: &DataDir, tp: TopicPartition, replaced: ReplicaId) -> Result<(), StorageError> {
    let path = data_dir.replica_dir(tp);
    match Log::begins_late(data_dir.disk(), &path) {
        Ok(true) => {}
        Err(OpenError::Io { action, path, source }) => return Err(StorageError::Io { action, path, source }),
        Ok(false) | Err(_) => return Ok(()),
    }
    let moved = data_dir.set_damaged_aside(tp, replaced);
    let kept_in = moved.map_err(|source| StorageError::Io { action: "set aside", path, source })?;
    tracing::warn!(
        %tp, kept_in = %kept_in.display(),
        "a replica that lacked its first segments was copied again; delete its old files if no record is missing"
    );
    Ok(())
}

/// Replaces the replica's directory `dir` with the complete copy.
fn replace_directory(install: Install, disk: &Arc<dyn Disk>, dir: &Path) -> Installed {
    let Err(error) = install.finish() else { return Installed::Done };
    // An invalid copy would be found again, so it is deleted and begun again.
    if matches!(error, StorageError::NotInstallable { .. })
        && let Err(error) = Install::abandon(disk, dir)
    {
        tracing::warn!(dir = %dir.display(), %error, "cannot abort a snapshot transfer");
    }
    Installed::Broken(error)
}

fn unexpected_answer() -> Error {
    Error::new(ErrorCode::Internal, "the source sent an unexpected answer")
}

impl<M: Machine> Shard<M> {
    /// Handles the leader's request that a local replica catch up from a snapshot. Starts the snapshot transfer, unless
    /// one is already in progress.
    pub(super) fn on_offered(&mut self, index: u32, offered: SnapshotRequest) {
        let slot = &mut self.slots[index as usize];
        let State::Running(replica) = &slot.state else { return };
        match slot.pull.as_deref_mut() {
            Some(Pull { goal: Goal::CatchUp(CatchUp { offered: before, .. }), .. }) => {
                // A new leader may offer less than the previous one, which cannot send anything any more.
                if offered.index >= before.index || offered.leader != before.leader {
                    *before = offered;
                }
                return;
            }
            Some(_) => return,
            None => {}
        }
        let next = replica.committed().next();
        let goal =
            Goal::CatchUp(CatchUp { offered, next, last_chunk: RaftIndex::new(0), compare: true, compared: None });
        tracing::info!(
            tp = %slot.spec.tp, from = %next, to = %offered.index,
            "a replica is far behind and copies the committed entries"
        );
        slot.pull = Some(Box::new(Pull::new(goal)));
        self.track_transfer(index);
        self.drive_transfer(index);
    }

    fn track_transfer(&mut self, index: u32) {
        if !self.pulls.contains(&index) {
            self.pulls.push(index);
        }
    }

    /// Starts or resumes a snapshot transfer that fetches a replica's whole log from other brokers. `index` is the
    /// replica's position in this shard's list of replicas. `install` is the partial copy to resume, if any. `kept` is
    /// an old local log whose valid entries need not be fetched.
    pub(super) fn begin_install(&mut self, index: u32, install: Option<Box<Install>>, kept: Option<Box<KeptLog>>) {
        let slot = &self.slots[index as usize];
        let says = self.hard_states[&self.shared.data_dir.hard_state_file_of(slot.spec.tp)].state(slot.spec.replica);
        let goal = Goal::install(install, kept, says.map(|says| says.flushed));
        self.slots[index as usize].pull = Some(Box::new(Pull::new(goal)));
        self.track_transfer(index);
        self.drive_transfer(index);
    }

    /// Returns a placeholder Raft group status for a replica that is still fetching its log and does not run Raft yet.
    /// The status includes the progress of the snapshot transfer.
    pub(super) fn transfer_status(&self, index: u32) -> GroupStatus {
        let slot = &self.slots[index as usize];
        GroupStatus {
            replica: slot.spec.replica,
            leader: None,
            term: slot.shown.term,
            commit: RaftIndex::new(0),
            last: RaftIndex::new(0),
            last_term: flowstone_protocol::Term::new(0),
            membership: crate::membership::Membership::default(),
            members: Vec::new(),
            change_is_known: false,
            changed_at: RaftIndex::new(0),
            pulled: Some(slot.pull.as_deref().map_or((0, 0), Pull::progress)),
            installed_bytes: slot.pull.as_deref().map_or(0, |pull| pull.installed_bytes),
        }
    }

    /// Returns the progress of a replica's snapshot transfer as (entries copied, entries in total), or `None` if no
    /// transfer is in progress.
    pub(super) fn pulled(&self, index: u32) -> Option<(u64, u64)> {
        self.slots[index as usize].pull.as_deref().map(Pull::progress)
    }

    /// Resumes the snapshot transfers whose retry delay has expired.
    pub(super) fn drive_due_transfers(&mut self) {
        for index in std::mem::take(&mut self.pulls) {
            let Some(pull) = &mut self.slots[index as usize].pull else { continue };
            self.pulls.push(index);
            if pull.due().is_some_and(|at| at <= self.now) {
                pull.step = Step::Ask;
                self.drive_transfer(index);
            }
        }
    }

    /// Performs the next action of a replica's snapshot transfer, unless the transfer waits for something.
    pub(super) fn drive_transfer(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        let Some(pull) = &mut slot.pull else { return };
        if slot.closing.is_some() || self.stopping.is_some() {
            slot.pull = None;
            return;
        }
        if pull.step != Step::Ask {
            return;
        }
        let max_bytes = self.shared.config.pull_bytes;
        let action = match (&mut pull.goal, &slot.state) {
            // The last range has not been processed yet.
            (Goal::CatchUp(_), State::Running(_))
                if slot.events.iter().any(|event| matches!(event, Event::Pulled(_))) =>
            {
                Action::Wait
            }
            (Goal::CatchUp(catch_up), State::Running(replica)) => {
                catch_up.next_action(replica, slot.spec.replica, max_bytes)
            }
            (Goal::Install(copy), State::Pulling { .. }) => copy.next_action(max_bytes),
            // The replica ended or was reopened meanwhile.
            _ => Action::End,
        };
        match action {
            Action::Request(what) => self.request_from_source(index, what),
            Action::Wait => {}
            Action::Pause => pull.step = Step::Until(self.now + FULL_PAUSE),
            Action::End => slot.pull = None,
            Action::Reuse { install, kept, misses } => {
                pull.step = Step::Job;
                self.install_job(index, move || match copy_kept(install, kept, misses) {
                    Ok(copied) => Installed::Copied(Box::new(copied)),
                    Err(error) => Installed::Broken(error),
                });
            }
            Action::Finish { flushed_max } => self.finish_install(index, flushed_max),
        }
    }

    /// Starts the job that replaces a replica's directory with its complete copy, unless the transfer must first wait
    /// for a lower flushed index or for other jobs.
    fn finish_install(&mut self, index: u32, flushed_max: Option<RaftIndex>) {
        let wait = flushed_max.and_then(|flushed_max| self.lower_flushed_index(index, flushed_max));
        let slot = &mut self.slots[index as usize];
        let Some(Pull { goal: Goal::Install(copy), step, .. }) = slot.pull.as_deref_mut() else { return };
        if let Some(wait) = wait {
            *step = wait;
            return;
        }
        // No job of the replica's earlier run may write any more, so the copy waits for all of them.
        if slot.jobs == 0
            && let Some(install) = copy.install.take()
        {
            *step = Step::Job;
            let (disk, dir) = (Arc::clone(&self.disk), slot.spec.dir.clone());
            let (data_dir, tp, replaced) = (Arc::clone(&self.shared.data_dir), slot.spec.tp, slot.replaces);
            self.install_job(index, move || {
                let kept = replaced.map_or(Ok(()), |replaced| keep_if_it_begins_late(&data_dir, tp, replaced));
                kept.map_or_else(Installed::Broken, |()| replace_directory(*install, &disk, &dir))
            });
        }
    }

    /// Starts lowering the flushed index in a replica's hard state to `flushed_max`. Returns what the transfer must
    /// wait for, or `None` if the index is low enough already.
    fn lower_flushed_index(&mut self, index: u32, flushed_max: RaftIndex) -> Option<Step> {
        let slot = &mut self.slots[index as usize];
        let writer = self.hard_states.get_mut(&self.shared.data_dir.hard_state_file_of(slot.spec.tp))?;
        if writer.failed().is_some()
            && (writer.has_flush_in_flight() || writer.reopen(&self.disk, &self.hard_state_dir).is_err())
        {
            return Some(Step::Until(self.now + FULL_PAUSE));
        }
        let state = writer.state(slot.spec.replica).filter(|state| state.flushed > flushed_max)?;
        let key = SlotKey { index, life: slot.life };
        let lowered = HardState { flushed: flushed_max, ..state };
        slot.jobs += u32::from(writer.put(key, LOWERED_FLUSHED_INDEX, slot.spec.replica, lowered));
        Some(Step::Mark)
    }

    /// Sends a request of a replica's snapshot transfer to the source whose turn it is. Pauses if there is no source.
    fn request_from_source(&mut self, index: u32, what: PullWhat) {
        let slot = &mut self.slots[index as usize];
        let Some(pull) = &mut slot.pull else { return };
        // The leader is asked first, and then the other replicas.
        let leader = match &slot.state {
            State::Running(replica) => replica.leader().and_then(|leader| slot.places.broker_of(leader)),
            _ => slot.hint,
        };
        let sources = slot.places.sources(slot.spec.replica, leader);
        if sources.is_empty() {
            pull.step = Step::Until(self.now + PAUSE_MAX.min(PAUSE_MIN * 5));
            return;
        }
        let (source, of) = sources[pull.turn % sources.len()];
        pull.asks_leader = Some(source) == leader;
        pull.asked = Some((source, of));
        pull.sources = sources.len();
        pull.number += 1;
        pull.step = Step::Answer;
        let (tp, number) = (slot.spec.tp, pull.number);
        let key = self.key(index);
        let port = Arc::clone(&self.port);
        let reply = Reply::new(move |answer| {
            drop(port.inbox.report(Message::Pulled { slot: key, number, answer }));
        });
        self.shared.transport.pull(source, PullRequest { tp, of, what }, reply);
    }

    /// Handles the answer to request `number` of a snapshot transfer. Ignores answers to earlier requests.
    pub(super) fn on_transfer_answer(&mut self, key: SlotKey, number: u64, answer: Result<PullAnswer, Error>) {
        let index = key.index;
        let Some(slot) = self.slots.get_mut(index as usize).filter(|slot| slot.life == key.life) else { return };
        // The table entry is reused once all jobs of the closing are done, so no new job may begin.
        if slot.closing.is_some() {
            slot.pull = None;
            return;
        }
        let Some(pull) = slot.pull.as_mut().filter(|pull| pull.number == number && pull.step == Step::Answer) else {
            return;
        };
        pull.step = Step::Ask;
        let answer = match answer {
            Ok(answer) => {
                (pull.trimmed, pull.is_answered) = (0, true);
                answer
            }
            Err(error) => return self.transfer_failed(index, &error),
        };
        self.port.counters.pulled_bytes.fetch_add(answer.bytes().len() as u64, Ordering::Relaxed);
        match &pull.goal {
            Goal::CatchUp(_) => self.on_catch_up_answer(index, answer),
            Goal::Install(FullCopy { install: None, .. }) => self.on_checkpoint_answer(index, answer),
            Goal::Install(FullCopy { install: Some(_), .. }) => self.on_range_answer(index, answer),
        }
    }

    /// Handles an answer for a running replica: the entry that it compares, or entries that it appends.
    fn on_catch_up_answer(&mut self, index: u32, answer: PullAnswer) {
        let PullAnswer::Batches { bytes, next: after, .. } = answer else {
            return self.transfer_failed(index, &unexpected_answer());
        };
        let slot = &mut self.slots[index as usize];
        let Some(Pull { goal: Goal::CatchUp(catch_up), failures, .. }) = slot.pull.as_deref_mut() else { return };
        let State::Running(replica) = &slot.state else { return };
        if catch_up.compare {
            if let Some(event) = catch_up.compare_entry(replica, bytes, after) {
                self.event(index, event);
            }
            return self.drive_transfer(index);
        }
        let Some(pulled) = catch_up.accept_range(bytes, after) else {
            return self.transfer_failed(index, &unexpected_answer());
        };
        *failures = 0;
        self.event(index, Event::Pulled(pulled));
    }

    /// Handles the first answer for a copy of a whole log: begins the copy with the source's checkpoint.
    fn on_checkpoint_answer(&mut self, index: u32, answer: PullAnswer) {
        let PullAnswer::Checkpoint { bytes, first_index, first_offset, local_start, aborts_forgotten_to } = answer
        else {
            return self.transfer_failed(index, &unexpected_answer());
        };
        let slot = &mut self.slots[index as usize];
        let Some(Pull { goal: Goal::Install(copy), step, asked, .. }) = slot.pull.as_deref_mut() else { return };
        copy.source = *asked;
        if let Some(at_least) = copy.at_least
            && checkpoint::Checkpoint::decode(&bytes).is_ok_and(|checkpoint| checkpoint.applied < at_least)
        {
            let message = format!(
                "the source's newest checkpoint is before entry {at_least}; another replica may have a newer one"
            );
            return self.transfer_failed(index, &Error::new(ErrorCode::NotLeader, message));
        }
        *step = Step::Job;
        let (disk, dir, log) = (Arc::clone(&self.disk), slot.spec.dir.clone(), slot.spec.log.clone());
        let identity = ReplicaIdentity {
            replica: slot.spec.replica,
            topic_partition: slot.spec.tp,
            feature_level: self.shared.feature_level.load(Ordering::Relaxed),
            control_format: slot.spec.control_format,
        };
        self.install_job(index, move || {
            if local_start.0 < first_offset {
                return match Install::begin_by_offset(&disk, &dir, identity, &bytes, local_start, log) {
                    Ok(install) => Installed::Begun(Box::new(install.with_sources_clean_to(aborts_forgotten_to)), None),
                    Err(error) => Installed::Broken(error),
                };
            }
            match Install::begin(&disk, &dir, identity, &bytes, first_index, first_offset, log) {
                Ok(install) => {
                    // If this fails, everything is copied from others.
                    let kept = KeptLog::find(&disk, &dir).unwrap_or_default();
                    Installed::Begun(Box::new(install), kept.map(Box::new))
                }
                Err(error) => Installed::Broken(error),
            }
        });
    }

    /// Handles a later answer for a copy of a whole log: appends the received batches in a background job.
    fn on_range_answer(&mut self, index: u32, answer: PullAnswer) {
        let (bytes, cleanness) = match answer {
            PullAnswer::Batches { bytes, .. } => (bytes, None),
            PullAnswer::Offsets { bytes, cleanness, .. } => (bytes, Some(cleanness)),
            PullAnswer::Checkpoint { .. } | PullAnswer::Fingerprints { .. } => {
                return self.transfer_failed(index, &unexpected_answer());
            }
        };
        let slot = &mut self.slots[index as usize];
        let Some(Pull { goal: Goal::Install(copy), step, .. }) = slot.pull.as_deref_mut() else { return };
        let Some(install) = copy.install.take() else { return };
        let flush = copy.flushes.add(bytes.len() as u64, self.now);
        *step = Step::Job;
        self.install_job(index, move || append_range(install, bytes, cleanness, flush));
    }

    /// Resumes a snapshot transfer that was waiting for a write to the hard-state file. That write lowers the index up
    /// to which the replica's log is recorded as flushed. `is_durable` is false if the write failed.
    pub(super) fn on_flushed_index_lowered(&mut self, index: u32, is_durable: bool) {
        let now = self.now;
        if let Some(pull) = self.slots[index as usize].pull.as_mut().filter(|pull| pull.step == Step::Mark) {
            pull.step = if is_durable { Step::Ask } else { Step::Until(now + FULL_PAUSE) };
            self.drive_transfer(index);
        }
    }

    fn install_job(&mut self, index: u32, job: impl FnOnce() -> Installed + Send + 'static) {
        let key = self.key(index);
        self.slots[index as usize].jobs += 1;
        let port = Arc::clone(&self.port);
        self.shared.workers.submit(
            JobKind::Work,
            Box::new(move || {
                let installed = job();
                drop(port.inbox.report(Message::Installed { slot: key, installed }));
            }),
        );
    }

    pub(super) fn on_installed(&mut self, key: SlotKey, installed: Installed) {
        let index = key.index;
        let slot = &mut self.slots[index as usize];
        assert_eq!(slot.life, key.life, "a slot is not reused while a job of its replica is in flight");
        slot.jobs -= 1;
        if slot.closing.is_some() || slot.pull.is_none() {
            slot.pull = None;
            return self.close_if_idle(index);
        }
        let Some(Pull {
            goal: Goal::Install(FullCopy { install, kept, missing, misses, .. }),
            step,
            installed_bytes,
            is_disk_full,
            failures,
            refused_since,
            ..
        }) = slot.pull.as_deref_mut()
        else {
            return;
        };
        *step = Step::Ask;
        *is_disk_full = false;
        match &installed {
            Installed::Goes(it, _) | Installed::Begun(it, _) => *installed_bytes = it.size_bytes(),
            Installed::Copied(copied) => *installed_bytes = copied.install.size_bytes(),
            Installed::Broken(_) | Installed::GivenUp | Installed::Done => {}
        }
        match installed {
            Installed::Goes(it, None) => {
                *install = Some(it);
                (*failures, *refused_since) = (0, None);
                self.drive_transfer(index);
            }
            Installed::Goes(it, Some(error)) => {
                *install = Some(it);
                *is_disk_full = error.is_disk_full();
                self.install_failed(index, &error);
            }
            Installed::Begun(it, found) => {
                *install = Some(it);
                (*kept, *missing, *misses) = (found, None, 0);
                (*failures, *refused_since) = (0, None);
                self.drive_transfer(index);
            }
            Installed::Copied(copied) => {
                let Copied { install: it, kept: left, bytes, missing: until, refused } = *copied;
                *install = Some(it);
                (*kept, *missing) = (left, until);
                *misses = if bytes > 0 { 0 } else { *misses + 1 };
                match refused {
                    Some(error) => {
                        *is_disk_full = true;
                        self.install_failed(index, &error);
                    }
                    None => self.drive_transfer(index),
                }
            }
            Installed::Broken(error) => self.install_failed(index, &error),
            Installed::GivenUp => {
                tracing::warn!(
                    tp = %slot.spec.tp,
                    "no other replica sends the missing entries: the replica continues with its old log, as its vote \
                     may be needed"
                );
                self.open_transferred(index);
            }
            Installed::Done => {
                let (tp, replaced) = (slot.spec.tp, slot.replaces.take());
                if let Some(replaced) = replaced {
                    // The files of the replaced replica are gone, and its id is never reused.
                    self.hard_states_of(tp).forget(replaced);
                }
                let slot = &mut self.slots[index as usize];
                // Without an answer, all of the copy may be from before a power failure, which the opening checks.
                slot.is_copied = slot.pull.as_deref().is_some_and(|pull| pull.is_answered);
                tracing::info!(tp = %slot.spec.tp, "snapshot transfer finished: opening the replica");
                self.open_transferred(index);
            }
        }
    }

    /// Opens the log in the replica's directory after a snapshot transfer has ended.
    fn open_transferred(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        slot.pull = None;
        if let State::Pulling { machine } = std::mem::replace(&mut slot.state, State::Opening) {
            self.open_slot(index, machine);
        }
    }

    fn install_failed(&mut self, index: u32, error: &StorageError) {
        let slot = &mut self.slots[index as usize];
        let tp = slot.spec.tp;
        let Some(pull) = &mut slot.pull else { return };
        if pull.is_disk_full {
            tracing::warn!(%tp, %error, "disk full: the copy of a replica waits for disk space");
            pull.step = Step::Until(self.now + FULL_PAUSE);
            return self.show(index);
        }
        // The next opening finds the copy and resumes it if possible.
        if !matches!(&pull.goal, Goal::Install(FullCopy { install: Some(_), .. })) {
            tracing::warn!(%tp, %error, "copying a replica failed; trying again");
            slot.pull = None;
            if let State::Pulling { machine } = std::mem::replace(&mut slot.state, State::Ending) {
                self.set_failed(index, machine, error.to_string());
            }
            return;
        }
        self.transfer_failed(index, &Error::new(ErrorCode::CorruptBatch, error.to_string()));
    }

    /// Handles a failed request of a snapshot transfer, where the source replica lacks the data or is unreachable. The
    /// transfer backs off, then tries the next replica.
    fn transfer_failed(&mut self, index: u32, error: &Error) {
        let slot = &mut self.slots[index as usize];
        let tp = slot.spec.tp;
        let Some(pull) = &mut slot.pull else { return };
        pull.failures += 1;
        pull.turn += 1;
        tracing::debug!(%tp, %error, failures = pull.failures, "cannot fetch a range from another replica");
        let pause = delay_after(pull.failures, PAUSE_MIN..=PAUSE_MAX);
        pull.step = Step::Until(self.now + pause);
        let is_trimmed = error.code == ErrorCode::OffsetOutOfRange;
        let is_refused = is_trimmed || error.code == ErrorCode::NotLeader;
        let is_in_vain = is_refused
            && self.now.saturating_duration_since(*pull.refused_since.get_or_insert(self.now)) >= REFUSED_MAX;
        pull.trimmed = if is_trimmed { pull.trimmed + 1 } else { 0 };
        let is_final = is_trimmed && (pull.asks_leader || pull.trimmed >= pull.sources);
        match &mut pull.goal {
            // The leader does not have the entry or does not know it to be committed, so this log's uncommitted entries
            // are not worth keeping.
            Goal::CatchUp(CatchUp { compare: compare @ true, .. })
                if is_final || (pull.asks_leader && error.code == ErrorCode::NotLeader) =>
            {
                *compare = false;
                pull.turn -= 1;
                pull.step = Step::Ask;
                self.drive_transfer(index);
            }
            // Data that one source has deleted may still exist on the others.
            Goal::CatchUp(CatchUp { compare: false, .. }) if is_final => self.reinstall(index),
            Goal::CatchUp(_) => {}
            Goal::Install(FullCopy { install, at_least: Some(_), .. }) if is_in_vain && slot.jobs == 0 => {
                let install = install.take();
                pull.step = Step::Job;
                let (disk, dir) = (Arc::clone(&self.disk), slot.spec.dir.clone());
                self.install_job(index, move || {
                    drop(install);
                    Install::abandon(&disk, &dir).map_or_else(Installed::Broken, |()| Installed::GivenUp)
                });
            }
            // If one replica has deleted the data, the others may still have it. But if the checkpoint came from the
            // same replica, that checkpoint is outdated.
            Goal::Install(FullCopy { source, .. })
                if !is_trimmed
                    // After every replica was asked once, the transfer begins again anyway: the replica that sent the
                    // checkpoint may be gone.
                    || ((pull.failures as usize) < pull.sources && (source.is_none() || *source != pull.asked)) => {}
            // Begins again with the newest checkpoint of this replica, which has all the data that belongs to it. This
            // would repeat forever with a replica that has not compacted the range and can no longer read it.
            Goal::Install(FullCopy { install, flushes, source, .. }) => {
                *install = None;
                *flushes = CopyFlushes::default();
                *source = None;
                pull.turn -= 1;
            }
        }
    }

    /// Stops a lagging replica and replaces its log with a full snapshot, because the other replicas have deleted the
    /// next entries that it needs. No data is lost: the entries that the replica acknowledged are committed, so the
    /// snapshot covers them.
    fn reinstall(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        tracing::warn!(
            tp = %slot.spec.tp,
            "the entries that a replica needs were deleted everywhere: copying the whole log"
        );
        slot.hint = slot.shown.leader_broker;
        self.unquiesce(index);
        let slot = &mut self.slots[index as usize];
        let at_least = match slot.pull.as_deref() {
            Some(Pull { goal: Goal::CatchUp(CatchUp { offered, .. }), .. }) => Some(offered.index),
            _ => None,
        };
        slot.repair = None;
        let State::Running(mut replica) = std::mem::replace(&mut slot.state, State::Ending) else { return };
        let error = super::gone().with_partition(slot.spec.tp.partition);
        let mut fx = replica.close(&error);
        self.answers.append(&mut fx.answers);
        let late = std::mem::take(&mut slot.events);
        self.answers.extend(late.into_iter().filter_map(|event| event.refused(error.clone())));
        slot.state = State::Pulling { machine: replica.into_machine() };
        slot.pull = Some(Box::new(Pull::new(Goal::install(None, None, at_least))));
        self.wakes[index as usize] = super::peers::NEVER;
        self.track_transfer(index);
        self.show(index);
        self.drive_transfer(index);
    }
}
