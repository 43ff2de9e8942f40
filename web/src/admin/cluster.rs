//! Describes the cluster, its health and its brokers, and changes its settings.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use flowstone_basics::advice;
use flowstone_client::security::Resource;
use flowstone_client::{
    AlterClusterConfig, BrokerDescription, BrokerHealth, BrokerState, ClusterHealth, ConfigValue, ErrorCode, HistoryOf,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::answers::{Totals, cluster_settings, ok};
use super::asking::{Id, if_known, read};
use super::confirming;
use super::history::{Latest, Rates};
use super::list::{Listed, Listing};
use crate::call::Call;
use crate::failure::Failure;
use crate::route::Answer;

/// Time for the controller's answer, after which the partitions' replicas are asked too.
const HEAD_START: Duration = Duration::from_millis(500);

#[derive(Default, Serialize)]
struct Broker {
    id: i32,
    state: &'static str,
    controller: bool,
    draining: bool,
    maintenance_until_ms: Option<i64>,
    address: String,
    peer_address: String,
    http_url: Option<String>,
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
            maintenance_until_ms: it.maintenance_until_ms,
            replicas: Some(it.replicas),
            leaders: Some(it.leaders),
            disk_free_bytes: of_disk(it.disk_free_bytes),
            disk_total_bytes: of_disk(it.disk_total_bytes),
            silent_ms: it.silent_ms,
            address: it.address,
            peer_address: it.peer_address,
            http_url: it.http_url,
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

/// With `without`, also asks whether that broker can be stopped, and fails if the controller does not tell.
async fn look(call: &Call, without: Option<Id>) -> Result<Seen, Failure> {
    let admin = call.admin()?;
    let cluster = read(admin.describe_cluster()).await?;
    let health = async {
        cluster.controller.ok_or_else(no_controller)?;
        match without {
            Some(Id(broker)) => read(admin.cluster_health_without(broker)).await,
            None => read(admin.cluster_health()).await,
        }
    };
    let (health, mut latest) = tokio::join!(health, Latest::ask(&admin, HistoryOf::Brokers));
    let health = if without.is_some() { Ok(health?) } else { health };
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
    let Seen { brokers, missing, .. } = look(&call, None).await?;
    ok(&listing.page(brokers, missing)?.allowing(call.allowed(&Resource::Cluster)))
}

/// What the replicas say of the partitions of users' topics. They need no controller for that.
#[derive(Clone, Copy, Serialize)]
struct Surveyed {
    partitions: usize,
    unavailable: usize,
}

async fn survey(call: &Call) -> Result<Surveyed, Failure> {
    tokio::time::sleep(HEAD_START).await;
    let topics = read(call.admin()?.survey_topics(false)).await?.items;
    Ok(Surveyed {
        partitions: topics.iter().map(|topic| topic.partitions.len()).sum(),
        unavailable: topics.iter().map(|topic| Totals::of(&topic.partitions).leaderless).sum(),
    })
}

pub(super) async fn health(call: Call) -> Answer {
    let without = call.query.get("without")?;
    let (mut looking, mut surveying) = (pin!(look(&call, without)), pin!(survey(&call)));
    let (seen, surveyed) = tokio::select! {
        seen = &mut looking => (seen, None),
        surveyed = &mut surveying => (looking.await, Some(surveyed)),
    };
    let Seen { controller, health, brokers, mut missing } = seen?;
    let (mut answer, surveyed) = match health {
        Some(health) => (json!(health), None),
        None => {
            let surveyed = if let Some(surveyed) = surveyed { surveyed } else { surveying.await };
            let surveyed = if_known("the replicas' reports", surveyed, &mut missing);
            (unknown_health(controller, surveyed), surveyed)
        }
    };
    (answer["brokers"], answer["surveyed"], answer["missing"]) = (json!(brokers), json!(surveyed), json!(missing));
    ok(&answer)
}

/// Returns what can be said of the health if the controller, which judges it, has not answered.
fn unknown_health(controller: Option<i32>, surveyed: Option<Surveyed>) -> Value {
    let (what, remedy) = match controller {
        Some(id) => (
            format!("broker {id}, the controller, has not answered in time, so the cluster's health is not known"),
            advice!(late_controller_gets_its_network_back, "if this lasts, check that broker's load and network"),
        ),
        None => (
            "the cluster has no controller, so topics, users and replicas cannot be changed".to_owned(),
            advice!(
                brokers_that_cannot_elect_a_controller_are_connected,
                "a controller needs a majority: start the brokers that are down, and check the network between them"
            ),
        ),
    };
    let (what, unavailable) = match surveyed {
        Some(Surveyed { partitions, unavailable: unavailable @ 1.. }) => {
            (format!("{unavailable} of {partitions} partitions cannot be written or read; {what}"), unavailable)
        }
        _ => (what, 0),
    };
    json!({
        "healthy": false,
        "causes": [{ "what": what, "remedy": remedy.to_string(), "broker": controller, "partitions": unavailable }],
        "controller": controller,
        "partitions_total": null,
        "under_replicated": null,
        "leaderless": null,
        "moving": null,
        "checked_age_ms": null,
        "partitions": [],
        "archive": null,
        "mirror_problems": [],
        "notes": [],
        "without": null,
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
    accept_loss: bool,
}

pub(super) async fn config(call: Call) -> Answer {
    let configs = read(call.admin()?.cluster_config()).await?;
    configured(&call, configs)
}

pub(super) async fn alter_config(call: Call) -> Answer {
    let change = AlterClusterConfig::new().validate_only(call.is_dry_run()?);
    let Change { set, unset, accept_loss } = call.json().await?;
    let change = set.into_iter().fold(change, |change, (key, value)| change.set(key, value));
    let change = unset.into_iter().fold(change, AlterClusterConfig::unset);
    let (admin, can_delete_records) = (call.admin()?, change.can_delete_records());
    if can_delete_records && !accept_loss && !call.is_dry_run()? {
        let after = admin.alter_cluster_config(change.clone().validate_only(true)).await?;
        confirming::refuse(&admin.cluster_losses(&after).await)?;
    }
    let configs = admin.alter_cluster_config(change).await?;
    if call.is_dry_run()? {
        let losses = if can_delete_records { admin.cluster_losses(&configs).await } else { Vec::new() };
        let allowed = call.allowed(&Resource::Cluster);
        return ok(&json!({ "configs": cluster_settings(configs), "allowed": allowed, "losses": losses }));
    }
    configured(&call, configs)
}

fn configured(call: &Call, configs: Vec<ConfigValue>) -> Answer {
    ok(&json!({ "configs": cluster_settings(configs), "allowed": call.allowed(&Resource::Cluster) }))
}
