//! Finds out whether the source still has the records that the mirror has.

use std::time::Duration;

use flowstone_protocol::{LeaderEpoch, Offset};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::{PartitionCopy, Phase};
use crate::requests::Checked;
use crate::settings::Settings;
use crate::stop::Stop;

/// Number of follow intervals for which a leader may not know the mirror's epoch. A deposed leader of Kafka answers
/// until it learns of its successor, and must not stop a mirror for good.
const DOUBT_INTERVALS: u32 = 6;

impl PartitionCopy {
    /// Returns whether the mirror may have records that have yet to be looked for at the present source.
    pub(crate) fn is_unchecked(&self) -> bool {
        match self.phase {
            Phase::Unknown => !self.is_new(),
            Phase::Unchecked | Phase::Comparing => self.next > Offset::ZERO && !self.needs_keys(),
            Phase::Copying | Phase::Stopped(_) | Phase::Promoted => false,
        }
    }

    /// Returns whether the source's leader does not know the mirror's epoch, and still gets time to be replaced.
    pub(crate) fn is_doubted(&self, now: Duration, settings: &Settings) -> bool {
        self.doubted_since.is_some_and(|since| now < since + settings.follow_interval * (DOUBT_INTERVALS + 1))
    }

    /// Returns whether the last check was sent up to the moment `checks_to`. The source that it has reached is then known
    /// to have the copied history.
    pub(crate) fn is_cleared(&self, checks_to: Option<Duration>) -> bool {
        Some(self.last_check.0) <= checks_to
    }

    /// Handles the answer to [`Need::Check`](super::Need::Check), which was sent to the leader of `leader_epoch` at the
    /// moment `asked`. Returns false if that leader may be deposed, so that the check is repeated. A source
    /// that `has_gone_back` gets no such doubt, since that explains an unknown epoch.
    pub(crate) fn checked(
        &mut self,
        (asked, now): (Duration, Duration),
        checked: &Checked,
        leader_epoch: LeaderEpoch,
        has_gone_back: bool,
        settings: &Settings,
    ) -> bool {
        let end = self.next;
        // The inner value is the first offset that is lost, if that is known.
        let lost = match checked.epoch_end {
            _ if is_injected(Bug::SkipEpochCheck) => None,
            Some(found) if found.end < end => Some(Some(found.end)),
            // The source forgets the epochs before its log start.
            _ if end <= checked.log_start => None,
            Some(found) => (found.epoch != self.epoch).then_some(None),
            None if checked.high_watermark < end => Some(Some(checked.high_watermark)),
            None => (self.epoch != LeaderEpoch::NONE).then_some(None),
        };
        self.source_end = Some(checked.high_watermark);
        let Some(from) = lost else {
            self.source_start = checked.log_start;
            self.source_stable = checked.high_watermark;
            self.last_check = (asked, leader_epoch);
            self.doubted_since = None;
            self.compare_seam(settings);
            return true;
        };
        self.verified = None;
        let patience = settings.follow_interval * DOUBT_INTERVALS;
        let may_be_deposed = checked.epoch_end.is_none() && !has_gone_back;
        if may_be_deposed && now < *self.doubted_since.get_or_insert(now) + patience {
            self.read_failed(now, settings);
            return false;
        }
        self.stop(Stop::LostRecords { from, end });
        true
    }
}
