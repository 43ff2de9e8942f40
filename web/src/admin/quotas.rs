//! Limits of users, client ids and addresses.

use std::collections::BTreeMap;

use flowstone_client::security::{QuotaKind, Resource};
use serde::Serialize;

use super::answers::{done, ok};
use super::asking::read;
use super::list::{Listed, Listing};
use crate::call::Call;
use crate::failure::Failure;
use crate::route::Answer;

const FIELDS: [(&str, QuotaKind); 7] = [
    ("bytes_in", QuotaKind::BytesIn),
    ("bytes_out", QuotaKind::BytesOut),
    ("requests", QuotaKind::Requests),
    ("connections", QuotaKind::Connections),
    ("connection_rate", QuotaKind::ConnectionRate),
    ("mutation_rate", QuotaKind::MutationRate),
    ("request_percentage", QuotaKind::RequestPercentage),
];

#[derive(Serialize)]
struct Limits {
    entity: String,
    #[serde(flatten)]
    by_field: BTreeMap<&'static str, Option<u64>>,
}

impl Listed for Limits {
    const SORTS: &'static [&'static str] = &["entity"];

    fn name(&self) -> String {
        self.entity.clone()
    }
}

pub(super) async fn list(call: Call) -> Answer {
    let listing = Listing::of::<Limits>(&call.query)?;
    let quotas = read(call.security()?.list_quotas()).await?;
    let rows = quotas.chunk_by(|a, b| a.entity == b.entity).map(|own| {
        let limit = |(field, kind)| (field, own.iter().find(|quota| quota.kind == kind).map(|quota| quota.value));
        Limits { entity: own[0].entity.clone(), by_field: FIELDS.map(limit).into() }
    });
    ok(&listing.page(rows.collect(), Vec::new())?.allowing(call.allowed(&Resource::Cluster)))
}

pub(super) async fn alter(call: Call) -> Answer {
    let mut limits = Vec::new();
    for (field, limit) in call.json::<BTreeMap<String, Option<u64>>>().await? {
        let Some((_, kind)) = FIELDS.into_iter().find(|(known, _)| *known == field) else {
            let known = FIELDS.map(|(known, _)| known).join(", ");
            return Err(Failure::invalid(format!("unknown field `{field}`; a quota has {known}")));
        };
        limits.push((kind, limit));
    }
    let entity = call.name("entity");
    call.security()?.change_quotas(entity, limits).await?;
    done(entity, "set", false)
}

pub(super) async fn delete(call: Call) -> Answer {
    call.has_no_body().await?;
    let entity = call.name("entity");
    call.security()?.unset_quotas(entity, FIELDS.map(|(_, kind)| kind)).await?;
    done(entity, "removed", false)
}
