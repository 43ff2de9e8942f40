//! Tests that calls which share requests have the results that they have alone.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use flowstone_client::internal::in_rounds;
use flowstone_client::{Client, ErrorCode, NewTopic, Result, TopicDescription};
use flowstone_protocol::pb;
use flowstone_test_support::{LIGHT_SETTINGS, soon};
use futures::{FutureExt, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::support::fake_broker::FakeBroker;
use crate::testkit::TestBroker;

/// Describes all of `names` in one round.
async fn describe(client: &Client, names: &[&str]) -> Vec<Result<TopicDescription>> {
    let admin = client.admin();
    let jobs = Vec::from_iter(names.iter().map(|name| admin.describe_topic(name).boxed()));
    soon("the descriptions", in_rounds(jobs, names.len()).collect()).await
}

/// Passes the connections of `listener` on to `target`. Returns the number of HTTP/2 requests in them.
fn count_requests(listener: TcpListener, target: SocketAddr) -> Arc<AtomicUsize> {
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(pass_on(client, target, Arc::clone(&counted)));
        }
    });
    requests
}

async fn pass_on(client: TcpStream, target: SocketAddr, requests: Arc<AtomicUsize>) -> std::io::Result<()> {
    const HEADERS_FRAME: u8 = 1;
    let broker = TcpStream::connect(target).await?;
    client.set_nodelay(true).and(broker.set_nodelay(true))?;
    let ((mut from_client, mut to_client), (mut from_broker, mut to_broker)) =
        (client.into_split(), broker.into_split());
    tokio::spawn(async move { tokio::io::copy(&mut from_broker, &mut to_client).await });
    // The preface, and then the payload of each frame.
    let mut rest = vec![0; 24];
    loop {
        from_client.read_exact(&mut rest).await?;
        to_broker.write_all(&rest).await?;
        let mut head = [0; 9];
        from_client.read_exact(&mut head).await?;
        requests.fetch_add(usize::from(head[3] == HEADERS_FRAME), Relaxed);
        to_broker.write_all(&head).await?;
        rest.resize(u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize, 0);
    }
}

#[tokio::test]
async fn calls_of_a_round_share_few_requests_and_keep_their_own_results() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = listener.local_addr().unwrap().to_string();
    let broker =
        TestBroker::with_config(&[&LIGHT_SETTINGS[..], &[("advertise.client", &*proxy)]].concat()).await.unwrap();
    let requests = count_requests(listener, broker.address().parse().unwrap());
    let client = Client::connect(&proxy).await.unwrap();
    for (name, partitions) in [("a", 1), ("b", 8)] {
        client.admin().create_topic(NewTopic::new(name).partitions(partitions)).await.unwrap();
    }

    let (names, before) = (["a", "missing", "b"].repeat(200), requests.load(Relaxed));
    let results = describe(&client, &names).await;
    let sent = requests.load(Relaxed) - before;
    assert!((10..30).contains(&sent), "{sent} requests");
    let alone = client.admin().describe_topic("missing").await.unwrap_err();
    assert_eq!(results.len(), 600);
    for results in results.chunks(3) {
        let [Ok(a), Err(missing), Ok(b)] = results else { panic!("{results:?}") };
        assert_eq!((a.partitions.len(), b.partitions.len()), (1, 8));
        assert_eq!((missing.code(), missing.to_string()), (ErrorCode::UnknownTopic, alone.to_string()));
    }

    // These results exceed one response, so the broker leaves some calls for later.
    let (admin, before) = (client.admin(), requests.load(Relaxed));
    let request = pb::MetadataRequest { topics: vec!["b".to_owned(); 500], include_internal: false };
    let jobs = Vec::from_iter((0..40).map(|_| admin.call_controller(&request).boxed()));
    let results: Vec<_> = soon("the metadata", in_rounds(jobs, 40).collect()).await;
    assert!(results.into_iter().all(|result| result.unwrap().topics.len() == 500));
    let sent = requests.load(Relaxed) - before;
    assert!((2..10).contains(&sent), "{sent} requests");
}

#[tokio::test]
async fn bundle_above_the_brokers_limit_is_sent_call_by_call() {
    let settings = [&LIGHT_SETTINGS[..], &[("limits.admin_request_bytes", "4 KiB")]].concat();
    let broker = TestBroker::with_config(&settings).await.unwrap();
    let (client, name) = (broker.client().await.unwrap(), "t".repeat(200));
    client.admin().create_topic(NewTopic::new(&name)).await.unwrap();
    assert!(describe(&client, &[&*name; 40]).await.iter().all(Result::is_ok));
}

#[tokio::test]
async fn broker_without_bundles_gets_each_call_alone() {
    let broker = FakeBroker::start(&[]).await;
    let admin = Client::connect(broker.address.to_string()).await.unwrap().admin();
    let jobs = Vec::from_iter((0..20).map(|number| admin.create_topic(NewTopic::new(format!("t{number}"))).boxed()));
    let results: Vec<_> = soon("the topics", in_rounds(jobs, 4).collect()).await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(broker.admin_calls(), 20);
}
