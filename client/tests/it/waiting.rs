//! Tests what a client reports while it waits, and which calls fail at once instead of waiting.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flowstone_client::{Client, ClientBuilder, Error, NewTopic, OffsetSpec, Record, StartAt, WaitFor};
use flowstone_test_support::{soon, until};
use tokio::net::TcpSocket;

use crate::support::fake_broker::FakeBroker;
use crate::support::fake_cluster::FakeCluster;
use crate::support::proxy::Proxy;
use crate::testkit::TestBroker;

/// A timeout longer than any test runs, for calls that are expected to return without timing out.
const NEVER: Duration = Duration::from_secs(3600);

/// Collects the "waiting for" messages that a client reports.
#[derive(Clone, Default)]
struct ReportedWaits(Arc<Mutex<Vec<(WaitFor, String)>>>);

impl ReportedWaits {
    fn by(&self, builder: ClientBuilder) -> ClientBuilder {
        let told = self.0.clone();
        builder.on_wait(move |wait| {
            assert!(wait.elapsed >= Duration::from_secs(1), "{wait:?}");
            told.lock().unwrap().push((wait.what.clone(), wait.to_string()));
        })
    }

    /// Waits until the client reports a "waiting for" message that contains `part`, and returns the message.
    async fn hears(&self, part: &str) -> String {
        let heard = || self.0.lock().unwrap().iter().find(|(_, told)| told.contains(part)).cloned();
        until(part, async || heard().is_some()).await;
        heard().unwrap().1
    }
}

/// Returns a bound socket and its address. Connections to the address are refused until the caller makes the socket
/// listen. No other socket can take the address meanwhile.
fn refusing_address() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

async fn refused(servers: String) -> Error {
    let connecting = Client::builder(servers).request_timeout(NEVER).connect();
    let error = soon("a refusal", connecting).await.unwrap_err();
    assert!(error.is_unreachable() && error.is_retriable(), "{error:?}");
    error
}

#[tokio::test]
async fn connect_fails_at_once_if_every_server_refuses() {
    let ((_one, one), (_other, other)) = (refusing_address(), refusing_address());
    let error = refused(one.to_string()).await.to_string();
    assert!(
        error.contains(&one.to_string()) && error.contains("refused") && error.ends_with("is it running?"),
        "{error}"
    );
    let error = refused(format!("{one},{other}")).await.to_string();
    assert!(error.contains(&one.to_string()) && error.contains(&other.to_string()), "{error}");
    let error = refused("no-such-host.invalid:7070".to_owned()).await.to_string();
    assert!(error.contains("no-such-host.invalid:7070"), "{error}");
}

#[tokio::test]
async fn connect_goes_on_to_a_server_that_answers() {
    let broker = FakeBroker::start(&[("t", 1)]).await;
    let ((_one, one), (_other, other)) = (refusing_address(), refusing_address());
    let servers = format!("{one},{other},{}", broker.address);
    let connecting = Client::builder(servers).request_timeout(NEVER).connect();
    assert_eq!(soon("a connection", connecting).await.unwrap().partition_count("t").await.unwrap(), 1);
}

#[tokio::test]
async fn connect_waits_for_a_broker_that_is_being_started_if_told_to() {
    let ((socket, address), told) = (refusing_address(), ReportedWaits::default());
    let builder = told.by(Client::builder(address.to_string())).request_timeout(NEVER).wait_for_broker(true);
    let connecting = tokio::spawn(builder.connect());
    let sentence = told.hears("waiting for a broker").await;
    assert!(sentence.contains(&address.to_string()) && sentence.contains("refused"), "{sentence}");
    let broker = FakeBroker::start(&[("t", 1)]).await;
    let _proxy = Proxy::behind(socket.listen(128).unwrap(), broker.address);
    soon("a connection", connecting).await.unwrap().unwrap();
}

#[tokio::test]
async fn lazy_client_waits_for_a_broker_unless_told_not_to() {
    let (socket, address) = refusing_address();
    let builder = Client::builder(address.to_string()).request_timeout(NEVER);
    let client = builder.clone().wait_for_broker(false).connect_lazy().unwrap();
    assert!(soon("a refusal", client.admin().list_topics()).await.unwrap_err().is_unreachable());

    let told = ReportedWaits::default();
    let client = told.by(builder).connect_lazy().unwrap();
    let counting = tokio::spawn(async move { client.partition_count("t").await });
    told.hears("refused").await;
    let broker = FakeBroker::start(&[("t", 3)]).await;
    let _proxy = Proxy::behind(socket.listen(128).unwrap(), broker.address);
    assert_eq!(soon("an answer", counting).await.unwrap().unwrap(), 3);
}

#[tokio::test]
async fn silent_broker_is_named_after_a_second() {
    let (cluster, told) = (FakeCluster::start(&[""], &[("t", 1)]).await, ReportedWaits::default());
    let address = cluster.proxy(1).address.to_string();
    let client = told.by(Client::builder(address.clone())).request_timeout(NEVER).connect().await.unwrap();
    cluster.proxy(1).go_silent();
    let asking = tokio::spawn(async move { client.admin().topic_offsets("t", OffsetSpec::End).await });
    told.hears(&address).await;
    cluster.proxy(1).heal();
    soon("an answer", asking).await.unwrap().unwrap();
}

#[tokio::test]
async fn consumer_names_the_partition_that_has_no_leader() {
    let (cluster, told) = (FakeCluster::start(&["", ""], &[("t", 2)]).await, ReportedWaits::default());
    let address = cluster.proxy(1).address.to_string();
    let client = told.by(Client::builder(address)).connect().await.unwrap();
    let mut consumer = client.consumer().partition_at("t", 1, StartAt::Offset(0)).build().await.unwrap();
    cluster.shared.lead("t", 1, -1);
    cluster.shared.announce();
    let reading = tokio::spawn(async move { consumer.next_record().await.unwrap().unwrap().value });
    assert_eq!(told.hears("leader").await, "waiting for a leader of partition 1 of topic t");
    cluster.shared.lead("t", 1, 2);
    cluster.shared.announce();
    let producer = client.producer().build().await.unwrap();
    producer.send(Record::to("t").partition(1).value("v")).await.unwrap().await.unwrap();
    assert_eq!(soon("the record", reading).await.unwrap().as_deref(), Some(&b"v"[..]));
}

/// Starts a broker with the empty topic `t`, and connects a client. The argument `told` collects the messages in which
/// the client reports what it is waiting for.
async fn with_topic(told: &ReportedWaits) -> (TestBroker, Client) {
    let broker = TestBroker::start().await.unwrap();
    let client = told.by(Client::builder(broker.address())).connect().await.unwrap();
    client.admin().create_topic(NewTopic::new("t")).await.unwrap();
    (broker, client)
}

/// Reads the next value of the topic in a separate task.
async fn read(client: &Client) -> tokio::task::JoinHandle<Option<String>> {
    let mut consumer = client.consumer().topic("t").build().await.unwrap();
    tokio::spawn(async move { Some(consumer.next_record().await?.ok()?.value_text().into_owned()) })
}

const OPEN: &str = "waiting for an open transaction to end: it holds up partition 0 of topic t";

#[tokio::test]
async fn consumer_names_the_open_transaction_that_it_meets() {
    let told = ReportedWaits::default();
    let (_broker, client) = with_topic(&told).await;
    let mut producer = client.producer().transactional_id("id").build().await.unwrap();
    let transaction = producer.begin().await.unwrap();
    transaction.send(Record::to("t").value("v")).await.unwrap().await.unwrap();
    let reading = read(&client).await;
    told.hears(OPEN).await;
    transaction.commit().await.unwrap();
    assert_eq!(soon("the record", reading).await.unwrap().as_deref(), Some("v"));
}

#[tokio::test]
async fn consumer_at_the_end_names_a_transaction_that_begins_later() {
    let told = ReportedWaits::default();
    let (_broker, client) = with_topic(&told).await;
    let reading = read(&client).await;
    let mut producer = client.producer().transactional_id("id").build().await.unwrap();
    let transaction = producer.begin().await.unwrap();
    transaction.send(Record::to("t").value("v")).await.unwrap().await.unwrap();
    told.hears(OPEN).await;
    transaction.commit().await.unwrap();
    assert_eq!(soon("the record", reading).await.unwrap().as_deref(), Some("v"));
}

#[tokio::test]
async fn producer_reports_why_its_records_wait() {
    let (cluster, told) = (FakeCluster::start(&["", ""], &[("t", 1)]).await, ReportedWaits::default());
    let address = cluster.proxy(2).address.to_string();
    let client = told.by(Client::builder(address)).connect().await.unwrap();
    let producer = client.producer().buffer_bytes(1024).build().await.unwrap();
    cluster.shared.lead("t", 0, -1);
    cluster.shared.announce();
    let sending = tokio::spawn(async move {
        for _ in 0..3 {
            producer.send(Record::to("t").value(vec![0; 600])).await?;
        }
        producer.flush().await
    });
    told.hears("waiting for a leader of partition 0 of topic t").await;
    told.hears("waiting for free space in the producer's buffer of 1024 bytes").await;
    cluster.proxy(1).go_silent();
    cluster.shared.lead("t", 0, 1);
    cluster.shared.announce();
    told.hears(&cluster.proxy(1).address.to_string()).await;
    cluster.proxy(1).heal();
    soon("the records", sending).await.unwrap().unwrap();
}
