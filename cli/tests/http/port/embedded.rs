//! The port of a broker in this process, for states and answers that the program does not produce on demand.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use flowstone_broker::http::Site;
use flowstone_broker::{Broker, Config, Listeners};
use flowstone_test_support::{soon, until};
use http::{Request, Response};
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use crate::support::Api;

fn config(folder: &TempDir) -> Config {
    let mut config = Config::dev(folder.path(), 0);
    assert!(config.http.listen.is_empty(), "the port is off by default");
    config.set_key("listen.http", "127.0.0.1:0").expect("valid");
    config.set_key("limits.message_timeout", "1s").expect("valid");
    config
}

#[tokio::test(flavor = "multi_thread")]
async fn port_answers_503_while_the_broker_starts() {
    let (folder, silent) =
        (TempDir::new().expect("a folder"), std::net::TcpListener::bind("127.0.0.1:0").expect("a port"));
    let mut config = config(&folder);
    let site = Site::new(|_, _| Box::pin(async { Response::default() }));
    let site = site.with_registry(flowstone_web::is_of_registry, flowstone_web::is_public_in_registry);
    let listeners = Listeners::bind(&config).await.expect("bound").with_site(site);
    let api = Api::at(&listeners.http_addrs[0].to_string());
    config.cluster.seeds = vec![listeners.peer_addr.to_string(), silent.local_addr().expect("an address").to_string()];
    tokio::select! {
        started = Broker::start_on(config, listeners) => panic!("a seed is missing: {:?}", started.err()),
        (answer, of_registry) = async { (api.get("session").await, api.get("/subjects").await) } => {
            answer.fails(503, "starting");
            assert_eq!(of_registry.json()["error_code"], 50001);
            assert_eq!(answer.header("retry-after"), Some("1"));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_reader_is_closed_with_little_waiting_and_slow_one_is_not() {
    const LARGE_BYTES: usize = 3 << 20;
    // Counts the bytes that the port has taken from an endless answer. Each open answer holds a reference.
    let taken = Arc::new(AtomicUsize::new(0));
    let counter = Arc::downgrade(&taken);
    let site = Site::new(move |_, request| {
        let taken = counter.upgrade().expect("the test runs");
        let endless = futures::stream::repeat_with(move || {
            taken.fetch_add(4096, Ordering::Relaxed);
            Ok::<_, Infallible>(Bytes::from_static(&[b'x'; 4096]))
        });
        let body =
            if request.uri().path() == "/large" { vec![b'x'; LARGE_BYTES].into() } else { Body::from_stream(endless) };
        Box::pin(async { Response::new(body) })
    });
    let folder = TempDir::new().expect("a folder");
    let listeners = Listeners::bind(&config(&folder)).await.expect("bound").with_site(site);
    let broker = Broker::start_on(config(&folder), listeners).await.expect("it starts");
    let connect = async || -> TcpStream {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.set_recv_buffer_size(64 << 10).expect("a size");
        socket.connect(broker.http_addrs[0]).await.expect("the port is open")
    };
    let check_closed = async || {
        until("the answer to be dropped", async || Arc::strong_count(&taken) == 1).await;
        let bytes = taken.swap(0, Ordering::Relaxed);
        assert!((1..=1 << 20).contains(&bytes), "{bytes} bytes waited");
    };

    let mut socket = connect().await;
    socket.write_all(b"GET /endless HTTP/1.1\r\n\r\n").await.expect("sent");
    soon("the first byte", socket.read_u8()).await.expect("an answer");
    check_closed().await;

    // With HTTP/2 the client reads its socket, but keeps the window of the answer closed.
    let mut builder = http2::Builder::new(TokioExecutor::new());
    let handshake = builder.initial_stream_window_size(65_535).handshake(TokioIo::new(connect().await));
    let (mut sender, connection) = handshake.await.expect("HTTP/2");
    let connection = tokio::spawn(connection);
    let mut get = async |path: &str| {
        let request = Request::get(format!("http://localhost{path}")).body(Empty::<Bytes>::new()).expect("valid");
        sender.send_request(request).await.expect("an answer").into_body()
    };
    // This answer is one piece of memory, and reading it takes longer than the timeout.
    let (mut slow, mut bytes) = (get("/large").await, 0);
    while let Some(frame) = slow.frame().await {
        bytes += frame.expect("not closed").data_ref().map_or(0, Bytes::len);
        // This pause is what makes the reader slow. It waits for no event.
        tokio::time::sleep(Duration::from_millis(7)).await;
    }
    assert_eq!(bytes, LARGE_BYTES);
    let _stalled = get("/endless").await;
    check_closed().await;
    drop(soon("the connection to end", connection).await);
}
