//! The kinds of quota. Admin calls use them to set quotas, and producers and consumers use them to report which quota
//! slows them down.

use std::fmt;

use serde::{Serialize, Serializer};

/// What a quota limits. Each broker enforces the limit separately, on its own traffic and connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum QuotaKind {
    /// Produced bytes per second.
    BytesIn,
    /// Consumed bytes per second.
    BytesOut,
    /// Requests per second.
    Requests,
    /// Number of connections that are open at the same time.
    Connections,
    /// New connections per second.
    ConnectionRate,
    /// Partitions that are created or deleted per second.
    MutationRate,
    /// The broker's time for requests, in percent of one thread.
    RequestPercentage,
}

impl QuotaKind {
    /// All kinds of quota.
    pub const ALL: &'static [Self] = &[
        Self::BytesIn,
        Self::BytesOut,
        Self::Requests,
        Self::Connections,
        Self::ConnectionRate,
        Self::MutationRate,
        Self::RequestPercentage,
    ];

    /// Returns the brokers' name for the limit, such as `producer_byte_rate`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::BytesIn => "producer_byte_rate",
            Self::BytesOut => "consumer_byte_rate",
            Self::Requests => "requests",
            Self::Connections => "connections",
            Self::ConnectionRate => "connection_creation_rate",
            Self::MutationRate => "controller_mutation_rate",
            Self::RequestPercentage => "request_percentage",
        }
    }
}

impl fmt::Display for QuotaKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl Serialize for QuotaKind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}
