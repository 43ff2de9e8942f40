//! What a partition's lost ranges mean for one key.

use flowstone_protocol::lost::{LostRange, LostRanges};
use flowstone_protocol::{Error, ErrorCode, Offset};
use flowstone_storage::injected_bugs::{Bug, is_injected};

/// The losses that may have had records of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyLosses {
    /// Offset below which such records may be lost; 0 if none are.
    pub lost_to: Offset,
    /// The same, for the losses that no operator has acknowledged.
    pub unacknowledged_to: Offset,
    /// Offset from which the history lacks at most records whose loss is acknowledged.
    pub usable_from: Offset,
    /// A loss that is not acknowledged, and that may have had a newer record of the key than the log has.
    pub hiding: Option<LostRange>,
}

impl KeyLosses {
    /// `start` is the later of the log start and the end of the key's erasure. `newest` is the offset of the key's newest
    /// record, which may be a tombstone.
    pub(crate) fn of(lost: &LostRanges, start: Offset, newest: Option<Offset>) -> Self {
        let all = || lost.iter().filter(|range| !range.is_expired(start) && !is_injected(Bug::AbsentDespiteLoss));
        let open = || all().filter(|range| !range.is_acknowledged);
        Self {
            lost_to: all().map(LostRange::complete_from).max().unwrap_or_default(),
            unacknowledged_to: open().map(LostRange::complete_from).max().unwrap_or_default(),
            usable_from: Offset::ZERO,
            hiding: open().find(|range| newest < Some(range.offsets().end)),
        }
    }

    /// Returns the offset from which a history is complete that retention and compaction have left from `kept_from` on.
    pub(crate) fn limit(&mut self, kept_from: Offset) -> Offset {
        self.usable_from = kept_from.max(self.unacknowledged_to);
        kept_from.max(self.lost_to)
    }

    /// Checks that a key without a value is known to be absent.
    ///
    /// # Errors
    /// `RECORDS_LOST` if its value may be lost.
    pub fn check_absent(&self) -> Result<(), Error> {
        self.check_known("this key exists")
    }

    /// Checks that the value which the log has of a key is known to be its newest.
    ///
    /// # Errors
    /// `RECORDS_LOST` if a newer record may be lost.
    pub fn check_newest(&self) -> Result<(), Error> {
        self.check_known("this key's value is its newest")
    }

    fn check_known(&self, claim: &str) -> Result<(), Error> {
        let Some(range) = self.hiding else { return Ok(()) };
        let message = format!(
            "it is unknown whether {claim}, because its partition has lost {range}; write the lost records again if you \
             have them, and then run `flowstone topic acknowledge-loss`"
        );
        Err(Error::new(ErrorCode::RecordsLost, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absence_is_known_only_after_a_later_tombstone_a_deletion_or_an_acknowledgement() {
        // The ranges, the start, the key's tombstone; then `lost_to`, and whether the key is known to be absent.
        for (lost, start, newest, wanted) in [
            ("", 0, None, (0, true)),
            ("2/4/restore/1/false", 0, None, (4, false)),
            ("2/4/restore/1/false", 0, Some(1), (4, false)),
            ("2/4/restore/1/false", 0, Some(4), (4, true)),
            ("2/4/restore/1/false", 5, None, (0, true)),
            ("2/4/restore/1/true", 0, None, (4, true)),
            ("0//recovery/1/false", 0, None, (1, false)),
            ("2/4/restore/1/true;6//recovery/2/false", 0, Some(5), (7, false)),
            ("6//recovery/2/false", 0, Some(6), (7, true)),
        ] {
            let ranges = LostRanges::from_setting(lost).expect("valid");
            let losses = KeyLosses::of(&ranges, Offset::new(start), newest.map(Offset::new));
            assert_eq!((losses.lost_to.get(), losses.check_absent().is_ok()), wanted, "{lost} {start} {newest:?}");
        }
    }
}
