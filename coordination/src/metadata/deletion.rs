//! [`Deletion`]: what the metadata remembers of the deletion of a topic or queue that can still come back.

use std::time::Duration;

use flowstone_protocol::Timestamp;
use flowstone_protocol::internal::{KeptDeletion, KeptStanding};

/// Who has deleted a topic or a queue, and until when it can come back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// The principal that has deleted it.
    pub by: String,
    pub at: Timestamp,
    /// Fixed at the deletion, so that a later change of `undelete.window` breaks no promise.
    pub until: Timestamp,
    /// `None` if the feature level was too low to store it.
    pub standing: Option<Standing>,
}

/// The space of a name at the time of its deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    /// The space's owner; empty if it had none, or if the name lay in no space.
    pub owner: String,
    /// Number of partitions, or of queues, up to which the return may fill the space, whatever its limit is by then.
    pub room: u64,
}

impl Standing {
    /// Returns the standing in a space that has `used` so much of its `limit`.
    ///
    /// The space may fill up again, and still get back all that it has had. Without any bound, an owner could pass its
    /// limit at will by deleting, creating and undeleting.
    pub(super) fn new(owner: &str, used: u64, limit: Option<u64>) -> Self {
        Self { owner: owner.to_owned(), room: limit.map_or(u64::MAX, |limit| limit.saturating_mul(2).max(used)) }
    }
}

impl Deletion {
    /// Returns a deletion at the time `now`; `None` if `window` keeps nothing.
    pub(super) fn new(by: &str, now: Timestamp, window: Duration) -> Option<Self> {
        let window_ms = i64::try_from(window.as_millis()).unwrap_or(i64::MAX);
        let until = Timestamp::new(now.get().saturating_add(window_ms));
        (window_ms > 0).then(|| Self { by: by.to_owned(), at: now, until, standing: None })
    }

    /// Returns whose deletion this counts as when some must give way. A team cannot hide behind many users.
    pub(super) fn party(&self) -> &str {
        match &self.standing {
            Some(standing) if !standing.owner.is_empty() => &standing.owner,
            _ => &self.by,
        }
    }

    pub(super) fn show(&self) -> KeptDeletion {
        let standing = self.standing.clone().map(|Standing { owner, room }| KeptStanding { owner, room });
        KeptDeletion { principal: self.by.clone(), at: self.at.get(), until: self.until.get(), standing }
    }

    pub(super) fn parse(shown: KeptDeletion) -> Self {
        let standing = shown.standing.map(|KeptStanding { owner, room }| Standing { owner, room });
        Self { by: shown.principal, at: Timestamp::new(shown.at), until: Timestamp::new(shown.until), standing }
    }
}
