//! Shows and pauses the autopilot, and unpins partitions.

use flowstone_client::Autopilot;
use flowstone_client::security::{Operation, Resource};
use serde::Serialize;
use serde_json::json;

use super::answers::{done, ok};
use super::asking::{Id, read};
use super::cluster::no_controller;
use crate::call::Call;
use crate::route::Answer;

#[derive(Serialize)]
struct Described {
    #[serde(flatten)]
    autopilot: Autopilot,
    feature_level: i32,
    allowed: Vec<Operation>,
}

pub(super) async fn describe(call: Call) -> Answer {
    let admin = call.admin()?;
    let cluster = read(admin.describe_cluster()).await?;
    cluster.controller.ok_or_else(no_controller)?;
    let autopilot = read(admin.describe_autopilot()).await?;
    ok(&Described { autopilot, feature_level: cluster.feature_level, allowed: call.allowed(&Resource::Cluster) })
}

pub(super) async fn pause(call: Call) -> Answer {
    call.has_no_body().await?;
    call.admin()?.pause_autopilot().await?;
    done("autopilot", "paused", false)
}

pub(super) async fn resume(call: Call) -> Answer {
    call.has_no_body().await?;
    call.admin()?.resume_autopilot().await?;
    done("autopilot", "resumed", false)
}

pub(super) async fn unpin(call: Call) -> Answer {
    call.has_no_body().await?;
    call.has_no_empty(&["partition"])?;
    let (topic, dry_run) = (call.name("topic"), call.is_dry_run()?);
    let partition = call.query.get::<Id>("partition")?.map(|partition| partition.0);
    let partitions = call.admin()?.unpin(topic, partition, dry_run).await?;
    ok(&json!({ "topic": topic, "partitions": partitions, "dry_run": dry_run }))
}
