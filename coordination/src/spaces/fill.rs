//! Decides when a space has used up a limit that no single broker can count.

use flowstone_protocol::pb;

/// The limits of a space that are used up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fill {
    pub disk: bool,
    pub groups: bool,
    pub transactional_ids: bool,
}

/// What the brokers have counted of one thing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Measured {
    pub count: u64,
    /// Whether all that should be counted was. If not, the truth may be higher.
    pub is_complete: bool,
}

impl Measured {
    /// Judges a `count` to which `leaders` have contributed, where there are `partitions` to lead. With too many, a
    /// deposed leader has counted a partition a second time, and the count says nothing.
    pub fn of(count: u64, leaders: u64, partitions: u64) -> Self {
        if leaders > partitions { Self::default() } else { Self { count, is_complete: leaders == partitions } }
    }

    pub fn known(self) -> Option<u64> {
        self.is_complete.then_some(self.count)
    }

    /// Returns whether `limit` is used up now. Once it is, the use must fall by `margin` below it.
    fn fills(self, limit: Option<u64>, margin: u64, was_full: bool) -> bool {
        let Some(limit) = limit else { return false };
        self.count >= limit || (was_full && (!self.is_complete || self.count > limit - margin))
    }
}

impl Fill {
    /// Returns what is used up after a count. The disk space stays so until a tenth of it is free, because producers
    /// would otherwise be stopped and started by each count. An incomplete count can fill a space, but not free it.
    #[must_use]
    pub fn after(self, limits: &pb::SpaceLimits, disk: Measured, groups: Measured, ids: Measured) -> Self {
        Self {
            disk: disk.fills(limits.disk_bytes, limits.disk_bytes.unwrap_or_default() / 10, self.disk),
            groups: groups.fills(limits.groups, 0, self.groups),
            transactional_ids: ids.fills(limits.transactional_ids, 0, self.transactional_ids),
        }
    }

    /// Returns what stays used up when the limits change. A limit that rises is free until the next count.
    pub(super) fn under(self, before: &pb::SpaceLimits, after: &pb::SpaceLimits) -> Self {
        let stays = |before: Option<u64>, after: Option<u64>| after.is_some() && after <= before;
        Self {
            disk: self.disk && stays(before.disk_bytes, after.disk_bytes),
            groups: self.groups && stays(before.groups, after.groups),
            transactional_ids: self.transactional_ids && stays(before.transactional_ids, after.transactional_ids),
        }
    }
}
