//! Tests of the autopilot with real brokers and a short `autopilot.window`.

use std::collections::BTreeSet;

use flowstone_api::autopilot_client::AutopilotClient;
use flowstone_protocol::{ErrorCode, pb};
use flowstone_test_worlds::channels::lazy_channel;
use flowstone_test_worlds::single::get;
use tonic::transport::Channel;

use super::world::{NOBODY_DIES, World, error_of, soon, until};

type Described = pb::DescribeAutopilotResponse;

/// Returns a client of the broker with the highest id, which is seldom the controller.
fn autopilot(world: &World) -> AutopilotClient<Channel> {
    AutopilotClient::new(lazy_channel(world.running.values().last().expect("one runs").client_addr))
}

async fn set(world: &World, settings: &[(&str, &str)]) {
    let set = settings.iter().map(|(key, value)| pb::ConfigEntry { key: (*key).into(), value: (*value).into() });
    let request = pb::AlterClusterConfigRequest { set: set.collect(), ..Default::default() };
    until("the settings", async || {
        world.any().admin.alter_cluster_config(request.clone()).await.map_err(|it| it.to_string())
    })
    .await;
}

async fn described_once(world: &World, what: &str, holds: impl Fn(&Described) -> bool) -> Described {
    until(what, async || {
        let described = autopilot(world).describe_autopilot(pb::DescribeAutopilotRequest {}).await;
        let described = described.map_err(|status| status.to_string())?.into_inner();
        if holds(&described) { Ok(described) } else { Err(format!("{described:?}")) }
    })
    .await
}

async fn noted(world: &World, kind: &str, text: &str) {
    until(text, async || {
        let notes = world.any().health().await.map_err(|error| error.to_string())?.notes;
        let is_there = notes.iter().any(|note| note.kind == kind && note.what.contains(text));
        if is_there { Ok(()) } else { Err(format!("{notes:?}")) }
    })
    .await;
}

fn broker(described: &Described, id: i32) -> &pb::AutopilotBroker {
    described.brokers.iter().find(|broker| broker.broker_id == id).expect("listed")
}

/// Returns the name and the value of each series of the autopilot, on all brokers.
async fn metrics(world: &World) -> Vec<(String, String)> {
    let mut text = String::new();
    for broker in world.running.values() {
        text += &get(broker.admin_addr, "/metrics").await.1;
    }
    let series = text
        .lines()
        .filter(|line| is_of_autopilot(line))
        .filter_map(|line| Some((line.split(['{', ' ']).next()?.to_owned(), line.rsplit(' ').next()?.to_owned())));
    series.collect()
}

fn is_of_autopilot(name: &str) -> bool {
    name.starts_with("flowstone_autopilot_") || name.starts_with("flowstone_brokers_in_maintenance")
}

/// Returns the metric of the alert "cannot heal" from each broker that has it.
async fn cannot_heal(world: &World) -> Vec<String> {
    let series = metrics(world).await.into_iter();
    series.filter(|(name, _)| name == "flowstone_autopilot_cannot_heal").map(|(_, value)| value).collect()
}

async fn maintain(world: &World, broker_id: i32, duration_ms: i64) -> Result<Option<i64>, ErrorCode> {
    let request = pb::MaintainBrokerRequest { broker_id, duration_ms, end: duration_ms == 0, validate_only: false };
    let answered = soon("maintenance", autopilot(world).maintain_broker(request)).await;
    answered.map(|response| response.into_inner().until_ms).map_err(|status| error_of(status).code)
}

async fn pause(world: &World, paused: bool) {
    let request = pb::PauseAutopilotRequest { paused };
    soon("pause", autopilot(world).pause_autopilot(request)).await.expect("accepted");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_broker_gets_its_share_and_a_lost_one_is_healed_while_pins_stay() {
    let mut world = World::of(3).await;
    set(&world, &[("autopilot.mode", "advise"), ("autopilot.window", "3s"), ("autopilot.disk_max", "95%")]).await;
    let topic = world.any().create("orders", 8, 3).await.expect("created");
    for partition in 0..8 {
        world.produce(&topic, partition, "kept").await;
    }
    let pin = pb::MovePartitionRequest { topic: "orders".into(), brokers: vec![1, 2, 3], ..Default::default() };
    soon("move", world.any().admin.move_partition(pin)).await.expect("pinned");
    world.add_place(4).await;
    world.start(4).await;

    // Neither advice nor a paused autopilot moves anything.
    let advised = described_once(&world, "advice", |it| it.advice.iter().any(|step| step.to.contains(&4))).await;
    assert!(advised.advice.iter().all(|step| step.partition != 0 && !step.reason.is_empty()), "{advised:?}");
    assert!(broker(&advised, 1).stored_bytes > Some(0) && broker(&advised, 4).stored_bytes == Some(0), "{advised:?}");
    assert_eq!(advised.pinned_partitions, 1);
    noted(&world, "autopilot", "would change").await;
    let dry_run = pb::RebalanceRequest { validate_only: true, leaders_only: false };
    let plan = soon("rebalance", world.any().admin.rebalance(dry_run)).await.expect("planned").into_inner();
    assert!(plan.moves.iter().any(|it| it.to.contains(&4) && it.bytes > 0 && !it.reason.is_empty()), "{plan:?}");
    pause(&world, true).await;
    set(&world, &[("autopilot.mode", "on")]).await;
    noted(&world, "autopilot", "is paused, and would change").await;
    let paused = described_once(&world, "the pause", |it| it.paused && it.mode == "on").await;
    assert_eq!((paused.actions.len(), broker(&paused, 4).replicas), (0, 0));

    pause(&world, false).await;
    let grown = described_once(&world, "its share", |it| broker(it, 4).replicas >= 5 && it.moves.is_empty()).await;
    assert!(grown.actions.iter().flat_map(|it| &it.step).any(|step| step.rule == "replicas"), "{grown:?}");
    let has_arrived = |it: &pb::AutopilotAction| it.outcome == "done" && it.step.iter().any(|step| step.kind == "move");
    described_once(&world, "a finished move", |it| it.actions.iter().any(has_arrived)).await;
    let partitions = world.described(1, "orders").await.partitions;
    assert_eq!(partitions[0].replicas, [1, 2, 3]);
    assert!(partitions.iter().all(|it| it.pinned == (it.partition == 0)), "{partitions:?}");
    let page =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operate/monitoring.md")).expect("a page");
    let documented: BTreeSet<String> = page.split('`').filter(|it| is_of_autopilot(it)).map(str::to_owned).collect();
    assert_eq!(documented, metrics(&world).await.into_iter().map(|(name, _)| name).collect());

    // The next controller needs all sizes again, although none of them changes.
    let lost = if grown.controller_id == 4 { 1 } else { grown.controller_id };
    set(&world, &[("autopilot.dead_after", "1s")]).await;
    world.kill(lost).await;
    let healed = described_once(&world, "healing", |it| broker(it, lost).replicas == 0 && it.moves.is_empty()).await;
    assert_eq!((broker(&healed, lost).alive, broker(&healed, lost).load), (false, None));
    world.healthy().await;
    for partition in 0..8 {
        assert_eq!(world.copy(4, &topic, partition).await, ["kept"]);
    }
    let unpin = pb::UnpinPartitionsRequest { topic: "orders".into(), partition: None, validate_only: false };
    for expected in [&[0][..], &[]] {
        let unpinned = soon("unpin", autopilot(&world).unpin_partitions(unpin.clone())).await.expect("accepted");
        assert_eq!(unpinned.into_inner().partitions, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn maintenance_takes_leaderships_and_holds_healing_back_until_it_ends() {
    // A broker that stops is fenced at once. The others must not seem dead, because they cannot be healed either.
    let mut world = World::with(3, &[("limits.broker_session_timeout", "30s")]).await;
    set(&world, &[("autopilot.window", "3s"), ("autopilot.dead_after", "1s"), ("autopilot.disk_max", "95%")]).await;
    let topic = world.any().create("orders", 3, 3).await.expect("created");
    until("a load", async || {
        world.produce(&topic, 0, "work").await;
        let described = described_once(&world, "a description", |_| true).await;
        described.brokers.iter().all(|it| it.load > Some(0.0)).then_some(()).ok_or(format!("{described:?}"))
    })
    .await;
    let id = described_once(&world, "leaders", |it| it.brokers.iter().all(|it| it.leaders > 0)).await.controller_id;
    for (broker_id, duration_ms) in [(9, 60_000), (id, -1), (id, i64::MAX)] {
        assert_eq!(maintain(&world, broker_id, duration_ms).await, Err(ErrorCode::InvalidRequest));
    }

    let until_ms = maintain(&world, id, 3_600_000).await.expect("begun");
    let led = described_once(&world, "no leadership", |it| it.controller_id != id && broker(it, id).leaders == 0).await;
    assert!(until_ms.is_some() && broker(&led, id).maintenance_until_ms == until_ms);
    noted(&world, "maintenance", &format!("broker {id} is in maintenance")).await;
    assert_eq!(maintain(&world, id, 0).await, Ok(None));
    described_once(&world, "its leaderships", |it| broker(it, id).leaders > 0).await;

    maintain(&world, id, 3_600_000).await.expect("begun");
    world.stop(id).await;
    let dead = described_once(&world, "its death", |it| !broker(it, id).alive && it.planned_at_ms.is_some()).await;
    let is_overdue = |it: &Described| it.planned_at_ms > dead.planned_at_ms.map(|at| at + 2_000);
    let waiting = described_once(&world, "a plan after `dead_after`", is_overdue).await;
    assert!(waiting.obstacles.iter().all(|it| it.rule != "heal"), "{waiting:?}");
    assert_eq!(cannot_heal(&world).await, ["0"]);
    // The maintenance ends by itself, and no other broker can take the replicas.
    maintain(&world, id, 1_000).await.expect("shortened");
    noted(&world, "autopilot", "cannot heal").await;
    described_once(&world, "the obstacle", |it| it.obstacles.iter().any(|it| it.broker_id == Some(id))).await;
    let unhealed = cannot_heal(&world).await;
    assert!(unhealed.len() == 1 && unhealed[0] != "0", "{unhealed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_with_a_failed_disk_loses_its_leaderships_and_is_healed_while_it_runs() {
    let mut world = World::with(3, &[NOBODY_DIES]).await;
    set(&world, &[("autopilot.window", "3s"), ("autopilot.dead_after", "1s"), ("autopilot.disk_max", "95%")]).await;
    let topic = world.any().create("orders", 3, 3).await.expect("created");
    world.produce(&topic, 0, "kept").await;
    let id = described_once(&world, "leaders", |it| it.brokers.iter().all(|it| it.leaders > 0)).await.controller_id;
    // The probe of the disk fails if this file is gone.
    std::fs::remove_file(world.places[&id].dir.join("LOCK")).expect("removed");
    described_once(&world, "no leadership", |it| it.controller_id != id && broker(it, id).leaders == 0).await;
    noted(&world, "autopilot", &format!("cannot heal: the disk of broker {id} has been failing")).await;

    world.add_place(4).await;
    world.set_all(&[NOBODY_DIES]);
    world.start(4).await;
    let healed = described_once(&world, "healing", |it| broker(it, id).replicas == 0 && it.moves.is_empty()).await;
    assert!(broker(&healed, id).alive, "{healed:?}");
    assert_eq!(world.copy(4, &topic, 0).await, ["kept"]);
}
