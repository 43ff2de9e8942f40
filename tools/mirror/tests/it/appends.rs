//! The append of copied batches: what a mirror stores and refuses, and what its readers and later producers find.

use bytes::Bytes;
use flowstone_client::archive::RestoreTopic;
use flowstone_client::{ErrorCode, Record, StartAt, StopAt};
use flowstone_protocol::batch::{crc_of, stamped_prefix};
use flowstone_protocol::control::{encode_control, encode_marker};
use flowstone_protocol::record::cleaning::{Cleaned, Horizon, clean, empty_batch};
use flowstone_protocol::{
    Compression, ControlFormat, ControlType, ErrorCode as Code, HEADER_BYTES, LeaderEpoch, Marker, Offset,
    ProducerEpoch, ProducerId, RaftIndex, RecordBatchBuilder, Sequence, Term, WritersState, pb,
};

use crate::support::{Target, assert_refused, client, cluster, records, send};
use crate::world::{batch, present, soon, until};

const FAR: i64 = 1 << 31;

fn at(offset: i64, batch: &[u8]) -> Vec<u8> {
    [&stamped_prefix(batch, Offset::new(offset), LeaderEpoch::new(77))[..], &batch[16..]].concat()
}

fn gap(from: i64, to: i64) -> Vec<u8> {
    empty_batch(Offset::new(from), Offset::new(to), LeaderEpoch::NONE).into()
}

/// Returns a compressed batch of a transaction at the source. Compaction has removed the empty `values`.
fn transactional(values: &[&str]) -> Bytes {
    let builder = RecordBatchBuilder::new(Compression::Zstd);
    let mut builder = builder.producer(ProducerId::new(0), ProducerEpoch::new(9), Sequence::new(50)).transactional();
    values.iter().for_each(|value| builder.append(present(), None, Some(value.as_bytes()), []).expect("small"));
    let whole = builder.build();
    match clean(&whole, 1 << 20, Horizon::Untouched, |record| record.value != Some(b"")).expect("a batch") {
        Cleaned::Changed(thinned) => thinned,
        _ => whole,
    }
}

fn marker(commit: bool) -> Bytes {
    let (producer_id, producer_epoch, coordinator_epoch) = (ProducerId::new(0), ProducerEpoch::new(9), 50.into());
    encode_marker(&Marker { producer_id, producer_epoch, number: None, commit, coordinator_epoch }, present())
}

/// Returns a batch like one of zstd's level 22, whose frame names a window of 128 MiB.
fn with_wide_window(value: &str) -> Vec<u8> {
    let plain = batch(&[value]);
    let (header, content) = plain.split_at(HEADER_BYTES);
    let block = (content.len() << 3 | 1).to_le_bytes();
    let mut batch = [header, &[0x28, 0xb5, 0x2f, 0xfd, 0, 17 << 3], &block[..3], content].concat();
    let length = batch.len() as i32 - 12;
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[22] = Compression::Zstd.id();
    let crc = crc_of(&batch);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    batch
}

fn request(topic: &Target, offset: i64, batches: &[Vec<u8>]) -> pb::AppendCopiedRequest {
    pb::AppendCopiedRequest { batches: batches.concat().into(), ..topic.request(0, offset, &["replaced"]) }
}

async fn refusal(topic: &Target, request: pb::AppendCopiedRequest) -> Option<Code> {
    topic.append(request).await.error.map(|error| error.code())
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_keep_their_offsets_and_open_no_transaction_and_bad_ones_store_nothing() {
    let mut world = cluster(1, &[]).await;
    let client = client(&world).await;
    let topic = Target::create(&client, Target::creation("standby", "orders", 1)).await;
    let mut producer = client.producer().transactional_id("job").build().await.expect("a producer");
    let early = producer.begin().await.expect("begun");
    let ack = early.send(Record::to("orders").value("early")).await.expect("queued");
    assert_refused(soon("a refusal", ack).await, ErrorCode::TopicReadOnly, "standby");
    early.abort().await.expect("its marker takes no offset of the mirror");

    // The last transaction is committed at the source, but its marker is not copied yet.
    let batches = [
        gap(0, FAR),
        at(FAR, &with_wide_window("a")),
        at(FAR + 1, &marker(false)),
        at(FAR + 2, &transactional(&["b"])),
        at(FAR + 3, &marker(true)),
        at(FAR + 4, &transactional(&["c", "", "d", ""])),
        gap(FAR + 8, FAR + 10),
    ];
    assert_eq!(refusal(&topic, request(&topic, 0, &batches)).await, None);
    let end = FAR + 10;
    let (term, index, state) = (Term::new(1), RaftIndex::new(1), WritersState::default().encode());
    let promotion = encode_control(ControlType::Writers, term, index, end.into(), &state, ControlFormat::WithOffset);
    let (good, mut damaged) = (at(end, &batch(&["x"])), at(end + 1, &batch(&["y"])));
    damaged[HEADER_BYTES] ^= 1;
    for (offset, batches, code) in [
        (0, batches.to_vec(), Code::UnexpectedOffset),
        (end + 1, vec![gap(end + 1, end + 2)], Code::UnexpectedOffset),
        (end, vec![good.clone(), damaged], Code::CorruptBatch),
        (end, vec![good[..HEADER_BYTES + 2].to_vec()], Code::CorruptBatch),
        (end, vec![at(end - 1, &batch(&["x", "y"]))], Code::InvalidRecord),
        (end, vec![good.clone(), gap(end + 2, end + 3)], Code::InvalidRecord),
        (end, vec![promotion.into()], Code::InvalidRecord),
    ] {
        assert_eq!(refusal(&topic, request(&topic, offset, &batches)).await, Some(code), "{batches:?}");
    }
    let asked = topic.append(request(&topic, -1, &[])).await;
    assert_eq!((asked.error, asked.end_offset), (None, end));

    let last_two = client.consumer().partition("orders", 0).start_at(StartAt::FromEnd(2)).stop_at(StopAt::End);
    let first = soon("a record", last_two.build().await.expect("a consumer").next_record()).await;
    assert_eq!(first.expect("two records").expect("readable").offset, FAR + 4);

    // After a kill, the state of producers is built again from the log.
    client.mirrors().end("standby", &["orders".to_owned()], false).await.expect("promoted");
    world.kill(1).await;
    world.start(1).await;
    for (value, commits) in [("aborted", false), ("own", true)] {
        let transaction = producer.begin().await.expect("begun");
        transaction.send(Record::to("orders").value(value)).await.expect("queued").await.expect("stored");
        if commits {
            transaction.commit().await.expect("committed")
        } else {
            transaction.abort().await.expect("aborted")
        };
    }
    let all = [(FAR, "a"), (FAR + 2, "b"), (FAR + 4, "c"), (FAR + 6, "d"), (end + 2, "own")];
    until("the committed records", async || {
        let read = records(&client, "orders", 0).await;
        if read.iter().map(|(offset, value)| (*offset, &**value)).eq(all) { Ok(()) } else { Err(format!("{read:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_mirror_keeps_its_source_epoch_and_skips_although_their_entry_is_deleted() {
    let world = cluster(2, &[]).await;
    let client = client(&world).await;
    let creation = pb::CreateMirrorTopicRequest { replication_factor: 1, ..Target::creation("edge", "orders", 1) };
    let topic = Target::create(&client, creation).await;
    let first = request(&topic, 0, &[gap(0, 5), at(5, &transactional(&["a"]))]);
    assert_eq!(refusal(&topic, pb::AppendCopiedRequest { source_epoch: 4, skipped_to: 5, ..first }).await, None);
    assert_eq!(client.admin().trim_to_end("orders", 0).await.expect("trimmed"), 6);

    let other = 3 - world.leader(1, "orders", 0).await;
    client.admin().move_partition("orders", 0, &[other]).await.expect("a move");
    until("the new leader", async || {
        let leader = world.client(other).leader("orders", 0).await?;
        if leader == other { Ok(()) } else { Err(format!("broker {leader} leads")) }
    })
    .await;
    let next = request(&topic, 6, &[at(6, &transactional(&["b"]))]);
    let refused = topic.append(next.clone()).await;
    assert_eq!((refused.end_offset, refused.source_epoch, refused.skipped_offsets), (6, 4, 5));
    assert_eq!(refusal(&topic, pb::AppendCopiedRequest { source_epoch: 4, previous_epoch: 4, ..next }).await, None);
    assert_eq!(records(&client, "orders", 0).await, [(6, "b".to_owned())], "no transaction is open");

    // Only a possible range of an append that can succeed is stored.
    for (expected_offset, first_offset, wanted) in
        [(7, -1, Some(Code::InvalidRequest)), (6, 6, Some(Code::UnexpectedOffset)), (7, 7, None)]
    {
        let lost = vec![pb::LostRange { first_offset, cause: "source".into(), ..Default::default() }];
        let question = pb::AppendCopiedRequest { lost, previous_epoch: 4, ..request(&topic, expected_offset, &[]) };
        assert_eq!(refusal(&topic, question).await, wanted);
    }
    let lost = world.described(other, "orders").await.partitions.remove(0).lost;
    let lost: Vec<_> = lost.iter().map(|range| (range.first_offset, range.end_offset, &*range.cause)).collect();
    assert_eq!(lost, [(0, Some(5), "skip"), (7, None, "source")]);
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_a_mirror_keeps_its_gaps_and_aborts_no_copied_transaction() {
    let archive = tempfile::tempdir().expect("a temporary folder");
    let world = cluster(1, &[("archive.url", archive.path().to_str().expect("UTF-8"))]).await;
    let client = client(&world).await;
    client.archive().enable().await.expect("enabled");
    let topic = Target::create(&client, Target::creation("standby", "orders", 1)).await;
    let thinned = at(FAR + 1, &transactional(&["a", "", "b", ""]));
    let batches = [gap(0, FAR), at(FAR, &marker(false)), thinned, gap(FAR + 5, 2 * FAR + 5)];
    assert_eq!(refusal(&topic, request(&topic, 0, &batches)).await, None);
    until("a complete backup", async || {
        client.archive().create_backup().await.map_err(|error| error.to_string())?.partial.map_or(Ok(()), Err)
    })
    .await;

    client.archive().restore_topic(RestoreTopic::new("orders").new_name("beside")).await.expect("restored");
    send(&client, "beside", 0, &["own"]).await.expect("stored");
    let all = [(FAR + 1, "a"), (FAR + 3, "b"), (2 * FAR + 5, "own")].map(|(offset, value)| (offset, value.to_owned()));
    assert_eq!(records(&client, "beside", 0).await, all);
}
