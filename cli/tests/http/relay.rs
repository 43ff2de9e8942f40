//! Tests that a broker serves HTTP users with the partitions, groups and controller of other brokers.

use std::net::TcpStream;

use flowstone_broker::http::Site;
use flowstone_broker::{Broker, Config, Listeners};
use flowstone_client::{Client, ErrorCode, StartAt};
use flowstone_test_support::{Process, free_address, soon, until};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::running::{Running, program};
use crate::support::{Api, Cluster, Events, unique};

/// Creates a topic with one partition. Returns its leader, and another broker.
async fn topic_elsewhere(api: &Api, topic: &str, replicas: u32) -> (usize, usize) {
    api.post("topics", json!({"name": topic, "partitions": 1, "replication_factor": replicas})).await.ok();
    let leader = leader(api, topic).await;
    (leader, leader % 3 + 1)
}

async fn leader(api: &Api, topic: &str) -> usize {
    let leader = async || api.get(&format!("topics/{topic}")).await.json()["partitions"][0]["leader"].as_u64();
    until("a leader", leader).await as usize
}

async fn produce(api: &Api, topic: &str, value: &str) {
    api.send("POST", &format!("topics/{topic}/value"), value.to_owned()).await.ok();
}

fn values(page: &Value) -> Vec<&str> {
    let records = page["records"].as_array().expect("records");
    records.iter().map(|record| record["value"].as_str().expect("text")).collect()
}

/// Returns the data of the next event with this name. Only `progress` may come before it.
async fn next(events: &mut Events, name: &str) -> Value {
    loop {
        let event = events.next().await.expect("the stream is open");
        if event.name == name {
            return event.data;
        }
        assert_eq!(event.name, "progress", "{event:?}");
    }
}

/// Creates a user who may produce to and consume from `topic`. Returns the user's API at `broker`.
async fn user(cluster: &Cluster, name: &str, topic: &str, broker: usize) -> Api {
    let password = cluster.run(&["user", "create", name]).text();
    cluster.run(&["acl", "allow", name, "read", "write", "--topic", topic, "--host", "127.0.0.1"]).ok();
    let api = cluster.anonymous(broker).basic(name, password.trim());
    let path = format!("topics/{topic}/records");
    until("the brokers know the ACL", async || api.get(&path).await.status == 200).await;
    api
}

#[tokio::test]
async fn broker_without_a_replica_writes_and_reads_small_and_large_records() {
    for cluster in [Cluster::open(), Cluster::secure()] {
        let topic = unique("relayed");
        let (_, other) = topic_elsewhere(&cluster.api(1), &topic, 1).await;
        let large: String = (0..100_000).map(|number| format!("{number:09}")).collect();
        for value in ["small", &large] {
            produce(&cluster.api(other), &topic, value).await;
        }
        let page = cluster.api(other).get(&format!("topics/{topic}/records")).await.ok();
        assert!(values(&page) == ["small", &large]);
    }
}

#[tokio::test]
async fn controller_refuses_a_relayed_user_and_audits_name_and_address() {
    let (cluster, topic, name) = (Cluster::secure(), unique("relayed"), unique("ann"));
    topic_elsewhere(&cluster.api(1), &topic, 1).await;
    let controller = cluster.run(&["cluster", "info", "-o", "json"]).json()["controller"].as_u64().expect("an id");
    let ann = user(&cluster, &name, &topic, controller as usize % 3 + 1).await;
    ann.send_json("PATCH", &format!("topics/{topic}"), json!({"partitions": 2})).await.fails(403, &name);

    let denial = until("the denial is audited", async || {
        let audit = String::from_utf8(cluster.run(&["consume", "__audit", "-e"]).stdout).expect("text");
        let mut events = audit.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        events.find(|event| event["principal"] == format!("User:{name}") && event["operation"] == "Alter")
    })
    .await;
    assert_eq!((&denial["result"], &denial["address"]), (&json!("denied"), &json!("127.0.0.1")), "{denial}");
    assert_eq!(denial["broker"], controller, "{denial}");
}

#[tokio::test]
async fn stream_from_another_broker_ends_when_its_user_is_disabled() {
    let (cluster, topic, name) = (Cluster::secure(), unique("relayed"), unique("ann"));
    let (_, other) = topic_elsewhere(&cluster.api(1), &topic, 1).await;
    produce(&cluster.api(other), &topic, "first").await;
    let mut events = user(&cluster, &name, &topic, other).await.events(&format!("topics/{topic}/records")).await;
    assert_eq!(values(&next(&mut events, "records").await), ["first"]);
    cluster.run(&["user", "disable", &name]).ok();
    assert_eq!(next(&mut events, "error").await["error"]["code"], "UNAUTHENTICATED");
}

/// The API watches each request by itself. So this test uses the relay without the API.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relayed_fetch_outlives_a_password_but_not_an_acl_or_a_user() {
    let (visited, mut visitors) = tokio::sync::mpsc::unbounded_channel();
    let site = Site::new(move |visitor, _| {
        visited.send(visitor).expect("the test runs");
        Box::pin(async { http::Response::default() })
    });
    let data = tempfile::tempdir().expect("a temporary folder");
    let mut config = Config::dev(data.path(), 0);
    config.http.listen = vec!["127.0.0.1:0".to_owned()];
    let listeners = Listeners::bind(&config).await.expect("bound").with_site(site);
    let broker = Broker::start_on(config, listeners).await.expect("it starts");
    let socket = format!("unix:{}", broker.local_socket.as_ref().expect("a socket").display());
    let begin = |words: &str| Running::start(&words.split(' ').chain(["--server", &socket]).collect::<Vec<_>>());
    begin("topic create orders").end().ok();
    begin("user create ops --role admin").end().ok();
    begin("cluster config set security.access=enforce").end().ok();

    for (name, ending, code) in [
        ("ann", "acl delete ann --all", ErrorCode::PermissionDenied),
        ("bob", "user disable bob", ErrorCode::Unauthenticated),
    ] {
        let password = begin(&format!("user create {name}")).end().text();
        begin(&format!("acl allow {name} read --topic orders")).end().ok();
        let api = Api::at(&broker.http_addrs[0].to_string()).basic(name, password.trim());
        assert_eq!(api.begin("GET", "visit", Default::default()).await.status(), 200);
        let visitor = visitors.recv().await.expect("a visitor");
        let client = Client::relayed(visitor.broker_id(), move |broker| visitor.open(broker));
        let client = client.connect().await.expect("it connects");
        // That socket would make the user an administrator.
        assert_eq!(client.admin().ask_broker(&socket).await.expect_err("refused").code(), ErrorCode::Unsupported);

        let mut consumer = client.consumer().topic("orders").start_at(StartAt::Latest).build().await.expect("allowed");
        begin(&format!("user passwd {name}")).end().ok();
        begin("produce orders").with_input(b"x\n").ok();
        soon("a record", consumer.next_record()).await.expect("no end").expect("a record");
        begin(ending).end().ok();
        let error = soon("the end", consumer.next_record()).await.expect("no end").expect_err("revoked");
        assert_eq!(error.code(), code, "{error}");
    }
}

#[tokio::test]
async fn leader_applies_the_quota_of_a_relayed_user() {
    let (cluster, topic, name) = (Cluster::secure(), unique("relayed"), unique("ann"));
    let (_, other) = topic_elsewhere(&cluster.api(1), &topic, 1).await;
    cluster.run(&["quota", "set", &name, "--in", "100kB"]).ok();
    let ann = user(&cluster, &name, &topic, other).await;
    let began = std::time::Instant::now();
    // The first second of a quota is free.
    for value in ["x".repeat(250_000), "late".to_owned()] {
        produce(&ann, &topic, &value).await;
    }
    assert!(began.elapsed().as_millis() >= 1_000, "{:?}", began.elapsed());
}

#[tokio::test]
async fn stream_and_writes_follow_when_the_leader_stops_or_dies() {
    for signal in [Signal::TERM, Signal::KILL] {
        let cluster = Cluster::start(&["-n", "3"]);
        let (leader, other) = topic_elsewhere(&cluster.api(1), "orders", 3).await;
        let api = cluster.api(other);
        let mut events = api.events("topics/orders/records").await;
        produce(&api, "orders", "before").await;
        assert_eq!(values(&next(&mut events, "records").await), ["before"]);

        cluster.signal(leader, signal);
        until("the leader is gone", async || TcpStream::connect(&cluster.api(leader).address).is_err()).await;
        produce(&api, "orders", "after").await;
        assert_eq!(values(&next(&mut events, "records").await), ["after"]);
        assert!(!cluster.log().contains("cut off"), "a relay has delayed the stop");
    }
}

#[tokio::test]
async fn brokers_that_all_advertise_the_same_dead_address_are_found_by_id() {
    let dead = free_address().to_string();
    let [peers, consoles] = [(); 2].map(|()| [(); 3].map(|()| free_address().to_string()));
    let data = tempfile::tempdir().expect("a temporary folder");
    let _brokers = [1, 2, 3].map(|broker: usize| {
        let mut command = program();
        command.env_clear().args(["broker", "--config", "/dev/null"]).env("FLOWSTONE_LOG__LEVEL", "error");
        command.env("FLOWSTONE_LISTEN__CLIENT", "127.0.0.1:0").env("FLOWSTONE_LISTEN__ADMIN", "127.0.0.1:0");
        command.env("FLOWSTONE_LISTEN__PEER", &peers[broker - 1]).env("FLOWSTONE_LISTEN__HTTP", &consoles[broker - 1]);
        command.env("FLOWSTONE_NODE__ID", broker.to_string()).env("FLOWSTONE_CLUSTER__SEEDS", peers.join(","));
        command.env("FLOWSTONE_NODE__DATA_DIR", data.path().join(broker.to_string()));
        Process::logged(command.env("FLOWSTONE_ADVERTISE__CLIENT", &dead)).expect("it starts")
    });
    let apis = consoles.each_ref().map(|address| Api::at(address));
    for api in &apis {
        until("the port is open", async || TcpStream::connect(&api.address).is_ok()).await;
        until("the cluster is ready", async || api.get("cluster").await.json()["brokers"][2].is_object()).await;
    }

    apis[0].post("topics", json!({"name": "orders", "partitions": 3, "replication_factor": 1})).await.ok();
    let records = [0, 1, 2].map(|partition| json!({"partition": partition, "value": "x"}));
    // At least two of the three are neither the group's coordinator nor the leader of a given partition.
    for api in &apis {
        api.post("topics/orders/records", json!({"records": records})).await.ok();
        let page = api.get("topics/orders/records?from=group:billing").await.ok();
        assert_eq!(values(&page), ["x"; 3]);
        api.post("groups/billing/commit", json!({"cursor": page["cursor"]})).await.ok();
    }
}
