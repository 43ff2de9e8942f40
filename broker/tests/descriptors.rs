//! Tests a broker that has no free file descriptors. It is a separate test program, because the limit applies to the
//! whole process.

use std::fs::File;
use std::time::Duration;

use flowstone_api::admin_client::AdminClient;
use flowstone_api::log_client::LogClient;
use flowstone_broker::{Broker, Config};
use flowstone_protocol::{Compression, RecordBatchBuilder, Timestamp, pb};
use flowstone_test_support::PATIENCE;
use flowstone_test_worlds::channels::channel;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// Limit on the open files of the test process. It is enough for the test program, a broker and a topic, but low enough
/// that the test can exhaust it.
const OPEN_FILES: u64 = 256;

#[tokio::test]
async fn no_descriptors_left_sheds_load_and_recovers() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: Some(OPEN_FILES), maximum }).expect("lowered");
    let dir = tempfile::tempdir().expect("a temporary folder");
    let mut config = Config::dev(dir.path().join("data"), 0);
    config.set_key("limits.open_files", &OPEN_FILES.to_string()).expect("a valid key");
    let broker = Broker::start(config).await.expect("the broker starts");
    let channel = channel(broker.client_addr).await;
    let mut admin = AdminClient::new(channel.clone());
    let mut log = LogClient::new(channel);
    let request = pb::CreateTopicRequest { name: "orders".to_owned(), ..Default::default() };
    let topic = admin.create_topic(request).await.expect("created").into_inner().topic.expect("described");
    let (requests, receiver) = mpsc::channel(1);
    let mut answers = log.produce(ReceiverStream::new(receiver)).await.expect("a stream").into_inner();
    let mut batch = RecordBatchBuilder::new(Compression::None);
    batch.append(Timestamp::new(1), None, Some(b"x"), []).expect("fits");
    let batch = batch.build();
    let mut produce = async |request_id| {
        let (topic_id, batch) = (topic.topic_id.clone(), batch.clone());
        let request = pb::ProduceRequest { request_id, topic_id, partition: 0, batch, ..Default::default() };
        requests.send(request).await.expect("the stream is open");
        let answer = tokio::time::timeout(PATIENCE, answers.message()).await.expect("in time");
        let result = answer.expect("the stream goes on").expect("an answer").results.remove(0);
        assert!(result.error.is_none(), "{:?}", result.error);
    };
    produce(0).await;

    // Uses up all file descriptors but one. The client's end of a new connection takes that one, so the broker cannot
    // accept the connection.
    let mut used = Vec::new();
    while let Ok(file) = File::open("/dev/null") {
        used.push(file);
    }
    used.pop();
    let mut late = TcpStream::connect(broker.client_addr).await.expect("the system's queue takes it");
    assert!(File::open("/dev/null").is_err(), "nothing is left");
    // The broker still serves existing connections.
    for request in 1..=50 {
        produce(request).await;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let mut byte = [0];
    let nothing = tokio::time::timeout(Duration::from_millis(50), late.read(&mut byte)).await;
    assert!(nothing.is_err(), "it waits in the system's queue: {nothing:?}");

    drop(used);
    // The broker sends its HTTP/2 settings first on an accepted connection.
    let greeted = tokio::time::timeout(PATIENCE, late.read(&mut byte)).await.expect("accepted in the end");
    assert_eq!(greeted.expect("readable"), 1);
    produce(51).await;
    let deadline = Duration::from_secs(10);
    drop((admin, log, requests, late));
    broker.shutdown(deadline).await;
}
