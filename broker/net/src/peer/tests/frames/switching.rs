//! Tests of the ways between gRPC streams and frames.

use std::sync::atomic::{AtomicBool, Ordering};

use super::super::super::frames::FIRST_BYTE;
use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn busy_links_switch_without_loss_disorder_or_report() {
    let mut nodes = cluster(2, parallel(3)).await;
    let [one, two] = &mut nodes[..] else { unreachable!("two") };
    one.network.set_shards(|tp| tp.partition.get() as usize);
    let mut count = 0;
    let mut send = || {
        let bytes = if count % 5 == 0 { 30_000 } else { 100 };
        let appends = (0..3).map(|partition| numbered(partition, count, bytes));
        one.send(two, appends.chain([heartbeat(count)]).collect());
        count += 1;
    };
    until("gRPC is used", || {
        send();
        one.network.figures().brokers_connected == 1
    })
    .await;
    assert_eq!(two.inlets(), (vec![], true));
    one.network.use_frames();
    until("only frames are used", || {
        (0..5).for_each(|_| send());
        two.inlets() == (vec![0, 1, 2, 3], false)
    })
    .await;
    let delivered = two.delivered(4 * count as usize).await.remove(&id(1)).expect("of broker 1");
    assert_complete_and_ordered(&delivered, 3, count);
    let heartbeats = delivered.iter().filter(|it| matches!(it.message.body, PeerBody::Heartbeat { .. }));
    assert_eq!(Vec::from_iter(heartbeats.map(group_of)), Vec::from_iter(0..count));
    one.assert_no_loss_was_reported();
    assert_eq!(two.network.figures().refused, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_that_does_not_know_the_level_sends_with_grpc_and_takes_frames() {
    let (mut one, mut two) = two_brokers(config(), config()).await;
    until_connected(&one, &mut two).await;
    until_connected(&two, &mut one).await;
    assert_eq!((one.inlets(), two.inlets()), ((vec![], true), (vec![0], false)));
}

/// Starts a proxy that passes frames only once `passes_frames` is set. Until then it answers them with `answer` and
/// closes the connection, or without an answer keeps it open.
async fn proxy(server: SocketAddr, passes_frames: Arc<AtomicBool>, answer: Option<&'static [u8]>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let passes_frames = passes_frames.load(Ordering::SeqCst);
            tokio::spawn(async move {
                let mut first = [0];
                client.peek(&mut first).await?;
                if first == [FIRST_BYTE] && !passes_frames {
                    return match answer {
                        Some(answer) => client.write_all(answer).await,
                        None => client.read_to_end(&mut Vec::new()).await.map(drop),
                    };
                }
                tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(server).await?).await.map(drop)
            });
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grpc_is_used_for_as_long_as_frames_do_not_get_through() {
    // A server for HTTP/2 sends its settings, only closes the connection, or waits for more.
    for answer in [Some(&b"\x00\x00\x00\x04\x00\x00\x00\x00\x00"[..]), Some(&b""[..]), None] {
        let (mut one, mut two) = two_brokers(parallel(2), parallel(2)).await;
        one.network.set_shards(|tp| tp.partition.get() as usize);
        let passes_frames = Arc::new(AtomicBool::new(false));
        one.knows_at(&two, &proxy(two.address, Arc::clone(&passes_frames), answer).await.to_string());
        one.send(&two, vec![heartbeat(1), numbered(0, 0, 100), numbered(1, 0, 100)]);
        two.delivered(3).await;
        assert_eq!(two.inlets(), (vec![], true));
        passes_frames.store(true, Ordering::SeqCst);
        until("frames are used", || two.inlets() == (vec![0, 1], false)).await;
        one.assert_no_loss_was_reported();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_return_to_one_stream_if_frames_no_longer_get_through() {
    let (one, mut two) = two_brokers(parallel(2), parallel(2)).await;
    one.network.set_shards(|tp| tp.partition.get() as usize);
    one.send(&two, vec![numbered(0, 0, 100), numbered(1, 0, 100)]);
    two.delivered(2).await;
    assert_eq!(two.inlets(), (vec![1, 2], false));
    one.knows_at(&two, &proxy(two.address, Arc::default(), Some(&b""[..])).await.to_string());
    until("the links are closed", || two.inlets() == (vec![], false)).await;
    // Only the second link gets messages, and it has no gRPC stream of its own.
    until("a message arrives", || {
        one.network.send(id(2), vec![numbered(1, 1, 100)]);
        two.told.try_recv().is_ok()
    })
    .await;
    assert_eq!(two.inlets(), (vec![], true));
}
