//! Tests of links with frames.

mod invalid;
mod tls;

use std::collections::BTreeSet;

use bytes::Buf;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::super::frames::preface;
use super::super::shared::Inlet;
use super::super::wire;
use super::*;

/// Starts brokers 1 and 2, which know each other.
async fn two_brokers(of_first: PeerConfig, of_second: PeerConfig) -> (Node, Node) {
    let (one, two) = (Node::start(identity(1), of_first).await, Node::start(identity(2), of_second).await);
    one.knows(&two);
    two.knows(&one);
    (one, two)
}

async fn until(what: &str, mut is_true: impl FnMut() -> bool) {
    let waiting = async {
        while !is_true() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(LONG, waiting).await.expect(what);
}

impl Node {
    /// Returns the numbers of the open links with frames that lead to this broker, and whether it has a gRPC stream.
    pub(super) fn inlets(&self) -> (Vec<u8>, bool) {
        let inlets = self.network.shared_for_tests().open_inlets();
        let number = |inlet: &Inlet| if let Inlet::Frames(number) = inlet { Some(*number) } else { None };
        let numbers: BTreeSet<u8> = inlets.iter().filter_map(number).collect();
        (Vec::from_iter(numbers), inlets.iter().any(|inlet| number(inlet).is_none()))
    }

    fn assert_no_loss_was_reported(&mut self) {
        while let Ok(told) = self.told.try_recv() {
            assert!(matches!(told, NetworkEvent::Delivered(..)), "{told:?}");
        }
        assert!(self.network.lost().borrow().is_empty());
        assert_eq!(self.network.figures().messages_dropped, 0);
    }
}

fn flat(mut chunks: impl Buf) -> Vec<u8> {
    chunks.copy_to_bytes(chunks.remaining()).to_vec()
}

/// Returns the bytes with which `broker` begins its link for votes to broker 1.
fn greeting(broker: i32) -> Vec<u8> {
    [preface(0).to_vec(), flat(wire::encode_hello(identity(broker).to_caller(Some(id(1)))))].concat()
}

/// The sending end of a link, which the test drives by hand.
struct RawLink(TcpStream);

impl RawLink {
    async fn open(to: &Node, bytes: &[u8]) -> Self {
        let mut socket = TcpStream::connect(to.address).await.expect("connected");
        socket.write_all(bytes).await.expect("written");
        Self(socket)
    }

    async fn read_preface(&mut self) {
        let mut read = [0; 8];
        timeout(LONG, self.0.read_exact(&mut read)).await.expect("in time").expect("a preface");
        assert_eq!(read, preface(1));
    }

    /// Returns the next answer; `None` for a sign of life.
    async fn frame(&mut self) -> std::io::Result<Option<pb::StreamAnswer>> {
        let kind = timeout(LONG, self.0.read_u8()).await.expect("in time")?;
        let mut content = vec![0; self.0.read_u32().await? as usize];
        self.0.read_exact(&mut content).await?;
        Ok((kind == 0).then(|| pb::StreamAnswer::decode(&content[..]).expect("an answer")))
    }

    /// Reads frames up to the error that ends the link.
    async fn error(&mut self) -> Error {
        let reading = async {
            loop {
                if let Some(error) = self.frame().await.expect("a frame").and_then(|answer| answer.error) {
                    return Error::from_detail(&error);
                }
            }
        };
        timeout(LONG, reading).await.expect("the link ends")
    }
}

/// Starts broker 1, which accepts brokers 2 to 5.
async fn receiver(config: PeerConfig) -> Node {
    let node = Node::start(identity(1), config).await;
    for broker in 2..6 {
        node.network.book().set(id(broker), PeerEntry { address: String::new(), directory: Some(directory(broker)) });
    }
    node
}

/// Returns an append for one partition of a topic. Its commit index is `number`.
fn numbered(partition: i32, number: u64, bytes: usize) -> GroupMessage {
    GroupMessage { tp: TopicPartition::new(TopicId::new(7), PartitionId::new(partition)), ..append(number, &[bytes]) }
}

/// Asserts that each of `partitions` partitions has got the numbers below `count` of [`numbered`], in order.
fn assert_complete_and_ordered(messages: &[GroupMessage], partitions: i32, count: u64) {
    for partition in 0..partitions {
        let is_wanted = |it: &&GroupMessage| it.tp == numbered(partition, 0, 0).tp;
        let numbers: Vec<u64> = messages.iter().filter(is_wanted).map(group_of).collect();
        assert_eq!(numbers, Vec::from_iter(0..count), "partition {partition}");
    }
}

fn parallel(parallelism: usize) -> PeerConfig {
    PeerConfig { parallelism, ..config() }
}

#[test]
fn links_follow_the_cores_and_are_few_in_a_large_cluster() {
    for (parallelism, peers, links) in
        [(1, 1, 1), (1, 2, 1), (2, 2, 2), (16, 2, 8), (16, 8, 4), (16, 32, 1), (64, 499, 1)]
    {
        assert_eq!(parallel(parallelism).append_links(peers), links, "{parallelism} threads, {peers} other brokers");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_take_as_many_links_as_both_brokers_can_use_and_stay_in_order() {
    for (of_sender, of_receiver, links) in
        [(4, 4, vec![1, 2, 3, 4]), (4, 2, vec![1, 2]), (4, 1, vec![1]), (1, 4, vec![1])]
    {
        let (mut one, mut two) = two_brokers(parallel(of_sender), parallel(of_receiver)).await;
        one.network.set_shards(|tp| tp.partition.get() as usize);
        for number in 0..200 {
            // Small messages are written at once, and must not overtake the large ones in the queue.
            let bytes = if number % 10 == 3 { 200_000 } else { 100 };
            one.send(&two, (0..6).map(|partition| numbered(partition, number, bytes)).collect());
            // The pauses let queues run empty, so that both ways of sending are used. No assertion depends on them.
            if number % 20 == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
        assert_complete_and_ordered(&two.delivered(1_200).await[&id(1)], 6, 200);
        // All of those may have left before the first link was open.
        one.send(&two, (0..6).map(|partition| numbered(partition, 200, 100)).collect());
        two.delivered(6).await;
        assert_eq!(two.inlets(), (links, false));
        one.assert_no_loss_was_reported();
    }
}

/// This runtime has one thread, so the link's task cannot run between `send` and the look at the counters.
#[tokio::test]
async fn sender_writes_small_messages_itself_and_leaves_the_rest_to_the_task() {
    let (one, mut two) = two_brokers(PeerConfig { keepalive_timeout: 10 * LONG, ..config() }, config()).await;
    one.send(&two, vec![numbered(0, 0, 100)]);
    let mut messages = two.delivered(1).await.remove(&id(1)).expect("of broker 1");
    let sent_and_waiting = || (one.network.figures().messages_sent, one.network.figures().messages_waiting);
    one.send(&two, vec![numbered(0, 1, 100)]);
    assert_eq!(sent_and_waiting(), (2, 0));
    one.send(&two, vec![numbered(0, 2, 100_000)]);
    one.send(&two, vec![numbered(0, 3, 100)]);
    assert_eq!(sent_and_waiting(), (2, 2));
    messages.extend(two.delivered(3).await.remove(&id(1)).expect("of broker 1"));

    // Nothing reads meanwhile, so the socket fills up in the middle of a frame. The task writes the rest.
    let mut count = 4;
    while sent_and_waiting().1 == 0 {
        let sending = async { one.send(&two, vec![numbered(0, count, 10_000)]) };
        tokio::task::coop::unconstrained(sending).await;
        count += 1;
    }
    assert!(count > 6, "the socket took only {count} messages");
    messages.extend(two.delivered(count as usize - 4).await.remove(&id(1)).expect("of broker 1"));
    assert_complete_and_ordered(&messages, 1, count);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_batches_stay_in_the_memory_into_which_they_were_read() {
    let (one, mut two) = two_brokers(config(), config()).await;
    one.send(&two, vec![append(1, &[100_000, 100_000])]);
    let delivered = two.delivered(1).await;
    let PeerBody::Append { entries, .. } = &delivered[&id(1)][0].message.body else { panic!("no append") };
    let [EntryBody::Batch(first), EntryBody::Batch(second)] = [&entries[0].body, &entries[1].body] else {
        panic!("no batches")
    };
    assert!(!first.is_unique() && !second.is_unique(), "both are parts of the frame");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_link_stays_open_by_signs_of_life() {
    let mut config = PeerConfig { keepalive_interval: Duration::from_millis(100), ..config() };
    config.keepalive_timeout = Duration::from_secs(1);
    config.limits.idle_timeout = Duration::from_millis(200);
    let (mut one, mut two) = two_brokers(config.clone(), config.clone()).await;
    one.send(&two, vec![heartbeat(1)]);
    two.delivered(1).await;
    // A link that is silent from now on shows when the time for silence has passed, twice.
    let other = receiver(config).await;
    for broker in [2, 3] {
        let mut silent = RawLink::open(&other, &greeting(broker)).await;
        silent.read_preface().await;
        assert!(silent.error().await.message.contains("has received nothing"));
    }
    one.assert_no_loss_was_reported();
    assert_eq!((two.inlets(), one.network.figures().streams_opened), ((vec![0], false), 1));
    assert_eq!((other.inlets(), other.network.figures().refused), ((vec![], false), 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn receiver_that_falls_silent_is_unreachable_but_not_gone() {
    let mut one = Node::start(identity(1), PeerConfig { hello_timeout: LONG, ..impatient() }).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    one.network.book().set_address(id(2), &listener.local_addr().expect("bound").to_string());
    one.network.send(id(2), vec![heartbeat(1)]);
    let (mut socket, _) = listener.accept().await.expect("accepted");
    let answer = pb::StreamAnswer { hello: Some(identity(2).to_caller(None)), error: None }.encode_to_vec();
    let accepted = [&preface(1)[..], &[0], &(answer.len() as u32).to_be_bytes(), &answer].concat();
    socket.write_all(&accepted).await.expect("written");
    assert!(matches!(one.next().await, NetworkEvent::Unreachable(_)));
    assert_eq!(one.network.figures().streams_opened, 1);
}

/// Followers stop waiting for a leader that is gone. A broker that only ends a link must not look like that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusal_of_a_busy_link_is_not_taken_for_the_end_of_the_broker() {
    let (mut one, mut two) = two_brokers(config(), PeerConfig { hello_timeout: LONG, ..config() }).await;
    until_connected(&one, &mut two).await;
    two.network.book().remove(id(1));
    let mut told = None;
    let sending = || {
        one.network.send(id(2), (1..2_000).map(heartbeat).collect());
        told = one.told.try_recv().ok();
        told.is_some()
    };
    until("a refusal", sending).await;
    assert!(matches!(told, Some(NetworkEvent::Unreachable(_))), "{told:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hello_tells_a_restored_directory_that_it_is_outdated() {
    let (one, mut two) = two_brokers(config(), config()).await;
    let known = pb::Generation { broker_id: 2, directory_id: directory(2).to_bytes().to_vec().into(), number: 9 };
    one.network.book().generations().note([known]);
    until_connected(&one, &mut two).await;
    assert!(two.network.book().generations().is_outdated());
    assert_eq!(two.inlets(), (vec![0], false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_of_another_protocol_is_unreachable_until_the_address_is_right() {
    // A server for HTTP/2 sends its settings, only closes the connection, or waits for more.
    for answer in [Some(&b"\x00\x00\x00\x04\x00\x00\x00\x00\x00"[..]), Some(&b""[..]), None] {
        let hello_timeout = if answer.is_some() { LONG } else { Duration::from_millis(500) };
        let (mut one, mut two) = two_brokers(PeerConfig { hello_timeout, ..config() }, config()).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        one.knows_at(&two, &listener.local_addr().expect("bound").to_string());
        one.send(&two, vec![heartbeat(1)]);
        let (mut socket, _) = listener.accept().await.expect("accepted");
        if let Some(answer) = answer {
            socket.write_all(answer).await.expect("written");
            socket.shutdown().await.expect("closed");
        }
        assert!(matches!(one.next().await, NetworkEvent::Unreachable(_)), "{answer:?}");
        one.knows(&two);
        until_connected(&one, &mut two).await;
    }
}
