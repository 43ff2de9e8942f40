//! Tests what ends or limits a take: a closed connection, its size, the number of reads, a permission, a dead broker.

use flowstone_test_support::until;
use rustix::process::Signal;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::{Queue, column, with};
use crate::port::broker::Broker;
use crate::support::{Cluster, unique};

/// Begins a take that waits. Dropping the socket ends it.
async fn begin_take(queue: &Queue) -> TcpStream {
    let (address, path) = (&queue.api.address, &queue.path);
    let mut socket = TcpStream::connect(address).await.expect("the port is open");
    let request = format!("POST /api/v1/{path}/take?wait=60s HTTP/1.1\r\nHost: {address}\r\n\r\n");
    socket.write_all(request.as_bytes()).await.expect("it is sent");
    socket
}

#[tokio::test]
async fn caller_that_disconnects_while_it_waits_takes_nothing() {
    let cluster = Cluster::open();
    let queue = Queue::create(&cluster.api(1), 3, json!({})).await;
    let socket = begin_take(&queue).await;
    queue.once(|it| it["figures"]["workers"] == 1).await;
    drop(socket);
    queue.fill(&["a"]).await;
    assert_eq!(queue.take(1, "").await[0]["deliveries"], 1);
}

#[tokio::test]
async fn jobs_beyond_the_size_of_an_answer_are_given_back() {
    let cluster = Cluster::open();
    let queue = Queue::create(&cluster.api(2), 1, json!({})).await;
    // JSON has six bytes for each of these.
    for _ in 0..2 {
        queue.api.send("POST", &format!("topics/{}/value", queue.topic), vec![1; 750_000]).await.ok();
    }
    for _ in 0..2 {
        assert_eq!(column(&queue.try_take("count=2&wait=20s").await.ok()["jobs"], "deliveries"), json!([1]));
    }
}

#[tokio::test]
async fn take_needs_a_free_read_and_settling_does_not() {
    // One user's takes are more than a connection has streams.
    let broker = Broker::start(&["limits.http_streams=40", "limits.streams_per_connection=16"]).await;
    let queue = Queue::create(broker.api(), 1, json!({})).await;
    queue.fill(&["a"]).await;
    let job = queue.take(1, "").await.remove(0);
    let mut waiting = Vec::new();
    for _ in 0..20 {
        waiting.push(begin_take(&queue).await);
    }
    queue.once(|it| it["figures"]["workers"] == 20).await;
    queue.try_take("").await.fails(503, "limits.http_streams");
    queue.settle(json!([with(&job, "accept")])).await.ok();
    waiting.clear();
    until("a read is free", async || queue.try_take("").await.status == 200).await;
}

#[tokio::test]
async fn waiting_take_ends_when_its_permission_is_removed() {
    let cluster = Cluster::secure();
    let (queue, user) = (Queue::create(&cluster.api(2), 1, json!({})).await, unique("worker"));
    let password = queue.api.post("users", json!({"user": user})).await.ok()["password"].take();
    let acl = |resource, name| json!({"principal": user, "operation": "read", "resource": resource, "name": name});
    queue.api.post("acls", json!({"acls": [acl("group", &queue.name), acl("topic", &queue.topic)]})).await.ok();
    let worker = cluster.anonymous(2).basic(&user, password.as_str().expect("text"));
    let path = format!("{}/take?wait=60s", queue.path);
    let (answer, ()) = tokio::join!(worker.send("POST", &path, ""), async {
        queue.once(|it| it["figures"]["workers"] == 1).await;
        queue.api.post("acls/remove", json!({"acls": [acl("topic", &queue.topic)]})).await.ok();
    });
    answer.fails(403, "PERMISSION_DENIED");
}

#[tokio::test]
async fn receipt_outlives_its_leader_and_a_partition_without_one_is_unknown() {
    let cluster = Cluster::start(&["-n", "3"]);
    let mut queue = Queue::create(&cluster.api(1), 1, json!({})).await;
    queue.api.post("topics", json!({"name": "single", "partitions": 3, "replication_factor": 1})).await.ok();
    queue.api.send_json("PATCH", &queue.path, json!({"add_topics": ["single"]})).await.ok();
    queue.fill(&["a"]).await;
    let described = queue.once(|it| it["figures"]["lag"] == 1 && it["figures"]["partitions"] == 4).await;
    let doomed = described["partitions"][0]["leader"].as_u64().expect("a leader") as usize;
    queue.api = cluster.api(doomed);
    let job = queue.take(1, "").await.remove(0);
    cluster.signal(doomed, Signal::KILL);

    queue.api = cluster.api(doomed % 3 + 1);
    queue.settle(json!([with(&job, "accept")])).await.ok();
    let described = queue.once(|it| it["figures"]["unknown_partitions"] == 1).await;
    assert_eq!((&described["figures"]["lag"], &described["figures"]["known_lag"]), (&json!(null), &json!(0)));
    assert_ne!(described["missing"], json!([]));
    assert_ne!(queue.api.get("queues").await.ok()["missing"], json!([]));
    queue.fill(&["b"]).await;
    let taken = queue.try_take("wait=20s").await.ok();
    assert_eq!(column(&taken["jobs"], "value"), json!(["b"]));
    assert_ne!(taken["missing"], json!([]));
}
