//! Backups, moves, repairs and security, for a topic with parcels.

use flowstone_client::archive::RestoreCluster;
use flowstone_client::security::{Acl, Operation, QuotaKind, Resource};
use flowstone_client::{AlterTopic, Client, Login, NewTopic, Secret, StartAt};
use flowstone_test_support::until_within;
use flowstone_test_worlds::channels::lazy_channel;
use flowstone_test_worlds::secured::{PASSWORD, login};
use serde_json::Value;

use crate::archive::support::{FaultyStore, TestArchive, backup, client, cluster_id, configure, enable};
use crate::parcels::pump::{Pump, VALUE_BYTES, numbers};
use crate::parcels::racks::{ALL, BUCKET, LONG, Racks, traffic};
use crate::parcels::world::{PATIENCE, Topic, soon, until};

#[tokio::test(flavor = "multi_thread")]
async fn cluster_without_the_section_restores_the_records_keeps_the_setting_and_says_so() {
    let (archive, mut racks) = (TestArchive::new(), Racks::places().await);
    let store = FaultyStore::new(archive.path());
    ALL.into_iter().for_each(|id| archive.give(&mut racks.world, id, &store));
    let racks = racks.started().await;
    enable(&racks.world).await.expect("the archive works");
    let pump = racks.pump().await;
    racks.carries("load").await;
    let sent = pump.stop().await;
    backup(&racks.world).await;
    let old_id = cluster_id(&racks.world);
    // That deletes the bucket too.
    drop(racks);

    let (new, _) = archive.fresh(1).await;
    let client = client(&new).await;
    soon("the restore", client.archive().restore_cluster(RestoreCluster::new(old_id))).await.expect("restored");
    let described = client.admin().describe_topic("load").await.expect("described");
    assert!(described.configs.iter().any(|config| (&*config.key, &*config.value) == BUCKET));
    assert!(described.parcels_unused.is_some_and(|why| why.contains("no `parcels.url`")));
    let topic = Topic { name: "load".to_owned(), id: new.described(1, "load").await.topic_id };
    let (end, _) = new.ends(&topic, 0).await;
    assert_eq!(numbers(&new, 1, &topic, end).await, Vec::from_iter(0..sent));
    new.produce(&topic, 0, "after the restore").await;
    assert_eq!(traffic(&client, "load").await.direct[0].reason, "no_bucket");
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_and_new_followers_catch_up_directly_and_then_load_parcels() {
    let (mut racks, pump) = Racks::at_work().await;
    // A load for a broker that has just stopped may wait for its deadline.
    racks.set_deadline(LONG / 30).await;
    racks.world.stop(3).await;
    pump.goes_on().await;
    racks.world.start(3).await;
    racks.world.add_place(4).await;
    racks.equip(4, "b");
    racks.world.start(4).await;
    let admin = racks.client().await.admin();
    until("a move", async || admin.move_partition("load", 0, &[1, 4, 3]).await.map_err(|it| it.to_string())).await;
    until_within(PATIENCE, "the move's end", async || admin.list_moves().await.is_ok_and(|it| it.is_empty())).await;
    for id in [3, 4] {
        until_within(PATIENCE, "references", async || racks.metric(id, "parcel_used_bytes_total").await > 0).await;
    }
    let sent = pump.finish(&racks.world, &[1, 3, 4]).await;
    assert!(racks.metric(4, "parcel_used_bytes_total").await < (sent * VALUE_BYTES) as u64);
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_of_a_lost_disk_is_rebuilt_directly_and_then_loads_parcels() {
    let (mut racks, pump) = Racks::at_work().await;
    // A load for a broker that has just stopped may wait for its deadline.
    racks.set_deadline(LONG / 30).await;
    pump.goes_on().await;
    racks.world.stop(3).await;
    let lost = (pump.stored() * VALUE_BYTES) as u64;
    racks.world.wipe(3);
    racks.world.start(3).await;
    racks.set_deadline(LONG).await;
    until_within(PATIENCE, "references", async || racks.metric(3, "parcel_used_bytes_total").await > 0).await;
    pump.finish(&racks.world, &ALL).await;
    let counted = traffic(&racks.client().await, "load").await;
    assert!(counted.moves.other_rack_bytes >= lost, "{lost} bytes were lost: {counted:?}");
}

/// Enforces permissions. Returns an administrator's client, and the token of `ann`, who may only write to `load`.
async fn secure(racks: &Racks) -> (Client, String) {
    let (security, password) = (racks.client().await.security(), Secret::new(PASSWORD));
    for user in ["root", "ann"] {
        security.create_user(user, &password).await.expect("created");
    }
    security.grant_role("admin", "root").await.expect("granted");
    security.add_acls([Acl::allow("ann", Operation::Write, Resource::topic("load"))]).await.expect("added");
    configure(&racks.world, &[("security.access", "enforce")]).await;
    let address = racks.world.running[&1].client_addr;
    let root = Client::builder(address.to_string()).login(Login::password("root", password)).request_timeout(PATIENCE);
    let root = root.connect().await.expect("logged in");
    (root, login(lazy_channel(address), "ann", PASSWORD).await.expect("logged in"))
}

#[tokio::test(flavor = "multi_thread")]
async fn quotas_apply_and_bytes_count_once() {
    let racks = Racks::places().await.started().await;
    let load = racks.topic("load", &[]).await;
    let (root, token) = secure(&racks).await;
    // A parcel still pays at this rate, which is below that of the pump.
    root.security().set_quotas("ann", [(QuotaKind::BytesIn, 1_900_000)]).await.expect("set");
    let pump = Pump::start(&racks.world, load, Some(&token));
    until_within(PATIENCE, "a parcel", async || traffic(&root, "load").await.parcel_bytes > 0).await;
    root.security().set_quotas("ann", [(QuotaKind::BytesIn, 500_000)]).await.expect("set");
    until_within(PATIENCE, "a pause", async || pump.was_throttled()).await;
    let values = (pump.stop().await * VALUE_BYTES) as u64;
    let counted = traffic(&root, "load").await.producers.unknown_rack_bytes;
    assert!((values..values + values / 100).contains(&counted), "{counted} for {values}");
}

#[tokio::test(flavor = "multi_thread")]
async fn denial_waits_for_no_parcel_and_is_audited_as_is_the_setting() {
    let racks = Racks::places().await.started().await;
    let (load, forbidden) = (racks.topic("load", &[]).await, racks.topic("forbidden", &[]).await);
    racks.set_replication("load", "direct").await;
    let (root, token) = secure(&racks).await;
    root.admin().alter_topic(AlterTopic::new("load").set(BUCKET.0, BUCKET.1)).await.expect("changed");
    let pump = Pump::start(&racks.world, load, Some(&token));
    until_within(PATIENCE, "a parcel", async || traffic(&root, "load").await.parcel_bytes > 0).await;

    racks.hang(1, "put").await;
    let denied = Pump::start(&racks.world, forbidden, Some(&token));
    until_within(PATIENCE, "a refusal", async || denied.was_refused()).await;
    let reader = async || root.consumer().topic("__audit").start_at(StartAt::Earliest).build().await;
    let mut audit = until("the audit log", async || reader().await.map_err(|error| error.to_string())).await;
    let (mut has_change, mut has_denial) = (false, false);
    while !(has_change && has_denial) {
        let record = soon("an event", audit.next_record()).await.expect("more").expect("read");
        let event: Value = serde_json::from_str(&record.value_text()).expect("JSON");
        let field = |key: &str| event[key].as_str().unwrap_or_default();
        match ["principal", "operation", "resource", "result"].map(field) {
            ["User:root", "AlterConfigs", "topic load", "allowed"] => has_change |= field("detail").contains(BUCKET.0),
            ["User:ann", "Write", "topic forbidden", "denied"] => has_denial = true,
            _ => {}
        }
    }
    let direct = traffic(&root, "load").await.direct;
    assert!(direct.iter().all(|it| it.reason != "deadline"), "the denial has waited for a parcel: {direct:?}");
    racks.stores[&1].heal();
    pump.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_with_one_replica_or_without_racks_has_no_loader() {
    let mut racks = Racks::places().await;
    racks.world.places.values_mut().for_each(|place| place.sets.retain(|(key, _)| key != "node.rack"));
    let without_racks = racks.started().await;
    let pump = without_racks.pump().await;
    pump.goes_on().await;
    pump.finish(&without_racks.world, &ALL).await;
    let direct = traffic(&without_racks.client().await, "load").await.direct;
    assert_eq!(Vec::from_iter(direct.iter().map(|it| &it.reason)), ["no_loader"]);
    assert_eq!(without_racks.stores[&1].requests(""), [""; 0]);
    drop(without_racks);

    let (racks, _pump) = Racks::at_work().await;
    let client = racks.client().await;
    let single = NewTopic::new("single").partitions(1).replicas(1).config(BUCKET.0, BUCKET.1);
    let described = client.admin().create_topic(single).await.expect("created");
    assert!(described.parcels_unused.is_some_and(|why| why.contains("several replicas")));
    let topic = Topic { name: "single".to_owned(), id: racks.world.described(1, "single").await.topic_id };
    racks.world.produce(&topic, 0, "alone").await;
    assert_eq!(traffic(&client, "single").await.direct[0].reason, "no_loader");
}
