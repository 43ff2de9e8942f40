//! Apps in a cluster that was restored from a backup.

use flowstone_streams::ErrorKind;

use super::scene::{CHANGELOG, Scene, assert_says, counting, counts, setup};
use crate::support::Brokers;

#[tokio::test(flavor = "multi_thread")]
async fn app_continues_after_a_restore_unless_its_changelog_was_not_archived() {
    let (archive, state) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let start = async |topics| Scene {
        brokers: Brokers::of(setup(1).set(&format!("archive.url={}", archive.path().display())), topics).await,
    };
    let app = |scene: &Scene| counting(scene.app("unused").state_dir(state.path()));
    let restored = async |old: Scene| {
        let id = old.brokers.client.cluster_id();
        drop(old);
        let new = start(&[]).await;
        new.command(&format!("flowstone cluster restore {id}"));
        new
    };

    let scene = start(&[("words", 2), ("counts", 1)]).await;
    scene.command("flowstone archive enable");
    scene.send(["a", "a", "b"]).await;
    scene.run(app(&scene)).await;
    scene.send(["b"]).await;
    scene.command("flowstone backup create");
    // The local state is now ahead of the backup.
    scene.send(["a", "lost"]).await;
    scene.run(app(&scene)).await;

    let scene = restored(scene).await;
    scene.send(["a"]).await;
    scene.run_to(app(&scene), &counts(&[("a", 3), ("b", 2)])).await;

    scene.command("flowstone streams reset app");
    scene.command("flowstone topic alter words -c remote.storage.enable=true");
    scene.command("flowstone topic alter counts -c remote.storage.enable=true");
    scene.command("flowstone cluster config set topic.remote.storage.enable=false");
    scene.run(app(&scene)).await;
    scene.command("flowstone backup create");
    let scene = restored(scene).await;
    let error = scene.failure(app(&scene)).await;
    assert_says(&error, ErrorKind::Positions, &[CHANGELOG, "was not archived", "flowstone streams reset app"]);
    scene.command("flowstone streams reset app");
    scene.run(app(&scene)).await;
}
