//! A bucket or a loader is slow, away or wrong. No producer gets an error, and all replicas stay equal.

use std::time::{Duration, Instant};

use flowstone_test_support::until_within;

use crate::archive::support::{Fault, cluster_id};
use crate::parcels::pump::{FILLING, Pump, VALUE_BYTES};
use crate::parcels::racks::{ALL, LONG, Racks, traffic};
use crate::parcels::world::{PATIENCE, until};

/// A `parcels.deadline` for which a test can wait. Probes then follow each other after two seconds.
const SHORT: Duration = Duration::from_millis(400);

/// Returns the new content of a file, or `None` to delete it.
type Damage = fn(Vec<u8>) -> Option<Vec<u8>>;

/// Sets the [`SHORT`] deadline, and waits until no parcel has the old one.
async fn shorten_the_deadline(racks: &Racks, pump: &Pump) {
    racks.set_deadline(SHORT).await;
    pump.goes_on().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn quiet_topic_sends_no_request_and_busy_one_leaves_no_file() {
    let racks = Racks::places().await.started().await;
    let quiet = racks.topic("quiet", &[]).await;
    let began = Instant::now();
    while began.elapsed() < Duration::from_millis(600) {
        racks.world.produce(&quiet, 0, "small").await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(racks.direct("quiet").await > 0 && racks.stores.values().all(|store| store.requests("").is_empty()));

    let pump = racks.pump().await;
    until_within(PATIENCE, "many parcels", async || racks.carried("load").await >= 40 * VALUE_BYTES as u64).await;
    let values = (pump.finish(&racks.world, &ALL).await * VALUE_BYTES) as u64;
    // Each follower has got each batch in one way or the other. Raft may have sent some again.
    let counted = traffic(&racks.client().await, "load").await;
    let direct: u64 = counted.direct.iter().map(|direct| direct.bytes).sum();
    assert!(counted.parcel_bytes + counted.replication.other_rack_bytes >= 2 * values, "{counted:?}");
    assert!(counted.parcel_bytes + 2 * direct <= 2 * counted.producers.unknown_rack_bytes, "{counted:?}");
    until_within(PATIENCE, "an empty bucket", async || racks.files().is_empty()).await;
    for (id, kind) in [(1, "own"), (2, "loaded"), (3, "loaded")] {
        until_within(PATIENCE, "free memory", async || racks.memory(id, kind).await == 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn late_puts_end_the_gathering_until_three_probes_are_in_time() {
    let (racks, pump) = Racks::at_work().await;
    shorten_the_deadline(&racks, &pump).await;
    racks.hang(1, "put").await;
    pump.goes_on().await;
    racks.goes_directly("deadline").await;
    racks.goes_directly("bucket_away").await;
    assert!(racks.note("parcels_bucket_away").await.contains("cents"));
    pump.goes_on().await;

    let put_bytes = async || racks.metric(1, "parcel_bytes_total{operation=\"put\"}").await;
    let (bytes, puts) = (put_bytes().await, racks.stores[&1].requests(" put").len());
    racks.stores[&1].heal();
    until_within(PATIENCE, "a probe", async || put_bytes().await > bytes).await;
    assert!(put_bytes().await < bytes + 1000, "a probe is small");
    until_within(PATIENCE, "the outage's end", async || racks.metric(1, "parcel_bucket_away").await == 0).await;
    // The first good probe may have been under way already.
    assert!(racks.stores[&1].requests(" put").len() >= puts + 2);
    racks.set_deadline(LONG).await;
    racks.carries("load").await;
    racks.no_note().await;
    pump.finish(&racks.world, &ALL).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn late_loader_gets_the_bytes_and_is_not_awaited_until_it_answers_in_time() {
    let (racks, pump) = Racks::at_work().await;
    shorten_the_deadline(&racks, &pump).await;
    racks.hang(3, "get").await;
    racks.goes_directly("deadline").await;
    until("a note on broker 3", async || {
        Some(racks.note("parcels_loader_away").await).filter(|it| it.starts_with("broker 3")).ok_or(String::new())
    })
    .await;
    racks.set_deadline(LONG).await;
    let began = Instant::now();
    racks.carries("load").await;
    pump.goes_on().await;
    assert!(began.elapsed() < LONG, "the batches have waited for broker 3");

    let used = async || racks.metric(3, "parcel_used_bytes_total").await;
    let before = used().await;
    racks.stores[&3].heal();
    until_within(PATIENCE, "references at broker 3", async || used().await > before).await;
    racks.no_note().await;
    pump.finish(&racks.world, &ALL).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_without_the_section_gets_the_bytes_and_is_not_awaited() {
    let mut racks = Racks::places().await;
    racks.unequip(3);
    let (racks, began) = (racks.started().await, Instant::now());
    let pump = racks.pump().await;
    racks.carries("load").await;
    racks.goes_directly("loader_away").await;
    assert!(racks.note("parcels_not_configured").await.starts_with("broker 3"));
    pump.finish(&racks.world, &ALL).await;
    assert!(began.elapsed() < LONG, "a batch has waited for the deadline");
    assert_eq!(racks.metric(3, "parcel_used_bytes_total").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_start_and_store_while_the_bucket_is_away() {
    let racks = Racks::places().await;
    for (id, fault) in [(1, Fault::Fail), (2, Fault::Hang), (3, Fault::Hang)] {
        racks.stores[&id].strike(fault, "");
    }
    let racks = racks.started().await;
    let pump = racks.pump().await;
    racks.goes_directly("put_failed").await;
    racks.goes_directly("bucket_away").await;
    assert!(racks.note("parcels_bucket_away").await.contains("the test has failed"));
    pump.finish(&racks.world, &ALL).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn parcel_is_unreadable_and_may_be_changed_cut_or_deleted() {
    let (racks, pump) = Racks::at_work().await;
    let damages: [Damage; 3] = [
        |mut bytes| {
            // One bit of each value, since the loaders may have different sections.
            bytes.iter_mut().skip(100).step_by(VALUE_BYTES).for_each(|byte| *byte ^= 1);
            Some(bytes)
        },
        |bytes| Some(bytes[..VALUE_BYTES / 2].to_vec()),
        |_| None,
    ];
    for damage in damages {
        // Three failures in a row would end the loads of broker 3.
        let used = async || racks.metric(3, "parcel_used_bytes_total").await;
        let before = used().await;
        until_within(PATIENCE, "references at broker 3", async || used().await > before).await;
        let failed = racks.direct("load_failed").await;
        racks.hang(3, "get").await;
        let request = racks.stores[&3].requests(" get").pop().expect("a request");
        let file = racks.bucket.path().join(request.trim_end_matches(" get"));
        let bytes = std::fs::read(&file).expect("a parcel that is not loaded yet");
        assert!(!bytes[..10_000].windows(FILLING.len()).any(|part| part == FILLING.as_bytes()));
        damage(bytes).map_or_else(|| std::fs::remove_file(&file), |bytes| std::fs::write(&file, bytes)).expect("done");
        racks.stores[&3].heal();
        until_within(PATIENCE, "a failed load", async || racks.direct("load_failed").await > failed).await;
    }
    pump.finish(&racks.world, &ALL).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_killed_broker_leaves_goes_from_memory_and_bucket() {
    let (mut racks, pump) = Racks::at_work().await;
    racks.hang(3, "get").await;
    let request = racks.stores[&3].requests(" get").pop().expect("a request");
    until_within(PATIENCE, "a section that waits for its references", async || {
        !racks.stores[&2].requests(&request).is_empty() && racks.memory(2, "loaded").await > 0
    })
    .await;
    racks.world.kill(1).await;
    drop(pump);
    let left = racks.bucket.path().join(request.trim_end_matches(" get"));
    let of_another_cluster = left.to_string_lossy().replace(&cluster_id(&racks.world), "another");
    std::fs::create_dir_all(racks.bucket.path().join("another")).expect("created");
    std::fs::copy(&left, &of_another_cluster).expect("the parcel is left");

    racks.stores[&3].heal();
    let quick = flowstone_client::AlterClusterConfig::new().set("parcels.sweep_interval", "1s");
    racks.client().await.admin().alter_cluster_config(quick).await.expect("set");
    until_within(PATIENCE, "a sweep", async || !left.exists()).await;
    assert!(std::fs::exists(of_another_cluster).expect("known"));
    for id in [2, 3] {
        until_within(PATIENCE, "free memory", async || racks.memory(id, "loaded").await == 0).await;
    }
}
