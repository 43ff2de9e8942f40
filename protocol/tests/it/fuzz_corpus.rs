//! Runs every fuzz target of this crate with its corpus in `tests/fuzz/corpus/<target>`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use flowstone_protocol::compression::Compression;
use flowstone_protocol::control::{ControlFormat, encode_control, log_start_payload};
use flowstone_protocol::error::{Error, ErrorCode};
use flowstone_protocol::fuzz_targets::{REQUESTS, TARGETS};
use flowstone_protocol::record::RecordBatchBuilder;
use flowstone_protocol::{BrokerId, ControlType, Offset, PartitionId, RaftIndex, Term, Timestamp, pb, peer};
use prost::Message;

fn corpus(target: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fuzz/corpus").join(target)
}

#[test]
fn fuzz_targets_accept_their_corpus() {
    for (name, target) in TARGETS {
        let folder = corpus(name);
        let mut inputs = 0;
        for entry in fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display())) {
            let path = entry.expect("a readable folder").path();
            let input = fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
            // libFuzzer also begins with an empty input.
            target(&[]);
            target(&input);
            inputs += 1;
        }
        assert!(inputs > 0, "no corpus for {name}");
    }
}

#[test]
fn messages_target_decodes_requests_of_all_services() {
    let proto = Path::new(env!("CARGO_MANIFEST_DIR")).join("proto/flowstone");
    let mut asked = BTreeSet::new();
    for (folder, module) in [("v1", "pb"), ("peer/v1", "peer")] {
        for entry in fs::read_dir(proto.join(folder)).expect("a folder") {
            let text = fs::read_to_string(entry.expect("a readable folder").path()).expect("text");
            // As in `rpc Produce(stream ProduceRequest) returns (stream ProduceResponse);`.
            for call in text.lines().filter_map(|line| line.trim().strip_prefix("rpc ")) {
                let request = call.split(['(', ')']).nth(1).expect("the request type");
                asked.insert(format!("{module}::{}", request.trim_start_matches("stream ")));
            }
        }
    }
    let decoded: BTreeSet<String> = REQUESTS.iter().map(|(name, _)| (*name).to_owned()).collect();
    assert_eq!(decoded, asked, "left: the requests that the target `messages` decodes; right: all requests");
}

/// Writes the seed inputs of the fuzzing corpus; the fuzzer adds more later. This test is ignored by default. Run it
/// with `cargo t --test protocol write_seeds -- --ignored`.
#[test]
#[ignore = "writes into tests/fuzz/corpus"]
fn write_seeds() {
    let save = |target: &str, name: &str, bytes: &[u8]| {
        let folder = corpus(target);
        fs::create_dir_all(&folder).expect("a folder");
        fs::write(folder.join(name), bytes).expect("a file");
    };
    for codec in Compression::ALL {
        let mut builder = RecordBatchBuilder::new(codec);
        for i in 0..5_u8 {
            let headers = [(&b"trace"[..], Some(&[i; 9][..])), (b"trace", None)];
            let key = [b'k', i];
            builder
                .append(
                    Timestamp::new(1_700_000_000_000 + i64::from(i)),
                    (i % 2 == 0).then_some(&key[..]),
                    (i != 3).then_some(&[b'v'; 40][..]),
                    headers.into_iter().take(usize::from(i % 3)),
                )
                .expect("small");
        }
        let batch = builder.build();
        save("batch", codec.as_str(), &batch);
        save("sealed_batch", codec.as_str(), &batch);
        let mut compressed = vec![codec.id()];
        codec
            .compress(None, &b"all work and no play ".repeat(50), &mut compressed)
            .expect("writing to a vector cannot fail");
        save("decompress", codec.as_str(), &compressed);
        let mut rows = vec![codec.id()];
        rows.extend_from_slice(
            b"\x41\x03\x00\x10key, value and the rest\xe3\x00\x00\x04nothing else here\x1c\x02\x01\x00",
        );
        save("round_trip", codec.as_str(), &rows);
    }
    let control = encode_control(
        ControlType::LogStart,
        Term::new(3),
        RaftIndex::new(9),
        Offset::new(77),
        &log_start_payload(Offset::new(50)),
        ControlFormat::WithOffset,
    );
    save("batch", "control", &control);
    save("sealed_batch", "control", &control);
    save("decompress", "snappy_that_claims_4_gib", &[2, 0xff, 0xff, 0xff, 0xff, 0x0f, 0, 1]);
    save("decompress", "snappy_raw", &[2, 5, 16, b'h', b'e', b'l', b'l', b'o']);
    save("decompress", "zstd_with_a_large_window", &[4, 0x28, 0xb5, 0x2f, 0xfd, 0, 17 << 3, 1, 0, 0]);
    save("decompress", "lz4_linked_4_mib_blocks", &[3, 0x04, 0x22, 0x4d, 0x18, 0x40, 0x70, 0xdf, 0xff, 0xff, 0x3f, 0]);
    let error = Error::new(ErrorCode::NotLeader, "ask the leader")
        .with_topic("orders")
        .with_partition(PartitionId::new(2))
        .with_leader(BrokerId::new(1), "127.0.0.1:7070");
    save("messages", "error_detail", &error.to_detail().encode_to_vec());
    save("messages", "produce", b"\x08\x01\x12\x100123456789abcdef\x18\x02\x20\x03\x2a\x04batc");
    for (name, message) in requests() {
        save("messages", name, &message);
    }
}

/// Returns encoded gRPC requests with their fields filled in, as initial fuzzer inputs. There is at least one request
/// for each service except `Log`.
fn requests() -> [(&'static str, Vec<u8>); 7] {
    let topic_id = Bytes::from_static(b"0123456789abcdef");
    let owned = pb::TopicPartitions { topic_id: topic_id.clone(), partitions: vec![0, 2], topic: String::new() };
    let join = pb::JoinGroup {
        group: "readers".to_owned(),
        member_id: "first".to_owned(),
        member_epoch: 3,
        rack: "a".to_owned(),
        topics: vec!["orders".to_owned()],
        topic_pattern: "bills.*".to_owned(),
        session_timeout_ms: 10_000,
        owned: vec![owned],
        ..Default::default()
    };
    let transaction = pb::TransactionRef { transactional_id: "mover".to_owned(), producer_id: 7, producer_epoch: 1 };
    let offset = pb::CommitOffset {
        topic_id: topic_id.clone(),
        partition: 2,
        offset: 77,
        leader_epoch: -1,
        metadata: "so far".to_owned(),
    };
    let commit = pb::CommitOffsetsRequest {
        group: "readers".to_owned(),
        offsets: vec![offset],
        transaction: Some(transaction.clone()),
        ..Default::default()
    };
    let find = pb::FindCoordinatorsRequest {
        kind: pb::CoordinatorKind::Group.into(),
        keys: vec!["readers".to_owned(), "writers".to_owned()],
    };
    let movement = pb::MovePartitionRequest {
        topic: "orders".to_owned(),
        partition: 2,
        brokers: vec![1, 2, 3],
        ..Default::default()
    };
    let entry =
        peer::Entry { index: 9, term: 3, control_type: 0, data: Bytes::from_static(b"a batch"), reference: None };
    let append = peer::Append { previous_index: 8, entries: vec![entry], ..Default::default() };
    let appends = peer::StreamMessage {
        messages: vec![peer::GroupMessage {
            partition: 2,
            from: 11,
            to: 12,
            term: 3,
            body: Some(peer::group_message::Body::Append(append)),
            ..Default::default()
        }],
        heartbeats: vec![peer::HeartbeatRow { partition: 1, from: 21, to: 22, term: 4, ..Default::default() }],
        ..Default::default()
    };
    let marker = peer::TransactionMarker {
        producer_id: 7,
        producer_epoch: 2,
        commit: true,
        topic_id,
        partition: 2,
        groups: vec!["readers".to_owned()],
        ..Default::default()
    };
    let markers = peer::WriteMarkersRequest { markers: vec![marker], ..Default::default() };
    [
        ("join_group", pb::SessionRequest { request: Some(pb::session_request::Request::Join(join)) }.encode_to_vec()),
        ("commit_offsets", commit.encode_to_vec()),
        (
            "end_transaction",
            pb::EndTransactionRequest { transaction: Some(transaction), commit: true, begin_next: false }
                .encode_to_vec(),
        ),
        ("find_coordinators", find.encode_to_vec()),
        ("move_partition", movement.encode_to_vec()),
        ("appends", appends.encode_to_vec()),
        ("write_markers", markers.encode_to_vec()),
    ]
}
