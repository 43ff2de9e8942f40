//! Runs a partition's comparisons, and acts on their verdicts. The partition appends nothing meanwhile.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::lost::LostRanges;
use flowstone_protocol::{LeaderEpoch, Offset, Timestamp};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::{Need, PartitionCopy, Phase};
use crate::batches::{Rules, decode};
use crate::compare::{Comparison, Keys, Seam, Step, Verdict};
use crate::removal::with_tombstones;
use crate::requests::MirrorRecords;
use crate::settings::Settings;
use crate::source::Fetched;
use crate::stop::Stop;

impl PartitionCopy {
    /// Compares the records at the mirror's end, unless that was done on the present connection.
    pub(super) fn compare_seam(&mut self, settings: &Settings) {
        let is_due = !self.is_seam_equal && !is_injected(Bug::SkipSeamCheck);
        // A copier that waits for another one compares about every second.
        let bytes = if self.has_rival() { 0 } else { settings.seam_bytes >> (2 * self.seam_cuts) };
        match Seam::new(self.source_start..self.next, bytes).filter(|_| is_due) {
            Some(seam) => (self.phase, self.comparison) = (Phase::Comparing, Some(Comparison::Seam(seam))),
            None => self.go_on(),
        }
    }

    /// Takes the source's lost ranges. A comparison that did not know them is void.
    pub(crate) fn learn_losses(&mut self, lost: LostRanges, epoch: LeaderEpoch) {
        if self.losses.learn(lost, epoch) && (self.has_keys() || self.has_removals()) {
            self.proof = None;
            self.distrust_source();
        }
    }

    /// Notes that the mirror has erased keys. They may be those that the source lacks, so the keys are compared again.
    pub(crate) fn erased(&mut self) {
        if matches!(self.phase, Phase::Stopped(Stop::DeletedKeys { .. })) {
            self.phase = Phase::Unchecked;
            self.distrust_source();
        } else if self.has_keys() {
            self.distrust_source();
        }
    }

    /// Waits for [`Self::begin_keys`].
    pub(super) fn compare_keys(&mut self) {
        self.phase = Phase::Comparing;
        self.comparison = None;
        self.proof = None;
    }

    /// Returns whether the partition compares its keys, or waits for its turn.
    pub(crate) fn needs_keys(&self) -> bool {
        self.phase == Phase::Comparing && !matches!(self.comparison, Some(Comparison::Seam(_)))
    }

    pub(crate) fn has_keys(&self) -> bool {
        matches!(self.comparison, Some(Comparison::Keys(_)))
    }

    /// Begins the comparison of keys after the time `at`. Only a few partitions get the memory for that at once.
    pub(crate) fn begin_keys(&mut self, at: Timestamp, settings: &Settings) {
        let keys = Keys::new(self.source_start, self.next, at, settings.key_bytes_max, &self.losses);
        self.comparison = Some(Comparison::Keys(Box::new(keys)));
    }

    pub(super) fn need_to_compare(&self) -> Need {
        match self.comparison.as_ref().map(Comparison::step) {
            Some(Step::Source(offset)) => Need::Fetch(offset),
            _ if self.needs_keys() => Need::Time,
            _ => Need::Answers,
        }
    }

    /// Returns the offsets to read at the destination, if that is due. The answer goes to [`Self::mirror_read`].
    pub(crate) fn read_mirror(&mut self, now: Duration) -> Option<Range<Offset>> {
        let Step::Mirror(offsets) = self.comparison.as_ref()?.step() else { return None };
        if self.unanswered > 0 || self.reading == Some(self.ticket) || !self.backoff.is_over(now) {
            return None;
        }
        self.reading = Some(self.ticket);
        Some(offsets)
    }

    /// Handles the mirror's records; `None` if they could not be read.
    pub(crate) fn mirror_read(&mut self, now: Duration, read: Option<&MirrorRecords>, settings: &Settings) {
        self.reading = None;
        let Some(read) = read else {
            // The mirror may have become shorter.
            self.doubts_end = true;
            return self.backoff.failed_at(now, settings.delays());
        };
        // Another copier has appended, so the mirror may have compacted records that the source still has. They would
        // look like records that the mirror never had.
        if self.has_keys() && read.mirror_end > self.next {
            self.abandon();
            return self.backoff.failed_at(now, settings.delays());
        }
        self.backoff.succeeded();
        self.compared += 1;
        self.is_read_denied = false;
        if let Some(verdict) = self.comparison.as_mut().and_then(|comparison| comparison.mirror_read(read)) {
            self.conclude(verdict);
        }
    }

    /// Goes on without the comparison, because the copier may not read the mirror. A gap that the source's present
    /// settings make doubtful is still not passed.
    pub(crate) fn read_denied(&mut self, now: Duration, settings: &Settings) {
        self.reading = None;
        self.is_read_denied = true;
        self.backoff.failed_at(now, settings.delays());
        self.go_on();
    }

    pub(crate) fn is_read_denied(&self) -> bool {
        self.is_read_denied
    }

    /// Hands a fetch to the comparison. Returns whether the same fetch can be copied now.
    pub(super) fn source_read(&mut self, fetched: &Fetched) -> bool {
        let Some(comparison) = &mut self.comparison else { return false };
        let Step::Source(from) = comparison.step() else { return false };
        let is_seam = matches!(comparison, Comparison::Seam(_));
        match decode(fetched, from..if is_seam { self.next } else { Offset::new(i64::MAX) }) {
            Err(stop) => self.stop(stop),
            Ok(mut decoded) => {
                // The mirror's own holes are no sign of another log.
                decoded.records.retain(|record| !is_seam || !self.losses.mirror.contains(record.offset));
                self.compared += u64::from(decoded.next > from);
                if let Some(verdict) = comparison.source_read(&decoded) {
                    self.conclude(verdict);
                }
            }
        }
        is_seam && self.phase == Phase::Copying && !self.has_rival()
    }

    fn conclude(&mut self, verdict: Verdict) {
        if let Verdict::Compared(proof) = &verdict {
            self.losses.kept_keys = proof.kept;
        }
        match verdict {
            Verdict::Equal => {
                self.seam_cuts = self.seam_cuts.saturating_sub(1);
                self.go_on();
            }
            Verdict::Unclear => self.compare_keys(),
            Verdict::Differs(at) => {
                self.verified = None;
                self.stop(Stop::OtherRecords { at, end: self.next });
            }
            Verdict::Compared(proof) => match proof.deleted.values().min() {
                Some(&first) if self.removed.is_none() && !is_injected(Bug::IgnoreDeletedKeys) => {
                    let is_certain = proof.deleted.values().all(|offset| *offset < proof.equal_to);
                    self.stop(Stop::DeletedKeys { count: proof.deleted.len(), first, is_certain });
                }
                _ => {
                    self.removed.iter_mut().for_each(|removed| removed.extend(proof.deleted.keys().cloned()));
                    self.proof = Some(Box::new(proof));
                    self.go_on();
                }
            },
        }
    }

    /// Begins to copy. The source that the last check has reached has the mirror's records.
    fn go_on(&mut self) {
        let (asked, leader_epoch) = self.last_check;
        self.phase = Phase::Copying;
        self.comparison = None;
        self.is_seam_equal = true;
        self.verified = Some((self.next, leader_epoch));
        self.heard_at = self.heard_at.max(asked);
    }

    /// Applies the last comparison of keys to a fetch and its rules. Returns the fetch to copy, if that is another one.
    pub(super) fn apply_proof(
        &mut self,
        fetched: &Fetched,
        now: Timestamp,
        rules: &mut Rules,
    ) -> Result<Option<Fetched>, Stop> {
        let from = self.position();
        let may_remove = self.removed.is_some();
        let Some(proof) = &mut self.proof else { return Ok(None) };
        rules.proven_to = proof.to;
        let removes = may_remove && !proof.deleted.is_empty();
        if !removes && proof.tombstones.range(from..).next().is_none() {
            return Ok(None);
        }
        let decoded = decode(fetched, from..Offset::new(i64::MAX))?;
        let is_there = |offset: &Offset| decoded.records.binary_search_by_key(offset, |record| record.offset).is_ok();
        if !proof.tombstones.range(from..decoded.next).all(is_there) {
            rules.may_miss_tombstones = true;
            rules.proven_to = Offset::ZERO;
            self.proof = None;
            return Ok(None);
        }
        if !removes {
            return Ok(None);
        }
        let filled = with_tombstones(fetched, (from, &decoded), &mut proof.deleted, now)
            .map_err(|error| Stop::Damaged { at: from, why: error.to_string() })?;
        match proof.deleted.values().min() {
            Some(&first) if decoded.next >= fetched.last_stable => Err(Stop::NoFreeOffset { first }),
            _ => Ok(Some(filled)),
        }
    }

    /// Lets the partition remove the keys whose deletion it has missed, where it would otherwise stop. In a dry run it
    /// only finds them.
    pub(crate) fn allow_removals(&mut self, is_dry: bool) {
        self.removed.get_or_insert_default();
        self.dry_end = self.dry_end.or(is_dry.then_some(Offset::ZERO));
    }

    /// Returns the removed keys, once the partition has all that it has seen of the source.
    pub(crate) fn repaired(&self) -> Option<&BTreeSet<Bytes>> {
        let is_level = (!self.is_behind() || self.has_rival()) && !self.has_removals();
        let is_found = self.dry_end.is_some() && self.proof.is_some();
        let is_still = self.phase == Phase::Copying && self.unanswered == 0 && self.verified.is_some();
        self.removed.as_ref().filter(|_| is_still && (is_level || is_found))
    }

    pub(super) fn has_removals(&self) -> bool {
        self.removed.is_some() && self.proof.as_ref().is_some_and(|proof| !proof.deleted.is_empty())
    }

    /// Returns a number that grows with each step of a comparison.
    pub(crate) fn compared(&self) -> u64 {
        self.compared
    }
}
