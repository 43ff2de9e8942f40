//! Tests with bytes that no broker would send, and with the limits of the peer port.

use std::path::Path;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::super::super::frames::reader::SMALL_BYTES_MAX;
use super::super::super::fuzz_targets::{TARGETS, peer_frames, read_frames};
use super::*;

fn prefix(kind: u8, bytes: usize) -> Vec<u8> {
    [&[kind], &(bytes as u32).to_be_bytes()[..]].concat()
}

fn frame(messages: &[GroupMessage]) -> Vec<u8> {
    flat(wire::encode(messages))
}

async fn assert_still_serves(receiver: &mut Node) {
    while receiver.told.try_recv().is_ok() {}
    let _link = RawLink::open(receiver, &[greeting(2), frame(&[append(77, &[100_000])])].concat()).await;
    receiver.until(|told| matches!(told, NetworkEvent::Delivered(_, it) if group_of(&it[0]) == 77)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_link_is_refused_with_reason() {
    let mut one = receiver(PeerConfig { hello_timeout: Duration::from_millis(500), ..config() }).await;
    let too_large = one.network.shared_for_tests().config.message_bytes_max + 1;
    let start = || preface(0).to_vec();
    let mut damaged = frame(&[append(1, &[1_000])]);
    damaged[500] ^= 1;
    let newer = pb::Caller { protocol_version: 99, ..identity(2).to_caller(None) };
    let misdirected = identity(2).to_caller(Some(id(5)));
    let rows = [
        (vec![start()[..3].to_vec()], "did not identify itself"),
        (vec![start(), prefix(1, 0)], "did not identify itself"),
        (vec![b"\xf5flow\x00\x02\x00".to_vec()], "preface that this release does not know"),
        (vec![preface(9).to_vec()], "preface that this release does not know"),
        (vec![start(), frame(&[heartbeat(1)])], "before the sender identified itself"),
        (vec![start(), prefix(0, 40), vec![0xff; 40]], "cannot be read"),
        (vec![start(), prefix(0, 5_000)], "exceeds the limit"),
        (vec![greeting(9)], "not registered"),
        (vec![greeting(1)], "from this broker itself"),
        (vec![start(), flat(wire::encode_hello(newer))], "version 99"),
        (vec![start(), flat(wire::encode_hello(misdirected))], "tried to connect to broker 5"),
        (vec![greeting(2), greeting(2)[8..].to_vec()], "a second time"),
        (vec![greeting(2), prefix(0, too_large)], "exceeds the limit"),
        (vec![greeting(2), prefix(2, 0)], "has kind 2"),
        (vec![greeting(2), prefix(1, 1)], "has kind 1 and 1 bytes"),
        (vec![greeting(2), damaged], "damaged in transit"),
    ];
    for (parts, reason) in &rows {
        let mut link = RawLink::open(&one, &parts.concat()).await;
        link.read_preface().await;
        let error = link.error().await;
        assert!(error.message.contains(reason), "{error} rather than {reason}");
    }
    assert!(one.told.try_recv().is_err(), "nothing was delivered");
    assert_eq!(one.network.figures().refused, rows.len() as u64);
    assert_still_serves(&mut one).await;
}

/// There is space for two of these frames. The others wait for it, and are not taken for silent meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trickling_frames_time_out_and_free_their_space() {
    let mut config = PeerConfig { keepalive_interval: Duration::from_millis(20), ..config() };
    config.limits.receiving_bytes = 130 << 20;
    config.limits.message_timeout = Duration::from_millis(200);
    let mut one = receiver(config).await;
    let trickle = async |broker| {
        let mut link = RawLink::open(&one, &[greeting(broker), prefix(0, 60 << 20)].concat()).await;
        link.read_preface().await;
        loop {
            if let Some(error) = link.frame().await.expect("a frame").and_then(|answer| answer.error) {
                return error.message;
            }
            link.0.write_all(&[0]).await.expect("written");
        }
    };
    for why in timeout(LONG, futures::future::join_all((2..6).map(trickle))).await.expect("they end") {
        assert!(why.contains("limits.message_timeout"), "{why}");
    }
    assert_still_serves(&mut one).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_frame_waits_for_space_on_a_living_link_while_small_ones_pass() {
    let mut config = PeerConfig { keepalive_interval: Duration::from_millis(50), ..config() };
    config.keepalive_timeout = Duration::from_secs(1);
    config.limits.receiving_bytes = 1 << 20;
    config.limits.message_timeout = 10 * LONG;
    let mut one = receiver(config).await;
    let begun = [greeting(2), frame(&[heartbeat(1)]), prefix(0, 1 << 20)].concat();
    let mut holder = RawLink::open(&one, &begun).await;
    // The answer to its hello and a sign of life follow, by which time its frame has got the space.
    holder.read_preface().await;
    while holder.frame().await.expect("a frame").is_some() {}
    holder.frame().await.expect("a frame");
    one.delivered(1).await;

    let mut waiter = RawLink::open(&one, &[greeting(3), frame(&[append(2, &[70_000])])].concat()).await;
    waiter.read_preface().await;
    // That is twice the silence that ends a link.
    for _ in 0..45 {
        assert!(waiter.frame().await.expect("a frame").is_none_or(|answer| answer.error.is_none()));
        holder.0.write_all(&[0]).await.expect("written");
    }
    let _small = RawLink::open(&one, &[greeting(4), frame(&[heartbeat(3)])].concat()).await;
    assert_eq!(Vec::from_iter(one.delivered(1).await.into_keys()), [id(4)]);
    drop(holder);
    assert_eq!(Vec::from_iter(one.delivered(1).await.into_keys()), [id(3)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn links_count_as_connections_and_silent_sockets_are_closed() {
    let mut config = PeerConfig { keepalive_timeout: 10 * LONG, ..config() };
    config.limits.handshake_timeout = Duration::from_secs(1);
    let one = receiver(config).await;
    let mut link = RawLink::open(&one, &greeting(2)).await;
    link.read_preface().await;
    let mut silent = RawLink::open(&one, &[]).await;
    silent.frame().await.expect_err("closed");
    until("only the link is left", || one.network.figures().connections == 1).await;
    assert_eq!(one.inlets(), (vec![0], false));
}

/// Returns frames of all kinds, and of sizes on both sides of the reader's buffer.
fn valid_frames() -> Vec<u8> {
    let small = frame(&[append(1, &[10, 3_000, 0]), heartbeat(2), message(3, PeerBody::TimeoutNow)]);
    [small.clone(), prefix(1, 0), frame(&[append(4, &[SMALL_BYTES_MAX])]), prefix(0, 0), small].concat()
}

#[test]
fn frames_of_any_size_are_read_however_they_arrive() {
    for bytes in SMALL_BYTES_MAX - 70..SMALL_BYTES_MAX {
        let sent = [vec![heartbeat(1)], vec![append(2, &[bytes])], vec![heartbeat(3)]];
        let data = sent.iter().map(|messages| frame(messages)).collect::<Vec<_>>().concat();
        for piece_bytes in [3, 1_000, usize::MAX] {
            let read: Result<Vec<_>, _> = read_frames(&data, piece_bytes).into_iter().collect();
            assert_eq!(format!("{:?}", read.expect("valid")), format!("{sent:?}"), "a batch of {bytes} bytes");
        }
    }
}

#[test]
fn mutated_frames_are_refused_or_read() {
    let (mut rng, original) = (StdRng::seed_from_u64(9), valid_frames());
    let (mut read, mut refused) = (0, 0);
    for _ in 0..300 {
        let mut changed = original.clone();
        for _ in 0..rng.random_range(1..4) {
            // Most bytes are in batches, so half of the changes aim at the fields before the first one.
            let end = if rng.random() { changed.len() } else { changed.len().min(70) };
            let at = rng.random_range(0..end);
            match rng.random_range(0..4) {
                0 => changed[at] = rng.random(),
                1 => changed.truncate(at.max(1)),
                2 => changed[at] ^= 1 << rng.random_range(0..8),
                _ => changed.insert(at, rng.random()),
            }
        }
        peer_frames(&changed);
        let frames = read_frames(&changed, usize::MAX);
        read += frames.iter().flatten().count();
        refused += frames.iter().filter(|frame| frame.is_err()).count();
    }
    assert!(read > 50 && refused > 50, "{read} read, {refused} refused: the mutations say little");
}

#[test]
fn fuzz_targets_accept_their_corpus() {
    for (name, target) in TARGETS {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fuzz/corpus").join(name);
        let inputs: Vec<_> = folder.read_dir().expect("a corpus").map(|entry| entry.expect("a file").path()).collect();
        assert!(!inputs.is_empty(), "no corpus for {name}");
        for path in inputs {
            target(&std::fs::read(path).expect("a readable file"));
        }
    }
}
