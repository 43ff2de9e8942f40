//! The limits that a space can have.

use flowstone_protocol::pb;
use serde::{Serialize, Serializer};

/// Something of which a space may use only so much.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Limit {
    /// Partitions of all its topics.
    Partitions,
    /// Local bytes of all replicas of its topics.
    DiskBytes,
    /// Bytes per second that each broker takes from the producers of its topics.
    BytesIn,
    /// Bytes per second that each broker gives to the consumers of its topics.
    BytesOut,
    /// Consumer groups. The space may have as many queues beside them.
    Groups,
    /// Transactional ids.
    TransactionalIds,
}

impl Limit {
    /// All limits that this version knows.
    pub const ALL: &'static [Self] =
        &[Self::Partitions, Self::DiskBytes, Self::BytesIn, Self::BytesOut, Self::Groups, Self::TransactionalIds];

    /// Returns the name of the limit's field in [`Limits`], such as `disk_bytes`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Partitions => "partitions",
            Self::DiskBytes => "disk_bytes",
            Self::BytesIn => "bytes_in",
            Self::BytesOut => "bytes_out",
            Self::Groups => "groups",
            Self::TransactionalIds => "transactional_ids",
        }
    }

    pub(super) fn number(self) -> i32 {
        i32::from(match self {
            Self::Partitions => pb::SpaceLimit::Partitions,
            Self::DiskBytes => pb::SpaceLimit::Disk,
            Self::BytesIn => pb::SpaceLimit::In,
            Self::BytesOut => pb::SpaceLimit::Out,
            Self::Groups => pb::SpaceLimit::Groups,
            Self::TransactionalIds => pb::SpaceLimit::TransactionalIds,
        })
    }

    /// Returns `None` for a limit of a later release.
    pub(super) fn from_number(number: i32) -> Option<Self> {
        Self::ALL.iter().copied().find(|limit| limit.number() == number)
    }
}

impl Serialize for Limit {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

/// The limits of a space. `None` is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Limits {
    /// See [`Limit::Partitions`].
    pub partitions: Option<u64>,
    /// See [`Limit::DiskBytes`].
    pub disk_bytes: Option<u64>,
    /// See [`Limit::BytesIn`].
    pub bytes_in: Option<u64>,
    /// See [`Limit::BytesOut`].
    pub bytes_out: Option<u64>,
    /// See [`Limit::Groups`].
    pub groups: Option<u64>,
    /// See [`Limit::TransactionalIds`].
    pub transactional_ids: Option<u64>,
}

impl Limits {
    /// Returns the value of one limit.
    pub fn get(mut self, limit: Limit) -> Option<u64> {
        *self.field(limit)
    }

    /// Sets one limit, or removes it with `None`.
    pub fn set(&mut self, limit: Limit, value: Option<u64>) {
        *self.field(limit) = value;
    }

    fn field(&mut self, limit: Limit) -> &mut Option<u64> {
        match limit {
            Limit::Partitions => &mut self.partitions,
            Limit::DiskBytes => &mut self.disk_bytes,
            Limit::BytesIn => &mut self.bytes_in,
            Limit::BytesOut => &mut self.bytes_out,
            Limit::Groups => &mut self.groups,
            Limit::TransactionalIds => &mut self.transactional_ids,
        }
    }

    pub(super) fn from_pb(limits: pb::SpaceLimits) -> Self {
        Self {
            partitions: limits.partitions,
            disk_bytes: limits.disk_bytes,
            bytes_in: limits.in_bytes_per_second,
            bytes_out: limits.out_bytes_per_second,
            groups: limits.groups,
            transactional_ids: limits.transactional_ids,
        }
    }

    pub(super) fn to_pb(self) -> pb::SpaceLimits {
        pb::SpaceLimits {
            partitions: self.partitions,
            disk_bytes: self.disk_bytes,
            in_bytes_per_second: self.bytes_in,
            out_bytes_per_second: self.bytes_out,
            groups: self.groups,
            transactional_ids: self.transactional_ids,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_has_a_field_and_a_number_of_its_own() {
        let mut limits = Limits::default();
        for (&limit, value) in Limit::ALL.iter().zip(1..) {
            limits.set(limit, Some(value));
            assert_eq!(Limit::from_number(limit.number()), Some(limit));
        }
        let received = Limits::from_pb(limits.to_pb());
        assert_eq!(Vec::from_iter(Limit::ALL.iter().filter_map(|limit| received.get(*limit))), [1, 2, 3, 4, 5, 6]);
        assert_eq!(Limit::from_number(99), None);
    }
}
