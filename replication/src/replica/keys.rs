//! Answers the requests about single keys, and drives the erasure of keys from this replica's log.

use flowstone_protocol::{ControlType, Error, RaftIndex, Timestamp};
use flowstone_storage::{Compaction, CompactionLimits, ErasureChange};

use super::{PARKED_MAX, Replica};
use crate::effects::{Answer, Effects};
use crate::keys::{Erased, KeyRequest, too_many_erasures};
use crate::parked::Waiting;
use crate::state_machine::Machine;

impl<M: Machine> Replica<M> {
    pub(super) fn key_request(&mut self, request: KeyRequest, now: Timestamp, fx: &mut Effects<M>) {
        if let Some(error) = self.unavailable().filter(|_| !matches!(request, KeyRequest::Erased(_))) {
            return fx.answers.push(Answer::Key(request.refused(error)));
        }
        let reply = match request {
            KeyRequest::Erase(change, reply) => match self.accept_erasure(change) {
                Ok(index) => return self.parked.park(index, false, Waiting::Erasure { reply }),
                Err(error) => reply.with(Err(error)),
            },
            KeyRequest::Erased(reply) => {
                self.remove_replaced();
                let log = self.log();
                let is_archived = log.config().archive.is_some() || !log.catalog().is_empty();
                reply.with(Ok(Erased {
                    erasures: log.erasures().clone(),
                    disk_to: log.erased_to(),
                    is_archived,
                    clean_to: log.clean_to().max(log.catalog().clean_to()),
                    dropped_to: log.cleanness().dropped_to.max(log.catalog().cleanness().dropped_to),
                }))
            }
            KeyRequest::IsUnchanged(hash, from, reply) => {
                reply.with(Ok(self.recent_keys.are_unchanged(&[hash], from, self.leadership.next_offset(), now)))
            }
        };
        fx.answers.push(Answer::Key(reply));
    }

    /// Queues a change of the erased keys as a Raft proposal, and returns its index.
    fn accept_erasure(&mut self, change: ErasureChange) -> Result<RaftIndex, Error> {
        if let ErasureChange::BeginAll { now, keys } = &change {
            let log = self.log();
            if !log.erasures().has_room_for_all(keys, *now, log.log_start()) {
                return Err(too_many_erasures().with_partition(self.config.tp.partition));
            }
        }
        if self.parked.len() >= PARKED_MAX {
            return Err(self.overloaded("too many entries are waiting to be committed"));
        }
        self.accept_control(ControlType::Erasure, change.encode())
    }

    /// Returns the change with which a leader lets tombstones of erased keys go, if the time of any is over.
    pub(super) fn tombstone_expiry(&self, now: Timestamp) -> Option<ErasureChange> {
        let log = self.log();
        let erasures = log.erasures();
        // A reader of the archive must not find a record without its tombstone.
        let begun_to = if log.catalog().is_empty() { erasures.last_index() } else { erasures.archived_to() };
        let is_due = self.leadership.is_serving() && erasures.has_expired(now, begun_to);
        is_due.then_some(ErasureChange::Expire { now, begun_to })
    }

    pub(super) fn expire_tombstones(&mut self, now: Timestamp) {
        if let Some(earliest) = self.expiry.earliest(now)
            && let Some(change) = self.tombstone_expiry(earliest)
            && self.raft.takes_proposals()
            // The next round of retention tries again.
            && let Err(error) = self.accept_erasure(change)
        {
            tracing::debug!(tp = %self.config.tp, %error, "cannot remove tombstones of erased keys now");
        }
    }

    /// Starts a pass that removes erased records. If none can start yet, seals the active segment and requests a
    /// checkpoint as far as the pass needs them. The caller must then have the log flushed.
    pub(super) fn begin_erasure(&mut self, limits: CompactionLimits) -> Option<Compaction> {
        let end = self.log().must_erase_to()?;
        let (last_stable, expires) = (self.last_stable_offset(), self.config.retention.time.is_some());
        if let Some(pass) = self.raft.log_mut().begin_erasure(last_stable, limits, expires) {
            return Some(pass);
        }
        if let Err(error) = self.seal_at(end.plus(-1)) {
            tracing::debug!(tp = %self.config.tp, %error, "cannot seal a segment: the log accepts no writes");
        }
        // A failed checkpoint is retried by the next round of retention.
        if !self.checkpoints.has_failed() && self.log().erasure_awaits_checkpoint(end) {
            self.checkpoints.want();
        }
        None
    }
}
