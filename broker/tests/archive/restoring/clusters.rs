//! `cluster restore`: what it brings back, what it refuses, and how it survives its controller.

use flowstone_client::archive::RestoreCluster;
use flowstone_client::security::{Acl, Operation, QuotaKind, Resource};
use flowstone_client::{Client, ErrorCode, Login, Position, Record, Secret};
use flowstone_protocol::pb;
use flowstone_storage::small_file;

use super::{assert_refused, kill_all, offsets, restore, send, setting, values};
use crate::archive::support::{Fault, FaultyStore, TestArchive, backup, client, cluster_id, configure, create, status};
use crate::archive::world::{Topic, World, batch, soon, until};

async fn logged_in(world: &World, user: &str, password: &str) -> flowstone_client::Result<Client> {
    let address = world.running.values().next().expect("one runs").client_addr;
    let client =
        Client::builder(address.to_string()).login(Login::password(user, Secret::new(password))).connect().await?;
    client.security().who_am_i().await.map(|_| client)
}

async fn add_admin(client: &Client, name: &str, password: &str) {
    client.security().create_user(name, &Secret::new(password)).await.expect("created");
    client.security().grant_role("admin", name).await.expect("granted");
}

#[tokio::test(flavor = "multi_thread")]
async fn smaller_cluster_gets_records_offsets_users_and_settings() {
    let archive = TestArchive::new();
    let (mut old, _) = archive.enabled(3).await;
    let (old_id, before) = (cluster_id(&old), client(&old).await);
    configure(&old, &[("topic.min.insync.replicas", "2"), ("default.replication.factor", "3")]).await;
    configure(&old, &[("cluster.name", "prod")]).await;
    create(&old, "orders", 2, &[("segment.ms", "1h")]).await.expect("created");
    create(&old, "scratch", 1, &[("remote.storage.enable", "false")]).await.expect("created");
    send(&before, "orders", &["a", "b"]).await;
    send(&before, "scratch", &["x", "y"]).await;
    let mut producer = before.producer().transactional_id("open").build().await.expect("a producer");
    let open = producer.begin().await.expect("begun");
    open.send(Record::to("orders").partition(0).value("never committed")).await.expect("queued");
    open.flush().await.expect("stored");
    send(&before, "orders", &["c"]).await;
    let positions = [Position::new("orders", 0, 1), Position::new("scratch", 0, 2)];
    before.admin().reset_offsets("billing", &positions, false).await.expect("committed");
    add_admin(&before, "root", "the old password").await;
    before.security().create_user("ann", &Secret::new("the password of ann")).await.expect("created");
    before.security().add_acls([Acl::allow("ann", Operation::Read, Resource::topic("orders"))]).await.expect("added");
    before.security().set_quotas("ann", [(QuotaKind::BytesOut, 1 << 30)]).await.expect("set");
    // Limits below their use must not refuse the restore.
    configure(&old, &[("limits.topics", "1"), ("limits.partitions", "1")]).await;
    configure(&old, &[("security.access", "enforce")]).await;
    let root = logged_in(&old, "root", "the old password").await.expect("logged in");
    until("a complete backup", async || {
        let taken = root.archive().create_backup().await.map_err(|error| error.to_string())?;
        taken.partial.map_or(Ok(()), Err)
    })
    .await;
    send(&root, "orders", &["after the backup"]).await;
    kill_all(&mut old).await;

    let (mut new, store) = archive.fresh(1).await;
    configure(&new, &[("topic.retention.ms", "1"), ("backup.interval", "1h")]).await;
    add_admin(&client(&new).await, "root", "the new password").await;
    let root = logged_in(&new, "root", "the new password").await.expect("logged in");
    let request = RestoreCluster::new(&old_id);
    let planned = root.archive().restore_cluster(request.clone().validate_only(true)).await.expect("a plan");
    assert_eq!((planned.hold, store.requests(" put")), (None, Vec::new()));
    assert!(root.admin().list_topics().await.expect("listed").is_empty());
    let done = soon("the restore", root.archive().restore_cluster(request)).await.expect("restored");
    assert_eq!((&done.topics, done.groups, done.users, done.acls, done.quotas), (&planned.topics, 1, 2, 1, 1));
    for warning in ["`scratch`: not archived", "fewer replicas", "permissions are enforced", "`User:root`"] {
        assert!(done.warnings.iter().any(|it| it.contains(warning)), "{warning}: {:?}", done.warnings);
    }

    assert_eq!(root.admin().describe_cluster().await.expect("described").cluster_name, None);
    let ann = logged_in(&new, "ann", "the password of ann").await.expect("restored");
    assert_eq!(values(&ann, "orders").await, ["a", "b", "c"]);
    assert_refused(ann.admin().describe_topic("scratch").await, ErrorCode::PermissionDenied, &[]);
    assert!(logged_in(&new, "root", "the old password").await.is_err());
    assert_eq!(offsets(&root, "billing").await, [("orders".to_owned(), 1), ("scratch".to_owned(), 2)]);
    assert_eq!(root.security().list_quotas().await.expect("listed").len(), 1);
    assert_eq!(setting(&root, "orders", "retention.ms").await, "604800000");
    assert_eq!(setting(&root, "orders", "segment.ms").await, "3600000");
    send(&root, "scratch", &["z"]).await;
    let scratch = super::records(&root, "scratch").await;
    assert_eq!(scratch.iter().map(|record| record.offset).collect::<Vec<_>>(), [2]);

    // Replicas that have their files need no archive to open.
    new.stop(1).await;
    store.strike(Fault::Fail, "/backups/");
    new.start(1).await;
    let root = logged_in(&new, "root", "the new password").await.expect("logged in");
    send(&root, "orders", &["d"]).await;
    assert_eq!(values(&root, "orders").await, ["a", "b", "c", "d"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_that_cannot_succeed_is_refused_before_any_change() {
    let archive = TestArchive::new();
    let (mut old, _) = archive.enabled(1).await;
    let (old_id, before) = (cluster_id(&old), client(&old).await);
    create(&old, "orders", 1, &[]).await.expect("created");
    send(&before, "orders", &["first"]).await;
    let (intact, first_objects) = (backup(&old).await.number, archive.files("/objects/"));
    send(&before, "orders", &["second"]).await;
    let newest = backup(&old).await.number;
    assert_refused(restore(&old, RestoreCluster::new(&old_id)).await, ErrorCode::InvalidRequest, &["its own backup"]);
    kill_all(&mut old).await;

    let (new, _) = archive.fresh(1).await;
    let request = RestoreCluster::new(&old_id);
    let invalid = ErrorCode::InvalidRequest;
    assert_refused(restore(&new, RestoreCluster::new("../x")).await, invalid, &["not the id of a cluster"]);
    assert_refused(restore(&new, request.clone().backup(99)).await, ErrorCode::UnknownBackup, &["no backup 99"]);
    create(&new, "mine", 1, &[]).await.expect("created");
    assert_refused(restore(&new, request.clone()).await, invalid, &["`mine`", "without topics"]);
    new.any().delete("mine").await.expect("deleted");

    let remedy = format!("--backup {intact}");
    for object in archive.files("/objects/").iter().filter(|object| !first_objects.contains(object)) {
        std::fs::remove_file(object).expect("removed");
    }
    let says = [&format!("backup {newest} cannot"), "`orders` partition 0", &remedy];
    assert_refused(restore(&new, request.clone()).await, ErrorCode::CorruptLog, &says);
    let manifest = archive.files("/manifest").pop().expect("a manifest");
    let magic = std::fs::read(&manifest).expect("read")[..8].try_into().expect("8 bytes");
    std::fs::write(&manifest, small_file::frame(magic, 99, b"")).expect("written");
    assert_refused(restore(&new, request.clone()).await, ErrorCode::Unsupported, &["format version 99", &remedy]);
    assert!(!status(&new).await.enabled && archive.files("/holds/").is_empty());

    restore(&new, request.clone().backup(intact)).await.expect("restored");
    assert_eq!(values(&client(&new).await, "orders").await, ["first"]);
    assert_refused(restore(&new, request.backup(intact)).await, invalid, &["without topics"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_wait_and_a_new_controller_finishes_the_restore() {
    let archive = TestArchive::new();
    let (mut old, _) = archive.enabled(1).await;
    let (old_id, before) = (cluster_id(&old), client(&old).await);
    create(&old, "orders", 3, &[]).await.expect("created");
    send(&before, "orders", &["a", "b"]).await;
    before.admin().reset_offsets("billing", &[Position::new("orders", 0, 1)], false).await.expect("committed");
    backup(&old).await;
    kill_all(&mut old).await;

    let (mut new, _) = archive.places(3).await;
    let stores = [1, 2, 3].map(|id| {
        let store = FaultyStore::new(archive.path());
        archive.give(&mut new, id, &store);
        store
    });
    new.start_all(&[1, 2, 3]).await;
    let controller = new.leader(1, "__cluster_metadata", 0).await;
    // The partitions of the other brokers cannot open, so the restore does not end.
    let others: Vec<i32> = (1..=3).filter(|id| *id != controller).collect();
    others.iter().for_each(|id| stores[*id as usize - 1].strike(Fault::Fail, "/backups/"));
    let after = client(&new).await;
    let restoring = tokio::spawn({
        let archive = after.archive();
        async move { archive.restore_cluster(RestoreCluster::new(old_id)).await }
    });
    until("the last step", async || match status(&new).await.restore {
        Some(progress) if (&*progress.step, progress.done, progress.total) == ("opening partitions", 1, 3) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;

    let mut asking = new.client(controller);
    let described = asking.describe("orders").await.expect("created");
    let led = described.partitions.iter().find(|it| it.leader_id == controller).expect("one is open").partition;
    let topic = Topic { name: described.name, id: described.topic_id };
    let produced = asking.produce(&topic, led, batch(&["early"])).await.map(drop);
    let request = pb::FetchOffsetsRequest { group: "billing".to_owned(), ..Default::default() };
    let channel = flowstone_test_worlds::channels::lazy_channel(new.running[&controller].client_addr);
    let fetched = flowstone_api::groups_client::GroupsClient::new(channel).fetch_offsets(request).await;
    let fetched = fetched.map(drop).map_err(crate::archive::world::error_of);
    for refused in [produced, fetched, asking.describe("unknown").await.map(drop)] {
        assert!(
            refused.as_ref().is_err_and(|it| it.is_retriable() && it.message.contains("being restored")),
            "{refused:?}"
        );
    }

    new.stop(controller).await;
    stores.iter().for_each(|store| store.heal());
    new.start(controller).await;
    assert_eq!(soon("the restore", restoring).await.expect("no panic").expect("restored").groups, 1);
    assert_eq!(values(&after, "orders").await, ["a", "b"]);
    assert_eq!(offsets(&after, "billing").await, [("orders".to_owned(), 1)]);
    assert_eq!(archive.files("/holds/").len(), 1);
}
