//! Passes committed entries to the state machine, and applies control batches that concern the replica itself.

use bytes::Bytes;
use flowstone_protocol::{BatchHeader, ControlType, RaftIndex};
use flowstone_storage::injected_bugs::{Bug, is_injected};
use flowstone_storage::{CatalogChange, EntryBody, ErasureChange, Log, LogStart};

use super::Replica;
use super::state::Leadership;
use crate::effects::{Answer, Effects, Ended};
use crate::membership::MembershipChange;
use crate::state_machine::{Machine, MachineBody, MachineEntry};

impl<M: Machine> Replica<M> {
    /// Applies the committed log entry at `index` to the state machine. Returns the header of the entry's batch and,
    /// for a control batch, the control type and payload.
    fn give(&mut self, index: RaftIndex) -> Result<(BatchHeader, Option<(ControlType, Bytes)>), Ended> {
        let log = self.raft.log_mut();
        let header = log.header(index).map_err(Ended::Storage)?;
        let term = header.leader_epoch.term().unwrap_or_default();
        let is_control = header.attributes.is_control();
        let body = if is_control || self.machine.reads_records() {
            Some(log.entry(index).map_err(Ended::Storage)?.body)
        } else {
            None
        };
        let entry = |body| MachineEntry { index, term, base_offset: header.base_offset, header: &header, body };
        Ok(match body {
            None => {
                self.machine.committed(&entry(MachineBody::Header));
                (header, None)
            }
            Some(EntryBody::Batch(batch)) => {
                self.machine.committed(&entry(MachineBody::Records(&batch)));
                (header, None)
            }
            Some(EntryBody::Control { ctype, payload }) => {
                self.machine.committed(&entry(MachineBody::Control { ctype, payload: &payload }));
                (header, Some((ctype, payload)))
            }
        })
    }

    /// Recounts the log's readable records. If counting needs disk reads, requests a job that counts on a thread pool.
    pub(super) fn recount(&mut self, fx: &mut Effects<M>) {
        if let Some(order) = self.records.recount(self.raft.log_mut()) {
            fx.count = Some(order);
        }
    }

    pub(super) fn apply(&mut self, first: RaftIndex, last: RaftIndex, fx: &mut Effects<M>) -> Result<(), Ended> {
        assert_eq!(first, self.applied.next(), "{}: entries are applied in order", self.config.tp);
        let mut is_range_changed = false;
        for index in first.get()..=last.get() {
            let index = RaftIndex::new(index);
            let (header, control) = self.give(index)?;
            self.records.add(header.data_records());
            self.checkpoints.applied(header.total_bytes() as u64);
            self.backlog.add(header.total_bytes() as u64, header.data_records());
            self.applied = index;
            match control {
                Some((ControlType::NoOp, _)) => {
                    if let Some(term) = self.leadership.term().filter(|&term| Some(term) == header.leader_epoch.term())
                    {
                        // Raft returns the entries of a new term in order, so everything before this one is applied
                        // too.
                        let end_offset = self.log().end_offset();
                        self.leadership = Leadership::serving(term, end_offset);
                        self.machine.lead(term);
                        self.must_abort_orphans = !is_injected(Bug::RestoreWithoutAborts);
                    }
                }
                Some((ControlType::LogStart, payload)) => {
                    self.leadership.set_log_start_proposed(false);
                    is_range_changed |= apply_to_log(self.raft.log_mut(), index, ControlType::LogStart, &payload);
                }
                Some((ControlType::Archived, payload)) => {
                    let is_applied = apply_to_log(self.raft.log_mut(), index, ControlType::Archived, &payload);
                    is_range_changed |= is_applied;
                    if let Some((_, reply)) = self.archive_waits.change.take_if(|(proposed, _)| *proposed == index) {
                        fx.answers.push(Answer::Archive(reply.with(Ok(is_applied))));
                    }
                }
                Some((ControlType::Erasure, payload)) => {
                    apply_to_log(self.raft.log_mut(), index, ControlType::Erasure, &payload);
                }
                Some((ControlType::Membership, payload)) => match MembershipChange::decode(&payload) {
                    Ok(change) => {
                        if self.members.apply(index, &change) {
                            let in_raft = self.raft.change_membership(&change)?;
                            debug_assert_eq!(&in_raft, self.members.current(), "{change:?}");
                        }
                        fx.has_new_members = true;
                        // The commit index is lost at every opening, but the members must not be. So they are stored in
                        // a checkpoint.
                        if !is_injected(Bug::ForgetMembers) {
                            self.checkpoints.want();
                        }
                    }
                    Err(error) => {
                        tracing::error!(
                            tp = %self.config.tp, %index, %error,
                            "cannot decode a membership change: it is ignored"
                        )
                    }
                },
                _ => {}
            }
        }
        self.raft.applied(last)?;
        if self.is_watched || !self.reads.is_empty() {
            // The commit frees the batches' memory.
            self.new_records = self.raft.log_mut().read_before_commit(last).map(Box::new);
        }
        self.raft.log_mut().commit_to(last);
        if is_range_changed {
            // Files are deleted only below a checkpoint that has the new log start or catalog.
            self.checkpoints.want();
            self.recount(fx);
        }
        let log_start = self.log().log_start();
        self.parked.answer_applied(last, log_start, &mut fx.answers);
        if !self.reads.is_empty() {
            // On a follower these reads may return the records that it knows to be committed.
            let high_watermark = self.log().high_watermark();
            for (request, reply) in self.reads.take_below(high_watermark, self.last_stable_offset()) {
                self.read_now(request, reply, fx);
            }
        }
        Ok(())
    }
}

/// Applies the committed control entry at `index` to the log start, the catalog or the erased keys. Returns whether it
/// changed any.
///
/// Whether a change fits the catalog depends on the log start, so each entry is applied before the next.
pub(crate) fn apply_to_log(log: &mut Log, index: RaftIndex, ctype: ControlType, payload: &[u8]) -> bool {
    log.commit_to(index);
    let applied = match ctype {
        ControlType::LogStart => LogStart::decode(payload).map_err(|error| error.to_string()).map(|start| {
            let (before, stored_before) = (log.log_start(), log.log_start_to_store());
            log.set_log_start(start.offset);
            log.log_start() > before || log.log_start_to_store() > stored_before
        }),
        ControlType::Archived => CatalogChange::decode(payload).map(|change| log.change_catalog(&change)),
        ControlType::Erasure => ErasureChange::decode(payload).map(|change| log.change_erasures(change, index)),
        _ => Ok(false),
    };
    applied.unwrap_or_else(|error| {
        let tp = log.identity().topic_partition;
        tracing::error!(%tp, %index, ?ctype, error, "cannot decode a control entry: it is ignored");
        false
    })
}
