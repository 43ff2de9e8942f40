//! Maintains, drains, replaces and removes brokers.

use flowstone_client::security::{Operation, Resource};
use flowstone_client::{Admin, ErrorCode};
use flowstone_notation::moment::parse_span_with_unit;
use http::StatusCode;
use serde::Deserialize;
use serde_json::json;

use super::answers::{done, ok, plan};
use super::asking::Id;
use crate::call::Call;
use crate::failure::Failure;
use crate::route::Answer;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Replacement {
    with: Id,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Maintenance {
    duration: String,
}

/// Returns the broker that the path names, if the cluster has it.
async fn named(call: &Call) -> Result<(Admin, i32), Failure> {
    let (admin, Id(broker)) = (call.admin()?, call.parsed("broker")?);
    call.needs(Operation::Alter, &Resource::Cluster)?;
    if admin.describe_cluster().await?.brokers.iter().all(|known| known.id != broker) {
        let message = format!("the cluster has no broker {broker}; `flowstone broker-admin list` shows its brokers");
        return Err(Failure::new(ErrorCode::InvalidRequest, message).with_status(StatusCode::NOT_FOUND));
    }
    Ok((admin, broker))
}

pub(super) async fn maintain(call: Call) -> Answer {
    let (dry_run, Maintenance { duration }) = (call.is_dry_run()?, call.json().await?);
    let duration = parse_span_with_unit(&duration).map_err(|why| Failure::invalid(format!("`duration`: {why}")))?;
    let (admin, broker) = named(&call).await?;
    let until_ms = admin.maintain_broker(broker, duration, dry_run).await?;
    ok(&json!({ "broker": broker, "until_ms": until_ms, "dry_run": dry_run }))
}

pub(super) async fn end_maintenance(call: Call) -> Answer {
    call.has_no_body().await?;
    let dry_run = call.is_dry_run()?;
    let (admin, broker) = named(&call).await?;
    admin.end_maintenance(broker, dry_run).await?;
    done(&broker.to_string(), "ended", dry_run)
}

pub(super) async fn drain(call: Call) -> Answer {
    call.has_no_body().await?;
    let dry_run = call.is_dry_run()?;
    let (admin, broker) = named(&call).await?;
    let moves = if dry_run { admin.plan_drain(broker).await } else { admin.drain_broker(broker).await };
    plan(&moves?, 0, dry_run)
}

pub(super) async fn undo_drain(call: Call) -> Answer {
    call.has_no_body().await?;
    let (admin, broker) = named(&call).await?;
    admin.undo_drain(broker).await?;
    done(&broker.to_string(), "undrained", false)
}

pub(super) async fn replace(call: Call) -> Answer {
    let (dry_run, Replacement { with: Id(new) }) = (call.is_dry_run()?, call.json().await?);
    let (admin, old) = named(&call).await?;
    let moves = if dry_run { admin.plan_replace(old, new).await } else { admin.replace_broker(old, new).await };
    plan(&moves?, 0, dry_run)
}

pub(super) async fn decommission(call: Call) -> Answer {
    call.has_no_body().await?;
    let dry_run = call.is_dry_run()?;
    let (admin, broker) = named(&call).await?;
    if dry_run { admin.plan_decommission(broker).await } else { admin.decommission_broker(broker).await }?;
    // The broker is gone even if this fails, and repeating the request would only find it missing.
    if !dry_run && let Err(error) = admin.rebalance(true).await {
        tracing::warn!(%error, "leaders may be uneven; run `flowstone partition rebalance --leaders-only`");
    }
    done(&broker.to_string(), "decommissioned", dry_run)
}
