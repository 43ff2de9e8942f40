//! Which backups have a topic, how long they stay, and which one a restore takes.

use std::time::Duration;

use flowstone_client::archive::{ListBackups, RestoreCluster, RestoreTopic};
use flowstone_client::{ErrorCode, Position};
use flowstone_protocol::pb;

use super::{assert_refused, kill_all, offsets, restore, send, values};
use crate::archive::support::{Fault, TestArchive, backup, calls, client, cluster_id, create};
use crate::archive::world::soon;

#[tokio::test(flavor = "multi_thread")]
async fn deleted_topic_is_found_behind_a_new_one_of_its_name_and_brings_its_groups() {
    let archive = TestArchive::new();
    let (mut world, _) = archive.enabled(1).await;
    let client = client(&world).await;
    let restore_topic = async |request| soon("the restore", client.archive().restore_topic(request)).await;
    let list = async |which| soon("the list", client.archive().list_backups_with(which)).await.expect("listed");
    for name in ["orders", "other"] {
        create(&world, name, 1, &[]).await.expect("created");
        send(&client, name, &["a"]).await;
    }
    let early = backup(&world).await;
    send(&client, "orders", &["b"]).await;
    let positions = [Position::new("orders", 0, 1), Position::new("other", 0, 0)];
    client.admin().reset_offsets("billing", &positions, false).await.expect("committed");
    backup(&world).await;
    world.any().delete("orders").await.expect("deleted");
    client.admin().delete_group("billing").await.expect("deleted");
    create(&world, "orders", 1, &[]).await.expect("created");
    backup(&world).await;

    let listed = list(ListBackups::new().topic("orders")).await.backups;
    let is_deleted = |at: usize| listed[at].topic.as_ref().expect("described").deleted;
    let last = (0..listed.len()).find(|at| is_deleted(*at)).expect("a backup of the deleted topic");
    assert!(last > 0 && (0..listed.len()).all(|at| listed[at].has_deleted_topic == (at == last)), "{listed:?}");
    assert!(listed.iter().any(|it| it.number == early.number && it.by_hand));
    assert_eq!(list(ListBackups::new().topic("order")).await.backups, []);
    for (retention, topics) in [(Duration::ZERO, &["orders"][..]), (Duration::from_secs(600), &[])] {
        let expiry = list(ListBackups::new().retention(retention)).await.expiry.expect("asked for");
        assert!(expiry.deleted_topics == topics && expiry.backups.contains(&early.number) == retention.is_zero());
    }

    let (last, request) = (listed[last].number, RestoreTopic::new("orders").new_name("old"));
    let planned = restore_topic(request.clone().validate_only(true)).await.expect("a plan");
    assert!(planned.warnings.iter().any(|it| it.contains(&format!("`--backup {last}`"))), "{:?}", planned.warnings);
    let planned = restore_topic(request.clone().backup(last).validate_only(true)).await.expect("a plan");
    assert_eq!((planned.groups, planned.groups_in_backup, planned.offsets[0].offset), (0, 1, 1));
    assert_eq!(restore_topic(request.backup(last).with_groups(true)).await.expect("restored").groups, 1);
    assert_eq!(values(&client, "old").await, ["a", "b"]);
    assert_eq!(offsets(&client, "billing").await, [("old".to_owned(), 1)]);

    let at = |time| RestoreTopic::new("orders").new_name("early").at(time);
    assert_refused(restore_topic(at(0)).await, ErrorCode::UnknownBackup, &["no backup from that time"]);
    assert_refused(restore_topic(at(early.at_ms).backup(last)).await, ErrorCode::InvalidRequest, &["not both"]);
    assert_eq!(restore_topic(at(early.at_ms)).await.expect("restored").backup.number, early.number);
    assert_eq!(values(&client, "early").await, ["a"]);

    let old_id = cluster_id(&world);
    kill_all(&mut world).await;
    let (new, _) = archive.fresh(2).await;
    let restored = restore(&new, RestoreCluster::new(old_id).at(early.at_ms)).await.expect("restored");
    assert_eq!(restored.backup.number, early.number);
    let warning = "`orders`, `other`: fewer replicas than this cluster could give";
    assert!(restored.warnings.iter().any(|it| it.contains(warning)), "{:?}", restored.warnings);
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_whose_partition_does_not_open_says_so() {
    let archive = TestArchive::new();
    let (world, store) = archive.enabled(1).await;
    let client = client(&world).await;
    create(&world, "orders", 1, &[]).await.expect("created");
    send(&client, "orders", &["a"]).await;
    let request = RestoreTopic::new("orders").backup(backup(&world).await.number);
    let restore =
        async |name| soon("the restore", client.archive().restore_topic(request.clone().new_name(name))).await;
    // The restore has read the broker's file when it writes its hold. The new replica reads that file again.
    store.strike(Fault::Hang, "/holds/");
    let break_file = async {
        crate::archive::world::until("the hold", async || {
            store.requests("/holds/").iter().any(|it| it.ends_with("put")).then_some(()).ok_or(String::new())
        })
        .await;
        store.strike(Fault::Fail, "/broker-");
    };
    let warnings = tokio::join!(restore("closed"), break_file).0.expect("restored").warnings;
    assert!(warnings.iter().any(|it| it.contains("1 of the restored partitions cannot be read yet")), "{warnings:?}");
    store.heal();
    assert_eq!(values(&client, "closed").await, ["a"]);
    let warnings = restore("open").await.expect("restored").warnings;
    assert!(warnings.is_empty(), "{warnings:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_a_higher_feature_level_is_refused() {
    let archive = TestArchive::new();
    let (mut world, _) = archive.enabled(1).await;
    create(&world, "orders", 1, &[]).await.expect("created");
    backup(&world).await;
    let old_id = cluster_id(&world);
    kill_all(&mut world).await;
    let (mut new, _) = archive.places(1).await;
    new.install(1, 6);
    new.start(1).await;
    let refused = restore(&new, RestoreCluster::new(old_id)).await;
    assert_refused(refused, ErrorCode::Unsupported, &["feature level 7", "cluster upgrade finish"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn partial_backup_is_restored_only_by_number_and_names_the_complete_one_before_it() {
    let archive = TestArchive::new();
    let (world, store) = archive.enabled(1).await;
    let client = client(&world).await;
    create(&world, "orders", 1, &[]).await.expect("created");
    send(&client, "orders", &["a"]).await;
    backup(&world).await;
    store.strike(Fault::Fail, "/objects/");
    send(&client, "orders", &["b"]).await;
    create(&world, "late", 1, &[]).await.expect("created");
    let created = soon("a backup", calls(&world).create_backup(pb::CreateBackupRequest::default())).await;
    let partial = created.expect("taken").into_inner().backup.expect("a backup").number;
    // While uploads fail, any later backup is partial too.
    let (new, _) = archive.fresh(1).await;
    let unnamed = [
        client.archive().restore_topic(RestoreTopic::new("orders").new_name("copy")).await,
        restore(&new, RestoreCluster::new(cluster_id(&world))).await,
    ];
    store.heal();
    let listed =
        soon("the list", client.archive().list_backups_with(ListBackups::new())).await.expect("listed").backups;
    let complete = listed.iter().find(|it| it.number < partial && it.partial.is_none()).expect("the first one").number;
    let advice = format!("older: a restore takes it with `--backup {complete}`");

    for refused in unnamed {
        assert_refused(refused, ErrorCode::InvalidRequest, &["is partial", "restores it all the same", &advice]);
    }
    let warnings = async |topic: &str, number| {
        let request = RestoreTopic::new(topic).new_name("copy").backup(number).validate_only(true);
        soon("the restore", client.archive().restore_topic(request)).await.expect("a plan").warnings.join("\n")
    };
    assert!(warnings("orders", partial).await.contains(&advice));
    assert!(warnings("late", partial).await.contains("no complete backup before"));
    assert!(!warnings("orders", complete).await.contains("complete"));
    let restored = restore(&new, RestoreCluster::new(cluster_id(&world)).backup(partial)).await.expect("restored");
    assert!(restored.warnings.iter().any(|it| it.ends_with(&advice)), "{:?}", restored.warnings);
}
