//! Opens, reopens and closes replicas.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use flowstone_basics::backoff::delay_after;
use flowstone_protocol::{Error, ErrorCode, Offset, Term, TopicPartition};
use flowstone_storage::{HardState, ReplicaIdentity, StorageError};

use super::peers::NEVER;
use super::state::places::Places;
use super::state::slot::{ReplicaSlot, State, is_in_doubt};
use super::{Shard, gone};
use crate::doubt::FoundLoss;
use crate::effects::{Ended, Event};
use crate::new_replicas::Opening;
use crate::opening::{Lost, OpenJob, Opened, SurveyJob, close_log};
use crate::port::{Message, OpenedSlot, RelaxedNote, SlotKey};
use crate::replica::ReplicaConfig;
use crate::reply::Reply;
use crate::request::{Health, ReplicaSpec, ReplicaStatus, Role, Start};
use crate::state_machine::Machine;
use crate::status_cell::{Compared, StatusCell};
use crate::workers::JobKind;

/// Time until a replica is reopened after its first failure. The time doubles with each further failure.
const REOPEN_AFTER_MIN: Duration = Duration::from_millis(100);
/// Maximum time until a failed replica is reopened.
const REOPEN_AFTER_MAX: Duration = Duration::from_secs(10);
/// How long a reopened replica must run without failing before its reopen backoff is reset.
const RECOVERED_AFTER: Duration = Duration::from_secs(60);

impl<M: Machine> Shard<M> {
    pub(super) fn on_open(&mut self, spec: ReplicaSpec, machine: M, opened: Reply<Result<OpenedSlot, Error>>) {
        if self.stopping.is_some() {
            opened.send(Err(Error::shutting_down()));
            return;
        }
        if self.by_partition.contains_key(&spec.tp) {
            opened.send(Err(Error::new(ErrorCode::InvalidRequest, format!("partition {} is already open", spec.tp))
                .with_partition(spec.tp.partition)));
            return;
        }
        let tp = spec.tp;
        // A lost replica that is opened again may run, if its files are back.
        if self.lost_logs.get(&tp).is_some_and(|lost| lost.replica == spec.replica) {
            self.lost_logs.remove(&tp);
        }
        let places = Places::new(Arc::clone(&spec.peers));
        let slot = ReplicaSlot {
            life: 0,
            began_alone: !spec.has_peers(),
            spec,
            status: Arc::new(StatusCell::new(Arc::clone(&self.shared.changes))),
            state: State::Free,
            events: Vec::new(),
            touched: false,
            awaits_flush: false,
            awaits_disk_space: false,
            jobs: 0,
            shown: ReplicaStatus {
                role: Role::Opening,
                term: Term::new(0),
                log_start: Offset::ZERO,
                high_watermark: Offset::ZERO,
                last_stable_offset: Offset::ZERO,
                end_offset: Offset::ZERO,
                size_bytes: 0,
                records: 0,
                health: Health::Ok,
                leader: None,
                leader_broker: None,
                is_voter: false,
                archive: None,
            },
            ends: 0,
            running_since: self.now,
            opened: Some(Box::new(opened)),
            closing: None,
            places,
            pull: None,
            hint: None,
            repair: None,
            is_copied: false,
            replaces: None,
            relaxed: RelaxedNote::Not,
            diverged: None,
            is_outvoted: false,
            sweep: Default::default(),
        };
        let index = match self.free.pop() {
            Some(index) => {
                let place = &mut self.slots[index as usize];
                *place = ReplicaSlot { life: place.life.wrapping_add(1), ..slot };
                index
            }
            None => {
                self.slots.push(slot);
                self.wakes.push(NEVER);
                self.quiet.push(None);
                u32::try_from(self.slots.len() - 1).expect("fewer replicas than 2^32")
            }
        };
        self.by_partition.insert(tp, index);
        self.open_slot(index, machine);
    }

    /// Opens a replica and recovers its log, on a thread pool. `index` is the replica's position in the shard's replica
    /// table.
    pub(super) fn open_slot(&mut self, index: u32, machine: M) {
        // An opening would take the replica for lost.
        if let Some(message) = self.file_watch.away.clone() {
            return self.on_opened_outcome(self.key(index), Opened::Failed { machine, message });
        }
        if let Some(why) = self.slots[index as usize].diverged.as_deref().map(str::to_owned) {
            return self.set_aside(index, machine, why);
        }
        let key = self.key(index);
        // The hard-state file may have failed because of another replica. States written to it now would not become
        // durable.
        if let Err(message) =
            self.reopen_hard_states(self.shared.data_dir.hard_state_file_of(self.slots[index as usize].spec.tp))
        {
            self.on_opened_outcome(key, Opened::Failed { machine, message });
            return;
        }
        if let Some(message) = self.quarantine_if_gone_back(index) {
            return self.on_opened_outcome(key, Opened::Quarantined { message });
        }
        let slot = &mut self.slots[index as usize];
        let writer = &self.hard_states[&self.shared.data_dir.hard_state_file_of(slot.spec.tp)];
        let before = slot.spec.start.survivor().and_then(|from| writer.state(from));
        slot.state = State::Opening;
        slot.status.forget_damage();
        slot.jobs += 1;
        let job = OpenJob {
            disk: Arc::clone(&self.disk),
            data_dir: Arc::clone(&self.shared.data_dir),
            spec: slot.spec.clone(),
            hard_state: writer.state(slot.spec.replica),
            hard_state_before: before,
            boot_id: self.shared.config.boot_id.clone(),
            is_new: std::mem::take(&mut slot.is_copied),
            is_created: false,
            config: ReplicaConfig {
                tp: slot.spec.tp,
                replica: slot.spec.replica,
                flush: slot.spec.flush,
                retention: slot.spec.retention,
                internal: slot.spec.internal,
                max_message_bytes: slot.spec.max_message_bytes,
                checkpoint_bytes: self.shared.config.checkpoint_bytes,
                checkpoint_entries: self.shared.config.checkpoint_entries,
                parked_reads_max: self.shared.config.parked_reads_max,
                seed: self.shared.config.seed,
                snapshot_after_bytes: self.shared.config.snapshot_after_bytes,
                campaigns_first: matches!(
                    &slot.spec.start,
                    Start::FirstVoter { voters } | Start::Restored { voters, .. } if voters.first() == Some(&slot.spec.replica)
                ),
            },
            feature_level: self.shared.feature_level.load(Ordering::Relaxed),
            lost_memory: self.shared.lost_memory,
            now: (self.shared.clock)(),
        };
        let port = Arc::clone(&self.port);
        if let Some(rescue) = self.file_watch.rescues.get(&index).cloned() {
            let now = self.now;
            let reopen = move || {
                let outcome = rescue.reopen(job, machine, now);
                drop(port.inbox.report(Message::Opened { slot: key, outcome }));
            };
            return self.shared.workers.submit(JobKind::Work, Box::new(reopen));
        }
        let opening = Opening { port, slot: key, job, machine };
        self.new_replicas.submit(opening, &*self.shared.workers);
    }

    /// Returns the job that surveys the files of a replica. Fails if the replica may be changing its log, unless
    /// that log is known to be damaged. The survey then lacks the entries that are appended meanwhile.
    pub(super) fn survey_job(&self, key: SlotKey) -> Result<SurveyJob, Error> {
        let slot = self.slots.get(key.index as usize).filter(|slot| slot.life == key.life).ok_or_else(gone)?;
        let works = matches!(slot.state, State::Running(_)) && slot.status.unreadable().is_none();
        if works || matches!(slot.state, State::Free | State::Opening | State::Ending) {
            return Err(Error::new(ErrorCode::LeaderNotReady, "the replica is being opened; try again in a moment"));
        }
        // A recovery would keep only what the folder has, and close the files that have the rest.
        if let State::Failed { message, .. } = &slot.state
            && (self.file_watch.away.is_some()
                || self.file_watch.rescues.get(&key.index).is_some_and(|rescue| rescue.is_pending()))
        {
            return Err(Error::new(ErrorCode::LeaderNotReady, message.clone()));
        }
        let (spec, data_dir) = (&slot.spec, &self.shared.data_dir);
        let hard_state = self.hard_states[&data_dir.hard_state_file_of(spec.tp)].state(spec.replica);
        Ok(SurveyJob {
            data_dir: Arc::clone(data_dir),
            dir: Arc::clone(&spec.dir),
            identity: ReplicaIdentity {
                replica: spec.replica,
                topic_partition: spec.tp,
                feature_level: self.shared.feature_level.load(Ordering::Relaxed),
                control_format: spec.control_format,
            },
            flushed: hard_state.filter(|state| !state.is_lost()).map(|state| state.flushed),
            now: (self.shared.clock)(),
        })
    }

    pub(super) fn on_opened(&mut self, key: SlotKey, outcome: Opened<M>) {
        self.slots[key.index as usize].jobs -= 1;
        self.on_opened_outcome(key, outcome);
    }

    pub(super) fn on_opened_outcome(&mut self, key: SlotKey, outcome: Opened<M>) {
        let slot = &mut self.slots[key.index as usize];
        match outcome {
            // If the hard-state file failed meanwhile, this replica would never learn that its states are durable.
            Opened::Replica(replica)
                if self.hard_states[&self.shared.data_dir.hard_state_file_of(slot.spec.tp)].failed().is_some() =>
            {
                let message = "the hard-state file failed while the replica was being opened".to_owned();
                self.set_failed(key.index, replica.into_machine(), message);
            }
            // The replica would elect itself, and acknowledge records on a log that the other replicas have left behind.
            Opened::Replica(replica)
                if replica.is_only_voter()
                    && slot.spec.has_peers()
                    && self.shared.config.doubt.has_gone_back(slot.spec.replica) =>
            {
                let message = "the replica's files are a copy from before the partition had other replicas".to_owned();
                self.on_outdated(key.index, &replica, message);
            }
            Opened::Replica(mut replica) => {
                let alone = replica.is_only_voter();
                replica.begin_at(self.ticks);
                if let Some(&state) = self.shared.config.soft_states.get(&slot.spec.replica) {
                    replica.recall(state);
                }
                let (tp, id, says) = (slot.spec.tp, slot.spec.replica, replica.hard_state());
                slot.relaxed = if replica.is_relaxed() { RelaxedNote::There } else { RelaxedNote::Not };
                // The paths are equal. Sharing one saves memory.
                slot.spec.dir = Arc::clone(replica.log().dir());
                if matches!(slot.spec.start, Start::Restored { .. }) {
                    // Frees the cut. The files exist, so no later opening needs it.
                    slot.spec.start = Start::Learner;
                }
                slot.state = State::Running(replica);
                slot.running_since = self.now;
                slot.events.clear();
                // The replica may have producers that expire, so retention must run.
                self.timers.retention_at.get_or_insert(self.now + self.timers.retention_step);
                // Recovery has flushed entries above the noted index. Their index is noted now, so that later damage in
                // them is not taken for an incomplete write.
                let (now, writer) = (self.now, self.hard_states_of(tp));
                if writer.state(id).is_some_and(|noted| noted.flushed < says.flushed) {
                    writer.mark(id, says, now);
                }
                // The settings may have changed during the opening.
                self.reconfigure(key.index);
                if alone {
                    self.slots[key.index as usize].events.push(Event::Campaign);
                }
                self.touch(key.index);
                self.forget_comparisons(key.index);
                self.recall_damage(key.index);
            }
            Opened::Failed { machine, message } => {
                tracing::error!(tp = %slot.spec.tp, reason = %message, "cannot open a replica; trying again");
                self.set_failed(key.index, machine, message);
            }
            Opened::NeedsSnapshot { machine, install, kept, replaces } => {
                slot.state = State::Pulling { machine };
                slot.replaces = replaces;
                self.show(key.index);
                self.begin_install(key.index, install, kept);
            }
            Opened::Lost(lost) => self.set_lost(key.index, lost),
            Opened::Quarantined { message } => {
                tracing::error!(tp = %slot.spec.tp, reason = %message, "a replica is quarantined");
                slot.state = State::Quarantined { message };
                self.keep_lost_log(key.index, Default::default());
                self.show(key.index);
            }
        }
        let slot = &mut self.slots[key.index as usize];
        if !matches!(slot.state, State::Failed { .. }) {
            self.file_watch.rescues.remove(&key.index);
        }
        if let Some(opened) = slot.opened.take() {
            opened.send(Ok(OpenedSlot { slot: key, status: Arc::clone(&slot.status) }));
        }
        if slot.closing.is_some() {
            self.close_if_idle(key.index);
        }
    }

    pub(super) fn set_failed(&mut self, index: u32, machine: M, message: String) {
        let slot = &mut self.slots[index as usize];
        if self.now.saturating_duration_since(slot.running_since) > RECOVERED_AFTER {
            slot.ends = 0;
        }
        slot.ends += 1;
        let wait = delay_after(slot.ends, REOPEN_AFTER_MIN..=REOPEN_AFTER_MAX);
        slot.state = State::Failed { machine, message, reopen_at: self.now + wait };
        self.timers.reopen.push(index);
        self.show(index);
    }

    /// Reopens the failed replicas whose backoff has expired and whose background jobs have finished.
    pub(super) fn reopen_due(&mut self, now: Instant) {
        for index in std::mem::take(&mut self.timers.reopen) {
            let slot = &mut self.slots[index as usize];
            let State::Failed { reopen_at, .. } = &slot.state else { continue };
            if slot.closing.is_some() {
                self.close_if_idle(index);
                continue;
            }
            if self.stopping.is_some() {
                continue;
            }
            if *reopen_at > now || slot.jobs > 0 {
                self.timers.reopen.push(index);
                continue;
            }
            let slot = &mut self.slots[index as usize];
            if let State::Failed { machine, .. } = std::mem::replace(&mut slot.state, State::Opening) {
                self.show(index);
                self.open_slot(index, machine);
            }
        }
    }

    pub(super) fn on_ended(&mut self, index: u32, ended: &Ended) {
        self.unquiesce(index);
        let slot = &mut self.slots[index as usize];
        let message = ended.to_string();
        let State::Running(mut replica) = std::mem::replace(&mut slot.state, State::Ending) else {
            unreachable!("only a running replica is stepped");
        };
        slot.events.clear();
        slot.pull = None;
        slot.repair = None;
        let tp = slot.spec.tp;
        for message in replica.closing_messages() {
            self.send(index, tp, message);
        }
        match ended {
            Ended::InDoubt => {
                self.hold_files(index, &replica.log());
                return self.set_failed(index, replica.into_machine(), message);
            }
            Ended::Outdated { .. } => return self.on_outdated(index, &replica, message),
            Ended::Diverged { from, end } => {
                tracing::error!(
                    %tp, %from, %end, reason = message,
                    "acknowledged records are lost: the replica's files are set aside, and it is copied from the \
                     others; see `flowstone cluster health`"
                );
                self.shared.config.doubt.note_loss(FoundLoss { tp, first: *from, end: None });
                self.slots[index as usize].diverged = Some(message.as_str().into());
                return self.set_failed(index, replica.into_machine(), message);
            }
            Ended::Outvoted { offset } => {
                tracing::error!(
                    %tp, %offset,
                    "a majority of the replicas has other records: this replica's files are set aside, and it is \
                     copied from the others"
                );
                let slot = &mut self.slots[index as usize];
                (slot.diverged, slot.is_outvoted) = (Some(message.as_str().into()), true);
                slot.status.set_compared(Compared::default());
                return self.set_failed(index, replica.into_machine(), message);
            }
            _ => {}
        }
        self.port.counters.replicas_ended.fetch_add(1, Ordering::Relaxed);
        let slot = &mut self.slots[index as usize];
        if let Ended::Storage(StorageError::Corrupt { offset, segment, position, .. }) = ended
            && !replica.log().is_only_in_journal(segment, *position)
        {
            // Reopening the replica would only find the same damage.
            if slot.spec.has_peers() {
                let sealed = if slot.closing.is_none() { replica.seal_at(*offset) } else { Ok(()) };
                let job = sealed.ok().and_then(|()| replica.log().scrub_job_at(*offset));
                slot.state = State::Mending { replica, message };
                match job {
                    Some(job) => {
                        self.show(index);
                        self.locate_damage(index, job);
                    }
                    None => self.lose(index),
                }
                return;
            }
            let message =
                format!("{message}; `flowstone partition recover --all --dry-run` shows what can be brought back");
            tracing::error!(tp = %slot.spec.tp, reason = %message, "a replica is quarantined");
            slot.state = State::Quarantined { message };
            self.show(index);
            return;
        }
        tracing::error!(tp = %slot.spec.tp, reason = %message, "a replica failed; reopening it");
        self.hold_files(index, &replica.log());
        let machine = replica.into_machine();
        self.set_failed(index, machine, message);
    }

    /// Marks a replica as lost, and keeps the end of its log for suspect replicas.
    fn set_lost(&mut self, index: u32, lost: Lost) {
        let tp = self.slots[index as usize].spec.tp;
        tracing::error!(%tp, reason = lost.message, "a replica is lost and must be replaced");
        self.keep_lost_log(index, (lost.last_term, lost.last_index));
        self.slots[index as usize].state = State::Lost(lost);
        self.show(index);
    }

    /// Gives up repairing a replica's damaged log and marks the replica as lost. A lost replica takes no further part
    /// in its Raft group, and must be replaced by a new one.
    pub(super) fn lose(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        slot.repair = None;
        match std::mem::replace(&mut slot.state, State::Ending) {
            State::Mending { replica, message } => {
                let (last_term, last_index) = (replica.log().last_term(), replica.log().last_index());
                self.set_lost(index, Lost { message, lost_memory: false, last_term, last_index });
            }
            state => slot.state = state,
        }
    }

    /// Schedules the reopening of a replica that stopped because it read damaged log data. Called after the log was
    /// repaired, or after a check found no damage.
    pub(super) fn mended(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        match std::mem::replace(&mut slot.state, State::Ending) {
            State::Mending { replica, message } => {
                self.hold_files(index, &replica.log());
                let machine = replica.into_machine();
                self.set_failed(index, machine, message);
            }
            state => slot.state = state,
        }
    }

    pub(super) fn on_close(&mut self, tp: TopicPartition, delete_files: bool, closed: Reply<()>) {
        let Some(&index) = self.by_partition.get(&tp) else {
            closed.send(());
            return;
        };
        self.apply_skipped_heartbeats(index);
        let slot = &mut self.slots[index as usize];
        let closing = slot.closing.get_or_insert_default();
        closing.delete_files |= delete_files;
        closing.closed.push(closed);
        // Accepted requests are completed first, unless the replica's files are deleted anyway.
        if delete_files && let State::Running(replica) = &mut slot.state {
            let error = gone().with_partition(tp.partition);
            let mut fx = replica.close(&error);
            self.answers.append(&mut fx.answers);
            let late = std::mem::take(&mut slot.events);
            self.answers.extend(late.into_iter().filter_map(|event| event.refused(error.clone())));
        }
        self.close_if_idle(index);
    }

    /// Carries out a pending request to close the replica, unless the replica still has events or background jobs.
    pub(super) fn close_if_idle(&mut self, index: u32) {
        let key = self.key(index);
        let slot = &mut self.slots[index as usize];
        let Some(closing) = &slot.closing else { return };
        if slot.jobs > 0 || slot.touched || matches!(slot.state, State::Ending | State::Free) {
            return;
        }
        let state = std::mem::replace(&mut slot.state, State::Ending);
        let delete_files = closing.delete_files;
        // Dropped now, because this removes the repair's files. Later the directory may belong to another replica.
        slot.repair = None;
        slot.jobs += 1;
        self.unquiesce(index);
        self.show(index);
        if !delete_files && let State::Running(replica) = &state {
            self.hold_files(index, &replica.log());
        }
        let rescue = self.file_watch.rescues.remove(&index);
        let now = self.now;
        let slot = &self.slots[index as usize];
        let port = Arc::clone(&self.port);
        if delete_files {
            drop(state);
            let (data_dir, tp) = (Arc::clone(&self.shared.data_dir), slot.spec.tp);
            self.shared.workers.submit(
                JobKind::Work,
                Box::new(move || {
                    if let Err(error) = data_dir.remove_replica(tp) {
                        tracing::error!(%tp, %error, "cannot remove the files of a replica");
                    }
                    drop(port.inbox.report(Message::Removed { slot: key }));
                }),
            );
        } else if let State::Running(mut replica) = state {
            // No job is in progress, so callers that still wait would never get an answer.
            let error = if self.stopping.is_some() { Error::shutting_down() } else { gone() };
            let tp = slot.spec.tp;
            let mut fx = replica.close(&error.with_partition(tp.partition));
            self.answers.append(&mut fx.answers);
            for message in replica.closing_messages() {
                self.send(index, tp, message);
            }
            self.shared.workers.submit(
                JobKind::Work,
                Box::new(move || {
                    let says = replica.hard_state();
                    let says = close_log(replica.into_log()).map(|flushed| HardState { flushed, ..says });
                    // The log is closed first, so that each saved segment frees the space of its deleted file.
                    if let Some(rescue) = rescue {
                        rescue.save_before_closing(now);
                    }
                    let is_clean = says.is_some();
                    drop(port.inbox.report(Message::LogClosed { slot: key, says, is_clean }));
                }),
            );
        } else if let Some(rescue) = rescue {
            let close = move || {
                rescue.save_before_closing(now);
                drop(port.inbox.report(Message::LogClosed { slot: key, says: None, is_clean: false }));
            };
            self.shared.workers.submit(JobKind::Work, Box::new(close));
        } else {
            // If a replica has failed or may have lost data, the broker must not write that it stopped cleanly.
            let is_clean = !is_in_doubt(&state);
            drop(state);
            drop(port.inbox.report(Message::LogClosed { slot: key, says: None, is_clean }));
        }
    }

    pub(super) fn on_removed(&mut self, key: SlotKey) {
        let slot = &mut self.slots[key.index as usize];
        slot.jobs -= 1;
        let (tp, replica) = (slot.spec.tp, slot.spec.replica);
        self.hard_states_of(tp).forget(replica);
        self.lost_logs.remove(&tp);
        self.free_slot(key.index);
    }

    pub(super) fn on_log_closed(&mut self, key: SlotKey, says: Option<HardState>, is_clean: bool) {
        let slot = &mut self.slots[key.index as usize];
        slot.jobs -= 1;
        self.unclean |= !is_clean;
        if let Some(says) = says {
            let (tp, replica) = (slot.spec.tp, slot.spec.replica);
            let now = self.now;
            self.hard_states_of(tp).mark(replica, says, now);
        }
        self.free_slot(key.index);
    }

    fn free_slot(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        slot.state = State::Free;
        // Late answers of other brokers must not start a job for the next user of this entry.
        (slot.pull, slot.repair) = (None, None);
        self.by_partition.remove(&slot.spec.tp);
        if let Some(closing) = slot.closing.take() {
            for closed in closing.closed {
                closed.send(());
            }
        }
        self.free.push(index);
    }
}
