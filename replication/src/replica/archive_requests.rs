//! Answers the archive's requests on a leader: its state, changes of the catalog, and cuts for backups.

use flowstone_protocol::{ControlType, Error, ErrorCode, Offset, RaftIndex};
use flowstone_storage::CatalogChange;

use super::Replica;
use super::state::Linearizable;
use crate::archive::{ArchiveRequest, ArchiveState, ArchiveStatus, Cut};
use crate::effects::{Answer, Effects};
use crate::state_machine::Machine;

impl<M: Machine> Replica<M> {
    pub(super) fn archive_request(&mut self, request: ArchiveRequest, fx: &mut Effects<M>) {
        if let Some(error) = self.refusal_of(&request) {
            return fx.answers.push(Answer::Archive(request.refused(error)));
        }
        match request {
            ArchiveRequest::State(reply) => fx.answers.push(Answer::Archive(reply.with(self.archive_state()))),
            ArchiveRequest::Settled(_, reply) => fx.answers.push(Answer::Archive(reply.with(Ok(self.settled())))),
            ArchiveRequest::Change(_, change, reply) => match self.accept_catalog_change(&change) {
                Ok(index) => self.archive_waits.change = Some((index, reply)),
                Err(error) => fx.answers.push(Answer::Archive(reply.with(Err(error)))),
            },
            ArchiveRequest::Cut(reply) => {
                self.archive_waits.cuts.push((self.raft.committed(), reply));
                // Not left to the end of the step: a later change in this step may depend on records above the cut.
                self.answer_cuts(fx);
            }
            ArchiveRequest::Confirm(_, reply) => {
                if self.applied > self.flushed_index() {
                    self.flushes.request();
                }
                self.archive_waits.flushes.push((self.applied, reply));
            }
        }
    }

    fn refusal_of(&self, request: &ArchiveRequest) -> Option<Error> {
        if let Some(error) = self.unavailable() {
            return Some(error);
        }
        if let Some(term) = request.term().filter(|&term| term != self.raft.term()) {
            let message = format!("the partition had an election after term {term}; begin again in the current term");
            return Some(Error::new(ErrorCode::NotLeader, message).with_partition(self.config.tp.partition));
        }
        if matches!(request, ArchiveRequest::Change(..) | ArchiveRequest::Cut(_))
            && let Some(start) = self.unshared_log_start()
        {
            let message = format!(
                "the leader's log begins at offset {start}, but other replicas may have earlier records, if \
                 segments were removed by hand; replace this replica, or give those records up with `flowstone topic \
                 trim TOPIC {} {start}`",
                self.config.tp.partition
            );
            return Some(Error::new(ErrorCode::CorruptLog, message).with_partition(self.config.tp.partition));
        }
        let is_busy = match request {
            ArchiveRequest::Change(..) => self.archive_waits.change.is_some(),
            ArchiveRequest::Cut(_) | ArchiveRequest::Confirm(..) => self.archive_waits.is_full(),
            ArchiveRequest::State(_) | ArchiveRequest::Settled(..) => false,
        };
        is_busy.then(|| self.overloaded("earlier requests of the archive are waiting for this partition"))
    }

    /// Returns the start of an archived log if no entry is known to have set it. A log that is opened without its first
    /// segments has such a start. It must neither change the catalog nor give a cut:
    ///
    /// 1. Its first object lacks the other replicas' log start, so only this replica adds it.
    /// 2. The others build a catalog of their own, and offload their segments.
    /// 3. This replica's cut does not name their objects, so a sweep deletes them.
    pub(super) fn unshared_log_start(&self) -> Option<Offset> {
        let log = self.log();
        let is_archived = log.config().archive.is_some() || log.catalog().is_needed();
        let is_above = self.machine.logged_start().is_some_and(|logged| log.log_start() > logged);
        (is_archived && is_above).then(|| log.log_start())
    }

    /// Queues a change of the catalog as a Raft proposal, and returns its index.
    pub(super) fn accept_catalog_change(&mut self, change: &CatalogChange) -> Result<RaftIndex, Error> {
        self.accept_control(ControlType::Archived, change.encode())
    }

    /// Continues the requests whose entries have been applied or flushed.
    pub(super) fn settle_archive_waits(&mut self, fx: &mut Effects<M>) {
        self.answer_cuts(fx);
        if self.archive_waits.flushes.is_empty() {
            return;
        }
        let flushed = self.flushed_index();
        let done: Vec<_> = self.archive_waits.flushes.extract_if(.., |(index, _)| *index <= flushed).collect();
        for (_, reply) in done {
            self.linearize(Linearizable::Read { reply }, fx);
        }
    }

    fn answer_cuts(&mut self, fx: &mut Effects<M>) {
        if self.archive_waits.cuts.is_empty() || self.archive_waits.change.is_some() {
            return;
        }
        let applied = self.applied;
        let due: Vec<_> = self.archive_waits.cuts.extract_if(.., |(index, _)| *index <= applied).collect();
        for (_, reply) in due {
            fx.answers.push(Answer::Archive(reply.with(self.cut())));
        }
    }

    fn cut(&mut self) -> Result<Cut, Error> {
        let state = self.archive_state()?;
        let (membership, machine) = (self.members.applied().encode(), self.machine.checkpoint());
        let log = self.raft.log_mut();
        // The log's commit index lags if it could not look up the entry.
        if log.committed_index() != self.applied {
            return Err(self.storage_failed(format!("cannot read entry {}", self.applied)));
        }
        Ok(Cut { state, checkpoint: log.new_checkpoint(self.applied, membership, machine) })
    }

    fn archive_state(&mut self) -> Result<ArchiveState, Error> {
        let held_from = self.held_from_compaction();
        let log = self.raft.log_mut();
        let log_start = log.log_start();
        let (first_batch, _) = log.batch_at(log_start).map_err(|error| self.storage_failed(error.to_string()))?;
        let log = self.log();
        Ok(ArchiveState {
            term: self.raft.term(),
            catalog: log.catalog().clone(),
            erasures: log.erasures().clone(),
            log_start,
            local_start: log.local_start().0,
            first_batch,
            upload_from: log.catalog().end().unwrap_or(first_batch),
            high_watermark: log.high_watermark(),
            last_stable_offset: self.last_stable_offset(),
            pending_bytes: self.backlog.bytes(),
            pending_since: self.backlog.since(),
            cleanness: log.cleanness(),
            wants_clean_to: self.machine.wants_clean_to(),
            held_from,
            config: log.config().clone(),
            control_format: log.control_format(),
        })
    }

    /// Returns the figures of the archive for the replica's status; `None` if the topic is not archived. Takes constant
    /// time, because the status is published after every step.
    pub(super) fn archive_status(&self) -> Option<ArchiveStatus> {
        let log = self.log();
        let catalog = log.catalog();
        (log.config().archive.is_some() || !catalog.is_empty()).then(|| ArchiveStatus {
            local_start: log.first_local_offset(),
            catalog_end: catalog.end(),
            objects: u32::try_from(catalog.objects().len()).unwrap_or(u32::MAX),
            stored_bytes: catalog.bytes(),
            pending_bytes: self.backlog.bytes(),
            pending_since: self.backlog.since(),
            has_many_aborts: self.machine.wants_clean_to().is_some(),
        })
    }

    fn storage_failed(&self, message: String) -> Error {
        Error::new(ErrorCode::StorageFailed, message).with_partition(self.config.tp.partition)
    }
}
