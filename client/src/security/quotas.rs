//! Quotas: limits on the traffic and the connections of a user, a client id or an IP address.

use std::net::IpAddr;

use flowstone_protocol::pb;
use flowstone_protocol::quota_entity::split_client_id;
use futures::future::BoxFuture;
use serde::Serialize;

use super::{Security, principal};
use crate::error::Result;
use crate::quota_kind::QuotaKind;

/// One limit of a user, a client id or an IP address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[non_exhaustive]
pub struct Quota {
    /// `User:NAME` or `Ip:ADDRESS`. `User:*` and `Ip:*` apply to each user or address without such a limit of its own.
    /// `ClientId:ID` is for the clients with that id, and `ClientId:ID@User:NAME` for those of one user. Each of these
    /// names may be `*`, too.
    pub entity: String,
    /// Quantity that the quota limits, such as produced bytes per second.
    pub kind: QuotaKind,
    /// The limit, in the unit of `kind`.
    pub value: u64,
}

impl Quota {
    /// Returns `None` for a kind of a later release.
    pub(crate) fn from_pb(pb::Quota { entity, key, value }: pb::Quota) -> Option<Self> {
        let kind = QuotaKind::ALL.iter().copied().find(|kind| kind.as_str() == key)?;
        Some(Self { entity, kind, value: value? })
    }
}

impl Security {
    /// Sets the given limits of `entity`. Limits that are not given stay unchanged. `entity` is a user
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

    /// Removes the given kinds of quotas from `entity`. Removing a quota that is not set succeeds.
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

    /// Sets and removes limits of `entity` atomically. `None` removes a limit.
    ///
    /// # Errors
    /// `INVALID_REQUEST` for an invalid entity or value.
    pub fn change_quotas(
        &self,
        entity: impl AsRef<str>,
        limits: impl IntoIterator<Item = (QuotaKind, Option<u64>)>,
    ) -> impl Future<Output = Result<()>> + Send {
        self.alter_quotas(limits.into_iter().map(|(kind, value)| change(entity.as_ref(), kind, value)).collect())
    }

    #[inline(never)]
    fn alter_quotas(&self, quotas: Vec<pb::Quota>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.cluster.call_admin(&pb::AlterQuotasRequest { quotas, validate_only: false }).await.map(drop)
        })
    }

    /// Returns all limits of the kinds in [`QuotaKind::ALL`], sorted by entity. A later release may have further kinds.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `PERMISSION_DENIED`.
    pub async fn list_quotas(&self) -> Result<Vec<Quota>> {
        self.list_quotas_boxed().await
    }

    #[inline(never)]
    fn list_quotas_boxed(&self) -> BoxFuture<'_, Result<Vec<Quota>>> {
        Box::pin(async move {
            let request = pb::ListQuotasRequest { every_key: true };
            let answer = self.cluster.call_admin(&request);
            let mut quotas = Vec::from_iter(answer.await?.quotas.into_iter().filter_map(Quota::from_pb));
            quotas.sort();
            Ok(quotas)
        })
    }
}

pub(crate) fn change(entity: &str, kind: QuotaKind, value: Option<u64>) -> pb::Quota {
    let entity = if entity.parse::<IpAddr>().is_ok() {
        format!("Ip:{entity}")
    } else if split_client_id(entity).is_some() {
        entity.to_owned()
    } else {
        principal(entity)
    };
    pb::Quota { entity, key: kind.as_str().to_owned(), value }
}
