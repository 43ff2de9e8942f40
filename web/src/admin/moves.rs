//! Moves replicas and leaders between brokers.

use flowstone_client::security::{Operation, Resource};
use flowstone_client::{MoveDescription, WhichMoves};
use http::StatusCode;
use serde::Deserialize;
use serde_json::json;

use super::answers::{ok, plan};
use super::asking::{Id, given, if_known, not_empty, read};
use super::cluster::no_controller;
use super::list::{Listed, Listing};
use crate::call::Call;
use crate::failure::Failure;
use crate::route::Answer;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Move {
    topic: String,
    partition: Id,
    brokers: Vec<Id>,
    #[serde(default)]
    accept_fewer_replicas: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Transfer {
    topic: String,
    partition: Id,
    #[serde(default, deserialize_with = "given")]
    to: Option<Id>,
}

impl Listed for MoveDescription {
    const SORTS: &'static [&'static str] = &["topic", "bytes_total"];

    fn name(&self) -> String {
        format!("{} {:010}", self.topic, self.partition)
    }

    fn matched(&self) -> String {
        self.topic.clone()
    }

    fn figure(&self, _sort: &str) -> Option<u64> {
        Some(self.bytes_total)
    }
}

pub(super) async fn list(call: Call) -> Answer {
    let (listing, admin) = (Listing::of::<MoveDescription>(&call.query)?, call.admin()?);
    let moves = match read(admin.describe_cluster()).await?.controller {
        Some(_) => read(admin.list_moves()).await,
        None => Err(no_controller()),
    };
    let mut missing = Vec::new();
    let moves = if_known("the moves", moves, &mut missing).unwrap_or_default();
    ok(&listing.page(moves, missing)?.allowing(call.allowed(&Resource::Cluster)))
}

pub(super) async fn start(call: Call) -> Answer {
    let (admin, dry_run) = (call.admin()?, call.is_dry_run()?);
    let Move { topic, partition: Id(partition), brokers, accept_fewer_replicas } = call.json().await?;
    not_empty("brokers", &brokers)?;
    let brokers: Vec<_> = brokers.into_iter().map(|broker| broker.0).collect();
    let planned = admin.plan_move(&topic, partition, &brokers).await?;
    if dry_run {
        return plan(&[planned], 0, true);
    }
    let (before, after) = (planned.from.len(), planned.to.len());
    if after < before && !accept_fewer_replicas {
        let message = format!(
            "nothing was changed: this cuts the replicas from {before} to {after}; send `\"accept_fewer_replicas\": true` \
             if that is meant"
        );
        return Err(Failure::invalid(message).with_status(StatusCode::CONFLICT));
    }
    plan(&[admin.move_partition(&topic, partition, &brokers).await?], 0, false)
}

pub(super) async fn cancel(call: Call) -> Answer {
    call.has_no_body().await?;
    let Id(partition) = call.parsed("partition")?;
    call.needs(Operation::Alter, &Resource::Cluster)?;
    plan(&[call.admin()?.cancel_move(call.name("topic"), partition).await?], 0, false)
}

pub(super) async fn cancel_many(call: Call) -> Answer {
    call.has_no_body().await?;
    let (admin, dry_run) = (call.admin()?, call.is_dry_run()?);
    let broker = |name: &str| call.query.get::<Id>(name).map(|id| id.map(|id| id.0));
    let given = [
        call.query.flag("all")?.then_some(WhichMoves::All),
        broker("to")?.map(WhichMoves::To),
        broker("from")?.map(WhichMoves::From),
        broker("broker")?.map(WhichMoves::ToOrFrom),
    ];
    let [which] = given.into_iter().flatten().collect::<Vec<_>>()[..] else {
        return Err(Failure::invalid("give exactly one of the parameters `all=true`, `to`, `from` and `broker`"));
    };
    call.needs(Operation::Alter, &Resource::Cluster)?;
    ok(&if dry_run { admin.plan_cancel_moves(which).await } else { admin.cancel_moves(which).await }?)
}

pub(super) async fn transfer_leader(call: Call) -> Answer {
    let Transfer { topic, partition: Id(partition), to } = call.json().await?;
    let leader = call.admin()?.transfer_leader(&topic, partition, to.map(|broker| broker.0)).await?;
    ok(&json!({ "topic": topic, "partition": partition, "leader": leader }))
}

pub(super) async fn rebalance(call: Call) -> Answer {
    call.has_no_body().await?;
    let (admin, dry_run, leaders_only) = (call.admin()?, call.is_dry_run()?, call.query.flag("leaders_only")?);
    let planned = if dry_run { admin.plan_rebalance(leaders_only).await } else { admin.rebalance(leaders_only).await }?;
    plan(&planned.moves, planned.leader_transfers, dry_run)
}
