//! Creates, describes, alters and deletes one topic.

use std::collections::BTreeMap;

use flowstone_client::archive::TopicOrigin;
use flowstone_client::mirror::MirrorOrigin;
use flowstone_client::security::{Operation, Resource};
use flowstone_client::{AlterTopic, DeleteTopic, NewTopic, PartitionDescription, RetentionLoss, TopicDescription};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::answers::{Setting, Totals, ok, settings};
use super::asking::{given, read};
use super::confirming;
use super::deleted::{can_be_undone, would_be_kept};
use crate::call::Call;
use crate::response::json;
use crate::route::Answer;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Creation {
    name: String,
    #[serde(default, deserialize_with = "given")]
    partitions: Option<i32>,
    #[serde(default, deserialize_with = "given")]
    replication_factor: Option<i32>,
    #[serde(default)]
    configs: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Change {
    #[serde(default, deserialize_with = "given")]
    partitions: Option<i32>,
    #[serde(default)]
    set: BTreeMap<String, String>,
    #[serde(default)]
    unset: Vec<String>,
    #[serde(default)]
    accept_loss: bool,
}

#[derive(Serialize)]
struct Topic {
    name: String,
    topic_id: String,
    replication_factor: i32,
    internal: bool,
    configs: Vec<Setting>,
    partitions: Vec<PartitionDescription>,
    origins: Vec<TopicOrigin>,
    mirror: Option<MirrorOrigin>,
    frozen: bool,
    protected: bool,
    deletion_disabled: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    parcels_unused: Option<String>,
    allowed: Vec<Operation>,
    /// Only in the dry run of a change.
    #[serde(skip_serializing_if = "Option::is_none")]
    losses: Option<Vec<RetentionLoss>>,
    /// What a change does to the keys of the records.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

impl Topic {
    fn new(call: &Call, topic: TopicDescription) -> Self {
        Self {
            allowed: call.allowed(&Resource::topic(&topic.name)),
            name: topic.name,
            topic_id: topic.topic_id,
            replication_factor: topic.replication_factor,
            internal: topic.internal,
            configs: settings(topic.configs),
            partitions: topic.partitions,
            origins: topic.origins,
            mirror: topic.mirror,
            frozen: topic.frozen,
            protected: topic.protected,
            deletion_disabled: topic.deletion_disabled,
            parcels_unused: topic.parcels_unused,
            losses: None,
            warning: None,
        }
    }
}

pub(super) async fn create(call: Call) -> Answer {
    let dry_run = call.is_dry_run()?;
    let Creation { name, partitions, replication_factor, configs } = call.json().await?;
    call.needs(Operation::Create, &Resource::topic(&name))?;
    let topic = NewTopic::new(name).validate_only(dry_run);
    let topic = partitions.into_iter().fold(topic, NewTopic::partitions);
    let topic = replication_factor.into_iter().fold(topic, NewTopic::replicas);
    let topic = configs.into_iter().fold(topic, |topic, (key, value)| topic.config(key, value));
    let created = call.admin()?.create_topic(topic).await?;
    Ok(json(if dry_run { StatusCode::OK } else { StatusCode::CREATED }, &Topic::new(&call, created)))
}

pub(super) async fn describe(call: Call) -> Answer {
    let topic = read(call.admin()?.describe_topic(call.name("topic"))).await?;
    ok(&Topic::new(&call, topic))
}

pub(super) async fn key_index(call: Call) -> Answer {
    ok(&json!({ "replicas": read(call.client()?.keys(call.name("topic")).status()).await? }))
}

pub(super) async fn alter(call: Call) -> Answer {
    let change = AlterTopic::new(call.name("topic")).validate_only(call.is_dry_run()?);
    let Change { partitions, set, unset, accept_loss } = call.json().await?;
    let can_delete_records = set.keys().chain(&unset).any(|key| RetentionLoss::can_follow_from(key));
    let change = partitions.into_iter().fold(change, AlterTopic::partitions);
    let change = set.into_iter().fold(change, |change, (key, value)| change.set(key, value));
    let change = unset.into_iter().fold(change, AlterTopic::unset);
    let admin = call.admin()?;
    if can_delete_records && !accept_loss && !call.is_dry_run()? {
        let after = admin.alter_topic(change.clone().validate_only(true)).await?;
        confirming::refuse(admin.retention_loss(&after).await.as_slice())?;
    }
    let warning = admin.placement_warning(&change).await;
    let altered = admin.alter_topic(change).await?;
    let losses = match call.is_dry_run()? {
        true => Some(admin.retention_loss(&altered).await.into_iter().collect()),
        false => None,
    };
    ok(&Topic { warning, losses, ..Topic::new(&call, altered) })
}

pub(super) async fn delete(call: Call) -> Answer {
    call.has_no_body().await?;
    let admin = call.admin()?;
    let name = call.name("topic");
    let dry_run = call.is_dry_run()?;
    let now = call.query.flag("now")?;
    call.needs(Operation::Delete, &Resource::topic(name))?;
    let topic = admin.describe_topic(name).await?;
    let mut topic_id = topic.topic_id.clone();
    let kept = if dry_run {
        topic.check_may_delete()?;
        let refusal = admin.check_undoable(name).await.err();
        would_be_kept(&admin, now || refusal.is_some_and(|it| it.code() == flowstone_client::ErrorCode::InvalidRequest))
            .await
    } else {
        let deletion = admin.delete_topic_with(DeleteTopic::new(name).now(now)).await?;
        // The name may have passed to another topic since the description.
        topic_id = deletion.id.unwrap_or(topic_id);
        deletion.kept
    };
    ok(&json!({
        "name": name,
        "topic_id": topic_id,
        "partitions": topic.partitions.len(),
        "records": Totals::of(&topic.partitions).records,
        "can_be_undone": can_be_undone(kept),
        "kept_until_ms": kept.until_ms(),
        "dry_run": dry_run,
    }))
}
