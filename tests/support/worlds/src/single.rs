//! A broker for tests, and its clients.

use bytes::Bytes;
use flowstone_api::ErrorStatus;
use flowstone_api::admin_client::AdminClient;
use flowstone_api::log_client::LogClient;
use flowstone_broker::{Broker, Config, Listeners, RunningBroker};
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::{
    Compression, Error, ErrorCode, ProducerEpoch, ProducerId, RecordBatchBuilder, Sequence, Timestamp, pb, record,
};
use flowstone_test_support::LIGHT_SETTINGS;
pub use flowstone_test_support::{PATIENCE, soon, until};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

pub struct World {
    pub broker: RunningBroker,
    pub log: LogClient<Channel>,
    pub admin: AdminClient<Channel>,
    pub dir: TempDir,
    sets: Vec<(String, String)>,
}

pub fn config(dir: &TempDir, sets: &[(&str, &str)]) -> Config {
    let mut config = Config::dev(dir.path().join("data"), 0);
    for (key, value) in LIGHT_SETTINGS.iter().chain(sets) {
        crate::configure(&mut config, key, value);
    }
    config
}

pub async fn channel(broker: &RunningBroker) -> Channel {
    crate::channels::channel(broker.client_addr).await
}

/// Sends an HTTP GET request, and returns the status code and the body.
pub async fn get(address: std::net::SocketAddr, path: &str) -> (u16, String) {
    let mut socket = TcpStream::connect(address).await.expect("the admin listener");
    let request = format!("GET {path} HTTP/1.1\r\nhost: broker\r\nconnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).await.expect("sent");
    let mut response = String::new();
    soon("a response", socket.read_to_string(&mut response)).await.expect("text");
    let (head, body) = response.split_once("\r\n\r\n").expect("a response");
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
    (status, body.to_owned())
}

impl World {
    pub async fn new() -> World {
        World::with(&[]).await
    }

    pub async fn with(sets: &[(&str, &str)]) -> World {
        World::at(tempfile::tempdir().expect("a temporary folder"), sets).await
    }

    /// Starts a broker that acts like an older release: `release` is the highest feature level that it supports. After
    /// `restart`, the broker acts like the current release.
    pub async fn of_release(release: i32) -> World {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let config = config(&dir, &[]);
        let listeners = Listeners::bind(&config).await.expect("free ports");
        let broker = soon("start", Broker::start_as(config, listeners, release)).await.expect("the broker starts");
        World::around(broker, dir, &[]).await
    }

    pub async fn at(dir: TempDir, sets: &[(&str, &str)]) -> World {
        let broker = soon("start", Broker::start(config(&dir, sets))).await.expect("the broker starts");
        World::around(broker, dir, sets).await
    }

    async fn around(broker: RunningBroker, dir: TempDir, sets: &[(&str, &str)]) -> World {
        let channel = channel(&broker).await;
        let sets = sets.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        World {
            broker,
            log: LogClient::new(channel.clone()).max_decoding_message_size(64 << 20),
            admin: AdminClient::new(channel),
            dir,
            sets,
        }
    }

    /// Returns the `HOST:PORT` of the broker's client listener.
    pub fn address(&self) -> String {
        self.broker.client_addr.to_string()
    }

    /// Shuts the broker down cleanly, and returns the directory with its data.
    pub async fn stop(self) -> TempDir {
        let World { broker, log, admin, dir, .. } = self;
        drop((log, admin));
        soon("shutdown", broker.shutdown(PATIENCE)).await;
        dir
    }

    pub async fn restart(self) -> World {
        let sets = self.sets.clone();
        let dir = self.stop().await;
        let sets: Vec<(&str, &str)> = sets.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        World::at(dir, &sets).await
    }

    pub async fn create(&mut self, name: &str, partitions: i32) -> Topic {
        self.create_with(name, partitions, &[]).await.expect("created")
    }

    pub async fn create_with(&mut self, name: &str, partitions: i32, configs: &[(&str, &str)]) -> Result<Topic, Error> {
        let request = pb::CreateTopicRequest {
            name: name.to_owned(),
            partitions,
            configs: entries(configs),
            ..Default::default()
        };
        let response = soon("create", self.admin.create_topic(request)).await.map_err(|status| error_of(&status))?;
        let topic = response.into_inner().topic.expect("described");
        Ok(Topic { name: topic.name, id: topic.topic_id })
    }

    pub async fn describe(&mut self, name: &str) -> pb::TopicDescription {
        let request = pb::DescribeTopicRequest { name: name.to_owned() };
        let response = soon("describe", self.admin.describe_topic(request)).await.expect("described");
        response.into_inner().topic.expect("described")
    }

    pub async fn producer(&mut self) -> Producer {
        let (requests, receiver) = mpsc::channel(1 << 10);
        let answers = soon("produce", self.log.produce(ReceiverStream::new(receiver))).await.expect("a stream");
        Producer { requests, answers: answers.into_inner(), ready: Vec::new(), next_id: 0 }
    }

    /// Produces one batch, and returns its offset.
    pub async fn produce(&mut self, topic: &Topic, partition: i32, batch: Bytes) -> Result<i64, Error> {
        let mut producer = self.producer().await;
        producer.send(topic, partition, batch).await;
        producer.answer().await.1
    }

    pub async fn fetcher(&mut self) -> Fetcher {
        let (requests, receiver) = mpsc::channel(1 << 10);
        let answers = soon("fetch", self.log.fetch(ReceiverStream::new(receiver))).await.expect("a stream");
        Fetcher { requests, answers: answers.into_inner() }
    }

    /// Returns the value of a metric that has no labels, rounded down.
    pub async fn metric(&self, name: &str) -> i64 {
        let (_, text) = get(self.broker.admin_addr, "/metrics").await;
        let line = text.lines().find(|line| line.starts_with(&format!("{name} "))).expect(name);
        line.rsplit(' ').next().and_then(|value| value.parse::<f64>().ok()).expect("a number") as i64
    }

    /// Returns all values of a partition, from `offset` to the end.
    pub async fn values(&mut self, topic: &Topic, partition: i32, offset: i64) -> Vec<String> {
        self.try_values(topic, partition, offset).await.expect("batches")
    }

    /// Like [`Self::values`], but returns an error if the broker cannot read the partition to its end.
    pub async fn try_values(&mut self, topic: &Topic, partition: i32, offset: i64) -> Result<Vec<String>, Error> {
        let end = self.offset(topic, partition, End).await.expect("listed").high_watermark;
        let mut fetcher = self.fetcher().await;
        fetcher.set(0, topic, partition, offset, 64 << 20).await;
        let mut values = Vec::new();
        let mut next = offset;
        while next < end {
            let response = fetcher.response().await.expect("batches");
            if let Some(error) = &response.error {
                return Err(Error::from_detail(error));
            }
            for record in records(&response.batches, offset) {
                values.push(record.1);
            }
            next = next_offset(&response.batches);
        }
        Ok(values)
    }

    pub async fn offset(
        &mut self,
        topic: &Topic,
        partition: i32,
        at: impl Into<At>,
    ) -> Result<pb::OffsetAnswer, Error> {
        let query = pb::OffsetQuery { topic_id: topic.id.clone(), partition, at: Some(at.into().0) };
        let request = pb::ListOffsetsRequest { queries: vec![query], linearizable: false, ..Default::default() };
        let response =
            soon("list offsets", self.log.list_offsets(request)).await.map_err(|status| error_of(&status))?;
        let answer = response.into_inner().answers.remove(0);
        match &answer.error {
            Some(error) => Err(Error::from_detail(error)),
            None => Ok(answer),
        }
    }
}

pub struct At(pb::offset_query::At);
pub struct Start;
pub struct End;
pub struct Time(pub i64);
pub struct FromEnd(pub u64);

impl From<Start> for At {
    fn from(_: Start) -> At {
        At(pb::offset_query::At::Start(pb::offset_query::Start {}))
    }
}

impl From<End> for At {
    fn from(_: End) -> At {
        At(pb::offset_query::At::End(pb::offset_query::End {}))
    }
}

impl From<Time> for At {
    fn from(time: Time) -> At {
        At(pb::offset_query::At::Timestamp(time.0))
    }
}

impl From<FromEnd> for At {
    fn from(records: FromEnd) -> At {
        At(pb::offset_query::At::RecordsFromEnd(records.0))
    }
}

#[derive(Clone, Debug)]
pub struct Topic {
    pub name: String,
    pub id: Bytes,
}

pub struct Producer {
    requests: mpsc::Sender<pb::ProduceRequest>,
    answers: Streaming<pb::ProduceResponse>,
    ready: Vec<pb::ProduceResult>,
    next_id: u64,
}

impl Producer {
    pub async fn send(&mut self, topic: &Topic, partition: i32, batch: Bytes) -> u64 {
        self.send_acks(topic, partition, batch, pb::Acks::Quorum).await
    }

    pub async fn send_acks(&mut self, topic: &Topic, partition: i32, batch: Bytes, acks: pb::Acks) -> u64 {
        let request_id = self.next_id;
        self.next_id += 1;
        let request = pb::ProduceRequest {
            request_id,
            topic_id: topic.id.clone(),
            partition,
            acks: acks.into(),
            batch,
            ..Default::default()
        };
        soon("space to send", self.requests.send(request)).await.expect("the stream is open");
        request_id
    }

    pub fn try_send(&mut self, topic: &Topic, partition: i32, batch: Bytes) -> bool {
        let topic_id = topic.id.clone();
        let request = pb::ProduceRequest { request_id: self.next_id, topic_id, partition, batch, ..Default::default() };
        self.next_id += 1;
        self.requests.try_send(request).is_ok()
    }

    /// Returns the next answer to a produce request: the request's id, and the batch's offset or the error. Answers may
    /// arrive in a different order than the requests were sent.
    pub async fn answer(&mut self) -> (u64, Result<i64, Error>) {
        let result = self.result().await.expect("the stream goes on").expect("an answer");
        let outcome = match &result.error {
            Some(error) => Err(Error::from_detail(error)),
            None => Ok(result.base_offset),
        };
        (result.request_id, outcome)
    }

    pub async fn result(&mut self) -> Result<Option<pb::ProduceResult>, Error> {
        while self.ready.is_empty() {
            match soon("an answer", self.answers.message()).await.map_err(|status| error_of(&status))? {
                Some(response) => self.ready = response.results,
                None => return Ok(None),
            }
        }
        Ok(Some(self.ready.remove(0)))
    }

    /// Closes the sending half of the produce stream. The returned producer can still read the broker's answers to the
    /// requests that were already sent.
    pub fn finish(self) -> Producer {
        let (closed, _) = mpsc::channel(1);
        Producer { requests: closed, ..self }
    }
}

pub struct Fetcher {
    pub requests: mpsc::Sender<pb::FetchRequest>,
    pub answers: Streaming<pb::FetchResponse>,
}

impl Fetcher {
    pub async fn set(&mut self, fetch_id: u32, topic: &Topic, partition: i32, offset: i64, credit: u64) {
        let set = vec![position(fetch_id, topic, partition, offset)];
        self.send(pb::FetchRequest { set, remove: Vec::new(), credit_bytes: credit }).await;
    }

    pub async fn credit(&mut self, credit_bytes: u64) {
        self.send(pb::FetchRequest { credit_bytes, ..Default::default() }).await;
    }

    pub async fn send(&mut self, request: pb::FetchRequest) {
        soon("space to send", self.requests.send(request)).await.expect("the stream is open");
    }

    pub async fn response(&mut self) -> Result<pb::FetchResponse, Error> {
        let message = soon("a response", self.answers.message()).await.map_err(|status| error_of(&status))?;
        Ok(message.expect("the stream goes on"))
    }

    /// Returns the error in the next response. Panics if the response contains none.
    pub async fn error(&mut self) -> Error {
        let response = self.response().await.expect("a response");
        Error::from_detail(&response.error.expect("an error"))
    }
}

pub fn position(fetch_id: u32, topic: &Topic, partition: i32, offset: i64) -> pb::FetchPartition {
    pb::FetchPartition {
        fetch_id,
        session: fetch_id,
        topic_id: topic.id.clone(),
        partition,
        offset,
        last_epoch: -1,
        from_any_replica: false,
        known_high_watermark: -1,
        ..Default::default()
    }
}

pub fn entries(configs: &[(&str, &str)]) -> Vec<pb::ConfigEntry> {
    configs.iter().map(|(key, value)| pb::ConfigEntry { key: (*key).to_owned(), value: (*value).to_owned() }).collect()
}

pub fn now() -> i64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970");
    since.as_millis() as i64
}

/// Builds a record batch that contains these values, with the current time as their timestamp.
pub fn batch(values: &[&str]) -> Bytes {
    batch_at(values, now())
}

pub fn batch_at(values: &[&str], timestamp: i64) -> Bytes {
    build(RecordBatchBuilder::new(Compression::None), values, timestamp)
}

pub fn sequenced(id: i64, epoch: i16, first: i32, values: &[&str]) -> Bytes {
    let builder = RecordBatchBuilder::new(Compression::None).producer(
        ProducerId::new(id),
        ProducerEpoch::new(epoch),
        Sequence::new(first),
    );
    build(builder, values, now())
}

pub fn build(mut builder: RecordBatchBuilder, values: &[&str], timestamp: i64) -> Bytes {
    for value in values {
        builder.append(Timestamp::new(timestamp), None, Some(value.as_bytes()), []).expect("fits");
    }
    builder.build()
}

/// Returns the offset and value of each record at or after offset `from`, without control records.
pub fn records(batches: &Bytes, from: i64) -> Vec<(i64, String)> {
    let mut found = Vec::new();
    for batch in split_batches(batches.clone()) {
        let (header, batch) = batch.expect("whole batches");
        if header.attributes.is_control() {
            continue;
        }
        for record in record::records(batch, 64 << 20).expect("valid") {
            let record = record.expect("valid");
            if record.offset.get() >= from {
                let value = record.value.unwrap_or_default();
                found.push((record.offset.get(), String::from_utf8(value.to_vec()).expect("text")));
            }
        }
    }
    found
}

/// Returns the offset after the last of these batches.
pub fn next_offset(batches: &Bytes) -> i64 {
    let last = split_batches(batches.clone()).last().expect("a batch").expect("whole");
    last.0.next_offset().get()
}

pub fn error_of(status: &tonic::Status) -> Error {
    Error::from_status(status).unwrap_or_else(|| {
        Error::new(ErrorCode::Unspecified, format!("{:?} without a detail: {}", status.code(), status.message()))
    })
}

/// Checks that `result` is an error with this code, and that its message contains `part`.
pub fn assert_refused<T: std::fmt::Debug>(result: Result<T, Error>, code: ErrorCode, part: &str) {
    let error = result.expect_err(part);
    assert_eq!(error.code, code, "{error:?}");
    assert!(error.message.contains(part), "wanted `{part}` in: {}", error.message);
}
