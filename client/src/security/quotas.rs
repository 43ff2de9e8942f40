//! Quotas: limits on the traffic and the connections of a user or an IP address.

use std::fmt;
use std::net::IpAddr;

use flowstone_protocol::pb;
use serde::{Serialize, Serializer};

use super::{Security, principal, unknown};
use crate::error::Result;

/// What a quota limits. Each broker applies the limit by itself.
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
}

impl QuotaKind {
    /// All kinds of quota.
    pub const ALL: &'static [Self] =
        &[Self::BytesIn, Self::BytesOut, Self::Requests, Self::Connections, Self::ConnectionRate];

    /// Returns the brokers' name for the limit, such as `producer_byte_rate`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::BytesIn => "producer_byte_rate",
            Self::BytesOut => "consumer_byte_rate",
            Self::Requests => "requests",
            Self::Connections => "connections",
            Self::ConnectionRate => "connection_creation_rate",
        }
    }
}

impl fmt::Display for QuotaKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl Serialize for QuotaKind {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

/// One limit of a user or an IP address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[non_exhaustive]
pub struct Quota {
    /// `User:NAME` or `Ip:ADDRESS`. `User:*` and `Ip:*` apply to each user or address without such a limit of its own.
    pub entity: String,
    /// Quantity that the quota limits, such as produced bytes per second.
    pub kind: QuotaKind,
    /// The limit, in the unit of `kind`.
    pub value: u64,
}

impl Security {
    /// Sets the given limits for a user or an IP address. Limits that are not given stay unchanged. `entity` is a user
    /// name, an IP address, or a string in the format of [`Quota::entity`].
    ///
    /// # Errors
    /// `INVALID_REQUEST` for an invalid entity or value.
    pub fn set_quotas(
        &self,
        entity: impl AsRef<str>,
        limits: impl IntoIterator<Item = (QuotaKind, u64)>,
    ) -> impl Future<Output = Result<()>> + Send {
        self.alter_quotas(limits.into_iter().map(|(kind, value)| change(entity.as_ref(), kind, Some(value))).collect())
    }

    /// Removes the given kinds of quotas from `entity`, a user or an IP address. Removing a quota that is not set
    /// succeeds.
    ///
    /// # Errors
    /// `INVALID_REQUEST` for an invalid entity.
    pub fn unset_quotas(
        &self,
        entity: impl AsRef<str>,
        kinds: impl IntoIterator<Item = QuotaKind>,
    ) -> impl Future<Output = Result<()>> + Send {
        self.alter_quotas(kinds.into_iter().map(|kind| change(entity.as_ref(), kind, None)).collect())
    }

    async fn alter_quotas(&self, quotas: Vec<pb::Quota>) -> Result<()> {
        let request = pb::AlterQuotasRequest { quotas, validate_only: false };
        self.call(request, |mut security, request| async move { security.alter_quotas(request).await }).await?;
        Ok(())
    }

    /// Returns all limits, sorted by entity.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `PERMISSION_DENIED`.
    pub async fn list_quotas(&self) -> Result<Vec<Quota>> {
        let request = pb::ListQuotasRequest {};
        let answer = self.call(request, |mut security, request| async move { security.list_quotas(request).await });
        let mut quotas = Vec::new();
        for pb::Quota { entity, key, value } in answer.await?.quotas {
            let kind = QuotaKind::ALL.iter().copied().find(|kind| kind.as_str() == key);
            let kind = kind.ok_or_else(|| unknown(format_args!("the quota `{key}`")))?;
            quotas.extend(value.map(|value| Quota { entity, kind, value }));
        }
        quotas.sort();
        Ok(quotas)
    }
}

fn change(entity: &str, kind: QuotaKind, value: Option<u64>) -> pb::Quota {
    let entity = if entity.parse::<IpAddr>().is_ok() { format!("Ip:{entity}") } else { principal(entity) };
    pb::Quota { entity, key: kind.as_str().to_owned(), value }
}
