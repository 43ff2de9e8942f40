//! [`Deletion`]: what the metadata remembers of the deletion of a topic or queue that can still come back.

use std::time::Duration;

use flowstone_protocol::Timestamp;
use flowstone_protocol::internal::KeptDeletion;

/// Who has deleted a topic or a queue, and until when it can come back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// The principal that has deleted it.
    pub by: String,
    pub at: Timestamp,
    /// Fixed at the deletion, so that a later change of `undelete.window` breaks no promise.
    pub until: Timestamp,
}

impl Deletion {
    /// Returns a deletion at the time `now`; `None` if `window` keeps nothing.
    pub(super) fn new(by: &str, now: Timestamp, window: Duration) -> Option<Self> {
        let window_ms = i64::try_from(window.as_millis()).unwrap_or(i64::MAX);
        let until = Timestamp::new(now.get().saturating_add(window_ms));
        (window_ms > 0).then(|| Self { by: by.to_owned(), at: now, until })
    }

    pub(super) fn show(&self) -> KeptDeletion {
        KeptDeletion { principal: self.by.clone(), at: self.at.get(), until: self.until.get() }
    }

    pub(super) fn parse(shown: KeptDeletion) -> Self {
        Self { by: shown.principal, at: Timestamp::new(shown.at), until: Timestamp::new(shown.until) }
    }
}
