//! The health names faults of parcels that delay no write for long, and its advice mends them.

use flowstone_test_support::until_within;

use crate::archive::support::{Fault, configure};
use crate::parcels::racks::Racks;
use crate::parcels::world::{PATIENCE, until};

/// Waits until the health has a note that tells of `what`, and advises `remedy`.
async fn is_told(racks: &Racks, what: &str, remedy: &str) {
    until(what, async || {
        let notes = racks.world.any().health().await.map_err(|error| error.to_string())?.notes;
        let is_there = notes.iter().any(|note| note.what.contains(what) && note.remedy.contains(remedy));
        is_there.then_some(()).ok_or(format!("{notes:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bucket_is_emptied_once_it_allows_that() {
    let (racks, pump) = Racks::at_work().await;
    racks.stores.values().for_each(|store| store.strike(Fault::Fail, " delete"));
    is_told(&racks, "deletes of broker 1 have failed (", "list and delete").await;

    racks.stores.values().for_each(|store| store.strike(Fault::Fail, " list"));
    configure(&racks.world, &[("parcels.sweep_interval", "1s")]).await;
    is_told(&racks, "lists of broker", "list and delete").await;

    racks.stores.values().for_each(|store| store.heal());
    racks.no_note().await;
    pump.stop().await;
    until_within(PATIENCE, "an empty bucket", async || racks.files().is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn loader_gets_more_memory() {
    let mut racks = Racks::places().await;
    racks.world.set(3, "limits.parcel_bytes", "4MiB");
    let mut racks = racks.started().await;
    let _pump = racks.pump().await;
    // The gets that hang keep their memory.
    racks.hang(3, "get").await;
    is_told(&racks, "broker 3 has no memory", "raise `limits.parcel_bytes`").await;

    racks.stores[&3].heal();
    racks.world.stop(3).await;
    racks.world.set(3, "limits.parcel_bytes", "256MiB");
    racks.world.start(3).await;
    until_within(PATIENCE, "references", async || racks.metric(3, "parcel_used_bytes_total").await > 0).await;
    racks.no_note().await;
}
