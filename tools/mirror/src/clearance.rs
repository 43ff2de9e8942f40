//! [`Clearance`]: what `history` has decided, in the form in which every other part asks for it.

use std::time::Duration;

/// What the other parts of a copier may do with what they have read at the source.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Clearance {
    /// What was read up to this moment may be written.
    pub(crate) cleared_to: Option<Duration>,
    /// What was read up to this moment, and is not cleared, must be read again.
    pub(crate) refused_to: Option<Duration>,
    /// The partitions that were checked up to this moment may be appended to.
    pub(crate) checks_to: Option<Duration>,
    /// Whether the latest listing has found the copied history.
    pub(crate) is_followed: bool,
    /// Whether, besides, no partition may yet show that the source has gone back.
    pub(crate) is_certain: bool,
    /// Whether the source is known to have gone back.
    pub(crate) is_parted: bool,
}

impl Clearance {
    /// Returns whether what was read before the moment `at` may be written; `None` while that is open.
    pub(crate) fn of(&self, at: Duration) -> Option<bool> {
        if self.is_parted {
            Some(false)
        } else if self.cleared_to >= Some(at) {
            Some(true)
        } else {
            (self.refused_to >= Some(at)).then_some(false)
        }
    }
}
