//! The schema registry in backups and restores.

use flowstone_client::ErrorCode;
use flowstone_client::archive::{RestoreCluster, RestoreTopic};
use flowstone_kafka::messages::{CreatableTopic, CreateTopicsRequest};
use flowstone_protocol::pb;
use flowstone_test_worlds::registry::{coordinator, name_of, register};

use super::{assert_refused, kill_all, restore, send, values};
use crate::archive::reading::kafka;
use crate::archive::support::{TestArchive, backup, calls, client, cluster_id, configure, create, enable};
use crate::archive::world::{soon, until};

#[tokio::test(flavor = "multi_thread")]
async fn restored_cluster_has_the_schemas_of_its_backup_and_gives_no_id_out_again() {
    let archive = TestArchive::new();
    let (mut old, _) = archive.enabled(1).await;
    let (old_id, ask) = (cluster_id(&old), old.running[&1].client_addr);
    configure(&old, &[("backup.interval", "1h")]).await;
    create(&old, "orders", 1, &[]).await.expect("created");
    let mut newest = 0;
    for name in ["A", "B"] {
        register(ask, name, name).await;
        newest = backup(&old).await.number;
    }
    assert_eq!(register(ask, "lost", "Lost").await, 3);
    kill_all(&mut old).await;
    let request = RestoreCluster::new(&old_id).backup(newest);

    // Only looking for the coordinator stores nothing in the registry.
    let (mut new, _) = archive.fresh(1).await;
    let ask = new.running[&1].client_addr;
    assert_eq!(name_of(ask, 1).await, None);
    restore(&new, request.clone()).await.expect("restored");
    for (id, name) in [(1, Some("A")), (2, Some("B")), (3, None)] {
        assert_eq!(name_of(ask, id).await.as_deref(), name);
    }
    assert_eq!((register(ask, "B", "B").await, register(ask, "C", "C").await), (2, 100_003));
    kill_all(&mut new).await;

    let (mut used, _) = archive.enabled(1).await;
    let ask = used.running[&1].client_addr;
    assert_eq!(register(ask, "own", "Own").await, 1);
    assert_refused(restore(&used, request.clone()).await, ErrorCode::InvalidRequest, &["registry has been used"]);
    let one = RestoreTopic::new("orders").cluster(&old_id);
    let warnings = soon("a topic", client(&used).await.archive().restore_topic(one)).await.expect("restored").warnings;
    assert!(warnings.iter().any(|it| it.contains("`flowstone schema import --from URL`")), "{warnings:?}");
    assert_eq!(name_of(ask, 1).await.as_deref(), Some("Own"));
    kill_all(&mut used).await;

    // A second restore, after the file with the newest schemas is lost.
    let mut files = archive.files(&format!("{old_id}/backups/{newest:010}-"));
    files.retain(|file| file.ends_with("broker-1"));
    std::fs::remove_file(&files[0]).expect("removed");
    let (again, _) = archive.fresh(1).await;
    let ask = again.running[&1].client_addr;
    let verify = pb::VerifyBackupRequest { cluster_id: old_id, backup: newest, ..Default::default() };
    assert_eq!(calls(&again).verify_backup(verify).await.expect("verified").into_inner().faults_total, 1);
    let warnings = restore(&again, request.skip_lost(true)).await.expect("restored").warnings;
    assert!(warnings.iter().any(|it| it.starts_with("the schemas are those of backup")), "{warnings:?}");
    assert_eq!((name_of(ask, 1).await.as_deref(), name_of(ask, 2).await), (Some("A"), None));
    assert_eq!(register(ask, "D", "D").await, 200_002);
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_of_another_cluster_is_restored_only_if_its_ids_mean_the_same_schemas() {
    let archive = TestArchive::new();
    let ((old, _), (new, _)) = tokio::join!(archive.enabled(1), archive.enabled(1));
    let (there, here) = (old.running[&1].client_addr, new.running[&1].client_addr);
    for (topic, theirs, ours) in [("same", "A", "A"), ("other", "B", "C")] {
        create(&old, topic, 1, &[]).await.expect("created");
        let subject = format!("{topic}-value");
        assert_eq!(register(there, &subject, theirs).await, register(here, &subject, ours).await);
    }
    backup(&old).await;

    let (client, old_id) = (client(&new).await, cluster_id(&old));
    let request = |topic: &str| RestoreTopic::new(topic).cluster(&old_id);
    soon("a topic", client.archive().restore_topic(request("same"))).await.expect("restored");
    assert_refused(
        client.archive().restore_topic(request("other")).await,
        ErrorCode::InvalidRequest,
        &["schema import"],
    );
    soon("a topic", client.archive().restore_topic(request("other").skip_lost(true))).await.expect("restored");
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_of_a_user_with_the_name_of_the_registry_stays_an_ordinary_one() {
    let archive = TestArchive::new();
    let (mut old, _) = archive.places(1).await;
    old.set(1, "listen.kafka", "127.0.0.1:0");
    old.start(1).await;
    enable(&old).await.expect("enabled");
    let topic =
        CreatableTopic { name: "__schemas".into(), num_partitions: 1, replication_factor: 1, ..Default::default() };
    let created = kafka(&old, 1, 7, &CreateTopicsRequest { topics: vec![topic], ..Default::default() }).await;
    assert_eq!(created.topics[0].error_code, flowstone_kafka::ErrorCode::NONE);
    send(&client(&old).await, "__schemas", &["mine"]).await;
    assert_eq!(backup(&old).await.topics, 1);
    let request = RestoreCluster::new(cluster_id(&old));
    kill_all(&mut old).await;

    let (new, _) = archive.fresh(1).await;
    let ask = new.running[&1].client_addr;
    assert_eq!(name_of(ask, 1).await, None);
    restore(&new, request).await.expect("restored");
    let after = client(&new).await;
    send(&after, "__schemas", &["still"]).await;
    assert_eq!(values(&after, "__schemas").await, ["mine", "still"]);
    assert_eq!(after.admin().list_topics().await.expect("listed").len(), 1);
    let error = coordinator(ask).await.expect_err("refused");
    assert!(!error.is_retriable() && error.message.contains("`flowstone topic delete __schemas`"), "{error:?}");

    until("the deletion", async || new.any().delete("__schemas").await.map_err(|error| error.to_string())).await;
    assert_eq!(register(ask, "A", "A").await, 100_001);
}
