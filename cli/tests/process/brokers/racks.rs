//! Clients of three brokers in three racks: a table that names its rack, and a producer that parcels hold up.

use crate::daemon::{Daemon, Setup};
use crate::running::{Ended, program};
use flowstone_kafka::encode_request;
use flowstone_kafka::messages::{PartitionProduceData, ProduceRequest, TopicProduceData};
use flowstone_protocol::{Compression, RecordBatchBuilder, Timestamp};
use flowstone_test_support::blocking::until;
use flowstone_test_support::{Process, free_address};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, UNIX_EPOCH};
use tempfile::TempDir;

/// The brokers 1 to 3 in the racks `rack-1` to `rack-3`, and the topic `t` with one partition.
struct Racks {
    brokers: Vec<Daemon>,
    kafka: [SocketAddr; 3],
    folder: TempDir,
}

impl Racks {
    fn start() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let (peers, kafka) = ([(); 3].map(|()| free_address().to_string()), [(); 3].map(|()| free_address()));
        let bucket = folder.path().join("parcels");
        std::fs::create_dir(&bucket).expect("created");
        let setup = |id: usize| {
            Setup::new(&folder.path().join(format!("data-{id}")))
                .set(&format!("node.id={id}"))
                .set(&format!("node.rack=rack-{id}"))
                .set(&format!("listen.peer={}", peers[id - 1]))
                .set(&format!("listen.kafka={}", kafka[id - 1]))
                .set(&format!("cluster.seeds={}", peers.join(",")))
                .set(&format!("parcels.url={}", bucket.display()))
                .set("group.initial_delay=0s")
                // The tests look the leader up once.
                .set("cluster.preferred_leaders=false")
        };
        let starting = [1, 2, 3].map(setup).map(|setup| std::thread::spawn(move || setup.start()));
        let racks = Self { brokers: starting.map(|broker| broker.join().expect("started")).into(), kafka, folder };
        until("three replicas", || racks.run("topic create t -p 1 -r 3").status.success());
        racks
    }

    #[track_caller]
    fn run(&self, line: &str) -> Ended {
        self.brokers[0].run(&Vec::from_iter(line.split(' ')))
    }

    /// Returns the index of the broker that leads the topic.
    fn leader(&self) -> usize {
        until("a leader", || self.run("topic describe t -o json").json()["partitions"][0]["leader"].as_u64()) as usize
            - 1
    }

    /// Returns the bytes of the topic that the broker with this index has sent to readers.
    fn sent_by(&self, index: usize) -> usize {
        let (mut socket, mut metrics) =
            (TcpStream::connect(&self.brokers[index].admin).expect("it listens"), String::new());
        socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").expect("sent");
        socket.read_to_string(&mut metrics).expect("an answer");
        let value =
            |line: &str| line.strip_prefix("flowstone_topic_out_bytes_total{topic=\"t\"} ")?.parse::<f64>().ok();
        metrics.lines().find_map(value).map_or(0, |bytes| bytes as usize)
    }
}

#[test]
fn table_reads_from_the_follower_in_its_rack() {
    const VALUE_BYTES: usize = 10_000;
    let racks = Racks::start();
    let leader = racks.leader();
    let follower = (leader + 1) % 3;
    let lake = racks.folder.path().join("lake").display().to_string();
    let flags = format!("--to {lake} --rack rack-{} --server {}", follower + 1, racks.brokers[0].server);
    let line = format!("table run t --commit-every 100ms {flags}");
    let _writer = Process::logged(program().args(line.split(' '))).expect("it starts");
    let mut rows = 0;
    until("a record that only the follower sends", || {
        let before = [leader, follower].map(|index| racks.sent_by(index));
        racks.brokers[0].feed(&["produce", "t"], "v".repeat(VALUE_BYTES).as_bytes()).ok();
        rows += 1;
        until("its row", || {
            let described = racks.run(&format!("table describe t --in {lake} -o json"));
            described.status.success() && described.json()["rows"] == rows
        });
        racks.sent_by(leader) == before[0] && racks.sent_by(follower) > before[1] + VALUE_BYTES
    });
    racks.run(&format!("table verify t --in {lake}")).ok();
}

/// A producer of Kafka's protocol with at most five requests under way. It runs until it is dropped.
struct KafkaProducer {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl KafkaProducer {
    fn start(broker: SocketAddr, batch_bytes: usize, linger: Duration) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let mut socket = TcpStream::connect(broker).expect("it listens");
        socket.set_nodelay(true).expect("set");
        let request = produce_request(batch_bytes);
        let thread = std::thread::spawn(move || {
            // With a linger, each answer is read three requests later, by when it has arrived.
            let under_way = if linger.is_zero() { 5 } else { 4 };
            for sent in (1..).take_while(|_| !stopped.load(Ordering::Relaxed)) {
                std::thread::sleep(linger);
                socket.write_all(&request).expect("sent");
                if sent >= under_way {
                    let mut length = [0; 4];
                    socket.read_exact(&mut length).expect("an answer");
                    socket.read_exact(&mut vec![0; u32::from_be_bytes(length) as usize]).expect("an answer");
                }
            }
        });
        Self { stop, thread: Some(thread) }
    }
}

impl Drop for KafkaProducer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn produce_request(batch_bytes: usize) -> Vec<u8> {
    let mut batch = RecordBatchBuilder::new(Compression::None);
    let now = Timestamp::new(UNIX_EPOCH.elapsed().expect("after 1970").as_millis() as i64);
    batch.append(now, None, Some(&vec![0; batch_bytes]), []).expect("it fits");
    let partition_data = vec![PartitionProduceData { index: 0, records: Some(batch.build()) }];
    let topic_data = vec![TopicProduceData { name: "t".into(), partition_data, ..Default::default() }];
    let request = ProduceRequest { transactional_id: None, acks: -1, timeout_ms: 30_000, topic_data };
    let frame = encode_request(9, 1, Some(&"clicks".into()), &request).expect("encoded");
    frame.into_parts().into_iter().flatten().collect()
}

#[test]
fn held_up_producer_sends_larger_batches() {
    let racks = Racks::start();
    until("the setting", || racks.run("topic alter t -c flowstone.replication=bucket").status.success());
    let leader = racks.kafka[racks.leader()];
    let doctor =
        || String::from_utf8_lossy(&racks.run("doctor").stdout).split_whitespace().collect::<Vec<_>>().join(" ");

    let producer = KafkaProducer::start(leader, 100_000, Duration::ZERO);
    let told = until("the finding", || Some(doctor()).filter(|told| told.contains("all five requests")));
    assert!(
        told.contains("client \"clicks\"") && told.contains("set `batch.size=1000000` and `linger.ms=100`"),
        "{told}"
    );
    drop(producer);

    let _producer = KafkaProducer::start(leader, 200_000, Duration::from_millis(100));
    until("its end", || !doctor().contains("all five requests"));
}
