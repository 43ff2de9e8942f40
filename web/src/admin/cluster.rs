//! Describes the cluster, its health and its brokers, and changes its settings.

use std::collections::BTreeMap;

use flowstone_client::security::Resource;
use flowstone_client::{
    AlterClusterConfig, BrokerDescription, BrokerHealth, BrokerState, ClusterHealth, ConfigValue, ErrorCode, HistoryOf,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::answers::{cluster_settings, ok};
use super::asking::{if_known, read};
use super::history::{Latest, Rates};
use super::list::{Listed, Listing};
use crate::call::Call;
use crate::failure::Failure;
use crate::route::Answer;

#[derive(Default, Serialize)]
struct Broker {
    id: i32,
    state: &'static str,
    controller: bool,
    draining: bool,
    address: String,
    peer_address: String,
    rack: String,
    version: String,
    replicas: Option<i32>,
    leaders: Option<i32>,
    disk_free_bytes: Option<u64>,
    disk_total_bytes: Option<u64>,
    silent_ms: Option<i64>,
    detail: String,
    rates: Rates,
}

impl Broker {
    fn reported(it: BrokerHealth) -> Self {
        // A broker that has not reported its disk has zeros.
        let of_disk = |bytes| (it.disk_total_bytes > 0).then_some(bytes);
        Self {
            id: it.id,
            state: if it.state == BrokerState::Alive { "alive" } else { "dead" },
            draining: it.draining,
            replicas: Some(it.replicas),
            leaders: Some(it.leaders),
            disk_free_bytes: of_disk(it.disk_free_bytes),
            disk_total_bytes: of_disk(it.disk_total_bytes),
            silent_ms: it.silent_ms,
            address: it.address,
            peer_address: it.peer_address,
            rack: it.rack,
            version: it.version,
            detail: it.detail,
            ..Self::default()
        }
    }

    fn registered(BrokerDescription { id, address, rack, version, .. }: BrokerDescription) -> Self {
        Self { id, state: "unknown", address, rack, version, ..Self::default() }
    }
}

impl Listed for Broker {
    const SORTS: &'static [&'static str] = &["id", "replicas", "leaders", "disk_free_bytes", "bytes_in"];

    fn name(&self) -> String {
        format!("{:010}", self.id)
    }

    fn matched(&self) -> String {
        format!("{} {} {}", self.id, self.address, self.rack)
    }

    fn figure(&self, sort: &str) -> Option<u64> {
        match sort {
            "replicas" => self.replicas?.try_into().ok(),
            "leaders" => self.leaders?.try_into().ok(),
            "disk_free_bytes" => self.disk_free_bytes,
            rate => self.rates.figure(rate),
        }
    }
}

/// What is known of the brokers. Only the controller knows their health.
struct Seen {
    controller: Option<i32>,
    health: Option<ClusterHealth>,
    brokers: Vec<Broker>,
    missing: Vec<String>,
}

async fn look(call: &Call) -> Result<Seen, Failure> {
    let admin = call.admin()?;
    let cluster = read(admin.describe_cluster()).await?;
    let health = async {
        cluster.controller.ok_or_else(no_controller)?;
        read(admin.cluster_health()).await
    };
    let (health, mut latest) = tokio::join!(health, Latest::ask(&admin, HistoryOf::Brokers));
    let mut missing = Vec::new();
    let mut health = if_known("the states of brokers and partitions", health, &mut missing);
    missing.append(&mut latest.missing);
    let mut brokers: Vec<_> = match &mut health {
        Some(health) => health.brokers.drain(..).map(Broker::reported).collect(),
        None => cluster.brokers.into_iter().map(Broker::registered).collect(),
    };
    let controller = health.as_ref().map_or(cluster.controller, |health| health.controller);
    for broker in &mut brokers {
        broker.controller = controller == Some(broker.id);
        broker.rates = latest.of(&broker.id.to_string());
    }
    Ok(Seen { controller, health, brokers, missing })
}

pub(super) fn no_controller() -> Failure {
    Failure::new(ErrorCode::NoLeader, "the cluster has no controller")
}

pub(super) async fn brokers(call: Call) -> Answer {
    let listing = Listing::of::<Broker>(&call.query)?;
    let Seen { brokers, missing, .. } = look(&call).await?;
    ok(&listing.page(brokers, missing)?.allowing(call.allowed(&Resource::Cluster)))
}

pub(super) async fn health(call: Call) -> Answer {
    let Seen { controller, health, brokers, missing } = look(&call).await?;
    let mut answer = match health {
        Some(health) => json!(health),
        None => unknown_health(controller),
    };
    (answer["brokers"], answer["missing"]) = (json!(brokers), json!(missing));
    ok(&answer)
}

/// Returns what can be said of the health if the controller, which judges it, has not answered.
fn unknown_health(controller: Option<i32>) -> Value {
    let (what, remedy) = match controller {
        Some(id) => (
            format!("broker {id}, the controller, has not answered in time, so the cluster's health is not known"),
            "if this lasts, check that broker's load and network",
        ),
        None => (
            "the cluster has no controller, so topics, users and replicas cannot be changed".to_owned(),
            "a controller needs a majority: start the brokers that are down, and check the network between them",
        ),
    };
    json!({
        "healthy": false,
        "causes": [{ "what": what, "remedy": remedy, "broker": controller, "partitions": 0 }],
        "controller": controller,
        "partitions_total": null,
        "under_replicated": null,
        "leaderless": null,
        "partitions": [],
        "archive": null,
        "mirror_problems": [],
    })
}

pub(super) async fn describe(call: Call) -> Answer {
    let cluster = read(call.admin()?.describe_cluster()).await?;
    let mut answer = json!(cluster);
    answer["allowed"] = json!(call.allowed(&Resource::Cluster));
    ok(&answer)
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Change {
    set: BTreeMap<String, String>,
    unset: Vec<String>,
}

pub(super) async fn config(call: Call) -> Answer {
    let configs = read(call.admin()?.cluster_config()).await?;
    configured(&call, configs)
}

pub(super) async fn alter_config(call: Call) -> Answer {
    let change = AlterClusterConfig::new().validate_only(call.is_dry_run()?);
    let Change { set, unset } = call.json().await?;
    let change = set.into_iter().fold(change, |change, (key, value)| change.set(key, value));
    let change = unset.into_iter().fold(change, AlterClusterConfig::unset);
    let configs = call.admin()?.alter_cluster_config(change).await?;
    configured(&call, configs)
}

fn configured(call: &Call, configs: Vec<ConfigValue>) -> Answer {
    ok(&json!({ "configs": cluster_settings(configs), "allowed": call.allowed(&Resource::Cluster) }))
}
