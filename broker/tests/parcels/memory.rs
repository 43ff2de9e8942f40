//! Batches that wait for a parcel are released early if memory runs out, or if the wait has lost its purpose.

use std::time::Instant;

use flowstone_test_support::until_within;

use crate::parcels::pump::{Pump, VALUE_BYTES};
use crate::parcels::racks::{ALL, LONG, Racks};
use crate::parcels::world::PATIENCE;

const LIMIT: (&str, &str) = ("limits.parcel_bytes", "4MiB");
/// The share of [`LIMIT`] for own parcels, and the one for loaded parcels.
const HALF: u64 = 2 << 20;

#[tokio::test(flavor = "multi_thread")]
async fn leader_without_memory_releases_its_oldest_parcel() {
    let mut racks = Racks::places().await;
    racks.world.set(1, LIMIT.0, LIMIT.1);
    let (racks, began) = (racks.started().await, Instant::now());
    let pump = racks.pump().await;
    racks.carries("load").await;
    racks.hang(1, "put").await;
    pump.goes_on().await;
    assert!(began.elapsed() < LONG, "the batches have waited for the deadline");
    // The store still has the sealed copies of the parcels that were released.
    let used = racks.memory(1, "own").await;
    assert!(racks.direct("memory").await > 0 && (2 * VALUE_BYTES as u64..=HALF).contains(&used), "{used}");
    racks.stores[&1].heal();
    racks.carries("load").await;
    pump.finish(&racks.world, &ALL).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn loader_without_memory_refuses() {
    let mut racks = Racks::places().await;
    racks.world.set(3, LIMIT.0, LIMIT.1);
    let racks = racks.started().await;
    let pump = racks.pump().await;
    racks.carries("load").await;
    racks.hang(3, "get").await;
    let gets = |id| racks.stores[&id].requests(" get").len();
    let refused = gets(2).saturating_sub(gets(3));
    until_within(PATIENCE, "refused loads", async || gets(2) >= gets(3) + refused + 3).await;
    assert!((1..=HALF).contains(&racks.memory(3, "loaded").await));
    racks.stores[&3].heal();
    racks.goes_directly("memory").await;
    pump.finish(&racks.world, &ALL).await;
}

/// Makes puts hang until many batches wait. Returns the number of batches that were stored before those.
async fn hold_batches(racks: &Racks, pump: &Pump) -> usize {
    racks.hang(1, "put").await;
    // Each batch counts twice, because of its sealed copy.
    let enough = 2 * 12 * VALUE_BYTES as u64;
    until_within(PATIENCE, "waiting batches", async || racks.memory(1, "own").await >= enough).await;
    pump.stored()
}

#[tokio::test(flavor = "multi_thread")]
async fn setting_direct_releases_the_waiting_batches_and_bucket_resumes() {
    let (racks, pump) = Racks::at_work().await;
    hold_batches(&racks, &pump).await;
    racks.set_replication("load", "direct").await;
    pump.goes_on().await;
    assert_eq!((racks.direct("withdrawn").await > 0, racks.direct("deadline").await), (true, 0));
    racks.stores[&1].heal();
    racks.set_replication("load", "bucket").await;
    racks.carries("load").await;
    pump.finish(&racks.world, &ALL).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_broker_answers_its_waiting_batches() {
    let (mut racks, pump) = Racks::at_work().await;
    let began = Instant::now();
    let before = hold_batches(&racks, &pump).await;
    racks.world.stop(1).await;
    assert!(began.elapsed() < LONG, "the stop has waited for the deadline");
    // If the leadership is handed over first, the batches are refused, and a producer sends them to the new leader.
    until_within(PATIENCE, "an answer", async || pump.stored() > before || pump.was_refused()).await;
    let (stored, (end, _)) = (pump.stored(), racks.world.ends(&pump.topic, 0).await);
    let numbers = crate::parcels::pump::numbers(&racks.world, 2, &pump.topic, end).await;
    assert_eq!(numbers[..stored], Vec::from_iter(0..stored));
}
