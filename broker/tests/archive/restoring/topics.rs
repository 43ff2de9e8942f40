//! `topic restore`, and `partition recover` from a backup.

use flowstone_client::archive::RestoreTopic;
use flowstone_client::{AlterTopic, ErrorCode, NewTopic};
use flowstone_protocol::pb;

use super::{assert_refused, send, setting, values};
use crate::archive::support::{Fault, TestArchive, backup, calls, client, configure, create, status};
use crate::archive::world::{NOBODY_DIES, soon, until};

#[tokio::test(flavor = "multi_thread")]
async fn deleted_topic_comes_back_and_outlives_its_backup() {
    let archive = TestArchive::new();
    let (world, _) = archive.enabled(1).await;
    let client = client(&world).await;
    let restore = async |request| soon("the restore", client.archive().restore_topic(request)).await;
    create(&world, "orders", 2, &[]).await.expect("created");
    let old_id = client.topic_id("orders").await.expect("known");
    send(&client, "orders", &["a"]).await;
    let first = backup(&world).await.number;
    send(&client, "orders", &["b"]).await;
    backup(&world).await;
    assert_refused(restore(RestoreTopic::new("orders")).await, ErrorCode::TopicAlreadyExists, &[]);
    assert_refused(restore(RestoreTopic::new("order")).await, ErrorCode::UnknownTopic, &["`order`"]);
    assert_refused(restore(RestoreTopic::new("orders").new_name("a/b")).await, ErrorCode::InvalidTopicName, &[]);
    world.any().delete("orders").await.expect("deleted");
    configure(&world, &[("topic.retention.ms", "1"), ("topic.remote.storage.enable", "false")]).await;
    let without = backup(&world).await.number;
    assert_refused(restore(RestoreTopic::new("orders").backup(without)).await, ErrorCode::UnknownTopic, &["newest"]);
    let planned = restore(RestoreTopic::new("orders").validate_only(true)).await.expect("a plan");
    assert!(planned.topics[0].records == 2 && archive.files("/holds/").is_empty());

    restore(RestoreTopic::new("orders")).await.expect("restored");
    let (topic, new_name, request_id) = ("orders".to_owned(), "earlier".to_owned(), vec![7; 16].into());
    let request = pb::RestoreTopicRequest { topic, new_name, backup: first, request_id, ..Default::default() };
    // The second request differs, so that it is run again, as after a change of the controller.
    for request in [request.clone(), pb::RestoreTopicRequest { backup: 0, ..request }] {
        let answer =
            async || calls(&world).restore_topic(request.clone()).await.expect("restored").into_inner().restore;
        let restored = until("the answer", async || answer().await.ok_or("in progress".to_owned())).await;
        assert_eq!(restored.backup.expect("a backup").number, first);
    }
    assert_eq!(archive.files("/holds/").len(), 2);
    assert_eq!(setting(&client, "orders", "retention.ms").await, "604800000");
    let origins = client.admin().describe_topic("orders").await.expect("described").origins;
    assert_eq!((&origins[0].topic_id, &origins[0].end_offsets[..]), (&old_id, &[2, 0][..]));
    let off = AlterTopic::new("orders").set("remote.storage.enable", "false");
    assert_refused(client.admin().alter_topic(off).await, ErrorCode::InvalidConfig, &["the only copy"]);

    configure(&world, &[("backup.retention", "0"), ("archive.sweep_interval", "1s")]).await;
    until("the holds are dropped", async || {
        archive.files("/holds/").first().map_or(Ok(()), |it| Err(format!("{it:?}")))
    })
    .await;
    for _ in 0..2 {
        let before = status(&world).await.swept_at_ms;
        until("a sweep", async || (status(&world).await.swept_at_ms > before).then_some(()).ok_or("none".to_owned()))
            .await;
    }
    send(&client, "orders", &["c"]).await;
    assert_eq!(values(&client, "orders").await, ["a", "b", "c"]);
    assert_eq!(values(&client, "earlier").await, ["a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_continues_from_the_backup_unless_the_survivor_has_more() {
    let archive = TestArchive::new();
    let (mut world, store) = archive.places(3).await;
    for id in [4, 5] {
        world.add_place(id).await;
        archive.give(&mut world, id, &store);
    }
    // On a busy machine, a broker would be put on trial, and refuse the moves.
    world.set_all(&[NOBODY_DIES]);
    world.start_all(&[1, 2, 3]).await;
    world.start_all(&[4, 5]).await;
    crate::archive::support::enable(&world).await.expect("enabled");
    let client = client(&world).await;
    let admin = client.admin();
    for (name, brokers) in [("behind", &[4, 5, 3][..]), ("ahead", &[1, 4]), ("alone", &[5])] {
        admin.create_topic(NewTopic::new(name).replicas(brokers.len() as i32)).await.expect("created");
        admin.move_partition(name, 0, brokers).await.expect("begun");
        send(&client, name, &["a"]).await;
    }
    until("the moves", async || {
        world.any().moves().await.is_ok_and(|it| it.is_empty()).then_some(()).ok_or(String::new())
    })
    .await;
    assert_refused(admin.recover_partition_from_backup("alone", 0).await, ErrorCode::InvalidRequest, &["leads"]);
    world.stop(3).await;
    send(&client, "behind", &["b"]).await;
    backup(&world).await;
    for name in ["behind", "ahead", "alone"] {
        send(&client, name, &["after the backup"]).await;
    }
    world.stop(4).await;
    world.stop(5).await;
    world.start(3).await;

    let recover = async |name, from| {
        until("the recovery", async || admin.recover_partition(name, 0, from).await.map_err(|error| error.to_string()))
            .await
    };
    assert_eq!(recover("ahead", 1).await.backup, None);
    assert!(recover("behind", 3).await.detail.contains("the named replica has less"));
    world.wipe(5);
    world.start(5).await;
    assert_refused(admin.plan_recovery("alone", 0, 5).await, ErrorCode::InvalidRequest, &["`--from-backup`"]);
    let planned = admin.plan_recovery_from_backup("alone", 0).await.expect("a plan");
    // Without a hold, nothing is changed.
    store.strike(Fault::Fail, "/holds/");
    let request = pb::RecoverPartitionRequest { topic: "alone".into(), from_broker_id: -1, ..Default::default() };
    assert!(world.any().admin.recover_partition(request).await.is_err());
    store.heal();
    assert_eq!(admin.recover_partition_from_backup("alone", 0).await.expect("recovered"), planned);

    world.start(4).await;
    for (name, wanted) in
        [("ahead", &["a", "after the backup", "new"][..]), ("behind", &["a", "b", "new"]), ("alone", &["a", "new"])]
    {
        send(&client, name, &["new"]).await;
        assert_eq!(values(&client, name).await, wanted);
        let lost = admin.describe_topic(name).await.expect("described").partitions.remove(0).lost;
        let lost: Vec<_> = lost.iter().map(|range| (range.first_offset, range.end_offset)).collect();
        assert_eq!(lost, [(wanted.len() as i64 - 1, None)], "{name}");
    }
}
