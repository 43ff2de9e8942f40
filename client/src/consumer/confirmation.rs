//! What a partition remembers in order to judge a follower's answers.

use flowstone_protocol::pb;

/// What the leader has told when it accepted a partition's position.
#[derive(Clone, Copy, Debug)]
pub(super) struct Confirmation {
    /// The leader's epoch is at least this one.
    pub(super) leader_epoch: i32,
    pub(super) high_watermark: i64,
    pub(super) tombstones_removed_to: i64,
}

impl Confirmation {
    /// Returns whether a follower's answer for `position` is as good as the leader's, apart from its epochs.
    pub(super) fn admits(&self, response: &pb::FetchResponse, position: i64) -> bool {
        // Otherwise one replica could give a key's old value, and the other lack the key's tombstone.
        let is_compacted_alike = self.tombstones_removed_to == response.tombstones_removed_to
            || self.tombstones_removed_to.max(response.tombstones_removed_to) <= position;
        response.high_watermark >= self.high_watermark && is_compacted_alike
    }
}

/// The role of the broker from which a partition is fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The consumer has no rack, or does not ask for the leader's checks.
    Unchecked,
    /// The broker answers only as the leader. The metadata gave it this epoch.
    Leader { epoch: i32 },
    /// The broker has sent nothing for this many ticks.
    Follower { silent_ticks: u8 },
}
