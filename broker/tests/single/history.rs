//! Tests that a broker's history outlasts a restart, unless its file is damaged or must not be written.

use flowstone_protocol::{Error, ErrorCode, pb};

use crate::single::world::{World, assert_refused, batch, error_of, until};

async fn hour(world: &mut World) -> Result<pb::ReadHistoryResponse, Error> {
    let request = pb::ReadHistoryRequest { span: pb::HistorySpan::Hour.into(), ..Default::default() };
    world.admin.read_history(request).await.map(tonic::Response::into_inner).map_err(|status| error_of(&status))
}

/// Waits until the history is loaded. Returns the number of starts and of written records in it.
async fn starts_and_records(world: &mut World) -> (usize, f32) {
    let hour = until("the history", async || hour(world).await.ok().filter(|hour| !hour.starts_ms.is_empty())).await;
    let number = hour.series.iter().position(|series| series.name == "records_in").expect("the series");
    let rates = hour.items.iter().flat_map(|item| item.values.chunks(hour.points as usize).nth(number)).flatten();
    (hour.starts_ms.len(), (rates.filter(|rate| !rate.is_nan()).sum::<f32>() * 5.0).round())
}

#[tokio::test]
async fn history_outlasts_a_restart_and_a_damaged_file_is_ignored() {
    let mut world = World::new().await;
    let topic = world.create("orders", 1).await;
    world.produce(&topic, 0, batch(&["a", "b", "c"])).await.expect("stored");
    until("a sample", async || starts_and_records(&mut world).await == (1, 3.0)).await;
    let mut world = world.restart().await;
    assert_eq!(starts_and_records(&mut world).await, (2, 3.0));

    let dir = world.stop().await;
    let path = dir.path().join("data/history");
    let mut file = std::fs::read(&path).expect("the file");
    file[100] ^= 1;
    std::fs::write(&path, file).expect("written");
    let mut world = World::at(dir, &[]).await;
    assert_eq!(starts_and_records(&mut world).await, (1, 0.0));
    world.stop().await;
}

#[tokio::test]
async fn no_file_is_written_without_memory() {
    let mut off = World::with(&[("limits.history_bytes", "0")]).await;
    assert_refused(hour(&mut off).await, ErrorCode::Unsupported, "limits.history_bytes");
    assert!(!off.stop().await.path().join("data/history").exists());
}
