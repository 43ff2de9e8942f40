//! How long the list of erased keys may become, and which erasures it forgets.

use std::time::Duration;

use flowstone_protocol::{Offset, RaftIndex, Timestamp};

use super::{ErasedKey, Erasure, Erasures};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// Number of keys from which the list forgets erasures that found nothing. It is low, because each key of a request
/// leaves such an erasure in every trimmed or compacted partition.
const FEW_KEYS: usize = 1_000;

impl Erasures {
    /// Number of keys from which the list forgets erasures below the log start.
    pub const KEYS_MAX: usize = 100_000;
    /// Maximum number of keys. A checkpoint has the whole list, and must fit into one answer of a broker.
    pub const MANY_KEYS_MAX: usize = 2_000_000;

    /// Returns whether one entry may begin the erasures of `keys`.
    pub fn has_room_for_all(&self, keys: &[ErasedKey], now: Timestamp, log_start: Offset) -> bool {
        let new = keys.iter().filter(|it| self.of(it.key).is_none()).count();
        let kept = || self.kept(keys.len(), now, log_start).count();
        new == 0 || self.all().len() + new <= Self::MANY_KEYS_MAX || kept() + new <= Self::MANY_KEYS_MAX
    }

    /// Returns the erasures that stay in the list when `more` are added at the time `now`.
    ///
    /// An erasure may go if the log has no offset at which it found a record. Until then the archive, mirrors and absent
    /// replicas have had time to learn of it.
    pub(super) fn kept(&self, more: usize, now: Timestamp, log_start: Offset) -> impl Iterator<Item = &Erasure> {
        let count = self.all().len() + more;
        let days_ago = |days: u32| now.before(if count > Self::MANY_KEYS_MAX { DAY } else { days * DAY });
        let (unfound_from, trimmed_from) = (Some(days_ago(3)), Some(days_ago(30)));
        // 0 in a partition without an archive.
        let archived_to = Some(self.archived_to()).filter(|to| *to > RaftIndex::default());
        let is_unfinished =
            move |it: &Erasure| it.tombstone_until.is_some() || archived_to.is_some_and(|to| to < it.last_index);
        self.all().iter().filter(move |it| match it.finding.is_nothing() {
            _ if count <= Self::MANY_KEYS_MAX && is_unfinished(it) => true,
            true => count <= FEW_KEYS || it.finding.at >= unfound_from,
            false => count <= Self::KEYS_MAX || it.end > log_start || it.finding.at >= trimmed_from,
        })
    }
}
