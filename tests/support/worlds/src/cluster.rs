//! A cluster of brokers for tests, and a client for one of its brokers.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_api::ErrorStatus;
use flowstone_api::admin_client::AdminClient;
use flowstone_api::log_client::LogClient;
use flowstone_broker::archive::Store;
use flowstone_broker::{Broker, Config, Listeners, RunningBroker, StartError};
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::{
    Compression, Error, ErrorCode, ProducerEpoch, ProducerId, RecordBatchBuilder, Sequence, Timestamp, pb, record,
};
use flowstone_test_support::{LIGHT_SETTINGS, until_within, within};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use crate::channels::lazy_channel;

/// Maximum time for every wait in these tests. After it, the test fails.
pub const PATIENCE: Duration = Duration::from_secs(90);
/// Session timeout of the brokers. It is short, so that tests of dead brokers are quick, but long enough for a busy
/// machine.
const SESSION_TIMEOUT: &str = "2s";
/// Setting for a test that waits for no broker's death. A broker that gets no processor time then stays alive too.
pub const NOBODY_DIES: (&str, &str) = ("limits.broker_session_timeout", "10m");
/// Setting for a test that relies on [`World::hand_over`]. Without it, the leadership returns after five seconds.
pub const LEADERS_STAY: (&str, &str) = ("cluster.preferred_leaders", "false");

/// Waits for `future`. Panics after [`PATIENCE`], with `what` in the message.
pub fn soon<F: Future>(what: &str, future: F) -> impl Future<Output = F::Output> {
    within(PATIENCE, what, future)
}

/// Calls `look` repeatedly until it succeeds. Panics with the last error if the tests' time limit, [`PATIENCE`],
/// expires first. `what` names the awaited condition in the panic message.
pub fn until<T>(what: &str, look: impl AsyncFnMut() -> Result<T, String>) -> impl Future<Output = T> {
    until_within(PATIENCE, what, look)
}

/// Data directory, address and settings of one broker. They stay the same when the broker restarts.
#[derive(Debug)]
pub struct BrokerSetup {
    pub dir: PathBuf,
    pub peer: String,
    pub sets: Vec<(String, String)>,
    /// Highest feature level that the broker's release supports.
    pub release: i32,
}

pub struct World {
    pub places: BTreeMap<i32, BrokerSetup>,
    pub running: BTreeMap<i32, RunningBroker>,
    pub seeds: Vec<String>,
    /// Stores that brokers get as their archive.
    pub stores: BTreeMap<i32, Arc<dyn Store>>,
    /// Stores that brokers get as their bucket of parcels.
    pub parcel_stores: BTreeMap<i32, Arc<dyn Store>>,
    next_folder: u32,
    /// It is dropped after the brokers, which would write their deleted files again.
    pub home: TempDir,
}

impl World {
    /// Prepares brokers 1 to `brokers` without starting them. All are listed in `cluster.seeds`.
    pub async fn places(brokers: i32) -> World {
        let mut world = World {
            home: tempfile::tempdir().expect("a temporary folder"),
            places: BTreeMap::new(),
            running: BTreeMap::new(),
            seeds: Vec::new(),
            stores: BTreeMap::new(),
            parcel_stores: BTreeMap::new(),
            next_folder: 0,
        };
        for id in 1..=brokers {
            world.add_place(id).await;
            world.seeds.push(world.places[&id].peer.clone());
        }
        world
    }

    /// Starts a cluster with `brokers` brokers.
    pub async fn of(brokers: i32) -> World {
        World::with(brokers, &[]).await
    }

    /// Starts a cluster whose brokers all have these settings.
    pub async fn with(brokers: i32, settings: &[(&str, &str)]) -> World {
        let mut world = World::places(brokers).await;
        world.set_all(settings);
        let ids: Vec<i32> = world.places.keys().copied().collect();
        world.start_all(&ids).await;
        world
    }

    /// Prepares the data directory and address of one more broker, without starting it. The broker is not listed in
    /// `cluster.seeds`.
    pub async fn add_place(&mut self, id: i32) {
        let peer = free_address();
        let dir = self.new_folder();
        self.places.insert(
            id,
            BrokerSetup { dir, peer, sets: Vec::new(), release: flowstone_basics::levels::NEWEST.cast_signed() },
        );
    }

    fn new_folder(&mut self) -> PathBuf {
        self.next_folder += 1;
        self.home.path().join(format!("data-{}", self.next_folder))
    }

    /// Gives the broker an empty data directory, as after the loss of its disk.
    pub fn wipe(&mut self, id: i32) {
        let dir = self.new_folder();
        self.places.get_mut(&id).expect("a place").dir = dir;
    }

    /// Makes the broker act, from its next start, like a release whose highest feature level is `release`.
    pub fn install(&mut self, id: i32, release: i32) {
        self.places.get_mut(&id).expect("a place").release = release;
    }

    pub fn set(&mut self, id: i32, key: &str, value: &str) {
        self.places.get_mut(&id).expect("a place").sets.push((key.to_owned(), value.to_owned()));
    }

    /// Gives these settings to all brokers that have a place now, from their next start.
    pub fn set_all(&mut self, settings: &[(&str, &str)]) {
        for place in self.places.values_mut() {
            place.sets.extend(settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())));
        }
    }

    pub fn config(&self, id: i32) -> Config {
        let place = &self.places[&id];
        let mut config = Config::dev(&place.dir, 0);
        let seeds = self.seeds.join(",");
        let fixed = [
            ("node.id", id.to_string()),
            // With port 0, a broker of another test could get the port of a killed one, which clients still call.
            ("listen.client", flowstone_test_support::free_address().to_string()),
            ("listen.peer", place.peer.clone()),
            ("cluster.seeds", seeds),
            ("limits.broker_session_timeout", SESSION_TIMEOUT.to_owned()),
            ("storage.shards", "1".to_owned()),
            ("storage.flush_threads", "4".to_owned()),
        ];
        let fixed = fixed.iter().map(|(key, value)| (*key, value.as_str()));
        let own = place.sets.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        for (key, value) in LIGHT_SETTINGS.into_iter().chain(fixed).chain(own) {
            crate::configure(&mut config, key, value);
        }
        config
    }

    /// Starts a broker. The future completes when the broker is ready, or has failed to start.
    pub fn starting(&self, id: i32) -> impl Future<Output = Result<RunningBroker, StartError>> + use<> {
        let (config, release, store) = (self.config(id), self.places[&id].release, self.stores.get(&id).cloned());
        let parcel_store = self.parcel_stores.get(&id).cloned();
        async move {
            let began = Instant::now();
            let listeners = loop {
                match Listeners::bind(&config).await {
                    Ok(listeners) => break listeners,
                    // The listeners of a killed broker are closed a moment later.
                    Err(_) if began.elapsed() < PATIENCE => tokio::time::sleep(Duration::from_millis(20)).await,
                    Err(error) => return Err(error),
                }
            };
            let listeners = match store {
                Some(store) => listeners.with_store(store),
                None => listeners,
            };
            let listeners = parcel_store.into_iter().fold(listeners, Listeners::with_parcel_store);
            Broker::start_as(config, listeners, release).await
        }
    }

    pub async fn start(&mut self, id: i32) {
        self.ended(id).await;
        let broker = soon(&format!("start of broker {id}"), self.starting(id)).await.expect("it starts");
        self.running.insert(id, broker);
    }

    pub async fn start_all(&mut self, ids: &[i32]) {
        for id in ids {
            self.ended(*id).await;
        }
        let starting: Vec<_> = ids.iter().map(|id| self.starting(*id)).collect();
        let started = soon("start of all", futures::future::join_all(starting)).await;
        for (id, broker) in ids.iter().zip(started) {
            self.running.insert(*id, broker.unwrap_or_else(|error| panic!("broker {id}: {error}")));
        }
    }

    /// Ends a broker without notice to the others, like `kill -9`.
    pub async fn kill(&mut self, id: i32) {
        let broker = self.running.remove(&id).expect("it runs");
        drop(broker);
        self.ended(id).await;
    }

    /// Waits until the broker's data directory is unlocked, that is, until all threads of the broker have ended. Even
    /// after a clean stop, a thread may still be writing a small file.
    pub async fn ended(&self, id: i32) {
        let lock = self.places[&id].dir.join("LOCK");
        until("the directory's lock", async || match std::fs::File::open(&lock) {
            Ok(file) => file.try_lock().map_err(|error| error.to_string()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error.to_string()),
        })
        .await;
    }

    /// Shuts a broker down cleanly.
    pub async fn stop(&mut self, id: i32) {
        let broker = self.running.remove(&id).expect("it runs");
        soon("shutdown", broker.shutdown(PATIENCE)).await;
    }

    pub fn ids(&self) -> Vec<i32> {
        self.running.keys().copied().collect()
    }

    /// Returns a client that is connected to broker `id`.
    pub fn client(&self, id: i32) -> Client {
        Client::of(self.running[&id].client_addr)
    }

    /// Returns a client that is connected to any running broker.
    pub fn any(&self) -> Client {
        self.client(*self.running.keys().next().expect("one runs"))
    }

    /// Waits until the broker with the id `ask` knows the partition's leader, and returns the leader's id.
    pub async fn leader(&self, ask: i32, topic: &str, partition: i32) -> i32 {
        until("a leader", async || self.client(ask).leader(topic, partition).await).await
    }

    /// Transfers a partition's leadership to broker `to`. Tries again until that broker is the leader.
    pub async fn hand_over(&self, topic: &str, partition: i32, to: i32) {
        let request = pb::TransferLeaderRequest { topic: topic.to_owned(), partition, to_broker_id: to };
        until("a transfer", async || {
            let answered = soon("transfer", self.client(to).admin.transfer_leader(request.clone())).await;
            let leader = answered.map_err(|status| error_of(status).to_string())?.into_inner().leader_id;
            if leader == to { Ok(()) } else { Err(format!("broker {leader} leads")) }
        })
        .await;
    }

    /// Waits until every partition in the cluster has a leader, and all its replicas are in sync.
    pub async fn healthy(&self) {
        until("a healthy cluster", async || {
            let health = self.any().health().await.map_err(|error| error.to_string())?;
            if health.under_replicated + health.leaderless > 0 {
                return Err(format!("{:?}", health.partitions));
            }
            Ok(())
        })
        .await;
    }

    /// Asks the broker with the id `ask` to describe the topic. Retries until every partition has a leader that is
    /// confirmed by a majority.
    pub async fn described(&self, ask: i32, topic: &str) -> pb::TopicDescription {
        until("a description by the leaders", async || {
            let described = self.client(ask).describe(topic).await.map_err(|error| error.to_string())?;
            match described.partitions.iter().find(|partition| partition.error.is_some()) {
                Some(partition) => Err(format!("{partition:?}")),
                None => Ok(described),
            }
        })
        .await
    }

    /// Runs the request `ask`, which only a partition's leader can answer, and returns the result. The leader may
    /// change at any time, so this function tries each running broker in turn until one succeeds. `what` names the
    /// request in the panic message after a timeout.
    async fn at_leader<T>(&self, what: &str, ask: impl AsyncFn(Client) -> Result<T, Error>) -> T {
        until(what, async || {
            let mut why = "nobody runs".to_owned();
            for id in self.ids() {
                match ask(self.client(id)).await {
                    Ok(answer) => return Ok(answer),
                    Err(error) => why = format!("broker {id}: {error}"),
                }
            }
            Err(why)
        })
        .await
    }

    /// Produces one record with this value to the partition's leader, and returns the record's offset. Retries until
    /// the leader acknowledges the record.
    pub async fn produce(&self, topic: &Topic, partition: i32, value: &str) -> i64 {
        // If a leader is replaced, the next leader may still have its unacknowledged batch. A repeated batch must then
        // be recognised as a duplicate. So each value has its own producer id, far above the ids that brokers assign.
        static PRODUCER: AtomicI64 = AtomicI64::new(1 << 62);
        let batch = sequenced(PRODUCER.fetch_add(1, Ordering::Relaxed), 0, 0, value);
        let ask = async |mut client: Client| client.produce(topic, partition, batch.clone()).await;
        self.at_leader("an acknowledgement", ask).await
    }

    /// Returns the values of all records in a partition, up to the leader's high watermark.
    pub async fn values(&self, topic: &Topic, partition: i32) -> Vec<String> {
        self.at_leader("all values", async |mut client: Client| client.values(topic, partition).await).await
    }

    /// Returns the high watermark and the last stable offset of a partition, as reported by its leader.
    pub async fn ends(&self, topic: &Topic, partition: i32) -> (i64, i64) {
        self.at_leader("the ends", async |mut client: Client| client.ends(topic, partition).await).await
    }

    /// Returns all values of a partition from the replica on broker `id`. Waits until the replica has all records that
    /// are committed now.
    pub async fn copy(&self, id: i32, topic: &Topic, partition: i32) -> Vec<String> {
        let (end, _) = self.ends(topic, partition).await;
        until("a whole copy", async || {
            let read = self.client(id).read(topic, partition, end, true).await;
            read.map_err(|error| format!("broker {id}: {error}"))
        })
        .await
    }
}

/// Reserves a local address. Each address has a loopback IP of its own, so that certificates can tell brokers apart.
pub fn free_address() -> String {
    let port = flowstone_test_support::free_address().port();
    let [high, low] = port.to_be_bytes();
    format!("127.1.{high}.{low}:{port}")
}

#[derive(Clone, Debug)]
pub struct Topic {
    pub name: String,
    pub id: Bytes,
}

/// gRPC clients that are connected to one broker.
pub struct Client {
    pub log: LogClient<Channel>,
    pub admin: AdminClient<Channel>,
}

impl Client {
    pub fn of(address: SocketAddr) -> Client {
        let channel = lazy_channel(address);
        Client {
            log: LogClient::new(channel.clone()).max_decoding_message_size(64 << 20),
            admin: AdminClient::new(channel),
        }
    }

    pub async fn create(&mut self, name: &str, partitions: i32, replicas: i32) -> Result<Topic, Error> {
        let request = pb::CreateTopicRequest {
            name: name.to_owned(),
            partitions,
            replication_factor: replicas,
            ..Default::default()
        };
        let response = soon("create", self.admin.create_topic(request)).await.map_err(error_of)?;
        let topic = response.into_inner().topic.expect("described");
        Ok(Topic { name: topic.name, id: topic.topic_id })
    }

    pub async fn describe(&mut self, name: &str) -> Result<pb::TopicDescription, Error> {
        let request = pb::DescribeTopicRequest { name: name.to_owned() };
        let response = soon("describe", self.admin.describe_topic(request)).await.map_err(error_of)?;
        Ok(response.into_inner().topic.expect("described"))
    }

    pub async fn delete(&mut self, name: &str) -> Result<(), Error> {
        let request = pb::DeleteTopicRequest { name: name.to_owned(), now: false };
        soon("delete", self.admin.delete_topic(request)).await.map(|_| ()).map_err(error_of)
    }

    pub async fn cluster(&mut self) -> Result<pb::DescribeClusterResponse, Error> {
        let response = soon("cluster", self.admin.describe_cluster(pb::DescribeClusterRequest {})).await;
        response.map(tonic::Response::into_inner).map_err(error_of)
    }

    pub async fn health(&mut self) -> Result<pb::ClusterHealthResponse, Error> {
        let response = soon("health", self.admin.cluster_health(pb::ClusterHealthRequest::default())).await;
        response.map(tonic::Response::into_inner).map_err(error_of)
    }

    pub async fn moves(&mut self) -> Result<Vec<pb::MoveDescription>, Error> {
        let response = soon("moves", self.admin.list_moves(pb::ListMovesRequest {})).await;
        response.map(|moves| moves.into_inner().moves).map_err(error_of)
    }

    pub async fn metadata(&mut self, topic: &str) -> Result<pb::MetadataResponse, Error> {
        let request = pb::MetadataRequest { topics: vec![topic.to_owned()], include_internal: true };
        soon("metadata", self.log.metadata(request)).await.map(tonic::Response::into_inner).map_err(error_of)
    }

    /// Watches the cluster metadata at this broker. The first update contains everything, later ones contain the
    /// changes.
    pub async fn watch(&mut self) -> tonic::Streaming<pb::MetadataUpdate> {
        let request = pb::WatchMetadataRequest::default();
        soon("watch", self.log.watch_metadata(request)).await.expect("watched").into_inner()
    }

    /// Returns the id of a partition's leader, as far as this broker knows.
    pub async fn leader(&mut self, topic: &str, partition: i32) -> Result<i32, String> {
        let metadata = self.metadata(topic).await.map_err(|error| error.to_string())?;
        let topic = metadata.topics.first().ok_or("no such topic")?;
        let partition = topic.partitions.get(partition as usize).ok_or_else(|| format!("{:?}", topic.error))?;
        if partition.leader_id < 0 { Err("nobody leads".to_owned()) } else { Ok(partition.leader_id) }
    }

    /// Sends one batch to this broker only, and returns the batch's offset.
    pub async fn produce(&mut self, topic: &Topic, partition: i32, batch: Bytes) -> Result<i64, Error> {
        let (requests, receiver) = mpsc::channel(1);
        let request = pb::ProduceRequest {
            request_id: 0,
            topic_id: topic.id.clone(),
            partition,
            acks: pb::Acks::Quorum.into(),
            batch,
            ..Default::default()
        };
        requests.send(request).await.expect("space");
        let answers = soon("produce", self.log.produce(ReceiverStream::new(receiver))).await.map_err(error_of)?;
        let answer = soon("an answer", answers.into_inner().message()).await.map_err(error_of)?;
        let Some(answer) = answer else {
            return Err(Error::new(ErrorCode::ShuttingDown, "the stream ended"));
        };
        match &answer.results[0].error {
            Some(error) => Err(Error::from_detail(error)),
            None => Ok(answer.results[0].base_offset),
        }
    }

    /// Returns the high watermark and the last stable offset of a partition. Fails if this broker is not the leader.
    async fn ends(&mut self, topic: &Topic, partition: i32) -> Result<(i64, i64), Error> {
        let at = pb::offset_query::At::End(pb::offset_query::End {});
        let query = pb::OffsetQuery { topic_id: topic.id.clone(), partition, at: Some(at) };
        let request = pb::ListOffsetsRequest { queries: vec![query], linearizable: true, ..Default::default() };
        let response = soon("list offsets", self.log.list_offsets(request)).await.map_err(error_of)?;
        let answer = response.into_inner().answers.remove(0);
        match &answer.error {
            Some(error) => Err(Error::from_detail(error)),
            None => Ok((answer.high_watermark, answer.last_stable_offset)),
        }
    }

    /// Returns the values of all records in a partition. Fails if the connected broker is not the leader.
    pub async fn values(&mut self, topic: &Topic, partition: i32) -> Result<Vec<String>, Error> {
        let (end, _) = self.ends(topic, partition).await?;
        self.read(topic, partition, end, false).await
    }

    /// Returns the record values of a partition from offset 0 up to `end`. If `any` is true, a follower may serve the
    /// read; otherwise the connected broker must be the leader.
    async fn read(&mut self, topic: &Topic, partition: i32, end: i64, any: bool) -> Result<Vec<String>, Error> {
        let set = pb::FetchPartition {
            fetch_id: 1,
            session: 1,
            topic_id: topic.id.clone(),
            partition,
            offset: 0,
            last_epoch: -1,
            from_any_replica: any,
            known_high_watermark: end,
            ..Default::default()
        };
        let mut values = Vec::new();
        self.fetch(set, end, |answer| {
            let mut next = 0;
            for batch in split_batches(answer.batches.clone()) {
                let (header, batch) = batch.expect("whole batches");
                next = header.next_offset().get();
                if header.attributes.is_control() {
                    continue;
                }
                for record in record::records(batch, 64 << 20).expect("valid") {
                    let value = record.expect("valid").value.unwrap_or_default();
                    values.push(String::from_utf8(value.to_vec()).expect("text"));
                }
            }
            next
        })
        .await?;
        Ok(values)
    }

    /// Fetches from one partition up to the offset `end`, and passes each response to the closure `take`. The closure
    /// must return the offset that follows the response's last batch.
    pub async fn fetch(
        &mut self,
        set: pb::FetchPartition,
        end: i64,
        mut take: impl FnMut(&pb::FetchResponse) -> i64,
    ) -> Result<(), Error> {
        let (requests, receiver) = mpsc::channel(1);
        let request = pb::FetchRequest { set: vec![set], remove: Vec::new(), credit_bytes: 64 << 20 };
        requests.send(request).await.expect("space");
        let answers = soon("fetch", self.log.fetch(ReceiverStream::new(receiver))).await.map_err(error_of)?;
        let mut answers = answers.into_inner();
        let mut next = 0;
        while next < end {
            let answer = soon("batches", answers.message()).await.map_err(error_of)?;
            let answer = answer.ok_or_else(|| Error::new(ErrorCode::ShuttingDown, "the stream ended"))?;
            if let Some(error) = &answer.error {
                return Err(Error::from_detail(error));
            }
            next = take(&answer);
        }
        Ok(())
    }
}

/// Returns the current time, for record timestamps. A fixed timestamp would not do, because retention deletes records
/// with old timestamps.
pub fn present() -> Timestamp {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970");
    Timestamp::new(since.as_millis() as i64)
}

/// Builds a batch that contains these values.
pub fn batch(values: &[&str]) -> Bytes {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    for value in values {
        builder.append(present(), None, Some(value.as_bytes()), []).expect("fits");
    }
    builder.build()
}

/// Builds a batch with one value, sent by an idempotent producer with this id, epoch and sequence number.
pub fn sequenced(producer: i64, epoch: i16, sequence: i32, value: &str) -> Bytes {
    let (id, epoch) = (ProducerId::new(producer), ProducerEpoch::new(epoch));
    let mut batch = RecordBatchBuilder::new(Compression::None).producer(id, epoch, Sequence::new(sequence));
    batch.append(present(), None, Some(value.as_bytes()), []).expect("fits");
    batch.build()
}

pub fn error_of(status: tonic::Status) -> Error {
    Error::from_status(&status).unwrap_or_else(|| {
        Error::new(ErrorCode::Unspecified, format!("{:?} without a detail: {}", status.code(), status.message()))
    })
}
