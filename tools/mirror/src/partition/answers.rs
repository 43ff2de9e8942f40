//! What a partition does with the destination's answers.

use std::time::Duration;

use flowstone_protocol::{Error, ErrorCode, LeaderEpoch, Offset, Timestamp, pb};

use super::{PartitionCopy, Phase, Sent};
use crate::settings::Settings;
use crate::stop::Stop;

impl PartitionCopy {
    /// Handles the answer to an append. Returns its error, unless that needs nothing from the caller.
    pub(crate) fn answered(
        &mut self,
        now: Duration,
        sent: Sent,
        result: &pb::AppendCopiedResult,
        settings: &Settings,
    ) -> Option<Error> {
        if sent.attempt < self.first_attempt {
            return None;
        }
        self.unanswered -= 1;
        self.unanswered_bytes -= sent.bytes;
        self.skipped = self.skipped.max(result.skipped_offsets);
        self.mirror_start = result.log_start.map(Offset::new).or(self.mirror_start);
        let end = Offset::new(result.end_offset);
        let is_question = sent.bytes == 0;
        let error = result.error.as_ref().map(Error::from_detail);
        if error.as_ref().is_some_and(|error| error.code == ErrorCode::NotAMirror) {
            self.phase = Phase::Promoted;
            self.ticket += 1;
            self.comparison = None;
            return error;
        }
        self.is_asking &= !is_question;
        let is_over = match &self.phase {
            Phase::Promoted => true,
            Phase::Stopped(Stop::Refused { at, .. }) => sent.expected >= *at,
            Phase::Stopped(Stop::DeletedKeys { .. }) => false,
            // After any other stop, the batches before it still have to arrive.
            Phase::Stopped(stop) => is_question || (stop.is_for_good() && error.is_some()),
            _ => false,
        };
        if sent.attempt != self.attempt || is_over {
            return None;
        }
        match error {
            Some(error) if error.code != ErrorCode::UnexpectedOffset => {
                if is_question || !refuses_batches(error.code) {
                    // A failed question changes nothing, and a comparison of keys is too costly to be repeated for it.
                    if !is_question || !matches!(self.phase, Phase::Comparing | Phase::Stopped(_)) {
                        self.abandon();
                    }
                    self.backoff.failed_at(now, settings.delays());
                    return Some(error);
                }
                self.stop(Stop::Refused { at: sent.expected, why: error.message });
                return None;
            }
            None if self.phase != Phase::Unknown => {
                self.committed = self.committed.max(Some(end));
                self.losses.were_told(sent.losses.unwrap_or(0));
                if self.rival_seen_at.take_if(|seen_at| sent.at >= *seen_at + settings.rival_pause).is_some() {
                    // A copier that waits compares only the last record.
                    self.distrust_source();
                }
                if !is_question {
                    self.backoff.succeeded();
                }
            }
            _ => self.found_end(now, sent.expected, end, LeaderEpoch::new(result.source_epoch)),
        }
        self.confirmed_at = self.confirmed_at.max(sent.at);
        None
    }

    /// Continues at the end that the destination has named.
    fn found_end(&mut self, now: Duration, expected: Offset, end: Offset, epoch: LeaderEpoch) {
        let may_be_own = self.rival_seen_at.is_none() && end <= self.abandoned_to;
        let is_repaired = matches!(self.phase, Phase::Stopped(Stop::DeletedKeys { .. }));
        if self.committed.is_some() && end > expected && !may_be_own && !is_repaired {
            self.rival_seen_at = Some(now);
        }
        if self.committed > Some(end) {
            self.caught_up_at = Timestamp::default();
            self.began_at = Timestamp::default();
        }
        if self.committed != Some(end) {
            self.is_seam_equal = false;
            self.proof.take_if(|_| !may_be_own || self.committed > Some(end));
        }
        self.abandon();
        self.next = end;
        self.epoch = epoch;
        self.committed = Some(end);
        self.phase = Phase::Unchecked;
    }
}

/// Returns whether the destination will answer the same batches with this error again.
fn refuses_batches(code: ErrorCode) -> bool {
    use ErrorCode::{BatchTooLarge, CorruptBatch, InvalidRecord, InvalidRequest, Unsupported, UnsupportedCompression};
    matches!(code, CorruptBatch | InvalidRecord | BatchTooLarge | UnsupportedCompression | Unsupported | InvalidRequest)
}
