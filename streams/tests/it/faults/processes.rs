//! Processes of an app that are killed, sleep, or share a state folder.

use std::fs;
use std::time::Duration;

use flowstone_client::Record;
use flowstone_streams::{ErrorKind, Found};
use flowstone_test_support::{soon, until};

use super::child::{Child, Steps};
use super::local_state::largest_table;
use super::scene::{Scene, assert_says, copy_folder, counting, counts, long_words, numbered_words};

#[tokio::test(flavor = "multi_thread")]
async fn kills_and_power_failures_leave_counts_equal_to_recount() {
    let scene = Scene::new(2).await;
    let (folder, older) = (scene.brokers.path("state"), scene.brokers.path("older"));
    let feed = async {
        loop {
            scene.send((0..20).map(|_| format!("word-{}", rand::random_range(0..50)))).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let kill = async {
        for round in 0..5 {
            let child = Child::start(&scene, Steps::CountBehindShuffle, &folder);
            child.until_it_logs("runs").await;
            let before = scene.counts().await;
            until("a commit", async || scene.counts().await != before).await;
            // This chooses the point of the kill.
            tokio::time::sleep(Duration::from_millis(rand::random_range(0..50))).await;
            // A stop writes the stores' buffers, so that the later rounds find tables.
            if round % 2 == 0 && round < 4 {
                drop(child.stop().await)
            } else {
                drop(child)
            }
            match round {
                0 => copy_folder(&folder, &older),
                4 => fs::File::options().write(true).open(largest_table(&folder)).unwrap().set_len(100).unwrap(),
                3 => {
                    fs::remove_dir_all(&folder).unwrap();
                    fs::rename(&older, &folder).unwrap();
                }
                _ => {}
            }
        }
    };
    tokio::select! {
        () = feed => {}
        () = kill => {}
    }
    // Every word's state is used once more.
    scene.send(numbered_words(50)).await;
    let child = Child::start(&scene, Steps::CountBehindShuffle, &folder);
    scene.expect(&scene.recount().await).await;
    child.stop().await;
    assert_eq!(scene.counts().await, scene.recount().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_after_kill_reads_only_behind_the_stored_position() {
    let mut scene = Scene::new(1).await;
    let words = long_words(200);
    scene.send(&words).await;
    scene.run(counting(scene.app("kept"))).await;
    // A start reads the last commit's last batch again, so that one is small.
    scene.send(["a"]).await;
    scene.run(counting(scene.app("kept"))).await;
    let child = Child::start(&scene, Steps::Count, &scene.brokers.path("kept"));
    scene.send(["last"]).await;
    scene.expect(&scene.recount().await).await;
    drop(child);
    let mut fetched = Vec::new();
    for folder in ["kept", "empty"] {
        let before = scene.brokers.cluster.broker(1).metric("flowstone_sent_bytes_total").unwrap();
        let running = scene.start(counting(scene.app(folder))).await;
        until("the state", async || running.get("seen", &words[0]).await.unwrap() == Found::Here(Some(1_u64))).await;
        running.stop().await.unwrap();
        fetched.push(scene.brokers.cluster.broker(1).metric("flowstone_sent_bytes_total").unwrap() - before);
    }
    assert!(fetched[0] < fetched[1] / 4.0, "{fetched:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn process_that_sleeps_past_its_session_commits_nothing_and_goes_on() {
    let scene = Scene::new(1).await;
    scene.send(["a"]).await;
    let sleeper = Child::start(&scene, Steps::CountAndSleep, &scene.brokers.path("sleeper"));
    scene.expect(&counts(&[("a", 1)])).await;
    scene.brokers.send([Record::to("words").key("a").value("sleep")]).await;
    sleeper.until_it_logs("the step sleeps").await;
    scene.send(["a", "a"]).await;
    scene.run(counting(scene.app("other"))).await;
    let written = scene.brokers.records("counts").await.len();

    // Its uncommitted count is 2.
    sleeper.wake();
    scene.send(["a"]).await;
    scene.expect(&counts(&[("a", 5)])).await;
    sleeper.stop().await;
    assert_eq!(scene.brokers.records("counts").await.len(), written + 1);
    scene.send(["a"]).await;
    scene.run(counting(scene.app("restored"))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn second_process_on_one_state_folder_names_the_first() {
    let scene = Scene::new(1).await;
    let folder = scene.brokers.path("state");
    let first = Child::start(&scene, Steps::Count, &folder);
    first.until_it_logs("runs").await;
    let error = scene.failure(counting(scene.app("state"))).await;
    let in_use = format!("{} is in use by process {}", folder.display(), first.id());
    assert_says(&error, ErrorKind::LocalState, &[&in_use, "each process needs its own"]);
    scene.send(["a"]).await;
    scene.expect(&counts(&[("a", 1)])).await;
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn process_on_copy_of_state_folder_fences_the_first() {
    let scene = Scene::new(2).await;
    scene.send(["a", "b", "c", "d"]).await;
    scene.run(counting(scene.app("first"))).await;
    copy_folder(&scene.brokers.path("first"), &scene.brokers.path("copy"));
    let first = scene.start(counting(scene.app("first"))).await;
    scene.send(["a", "b", "c", "d"]).await;
    let second = scene.start(counting(scene.app("copy"))).await;
    scene.send(["a", "b", "c", "d"]).await;
    let error = soon("the fence", first.failed()).await;
    assert_says(&error, ErrorKind::Fenced, &["if the state folder was copied", "remove the file `instance`"]);
    scene.expect_of(&second, &scene.recount().await).await;
    second.stop().await.unwrap();

    fs::remove_file(scene.brokers.path("copy/instance")).unwrap();
    let first = scene.start(counting(scene.app("first"))).await;
    scene.send(["a", "b", "c", "d"]).await;
    scene.run(counting(scene.app("copy"))).await;
    first.stop().await.unwrap();
}
