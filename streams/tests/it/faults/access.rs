//! Permissions that an app lacks or loses, and quotas that slow it.

use std::time::Duration;

use flowstone_client::{Client, Login, Secret};
use flowstone_streams::{App, ErrorKind};
use flowstone_test_support::soon;

use super::scene::{Scene, WORDS, assert_says, counting, long_words};

/// Creates the user `ann`, and returns a client of hers.
async fn ann(scene: &Scene) -> Client {
    let password = Secret::generate();
    scene.brokers.client.security().create_user("ann", &password).await.unwrap();
    Client::builder(scene.brokers.cluster.servers()).login(Login::password("ann", password)).connect().await.unwrap()
}

/// Enforces permissions. The test's own client and its commands keep all of them.
fn enforce(scene: &Scene) {
    scene.command("flowstone acl allow ANONYMOUS all --topic * --group * --transactional-id * --cluster");
    scene.command("flowstone user create ops --role admin");
    scene.command("flowstone cluster config set security.access=enforce");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_missing_acl_stops_the_app_and_is_printed() {
    let scene = Scene::new(1).await;
    let client = ann(&scene).await;
    enforce(&scene);
    let fail = async || soon("the denial", counting(scene.app("state")).run(&client)).await.unwrap_err();
    let error = fail().await;
    assert_says(&error, ErrorKind::Denied, &[]);
    assert!(error.to_string().contains("delete every topic whose name begins with `app.`"), "{error}");
    let grants = scene.follow_all(&error);
    let wanted = [
        "all --topic 'app.*'",
        "read --group app",
        "write --transactional-id 'app.*'",
        "read --topic words",
        "write describe-configs --topic counts",
    ];
    assert_eq!(grants, wanted.map(|grant| format!("flowstone acl allow ann {grant}")));
    scene.send(["a"]).await;
    for grant in &grants {
        scene.command(&grant.replace("allow", "delete"));
        assert_says(&fail().await, ErrorKind::Denied, &[grant]);
        scene.command(grant);
    }
    assert!(scene.counts().await.is_empty());
    let running = counting(scene.app("state")).start(&client).await.unwrap();
    scene.expect_of(&running, &scene.recount().await).await;
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn each_acl_removed_while_running_stops_the_app_with_nothing_half_committed() {
    let scene = Scene::new(1).await;
    let client = ann(&scene).await;
    enforce(&scene);
    let start = async || counting(scene.app("state")).start(&client).await;
    let grants = scene.follow_all(&start().await.err().unwrap());
    let mut running = start().await.unwrap();
    for grant in &grants {
        scene.send(["a"]).await;
        scene.expect_of(&running, &scene.recount().await).await;
        scene.command(&grant.replace("allow", "delete"));
        scene.send(["a", "b"]).await;
        assert_says(&soon(grant, running.failed()).await, ErrorKind::Denied, &[grant]);
        scene.assert_nothing_half_committed().await;
        scene.command(grant);
        running = start().await.unwrap();
    }
    scene.expect_of(&running, &scene.recount().await).await;
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn quota_that_slows_three_commits_beyond_their_timeout_is_named() {
    let scene = Scene::new(1).await;
    let client = ann(&scene).await;
    scene.send(long_words(100)).await;
    scene.command("flowstone quota set ann --in 50kB");
    let app = counting(scene.app("state").session_timeout(Duration::from_secs(1)));
    let error = soon("the failure", app.run(&client)).await.unwrap_err();
    assert_says(&error, ErrorKind::Cluster, &["the quota", "3 commits in a row", "`flowstone quota list`"]);
    scene.assert_nothing_half_committed().await;

    scene.command("flowstone quota unset ann");
    let running = counting(scene.app("state")).start(&client).await.unwrap();
    scene.expect_of(&running, &scene.recount().await).await;
    running.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn app_that_only_reads_needs_only_that_permission() {
    let scene = Scene::new(2).await;
    let client = ann(&scene).await;
    enforce(&scene);
    scene.send(["a"]).await;
    let start = async |is_once: bool| {
        let app = App::new("query");
        let counts = app.stream(WORDS).shuffle().count("counts").results();
        if is_once { app.read_once(&client, counts).await } else { app.follow(&client, counts).await }
    };
    assert_says(&start(true).await.err().unwrap(), ErrorKind::Denied, &["words"]);
    scene.command("flowstone acl allow ann read --topic words");
    for is_once in [true, false] {
        let mut reading = start(is_once).await.unwrap();
        assert_eq!(soon("the count", reading.next()).await.unwrap().unwrap(), [("a".to_owned(), Some(1))]);
    }
}
