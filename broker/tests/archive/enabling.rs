//! Enabling the archive, and brokers that do not see the same one.

use flowstone_protocol::{ErrorCode, pb};

use crate::archive::support::{Fault, FaultyStore, TIERED, TestArchive, calls, create, enable, offloaded, status};
use crate::archive::world::{LEADERS_STAY, World, error_of, until};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for real timeouts, or writes much"]
async fn broker_with_another_directory_is_named_and_neither_uploads_nor_offloads() {
    let (archive, other) = (TestArchive::new(), TestArchive::new());
    let ((mut world, store), elsewhere) = (archive.places(3).await, FaultyStore::new(other.path()));
    other.give(&mut world, 3, &elsewhere);
    world.set_all(&[LEADERS_STAY]);
    world.start_all(&[1, 2, 3]).await;
    let refused = enable(&world).await.expect_err("the directories differ");
    assert!(refused.code == ErrorCode::InvalidConfig && refused.message.contains("the same archive.url"), "{refused}");
    assert!(!status(&world).await.enabled);

    let restart_with = async |world: &mut World, archive: &TestArchive, store| {
        world.stop(3).await;
        archive.give(world, 3, store);
        world.start(3).await;
    };
    restart_with(&mut world, &archive, &store).await;
    until("all brokers pass", async || enable(&world).await.map_err(|error| error.to_string())).await;
    restart_with(&mut world, &other, &elsewhere).await;

    let topic = create(&world, "events", 1, &TIERED).await.expect("created");
    world.hand_over("events", 0, 1).await;
    world.produce(&topic, 0, "first").await;
    until("an object", async || archive.files("/objects/").pop().ok_or("none".to_owned())).await;
    until("a problem of broker 3", async || {
        let problems = status(&world).await.problems;
        problems
            .iter()
            .any(|it| it.broker_id == 3 && it.remedy.contains("/id"))
            .then_some(())
            .ok_or(format!("{problems:?}"))
    })
    .await;
    offloaded(&world, "events", 0, 1).await;
    assert_eq!(world.copy(3, &topic, 0).await, ["first"], "broker 3 reads its own segment");
    assert_eq!(elsewhere.requests("/objects/"), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn store_that_cannot_delete_is_refused_and_a_dry_run_enables_nothing() {
    let archive = TestArchive::new();
    let (world, store) = archive.fresh(1).await;
    store.strike(Fault::Fail, " delete");
    let refused = enable(&world).await.expect_err("deleting fails");
    assert!(refused.message.contains("broker 1") && refused.message.contains(" delete"), "{refused}");
    store.heal();
    let dry = pb::EnableArchiveRequest { validate_only: true, ..Default::default() };
    assert_eq!(calls(&world).enable_archive(dry).await.expect("it works").into_inner().broker_ids, [1]);
    assert!(!status(&world).await.enabled);
    assert!(!enable(&world).await.expect("enabled").was_enabled);
    assert!(enable(&world).await.expect("tested again").was_enabled);
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_without_an_archive_says_so() {
    let world = World::of(1).await;
    let listed = calls(&world).list_backups(pb::ListBackupsRequest::default()).await.map_err(error_of);
    for refused in [enable(&world).await.expect_err("refused"), listed.expect_err("refused")] {
        assert!(refused.code == ErrorCode::InvalidConfig && refused.message.contains("archive.url"), "{refused}");
    }
    assert!(!status(&world).await.enabled);
}
