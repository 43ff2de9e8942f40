//! Erasing keys. The tests search the bytes of all data directories, and of the archive.

use std::path::{Path, PathBuf};

use flowstone_api::admin_client::AdminClient;
use flowstone_api::keys_client::KeysClient;
use flowstone_client::archive::RestoreTopic;
use flowstone_client::keys::{Erasure, ErasureState};
use flowstone_client::{Client, ErrorCode, Event, Keys, NewTopic, Record, StopAt};
use flowstone_protocol::pb;
use flowstone_test_worlds::secured::{Secured, allow};

use crate::keys::support::*;
use crate::keys::world::{World, soon, until};

const ADA: &str = "ada@example.org";
const SECRET: &str = "the secret of Ada";

/// Returns the files below `folder` that contain `text`.
fn files_with(folder: &Path, text: &str) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let has = |path: &PathBuf| {
        let bytes = std::fs::read(path).unwrap_or_default();
        String::from_utf8_lossy(&bytes).contains(text)
    };
    paths
        .flat_map(
            |path| if path.is_dir() { files_with(&path, text) } else { Some(path).into_iter().filter(has).collect() },
        )
        .collect()
}

fn on_disks(world: &World, text: &str) -> Vec<PathBuf> {
    world.places.values().flat_map(|place| files_with(&place.dir, text)).collect()
}

async fn erasure_where(keys: &Keys, what: &str, holds: impl Fn(&Erasure) -> bool) -> Erasure {
    until(what, async || match keys.erasure(ADA).await {
        Ok(Some(erasure)) if holds(&erasure) => Ok(erasure),
        other => Err(format!("{other:#?}")),
    })
    .await
}

async fn done(keys: &Keys) -> Erasure {
    erasure_where(keys, "the end of the erasure", |erasure| erasure.records == ErasureState::Done).await
}

/// Returns the offset, key and value of the topic's committed records.
async fn consumed(client: &Client, topic: &str) -> Vec<(i64, String, String)> {
    let mut consumer = client.consumer().partition(topic, 0).stop_at(StopAt::End).build().await.expect("a consumer");
    let mut records = Vec::new();
    while let Some(record) = soon("a record", consumer.next_record()).await {
        let record = record.expect("readable");
        let key = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default()).into_owned();
        records.push((record.offset, key, record.value_text().into_owned()));
    }
    records
}

/// Takes a complete backup, and returns its number.
async fn backup(client: &Client) -> u64 {
    until("a complete backup", async || {
        let backup = client.archive().create_backup().await.map_err(|error| error.to_string())?;
        backup.partial.map_or(Ok(backup.number), Err)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn key_leaves_every_replica_and_the_journal_while_other_keys_lose_nothing() {
    let mut world = cluster(3, &[("storage.journal_bytes", "8MiB")]).await;
    let client = client(&world).await;
    let events = create(&client, indexed("events", 1).replicas(3)).await;
    let compacted = NewTopic::new("newest").partitions(1).replicas(3).config(INDEX, "true");
    let newest = create(&client, compacted.config("cleanup.policy", "compact")).await;
    put(&newest, "bob", "kept").await;
    until("a copy in the journal", async || {
        tokio::join!(put(&events, ADA, SECRET), put(&newest, ADA, SECRET));
        let files = on_disks(&world, SECRET);
        if files.iter().any(|file| file.to_string_lossy().contains("journal")) {
            Ok(())
        } else {
            Err(format!("{files:?}"))
        }
    })
    .await;
    // Both keys share the batches of a committed and of an aborted transaction.
    let mut bank = client.producer().transactional_id("bank").build().await.expect("a producer");
    for (value, commits) in [("paid", true), ("aborted", false)] {
        let transaction = bank.begin().await.expect("begun");
        let mut sent = Vec::new();
        for (key, value) in [(ADA, SECRET), ("bob", value), (ADA, SECRET)] {
            sent.push(transaction.send(Record::to("events").key(key).value(value)).await.expect("queued"));
        }
        futures::future::try_join_all(sent).await.expect("stored");
        if commits { transaction.commit().await } else { transaction.abort().await }.expect("ended");
    }
    let producer = client.producer().build().await.expect("a producer");
    let send = async |value: &str| {
        let record = Record::to("events").key("bob").value(value.to_owned()).header("flowstone-erase", "true");
        producer.send(record).await.expect("queued").await.expect("stored")
    };
    send("before").await;
    let old = events.get_current(ADA).await.expect("an answer").version();
    assert_eq!(events.erasure(ADA).await.expect("described"), None);

    let (leader, all) = (world.leader(1, "events", 0).await, world.ids());
    let down = all.into_iter().find(|id| *id != leader).expect("a follower");
    world.stop(down).await;
    assert!(
        events.erase(ADA).await.expect("erased").had_records && newest.erase(ADA).await.expect("erased").had_records
    );
    assert_eq!((value(&events, ADA).await, values(&events, ADA).await), (None, Vec::new()));
    assert_refused(events.append(ADA, old, [Event::new("late")]).await, ErrorCode::KeyChanged, "erased");
    let erasure = erasure_where(&events, "the living replicas", |it| it.records == ErasureState::Unknown).await;
    let unknown = erasure.replicas.iter().filter(|replica| replica.records() == ErasureState::Unknown);
    assert_eq!(unknown.map(|replica| replica.broker).collect::<Vec<_>>(), [down]);
    assert!(!files_with(&world.places[&down].dir, SECRET).is_empty());

    world.start(down).await;
    let client = crate::keys::support::client(&world).await;
    let (events, newest) = (client.keys("events"), client.keys("newest"));
    let (erasure, _) = tokio::join!(done(&events), done(&newest));
    assert_eq!((erasure.replicas.len(), erasure.tombstone), (3, ErasureState::Pending));
    assert_eq!(on_disks(&world, SECRET), Vec::<PathBuf>::new());

    send("after").await;
    events.update("bob", |history| Ok([Event::json(&history.records().len())?])).await.expect("a complete history");
    events.update(ADA, |history| Ok([Event::json(&history.records().len())?])).await.expect("a new life");
    assert_eq!(values(&events, "bob").await, ["paid", "before", "after", "3"]);
    assert_eq!((value(&newest, "bob").await.as_deref(), value(&newest, ADA).await), (Some("kept"), None));
    let records = consumed(&client, "events").await;
    let of = |key: &str| records.iter().filter(|it| it.1 == key).map(|it| (it.0, it.2.clone())).collect::<Vec<_>>();
    let bob = events.history("bob").await.expect("an answer");
    assert_eq!(of("bob"), Vec::from_iter(bob.records().iter().map(|it| (it.offset, it.value_text().into_owned()))));
    assert_eq!(of(ADA).into_iter().map(|it| it.1).collect::<Vec<_>>(), ["", "0"], "the tombstone, and the new life");
    assert_verified(&events).await;
    assert_verified(&newest).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn key_leaves_the_archive_a_later_replica_and_later_backups() {
    let archive = tempfile::tempdir().expect("a temporary folder");
    let world = cluster(2, &[("archive.url", &archive.path().to_string_lossy())]).await;
    let client = client(&world).await;
    client.archive().enable().await.expect("the archive works");
    let topic = indexed("events", 1).replicas(1).config("segment.bytes", "65536").config("local.retention.bytes", "1");
    let events = create(&client, topic).await;
    put(&events, ADA, SECRET).await;
    put(&events, "bob", "opened").await;
    until("an object with the record", async || {
        put(&events, "filler", &"-".repeat(40_000)).await;
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        let archived_end = world.described(1, "events").await.partitions[0].archived_end;
        if archived_end > Some(2) { Ok(()) } else { Err(format!("{archived_end:?}")) }
    })
    .await;
    // This record is in a tail object, which later backups would use again.
    put(&events, ADA, SECRET).await;
    let before = backup(&client).await;
    let old_objects = files_with(archive.path(), SECRET);
    assert!(old_objects.len() >= 2, "{old_objects:?}");
    let restore = async |name: &str, backup: u64| {
        let restore = RestoreTopic::new("events").new_name(name).backup(backup).without_erasures(true);
        soon("the restore", client.archive().restore_topic(restore)).await.expect("restored");
        client.keys(name)
    };

    events.erase(ADA).await.expect("erased");
    let erasure = done(&events).await;
    assert_eq!(erasure.replicas[0].archive, Some(ErasureState::Done));
    assert_eq!((on_disks(&world, SECRET), files_with(archive.path(), SECRET)), (Vec::new(), old_objects.clone()));
    // On request, an earlier backup brings the records back, and they can be erased from the restored topic.
    let earlier = restore("earlier", before).await;
    assert_eq!(
        (values(&earlier, ADA).await, earlier.erasure(ADA).await.expect("described")),
        (vec![SECRET.into(); 2], None)
    );
    earlier.erase(ADA).await.expect("erased");
    done(&earlier).await;

    // Without the objects of the earlier backup, nothing lacks anything.
    let after = backup(&client).await;
    assert_eq!(files_with(archive.path(), SECRET), old_objects);
    old_objects.iter().for_each(|object| {
        std::fs::write(object, vec![0; object.metadata().expect("a file").len() as usize]).expect("written")
    });
    let later = restore("later", after).await;
    let first = world.leader(1, "events", 0).await;
    client.admin().move_partition("events", 0, &[first, 3 - first]).await.expect("planned");
    erasure_where(&events, "the new replica", |it| it.replicas.len() == 2 && it.records == ErasureState::Done).await;
    done(&later).await;
    for keys in [&events, &earlier, &later] {
        assert_eq!((values(keys, ADA).await, values(keys, "bob").await), (Vec::new(), vec!["opened".to_owned()]));
        assert!(consumed(&client, keys.topic()).await.iter().all(|record| record.2 != SECRET));
    }
    assert_eq!((on_disks(&world, SECRET), files_with(archive.path(), SECRET)), (Vec::new(), Vec::new()));
}

#[tokio::test(flavor = "multi_thread")]
async fn misplaced_records_and_the_tombstone_go_too_and_unfit_topics_are_refused() {
    let mut world = cluster(1, &[]).await;
    let client = client(&world).await;
    let keys = create(&client, plain("events", 3).config("delete.retention.ms", "0")).await;
    let own = keys.partition(ADA).await.expect("a partition");
    for partition in [own, (own + 1) % 3] {
        produce(&client, Record::to("events").partition(partition).key(ADA).value(SECRET)).await.expect("stored");
    }
    assert_refused(keys.erase(ADA).await, ErrorCode::InvalidConfig, INDEX);
    set_index(&client, "events", true).await;
    caught_up(&keys).await;
    let topics = ["events".to_owned()];
    client.mirrors().freeze(&topics, false).await.expect("frozen");
    assert_refused(keys.erase(ADA).await, ErrorCode::TopicReadOnly, "unfreeze");
    client.mirrors().unfreeze(&topics, false).await.expect("unfrozen");
    assert!(keys.check_erase(ADA).await.expect("checked").had_records);
    assert_eq!(keys.erasure(ADA).await.expect("described"), None);
    assert!(!keys.erase("mistyped key").await.expect("erased").had_records);
    assert_eq!(on_disks(&world, "mistyped key"), Vec::<PathBuf>::new());

    let id = client.topic_id("events").await.expect("it exists");
    let aside = world.places[&1].dir.join(format!("set-aside/{id}-{own}-1"));
    std::fs::create_dir_all(&aside).expect("created");
    keys.erase(ADA).await.expect("erased");
    let is_only_aside =
        |it: &Erasure| it.replicas.iter().all(|it| (it.disk == ErasureState::Done) == it.problem.is_none());
    let erasure = erasure_where(&keys, "all but the folder", is_only_aside).await;
    assert_eq!((erasure.replicas.len(), erasure.records), (2, ErasureState::Pending));
    std::fs::remove_dir(aside).expect("removed");
    done(&keys).await;
    assert_eq!(on_disks(&world, SECRET), Vec::<PathBuf>::new());

    world.kill(1).await;
    world.start(1).await;
    let keys = crate::keys::support::client(&world).await.keys("events");
    assert_eq!(values(&keys, ADA).await, Vec::<String>::new());
    erasure_where(&keys, "the tombstone's end", |erasure| erasure.tombstone == ErasureState::Done).await;
    assert_eq!(on_disks(&world, ADA), Vec::<PathBuf>::new());
    assert_verified(&keys).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_log_has_the_erasure_but_not_the_key() {
    let secured = Secured::start(&[]).await;
    let topic_id = secured.create_topic("people").await;
    let set = [(INDEX, "true"), ("retention.ms", "-1")]
        .map(|(key, value)| pb::ConfigEntry { key: key.into(), value: value.into() });
    let alter = pb::AlterTopicRequest { name: "people".into(), set: set.into(), ..Default::default() };
    AdminClient::new(secured.local.clone()).alter_topic(alter).await.expect("indexed");
    secured.add_acls(vec![allow("officer", pb::AclOperation::Delete, pb::ResourceType::Topic, "people")]).await;
    let request = pb::EraseKeyRequest { topic_id, key: ADA.into(), ..Default::default() };
    let mut officer = KeysClient::new(secured.channel(Some("officer")).await);
    until("the erasure", async || officer.erase_key(request.clone()).await.map_err(|it| it.to_string())).await;
    until("the event", async || {
        let files = files_with(secured.dir.path(), "erase key: partition=0");
        if files.is_empty() { Err("no file has it".to_owned()) } else { Ok(()) }
    })
    .await;
    assert_eq!(files_with(secured.dir.path(), ADA), Vec::<PathBuf>::new());
    drop(officer);
    secured.stop().await;
}
