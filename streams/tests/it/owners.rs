//! Apps in a team's space, on a cluster that enforces permissions.

use std::process::{Command, Stdio};
use std::time::Duration;

use flowstone_client::{Client, Login, Record, Secret, Tls};
use flowstone_streams::{App, Found, Topic, json, text};
use flowstone_test_support::{Process, flowstone_binary, until};

const LINES: Topic<String, String> = Topic::new("ads.lines", text());
const COUNTS: Topic<String, u64> = Topic::new("ads.counts", json());

#[tokio::test(flavor = "multi_thread")]
async fn owner_runs_an_app_as_itself_and_as_its_own_user_but_not_on_foreign_topics() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let flowstone = |line: &str| {
        let mut command = Command::new(flowstone_binary().unwrap());
        command.args(line.split(' ')).current_dir(folder.path()).env("XDG_CONFIG_HOME", path("config"));
        command.env_remove("FLOWSTONE_SERVER").env_remove("FLOWSTONE_PROFILE");
        command
    };
    let mut dev = flowstone("dev --secure --for-tests --data-dir data");
    let mut dev = Process::logged(dev.stdin(Stdio::piped()).stdout(Stdio::piped())).unwrap();
    let ready = dev.until_printed(Duration::from_secs(90), |text| text.ends_with('\n')).unwrap();
    let ready: serde_json::Value = serde_json::from_str(&ready).unwrap();
    let server = ready["server"].as_str().unwrap();
    let run = |user: &str, line: &str| {
        let login = format!("--server {server} --ca data/tls/ca.crt --user {user} --password-file {user}.password");
        let ended = flowstone(&format!("{line} {login}")).output().unwrap();
        assert!(ended.status.success(), "{line}: {ended:?}");
        ended.stdout
    };
    let create_user = |creator: &str, user: &str| {
        std::fs::write(path(&format!("{user}.password")), run(creator, &format!("user create {user}"))).unwrap();
    };
    let connect = async |user: &str| {
        let login = Login::password(user, Secret::file(path(&format!("{user}.password"))));
        Client::builder(server).tls(Tls::ca(path("data/tls/ca.crt"))).login(login).connect().await.unwrap()
    };
    std::fs::copy(path("data/tls/admin.password"), path("admin.password")).unwrap();
    create_user("admin", "ads");
    run("admin", "space create ads --prefix ads. --owner ads --partitions 50");
    run("admin", "topic create billing.lines");

    // From here on, no administrator helps. The grants are those of docs/build/streams.md.
    run("ads", "topic create ads.lines");
    run("ads", "topic create ads.counts");
    create_user("ads", "ads.counter");
    for grant in [
        "all --topic ads.count.*",
        "read --group ads.count",
        "write --transactional-id ads.count.*",
        "read --topic ads.lines",
        "write describe-configs --topic ads.counts",
    ] {
        run("ads", &format!("acl allow ads.counter {grant}"));
    }
    let owner = connect("ads").await;
    let producer = owner.producer().build().await.unwrap();
    // The second user has a folder of its own, and so restores the state that the first has written.
    for (user, count) in [("ads.counter", 1), ("ads", 2)] {
        let app = App::new("ads.count").state_dir(path(user)).session_timeout(Duration::from_secs(3));
        app.stream(LINES).key_by(|line| line.clone()).count("words").to(COUNTS);
        let running = app.start(&connect(user).await).await.unwrap();
        producer.send(Record::to("ads.lines").key("k").value("word")).await.unwrap();
        producer.flush().await.unwrap();
        until("the count", async || {
            running.get::<_, u64>("words", &"word".to_owned()).await.unwrap() == Found::Here(Some(count))
        })
        .await;
        running.stop().await.unwrap();
    }

    let app = App::new("ads.count.words").state_dir(path("nested"));
    drop(app.stream(LINES).count("lines"));
    let refusal = app.start(&owner).await.err().expect("a refusal").to_string();
    assert!(refusal.contains("could share topics with app `ads.count`"), "{refusal}");

    let app = App::new("ads.spy").state_dir(path("spy"));
    drop(app.stream(Topic::<String, String>::new("billing.lines", text())).count("lines"));
    let refusal = app.start(&owner).await.err().expect("a refusal").to_string();
    assert!(refusal.contains("billing.lines") && refusal.contains("acl allow"), "{refusal}");
}
