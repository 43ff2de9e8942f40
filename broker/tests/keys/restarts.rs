//! The files of an index across stops and kills, and after damage.

use std::path::Path;

use flowstone_client::{Condition, ErrorCode, Event, Keys, Record};

use crate::keys::support::*;
use crate::keys::world::{World, until};

/// Starts the only broker again, and returns its topic `t`.
async fn start(world: &mut World) -> Keys {
    world.start(1).await;
    client(world).await.keys("t")
}

async fn stop(world: &mut World) {
    world.stop(1).await;
    world.ended(1).await;
}

/// Makes `to` a copy of the folder `from`.
fn copy(from: &Path, to: &Path) {
    drop(std::fs::remove_dir_all(to));
    std::fs::create_dir_all(to).expect("a folder");
    for entry in std::fs::read_dir(from).expect("a folder").flatten() {
        let (kind, target) = (entry.file_type().expect("a type"), to.join(entry.file_name()));
        if kind.is_dir() {
            copy(&entry.path(), &target);
        } else if kind.is_file() {
            std::fs::copy(entry.path(), target).expect("copied");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn index_reads_on_from_its_last_run_and_rebuilds_a_damaged_one() {
    let mut world = cluster(1, &[]).await;
    let keys = create(&client(&world).await, indexed("t", 1)).await;
    let folder = folder(&world, 1, "t").await;
    let version = put(&keys, "ada", "before the stop").await;
    caught_up(&keys).await;
    assert!(runs(&folder).is_empty());
    stop(&mut world).await;
    let [run] = &runs(&folder)[..] else { panic!("a stop writes the table") };

    let keys = start(&mut world).await;
    keys.append("ada", version, [Event::new("before the kill")]).await.expect("the version still holds");
    world.kill(1).await;
    let keys = start(&mut world).await;
    assert_eq!(values(&keys, "ada").await, ["before the stop", "before the kill"]);
    assert_eq!(metric(&world, 1, "key_index_rebuilds_total").await, 0);
    assert!(run.exists() && metric(&world, 1, "key_index_bytes").await > 0);

    stop(&mut world).await;
    let mut bytes = std::fs::read(run).expect("readable");
    bytes.iter_mut().step_by(7).for_each(|byte| *byte ^= 0x10);
    std::fs::write(run, bytes).expect("damaged");
    let keys = start(&mut world).await;
    assert_eq!(values(&keys, "ada").await, ["before the stop", "before the kill"]);
    assert_eq!(metric(&world, 1, "key_index_rebuilds_total").await, 1);
    assert_verified(&keys).await;

    stop(&mut world).await;
    start(&mut world).await;
    assert!(!runs(&folder).is_empty());
    set_index(&client(&world).await, "t", false).await;
    removed(&folder).await;
}

/// A log loses its end in this way after `partition recover`.
#[tokio::test(flavor = "multi_thread")]
async fn run_that_is_ahead_of_its_log_is_rebuilt() {
    let mut world = cluster(1, &[]).await;
    let keys = create(&client(&world).await, indexed("t", 1)).await;
    let (folder, data) = (folder(&world, 1, "t").await, world.places[&1].dir.clone());
    let (early_data, late_runs) = (world.home.path().join("early"), world.home.path().join("late"));
    put(&keys, "ada", "kept").await;
    stop(&mut world).await;
    copy(&data, &early_data);
    let keys = start(&mut world).await;
    let lost = keys.append("ada", Condition::Any, vec![Event::new("lost"); 20]).await.expect("stored");
    caught_up(&keys).await;
    stop(&mut world).await;
    copy(&folder, &late_runs);
    copy(&early_data, &data);
    // Without that file the broker cannot tell that it has gone back, as after a reboot.
    std::fs::remove_file(data.join("progress")).expect("removed");
    copy(&late_runs, &folder);

    let keys = start(&mut world).await;
    assert_eq!(values(&keys, "ada").await, ["kept"]);
    assert_eq!(metric(&world, 1, "key_index_rebuilds_total").await, 1);
    assert_refused(keys.append("ada", lost, [Event::new("late")]).await, ErrorCode::OffsetOutOfRange, "");
    assert_verified(&keys).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn small_memory_limit_makes_the_index_write_runs() {
    const LIMIT: u64 = 64 << 10;
    let world = cluster(1, &[("limits.key_index_bytes", &LIMIT.to_string())]).await;
    let client = client(&world).await;
    let keys = create(&client, indexed("t", 1)).await;
    let producer = client.producer().build().await.expect("a producer");
    for number in 0..10_000 {
        producer.send(Record::to("t").key(number.to_string()).value(format!("v{number}"))).await.expect("queued");
    }
    producer.flush().await.expect("stored");
    for number in [0, 4_711, 9_999] {
        assert_eq!(value(&keys, &number.to_string()).await, Some(format!("v{number}")));
    }
    until("memory within its limit", async || match metric(&world, 1, "key_index_memory_bytes").await {
        ..=LIMIT => Ok(()),
        bytes => Err(format!("{bytes} bytes")),
    })
    .await;
    let status = caught_up(&keys).await.remove(0);
    assert!(status.runs > 0 && status.entries == 10_000, "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for two passes of compaction"]
async fn index_that_missed_a_removed_tombstone_is_rebuilt() {
    let mut world = cluster(1, &[]).await;
    let compacted = [("cleanup.policy", "compact"), ("delete.retention.ms", "0"), ("segment.bytes", "65536")];
    let topic = compacted.iter().fold(indexed("t", 1), |topic, (key, value)| topic.config(*key, *value));
    let keys = create(&client(&world).await, topic.config("max.message.bytes", "65536")).await;
    let (folder, early_runs) = (folder(&world, 1, "t").await, world.home.path().join("early"));
    put(&keys, "ada", "opened").await;
    put(&keys, "bob", "opened").await;
    caught_up(&keys).await;
    stop(&mut world).await;
    copy(&folder, &early_runs);

    let keys = start(&mut world).await;
    keys.delete("ada", Condition::Any).await.expect("stored");
    until("the removal of the tombstone", async || {
        put(&keys, "filler", &"-".repeat(40_000)).await;
        let history = values(&keys, "ada").await;
        if history.is_empty() { Ok(()) } else { Err(format!("{history:?}")) }
    })
    .await;
    stop(&mut world).await;
    copy(&early_runs, &folder);

    let keys = start(&mut world).await;
    let ada = keys.get("ada").await.expect("an answer");
    assert!(ada.record().is_none() && ada.version().last_offset().is_none(), "{ada:?}");
    assert_eq!(value(&keys, "bob").await.as_deref(), Some("opened"));
    assert_eq!(metric(&world, 1, "key_index_rebuilds_total").await, 1);
    keys.append("ada", Condition::LastOffset(None), [Event::new("reopened")]).await.expect("stored");
    assert_verified(&keys).await;
}
