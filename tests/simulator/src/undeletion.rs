//! What a run with undelete knows about its main topic. The module `undelete` acts on it.

use std::time::Duration;

/// The other name under which the main topic may come back.
pub(crate) const OTHER_NAME: &str = "simulated-old";

/// The main topic according to the newest committed metadata, and the operator's next step.
#[derive(Debug, Default)]
pub(crate) struct Undeletion {
    pub(crate) is_deleted: bool,
    pub(crate) has_other_name: bool,
    pub(crate) owes_markers: bool,
    /// Time from which the operator asks for the next deletion or return.
    pub(crate) acts_at: Duration,
}

impl Undeletion {
    /// Returns whether the topic is back, and has all its markers.
    pub(crate) fn is_over(&self) -> bool {
        !self.is_deleted && !self.owes_markers
    }
}
