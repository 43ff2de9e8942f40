//! Tests of Kafka connections: the first request, the order of responses, and clients that misbehave.

use flowstone_kafka::messages::{
    ApiVersionsRequest, ApiVersionsResponse, MetadataRequest, MetadataResponse, ProduceResponse,
};
use flowstone_kafka::{ApiKey, ErrorCode};
use flowstone_protocol::pb;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::kafka::client::{Client, encoded, produce_request, start};
use crate::kafka::world::{World, batch, get, soon, until};

const CLOSED: &str = "flowstone_kafka_connections_closed_total";

/// Encodes a request frame by hand. It has the oldest header format, correlation id 7 and no client id.
fn raw(key: i16, version: i16, body: &[u8]) -> Vec<u8> {
    let length = 10 + body.len() as u32;
    [&length.to_be_bytes()[..], &key.to_be_bytes(), &version.to_be_bytes(), b"\0\0\0\x07\xff\xff", body].concat()
}

async fn assert_serves(client: &mut Client) {
    assert_eq!(client.call(12, &MetadataRequest::default()).await.brokers.len(), 1);
}

async fn metric_becomes(world: &World, name: &str, value: i64) {
    until(name, async || (world.metric(name).await == value).then_some(())).await;
}

#[tokio::test]
async fn api_versions_lists_every_api_and_no_feature_at_level_0() {
    let world = start(&[]).await;
    let mut client = Client::of(&world).await;
    for version in ApiKey::ApiVersions.versions() {
        let response = client.call(version, &ApiVersionsRequest::default()).await;
        assert_eq!((response.error_code, response.api_keys.len()), (ErrorCode::NONE, ApiKey::ALL.len()));
        if version >= 3 {
            assert!(response.supported_features.iter().all(|feature| feature.min_version > 0));
            let levels = response.finalized_features.iter().map(|feature| (&*feature.name, feature.max_version_level));
            assert_eq!(
                levels.collect::<Vec<_>>(),
                [("group.version", 1), ("share.version", 2), ("transaction.version", 2)]
            );
            assert!(response.finalized_features_epoch > 0);
        }
    }
}

#[tokio::test]
async fn unknown_version_of_api_versions_is_answered_in_version_0_and_in_order() {
    let mut world = start(&[]).await;
    world.create("orders", 1).await;
    let mut client = Client::of(&world).await;
    let produce = encoded(9, 1, &produce_request("orders", 0, batch(&["a"])));
    client.send_bytes(&[&produce[..], &raw(18, 99, b"anything")].concat()).await;
    assert_eq!(client.receive::<ProduceResponse>(9).await.0, 1);
    let (id, response) = client.receive::<ApiVersionsResponse>(0).await;
    assert_eq!((id, response.error_code), (7, ErrorCode::UNSUPPORTED_VERSION));
    assert!(response.api_keys.iter().any(|api| api.api_key == 18));
    assert_serves(&mut client).await;
}

#[tokio::test]
async fn unusable_requests_close_only_their_connection() {
    let world = start(&[("limits.handshake_timeout", "10m"), ("limits.message_timeout", "10m")]).await;
    let mut other = Client::of(&world).await;
    let mut many = produce_request("orders", 0, batch(&["a"]));
    many.topic_data[0].partition_data.resize(300_000, Default::default());
    let requests = [
        ("a frame of 2 GB", b"\x7f\xff\xff\xff\0\0".to_vec()),
        ("a negative length", b"\xff\xff\xff\xfe".to_vec()),
        ("an empty frame", vec![0; 4]),
        ("17 MiB of Metadata", b"\x01\x10\0\0\0\x03".to_vec()),
        ("an array of 2^31 elements", raw(3, 1, b"\x7f\xff\xff\xff")),
        ("a flexible array of 2^31 elements", raw(3, 12, b"\0\x81\x80\x80\x80\x08")),
        ("300 000 partitions", encoded(3, 1, &many).to_vec()),
        ("an unknown API", raw(999, 0, b"")),
        ("an API between Kafka's brokers", raw(63, 1, b"")),
        ("an unknown version", raw(3, 99, b"")),
        ("Produce of Kafka 0.10", raw(0, 2, b"\0\x01\0\0\0\x01\0\0\0\0")),
        ("Fetch of Kafka 0.10", raw(1, 3, &[0; 20])),
        ("TLS", b"\x16\x03\x01\x02\0\x01".to_vec()),
        ("HTTP", b"GET / HTTP/1.1\r\n\r\n".to_vec()),
    ];
    for ((what, request), count) in requests.into_iter().zip(1..) {
        let mut client = Client::of(&world).await;
        client.send_bytes(&request).await;
        client.closed().await;
        until(what, async || (world.metric(CLOSED).await == count).then_some(())).await;
        assert_serves(&mut other).await;
    }
}

#[tokio::test]
async fn request_that_is_cut_at_any_byte_writes_nothing() {
    let mut world = start(&[]).await;
    let topic = world.create("orders", 1).await;
    let request = encoded(9, 1, &produce_request("orders", 0, batch(&["a"])));
    for end in 4..request.len() {
        let with_true_length = [&(end as u32 - 4).to_be_bytes()[..], &request[4..end]].concat();
        for bytes in [&request[..end], &with_true_length] {
            let mut client = Client::of(&world).await;
            client.send_bytes(bytes).await;
            client.socket.shutdown().await.ok();
            client.closed().await;
        }
    }
    let mut client = Client::of(&world).await;
    for byte in request.chunks(1) {
        client.send_bytes(byte).await;
        tokio::task::yield_now().await;
    }
    client.receive::<ProduceResponse>(9).await;
    assert_eq!(world.values(&topic, 0, 0).await, ["a"]);
}

#[tokio::test]
async fn silent_clients_are_closed() {
    let request = encoded(12, 1, &MetadataRequest::default());
    let keys = ["limits.handshake_timeout", "limits.message_timeout", "limits.idle_timeout"];
    let [_, message, idle] = keys;
    for (key, sent) in [(idle, 0), (message, 5), (message, request.len() - 1), (idle, request.len())] {
        let limit = |other| if other == key || other == keys[0] { "1s" } else { "10m" };
        let world = start(&keys.map(|other| (other, limit(other)))).await;
        let mut client = Client::of(&world).await;
        client.send_bytes(&request[..sent]).await;
        if sent == request.len() {
            client.receive::<MetadataResponse>(12).await;
        }
        client.closed().await;
    }
}

#[tokio::test]
async fn first_request_may_come_after_the_handshake_timeout() {
    let world = start(&[("limits.handshake_timeout", "1s")]).await;
    let mut late = Client::of(&world).await;
    // The gRPC listener closes a silent connection after that timeout.
    for _ in 0..2 {
        let mut silent = Client::connect(world.broker.client_addr).await;
        drop(soon("a closed connection", silent.socket.read_to_end(&mut Vec::new())).await);
    }
    assert_serves(&mut late).await;
}

#[tokio::test]
async fn client_that_never_reads_is_closed() {
    let world = start(&[("limits.idle_timeout", "2s")]).await;
    let mut client = Client::of(&world).await;
    let requests = raw(18, 0, b"").repeat(1000);
    soon("a closed connection", async { while client.socket.write_all(&requests).await.is_ok() {} }).await;
    metric_becomes(&world, CLOSED, 1).await;
    assert_serves(&mut Client::of(&world).await).await;
}

#[tokio::test]
async fn ten_thousand_connections_are_limited_and_do_not_disturb_others() {
    // Both ends of each connection are files of this process, and the other tests need some too.
    let files = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum.unwrap_or(u64::MAX);
    let limit = (files / 4).min(4096) as i64;
    let sets = [("limits.kafka_connections_per_address", &*limit.to_string()), ("limits.handshake_timeout", "10m")];
    let world = start(&sets).await;
    let mut clients = Vec::new();
    for number in 0..10_000 {
        let mut client = Client::of(&world).await;
        if number < limit {
            assert_serves(&mut client).await;
            clients.push(client);
        } else {
            client.closed().await;
        }
    }
    metric_becomes(&world, "flowstone_connections_refused_total", 10_000 - limit).await;
    assert_serves(&mut clients[0]).await;
    drop(clients);
    until("closed connections", async || (world.metric("flowstone_connections").await <= 1).then_some(())).await;
    assert_serves(&mut Client::of(&world).await).await;
}

#[tokio::test]
async fn each_reached_limit_is_named_in_the_health() {
    for key in [
        "connections",
        "connections_per_address",
        "kafka_connections",
        "kafka_connections_per_address",
        "http_connections",
    ] {
        let name = format!("limits.{key}");
        let mut world =
            start(&[(&name, "3"), ("listen.http", "127.0.0.1:0"), ("limits.handshake_timeout", "1h")]).await;
        let mut notes = async || {
            let health = soon("health", world.admin.cluster_health(pb::ClusterHealthRequest::default())).await;
            health.expect("answered").into_inner().notes
        };
        assert_eq!(notes().await, []);
        // The test's own client has one gRPC connection.
        let (address, refused) = match key.split('_').next() {
            Some("kafka") => (world.broker.kafka_addrs[0], 2),
            Some("http") => (world.broker.http_addrs[0], 2),
            _ => (world.broker.client_addr, 3),
        };
        let mut held = Vec::new();
        for _ in 0..5 {
            held.push(TcpStream::connect(address).await.expect("the system accepts"));
        }
        let what = format!(
            "broker 1 has refused {refused} connections, the last from 127.0.0.1: `{name}` is reached, which is 3 (set)"
        );
        let note = until(&what, async || notes().await.into_iter().find(|note| note.what == what)).await;
        assert!(note.remedy.contains(&format!("raise `{name}`")), "{note:?}");
        assert_eq!(world.metric(&format!("flowstone_connections_max{{limit=\"{name}\"}}")).await, 3);
    }
}

#[tokio::test]
async fn metrics_name_api_error_and_a_limited_number_of_libraries() {
    let world = start(&[]).await;
    let mut client = Client::of(&world).await;
    let named = |name: &str| ApiVersionsRequest { client_software_name: name.into(), ..ApiVersionsRequest::default() };
    client.call(3, &named("a\"}\nb")).await;
    client.call(3, &named("librdkafka")).await;
    client.call(9, &produce_request("missing", 0, batch(&["a"]))).await;
    for number in 0..100 {
        client.call(4, &named(&format!("library-{number}"))).await;
    }
    let (_, metrics) = get(world.broker.admin_addr, "/metrics").await;
    for line in [
        r#"flowstone_kafka_requests_total{api="ApiVersions",version="3",software="other"} 1"#,
        r#"flowstone_kafka_requests_total{api="ApiVersions",version="4",software="other"} 69"#,
        r#"flowstone_kafka_requests_total{api="Produce",version="9",software="librdkafka"} 1"#,
        r#"flowstone_kafka_errors_total{api="Produce",error="UNKNOWN_TOPIC_OR_PARTITION",software="librdkafka"} 1"#,
        r#"flowstone_kafka_request_latency_seconds_count{api="Produce"} 1"#,
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line} is not in\n{metrics}");
    }
}
