//! Appends the batches of a copier at an expected offset, and the entries that say who may append.
//!
//! Both are ordered by the log. So a copier's batch cannot follow a promotion, however late it arrives.

use flowstone_protocol::{
    ControlFormat, ControlType, Error, ErrorCode, LeaderEpoch, Offset, RaftIndex, Writers, WritersState,
};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::{PARKED_MAX, Replica};
use crate::effects::{Answer, Effects};
use crate::parked::Waiting;
use crate::reply::{Permit, Reply};
use crate::state_machine::Machine;
use crate::writers::{Copied, WritersAnswer, WritersRequest};

impl<M: Machine> Replica<M> {
    pub(super) fn writers_request(
        &mut self,
        request: WritersRequest,
        permit: Permit,
        reply: Reply<Result<WritersAnswer, Error>>,
        fx: &mut Effects<M>,
    ) {
        let result = self.try_writers(request).map_err(|error| error.with_partition(self.config.tp.partition));
        // Even an answer that has appended nothing waits for the earlier entries, because it reports their effect.
        let index = RaftIndex::new(self.next_index().get() - 1);
        match result {
            Ok(answer) if index > self.applied => {
                self.parked.park(index, false, Waiting::Writers { reply, answer, permit });
            }
            result => fx.answers.push(Answer::Writers { reply, result, permit }),
        }
    }

    fn try_writers(&mut self, request: WritersRequest) -> Result<WritersAnswer, Error> {
        if let Some(error) = self.unavailable().or_else(|| self.handing_over()) {
            return Err(error);
        }
        if self.parked.len() >= PARKED_MAX {
            return Err(self.overloaded("too many entries are waiting to be committed"));
        }
        let Some(mut state) = self.machine.writers() else {
            return Err(Error::new(ErrorCode::InternalTopic, "a coordinator's log can be neither mirrored nor frozen"));
        };
        let is_appended = match request {
            WritersRequest::Copy(copied) => self.append_copied(copied, &mut state)?,
            WritersRequest::Set { version, .. } if version <= state.version => false,
            WritersRequest::Set { writers, version, source_end } => {
                if writers == Writers::Copier && state.writers != writers {
                    // A mirror takes no marker, so the transaction would stay open for ever.
                    if self.last_stable_offset() < self.leadership.next_offset() {
                        let why = "the partition becomes a mirror once its transactions have ended";
                        return Err(Error::new(ErrorCode::LeaderNotReady, why));
                    }
                    state.source_epoch = LeaderEpoch::NONE;
                    state.copied_to = None;
                    state.continues_at = Offset::ZERO;
                }
                let is_promotion = state.writers == Writers::Copier && writers != Writers::Copier;
                if is_promotion {
                    state.copied_to = Some(self.leadership.next_offset());
                    state.continues_at = source_end;
                }
                state = WritersState { writers, version, ..state };
                let gap = if is_promotion { self.gap_to(state.continues_at) } else { Vec::new() };
                // Nothing may fail between the entry and the gap, or a producer could write into the gap. If only the
                // entry is committed, the next leader fills the gap before it serves.
                self.reserve_cure(gap.iter().map(|(_, batch)| batch.len()).sum())?;
                self.accept_writers(state)?;
                for (header, batch) in gap {
                    self.queue_proposal(batch, &header);
                }
                true
            }
        };
        Ok(WritersAnswer { is_appended, state, end: self.leadership.next_offset() })
    }

    /// Appends all batches, or none. Returns false if the log does not end at the expected offset and epoch.
    fn append_copied(&mut self, copied: Copied, state: &mut WritersState) -> Result<bool, Error> {
        let Copied { expected_offset, previous_epoch, skipped_to, source_epoch, batches } = copied;
        let is_mirror = state.writers == Writers::Copier || is_injected(Bug::CopyAfterPromotion);
        // Otherwise each election would move the later records to other offsets.
        if !is_mirror || self.log().control_format() != ControlFormat::WithoutOffset {
            let why = "the topic was promoted, or never was a mirror: it takes no copied records; stop copying it";
            return Err(Error::new(ErrorCode::NotAMirror, why));
        }
        let end = match is_injected(Bug::CompareCommittedEnd) {
            true => self.log().high_watermark(),
            false => self.leadership.next_offset(),
        };
        let fits = expected_offset == end && previous_epoch == state.source_epoch;
        let Some((last, _)) = batches.last().filter(|_| fits || is_injected(Bug::CopyAtAnyOffset)) else {
            return Ok(fits);
        };
        let mut next = WritersState { source_epoch, ..*state };
        // An entry may be committed without the batches after it. Their offsets are then skipped a second time.
        let skipped = end.max(state.skipped_to)..skipped_to.min(last.next_offset());
        if !skipped.is_empty() {
            next.skipped_offsets += skipped.end.get().abs_diff(skipped.start.get());
            next.skipped_to = skipped.end;
        }
        self.reserve(batches.iter().map(|(_, batch)| batch.len()).sum())?;
        // The first batch always follows an entry. From it, every replica learns that the batches are copies.
        if end == Offset::ZERO || next != *state {
            self.accept_writers(next)?;
            *state = next;
        }
        for (header, batch) in batches {
            self.queue_proposal(batch, &header);
        }
        Ok(true)
    }

    fn accept_writers(&mut self, state: WritersState) -> Result<(), Error> {
        self.accept_control(ControlType::Writers, state.encode())?;
        self.machine.set_writers(state);
        Ok(())
    }
}
