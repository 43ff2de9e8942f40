//! Tests members of consumer groups against a real broker in the same process.

mod ending;

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_api::groups_client::GroupsClient;
use flowstone_client::{
    AlterTopic, Assignor, Client, ErrorCode, GroupBuilder, GroupConsumer, GroupEvent, GroupState, NewTopic, OffsetSpec,
    OnOutOfRange, Position, Record, RecordBatch, Revocation, StartAt,
};
use flowstone_protocol::pb;
use flowstone_test_support::soon;
use futures::FutureExt;
use tokio::sync::oneshot;

use crate::support::proxy::Proxy;
use crate::support::restartable;
use crate::testkit::TestBroker;

/// Settings for fast tests: few internal partitions, so that they are created quickly, and short session timeouts.
const SETTINGS: &[(&str, &str)] = &[("cluster.internal_partitions", "2"), ("group.session_timeout_min", "100 ms")];

async fn start(partitions: i32) -> (TestBroker, Client) {
    let broker = restartable(SETTINGS).await;
    let client = broker.client().await.unwrap();
    client.admin().create_topic(NewTopic::new("t").partitions(partitions)).await.unwrap();
    (broker, client)
}

/// Produces these numbers as records to one partition of the topic `t`.
async fn produce(client: &Client, partition: i32, numbers: std::ops::Range<u32>) {
    let producer = client.producer().build().await.unwrap();
    for number in numbers {
        drop(producer.send(Record::to("t").partition(partition).value(number.to_string())).await.unwrap());
    }
    soon("the flush", producer.flush()).await.unwrap();
}

fn member(client: &Client) -> GroupBuilder {
    client.group("g").topic("t")
}

fn numbers(batch: &RecordBatch) -> Vec<u32> {
    let number = |value: Option<&[u8]>| std::str::from_utf8(value.unwrap()).unwrap().parse().unwrap();
    batch.iter().map(|record| number(record.value_bytes())).collect()
}

async fn batch(member: &mut GroupConsumer) -> RecordBatch {
    soon("a batch", member.next_batch()).await.unwrap().unwrap()
}

/// Reads whole batches until there are at least `count` records. Each test record holds a number; returns these
/// numbers, grouped by partition.
async fn read(member: &mut GroupConsumer, count: usize) -> BTreeMap<i32, Vec<u32>> {
    let mut seen: BTreeMap<i32, Vec<u32>> = BTreeMap::new();
    while seen.values().map(Vec::len).sum::<usize>() < count {
        let batch = batch(member).await;
        seen.entry(batch.partition()).or_default().extend(numbers(&batch));
    }
    seen
}

/// Marks the current batch as processed, by asking for the next one. Panics if there is one.
fn finish(member: &mut GroupConsumer) {
    assert!(member.next_batch().now_or_never().is_none());
}

/// Polls until the member has finished rebalancing and owns `partitions` partitions. Panics if it receives a batch.
async fn settle(member: &mut GroupConsumer, partitions: usize) {
    soon("a settled assignment", async {
        while !(member.is_settled() && member.assignment().len() == partitions) {
            if let Some(handed) = member.next_batch().now_or_never() {
                panic!("handed out: {handed:?}");
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
}

/// Seeks to `offset` as soon as the partition is assigned to the member, before the member reads any record from it.
async fn seek_first(member: &mut GroupConsumer, partition: i32, offset: i64) {
    soon("the partition", async {
        while member.seek("t", partition, offset).is_err() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
}

async fn committed(client: &Client) -> BTreeMap<i32, i64> {
    let group = client.admin().describe_group("g").await.unwrap();
    group.offsets.into_iter().map(|offset| (offset.partition, offset.offset)).collect()
}

async fn until_committed(client: &Client, wanted: &[(i32, i64)]) {
    let wanted: BTreeMap<i32, i64> = wanted.iter().copied().collect();
    soon("the commit", async {
        while committed(client).await != wanted {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn batch_is_committed_when_the_next_one_is_requested() {
    let (broker, client) = start(1).await;
    produce(&client, 0, 0..10).await;
    let mut first = member(&client).commit_every(Duration::from_millis(5)).join().await.unwrap();
    assert_eq!(read(&mut first, 10).await[&0], (0..10).collect::<Vec<_>>());
    let end = first.position("t", 0).unwrap();
    // The member has not requested the next batch, so this batch does not count as processed. Only the offset where
    // reading began may be committed.
    let began = committed(&client).await.get(&0).copied().unwrap_or(0);
    assert!(began < end, "{began} of {end}");
    assert!(first.next_batch().now_or_never().is_none());
    until_committed(&client, &[(0, end)]).await;
    first.close(Duration::from_secs(30)).await.unwrap();
    let group = client.admin().describe_group("g").await.unwrap();
    assert_eq!((group.state, group.members.len()), (GroupState::Empty, 0));
    broker.stop().await;
}

#[tokio::test]
async fn ending_member_commits_its_batch_only_if_that_is_processed() {
    let (broker, client) = start(1).await;
    produce(&client, 0, 0..5).await;
    let never = Duration::from_secs(3600);
    let mut dropped = member(&client).commit_every(never).join().await.unwrap();
    assert_eq!(read(&mut dropped, 5).await[&0].len(), 5);
    drop(dropped);
    for leaves in [false, true] {
        let mut failed = member(&client).commit_every(never).join().await.unwrap();
        assert_eq!(read(&mut failed, 5).await[&0], [0, 1, 2, 3, 4]);
        let (end, timeout) = (failed.position("t", 0).unwrap(), Duration::from_secs(30));
        if leaves {
            failed.leave(timeout).await.unwrap();
        } else {
            failed.close(timeout).await.unwrap();
        }
        assert!(committed(&client).await[&0] < end, "leaves: {leaves}");
    }
    let mut closed = member(&client).commit_every(never).join().await.unwrap();
    assert_eq!(read(&mut closed, 5).await[&0], [0, 1, 2, 3, 4], "again");
    let end = closed.position("t", 0).unwrap();
    finish(&mut closed);
    closed.close(Duration::from_secs(30)).await.unwrap();
    until_committed(&client, &[(0, end)]).await;
    // With manual commits, closing the member commits nothing.
    produce(&client, 0, 5..6).await;
    let mut manual = member(&client).commit_manually().join().await.unwrap();
    assert_eq!(read(&mut manual, 1).await[&0], [5]);
    manual.close(Duration::from_secs(30)).await.unwrap();
    assert_eq!(committed(&client).await[&0], end);
    broker.stop().await;
}

#[tokio::test]
async fn single_records_are_committed_one_by_one() {
    let (broker, client) = start(1).await;
    produce(&client, 0, 0..5).await;
    let mut group = member(&client).commit_manually().join().await.unwrap();
    let mut last = 0;
    for number in 0..3 {
        let record = soon("a record", group.next_record()).await.unwrap().unwrap();
        assert_eq!(record.value_bytes().unwrap(), number.to_string().as_bytes());
        last = record.offset;
    }
    assert_eq!(group.position("t", 0).unwrap(), last + 1);
    group.commit().await.unwrap();
    assert_eq!(committed(&client).await[&0], last + 1);
    // A paused partition returns no more records of its current batch. After the partition is resumed, no record is
    // missing.
    group.pause("t", 0).unwrap();
    assert!(tokio::time::timeout(Duration::from_millis(100), group.next_record()).await.is_err());
    group.resume("t", 0).unwrap();
    let record = soon("a record", group.next_record()).await.unwrap().unwrap();
    assert_eq!(record.value_bytes().unwrap(), b"3");
    // The rest of the records arrives as a batch.
    assert_eq!(numbers(&batch(&mut group).await), [4]);
    group.seek("t", 0, last).unwrap();
    let record = soon("a record", group.next_record()).await.unwrap().unwrap();
    assert_eq!((record.offset, record.value_bytes().unwrap()), (last, &b"2"[..]));
    group.close(Duration::from_secs(30)).await.unwrap();
    broker.stop().await;
}

#[tokio::test]
async fn commit_of_invalid_position_is_refused() {
    let (broker, client) = start(2).await;
    produce(&client, 0, 0..5).await;
    let mut group = member(&client).commit_manually().join().await.unwrap();
    read(&mut group, 5).await;
    let position = |partition, offset| Position::new("t", partition, offset);
    let refused = async |position| group.commit_positions(&[position]).await.unwrap_err().code();
    assert_eq!(refused(position(7, 0)).await, ErrorCode::UnknownPartition);
    assert_eq!(refused(position(0, 1_000_000)).await, ErrorCode::OffsetOutOfRange);
    assert_eq!(refused(position(0, -1)).await, ErrorCode::OffsetOutOfRange);
    group.commit_positions(&[position(0, 2)]).await.unwrap();
    assert_eq!(committed(&client).await[&0], 2);
    let reset = client.admin().reset_offsets("g", &[position(0, 1)], false).await.unwrap_err();
    assert_eq!(reset.code(), ErrorCode::GroupNotEmpty);
    // The processed offset is after the offset that was committed explicitly, so `commit` commits it.
    let end = group.position("t", 0).unwrap();
    group.commit().await.unwrap();
    assert_eq!(committed(&client).await[&0], end);
    // Commits also work in a spawned task, which may continue on another thread.
    let committing = tokio::spawn(async move {
        group.commit_positions(&[position(0, end - 1)]).await.unwrap();
        group
    });
    let group = committing.await.unwrap();
    assert_eq!(committed(&client).await[&0], end - 1);
    group.close(Duration::from_secs(30)).await.unwrap();
    let beyond = client.admin().reset_offsets("g", &[position(0, 1_000_000)], true).await.unwrap_err();
    assert_eq!(beyond.code(), ErrorCode::OffsetOutOfRange);
    client.admin().reset_offsets("g", &[position(0, 1)], false).await.unwrap();
    assert_eq!(committed(&client).await[&0], 1);
    broker.stop().await;
}

#[tokio::test]
async fn position_beyond_log_end_is_never_committed() {
    let (broker, client) = start(2).await;
    produce(&client, 0, 0..5).await;
    let mut group = member(&client).commit_every(Duration::from_millis(5)).join().await.unwrap();
    read(&mut group, 5).await;
    let end = group.position("t", 0).unwrap();
    group.commit().await.unwrap();
    group.seek("t", 0, 1_000_000).unwrap();
    let refused = group.commit().await.unwrap_err();
    assert_eq!((refused.code(), refused.partition()), (ErrorCode::OffsetOutOfRange, Some(0)));
    assert!(refused.message().contains(&format!("0 to {end}")), "{refused}");
    let told = soon("the error", group.next_batch()).await.unwrap().unwrap_err();
    assert_eq!(told.code(), ErrorCode::OffsetOutOfRange);
    // The next automatic commit contains the position of the other partition, but not of this one.
    produce(&client, 1, 0..1).await;
    read(&mut group, 1).await;
    let ends = [(0, end), (1, group.position("t", 1).unwrap())];
    assert!(group.next_batch().now_or_never().is_none());
    until_committed(&client, &ends).await;
    let refused = group.close(Duration::from_secs(30)).await.unwrap_err();
    assert_eq!((refused.code(), refused.partition()), (ErrorCode::OffsetOutOfRange, Some(0)));
    assert_eq!(committed(&client).await, BTreeMap::from(ends));
    broker.stop().await;
}

#[tokio::test]
async fn unread_position_within_log_is_committed() {
    let (broker, client) = start(1).await;
    produce(&client, 0, 0..10).await;
    for (offset, is_automatic) in [(7, true), (8, false)] {
        let builder = member(&client).commit_every(Duration::from_secs(3600));
        let builder = if is_automatic { builder } else { builder.commit_manually() };
        let mut group = builder.join().await.unwrap();
        seek_first(&mut group, 0, offset).await;
        if !is_automatic {
            group.commit().await.unwrap();
        }
        group.close(Duration::from_secs(30)).await.unwrap();
        assert_eq!(committed(&client).await[&0], offset);
    }
    broker.stop().await;
}

#[tokio::test]
async fn late_commit_does_not_undo_newer_commit() {
    let (broker, client) = start(1).await;
    produce(&client, 0, 0..10).await;
    let end = client.admin().topic_offsets("t", OffsetSpec::End).await.unwrap()[0].offset;
    let mut tx = client.producer().transactional_id("a").build().await.unwrap();
    for is_in_transaction in [false, true] {
        let mut group = member(&client).commit_manually().join().await.unwrap();
        seek_first(&mut group, 0, 3).await;
        // The commit looks up the end of the log only when it is awaited.
        let late = group.commit_async();
        let mut last = batch(&mut group).await;
        while last.next_offset() < end {
            last = batch(&mut group).await;
        }
        if is_in_transaction {
            let consumed = tx.transaction(async |t| {
                t.consumed(&last);
                Ok(())
            });
            soon("the transaction", consumed).await.unwrap();
        } else {
            group.commit().await.unwrap();
        }
        soon("the commit", late).await.unwrap();
        assert_eq!(committed(&client).await[&0], end, "in a transaction: {is_in_transaction}");
        group.close(Duration::from_secs(30)).await.unwrap();
    }
    broker.stop().await;
}

#[tokio::test]
async fn timed_out_close_commits_processed_offsets() {
    let (broker, client) = start(2).await;
    produce(&client, 0, 0..5).await;
    let mut group = member(&client).commit_every(Duration::from_secs(3600)).join().await.unwrap();
    read(&mut group, 5).await;
    let end = group.position("t", 0).unwrap();
    finish(&mut group);
    seek_first(&mut group, 1, 1_000_000).await;
    group.close(Duration::ZERO).await.unwrap_err();
    until_committed(&client, &[(0, end)]).await;
    broker.stop().await;
}

#[tokio::test]
async fn jump_to_log_end_commits_the_end() {
    let (broker, client) = start(1).await;
    produce(&client, 0, 0..10).await;
    let end = client.admin().topic_offsets("t", OffsetSpec::End).await.unwrap()[0].offset;
    let builder = member(&client).start_at(StartAt::Offset(1_000_000)).on_out_of_range(OnOutOfRange::Latest);
    let mut group = builder.commit_every(Duration::from_millis(5)).join().await.unwrap();
    // No record was read yet, so the commit has nothing to do and succeeds.
    soon("the partition", async {
        while group.assignment().is_empty() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
    group.commit().await.unwrap();
    soon("the commit", async {
        while committed(&client).await.is_empty() {
            assert!(group.next_batch().now_or_never().is_none());
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
    assert_eq!(committed(&client).await[&0], end);
    group.close(Duration::from_secs(30)).await.unwrap();
    broker.stop().await;
}

#[tokio::test]
async fn committed_offset_beyond_end_returns_error_or_jumps_as_configured() {
    let (broker, client) = start(1).await;
    produce(&client, 0, 0..5).await;
    client.admin().reset_offsets("g", &[Position::new("t", 0, 1)], false).await.unwrap();
    // Another client commits the offset. The coordinator accepts it because it does not know where logs end.
    let mut groups = GroupsClient::connect(format!("http://{}", broker.address())).await.unwrap();
    let all = pb::FetchOffsetsRequest { group: "g".to_owned(), ..Default::default() };
    let topic_id = groups.fetch_offsets(all).await.unwrap().into_inner().offsets[0].topic_id.clone();
    let beyond =
        pb::CommitOffset { topic_id, partition: 0, offset: 1_000_000, leader_epoch: -1, metadata: String::new() };
    let commit = pb::CommitOffsetsRequest { group: "g".to_owned(), offsets: vec![beyond], ..Default::default() };
    assert_eq!(groups.commit_offsets(commit).await.unwrap().into_inner().errors, []);
    assert_eq!(committed(&client).await[&0], 1_000_000);
    let mut told = member(&client).join().await.unwrap();
    let error = soon("the error", told.next_batch()).await.unwrap().unwrap_err();
    assert_eq!((error.code(), error.partition()), (ErrorCode::OffsetOutOfRange, Some(0)));
    told.close(Duration::from_secs(30)).await.unwrap();
    assert_eq!(committed(&client).await[&0], 1_000_000, "nobody said where else to begin");
    let mut jumps = member(&client).on_out_of_range(OnOutOfRange::Earliest).join().await.unwrap();
    assert_eq!(read(&mut jumps, 5).await[&0], [0, 1, 2, 3, 4]);
    let end = jumps.position("t", 0).unwrap();
    finish(&mut jumps);
    jumps.close(Duration::from_secs(30)).await.unwrap();
    assert_eq!(committed(&client).await[&0], end);
    broker.stop().await;
}

#[tokio::test]
async fn batch_committed_before_processing_is_not_read_again() {
    let (broker, client) = start(1).await;
    produce(&client, 0, 0..5).await;
    // The program has a separate runtime, which ends before the batch is processed.
    let program = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let address = broker.address().to_owned();
    let (hand, unprocessed) = oneshot::channel();
    program.spawn(async move {
        let client = Client::connect(&address).await.unwrap();
        let mut first = member(&client).instance_id("a").commit_manually().join().await.unwrap();
        let batch = batch(&mut first).await;
        first.commit().await.unwrap();
        hand.send(numbers(&batch)).unwrap();
        std::future::pending::<()>().await;
    });
    let lost = soon("a batch is being processed", unprocessed).await.unwrap();
    program.shutdown_background();
    // The new member has the same instance id, so it need not wait until the session of the dead member times out.
    let mut second = member(&client).instance_id("a").commit_manually().join().await.unwrap();
    produce(&client, 0, 5..6).await;
    let seen = read(&mut second, 6 - lost.len()).await;
    assert_eq!([&lost[..], &seen[&0]].concat(), [0, 1, 2, 3, 4, 5]);
    broker.stop().await;
}

#[tokio::test]
async fn async_commits_keep_their_order() {
    let (broker, client) = start(1).await;
    produce(&client, 0, 0..5).await;
    let mut group = member(&client).commit_manually().join().await.unwrap();
    let mut waiting = Vec::new();
    for _ in 0..200 {
        soon("a record", group.next_record()).await.unwrap().unwrap();
        waiting.push(group.commit_async());
        group.seek("t", 0, 0).unwrap();
        waiting.push(group.commit_async());
    }
    for commit in waiting {
        soon("a commit", commit).await.unwrap();
    }
    // The offset of the last commit is the one that counts.
    assert_eq!(committed(&client).await[&0], 0);
    group.close(Duration::from_secs(30)).await.unwrap();
    broker.stop().await;
}

#[tokio::test]
async fn partition_moves_after_first_member_has_processed_its_batch() {
    let (broker, client) = start(2).await;
    let never = Duration::from_secs(3600);
    let mut first = member(&client).commit_every(never).join().await.unwrap();
    settle(&mut first, 2).await;
    produce(&client, 0, 0..10).await;
    produce(&client, 1, 100..110).await;
    let mut seen = read(&mut first, 20).await;
    assert_eq!(first.assignment().len(), 2);
    let second = member(&client).commit_every(never).join().await.unwrap();
    // The first member must release one partition. It gets no more batches of that partition, but keeps it while it may
    // still process a batch.
    soon("the revocation", async {
        while first.assignment().len() == 2 {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
    let (_, stays) = first.assignment().remove(0);
    let goes = 1 - stays;
    let mut second = second;
    settle(&mut first, 1).await;
    settle(&mut second, 1).await;
    assert_eq!(second.assignment(), [("t".to_owned(), goes)]);
    // The first member's offset was committed before the partition moved. The second member continues after it.
    produce(&client, goes, 200..210).await;
    produce(&client, stays, 300..310).await;
    assert_eq!(read(&mut second, 10).await, BTreeMap::from([(goes, (200..210).collect())]));
    let more = read(&mut first, 10).await;
    assert_eq!(more, BTreeMap::from([(stays, (300..310).collect())]));
    for (partition, numbers) in more {
        seen.get_mut(&partition).unwrap().extend(numbers);
    }
    assert_eq!(seen[&stays].len(), 20);
    // The second member leaves cleanly. The first one gets the partition back and reads no record twice.
    finish(&mut second);
    second.close(Duration::from_secs(30)).await.unwrap();
    settle(&mut first, 2).await;
    produce(&client, goes, 400..401).await;
    assert_eq!(read(&mut first, 1).await, BTreeMap::from([(goes, vec![400])]));
    broker.stop().await;
}

#[tokio::test]
async fn stuck_member_loses_partition_and_cannot_commit() {
    let (broker, client) = start(1).await;
    produce(&client, 0, 0..5).await;
    // The member whose name sorts first gets the only partition.
    let named = |name: &str| member(&client).instance_id(name).assignor(Assignor::Range).commit_manually();
    let mut stuck = named("b").rebalance_timeout(Duration::from_millis(300)).join().await.unwrap();
    let mut events = stuck.events();
    let unprocessed = batch(&mut stuck).await;
    let mut second = named("a").join().await.unwrap();
    let lost = soon("its loss", async {
        loop {
            // Each revocation event is dropped at once, so that only the unprocessed batch delays the revocation.
            if let GroupEvent::Lost(lost) = events.next().await.unwrap() {
                return lost;
            }
        }
    })
    .await;
    assert_eq!(lost, [("t".to_owned(), 0)]);
    let refused = soon("the commit", stuck.commit()).await.unwrap_err();
    assert_eq!((refused.code(), refused.partition()), (ErrorCode::NotAssigned, Some(0)));
    assert_eq!(numbers(&unprocessed)[0], 0);
    assert_eq!(read(&mut second, 5).await[&0], [0, 1, 2, 3, 4], "its unfinished batch is read again");
    broker.stop().await;
}

async fn revocation(events: &mut flowstone_client::GroupEvents) -> Revocation {
    loop {
        if let GroupEvent::Revoking(revocation) = soon("an event", events.next()).await.unwrap() {
            return revocation;
        }
    }
}

#[tokio::test]
async fn revocation_waits_until_its_event_is_dropped() {
    let (broker, client) = start(2).await;
    produce(&client, 0, 0..3).await;
    produce(&client, 1, 0..3).await;
    let mut first = member(&client).commit_manually().join().await.unwrap();
    let mut events = first.events();
    assert!(matches!(soon("an event", events.next()).await.unwrap(), GroupEvent::Assigned(_)));
    read(&mut first, 6).await;
    let mut second = member(&client).commit_manually().join().await.unwrap();
    let revoked = revocation(&mut events).await;
    let (topic, partition) = revoked.partitions()[0].clone();
    assert_eq!((revoked.partitions().len(), &*topic), (1, "t"));
    assert!(first.next_batch().now_or_never().is_none(), "nothing is handed out, what was in hand is back");
    // The first member still owns the partition and may commit its offset.
    let read_to = first.position("t", partition);
    first.commit().await.unwrap();
    assert!(second.next_batch().now_or_never().is_none() && second.assignment().is_empty());
    drop(revoked);
    settle(&mut second, 1).await;
    settle(&mut first, 1).await;
    assert_eq!(second.assignment(), [(topic, partition)]);
    assert!(read_to.is_err(), "it is read no more: {read_to:?}");
    assert!(committed(&client).await[&partition] > 0);
    produce(&client, partition, 7..8).await;
    assert_eq!(read(&mut second, 1).await[&partition], [7], "and nothing twice");
    // A dropped event stream does not delay revocations.
    let third = member(&client).join().await.unwrap();
    drop((events, second));
    settle(&mut first, 1).await;
    drop(third);
    settle(&mut first, 2).await;
    broker.stop().await;
}

#[tokio::test]
async fn member_resumes_after_broker_restart_and_cut_stream() {
    let proxy = Proxy::start("127.0.0.1:1".parse().unwrap()).await;
    let address = proxy.address.to_string();
    let settings = [SETTINGS, &[("advertise.client", &*address)]].concat();
    let mut broker = restartable(&settings).await;
    proxy.aim(broker.address().parse().unwrap());
    let client = Client::connect(&address).await.unwrap();
    client.admin().create_topic(NewTopic::new("t").partitions(2)).await.unwrap();
    let mut group = member(&client).session_timeout(Duration::from_secs(60)).commit_manually().join().await.unwrap();
    settle(&mut group, 2).await;
    let id = group.member_id();
    let mut events = group.events();
    for round in 0..4 {
        let from = round * 10;
        produce(&client, 0, from..from + 10).await;
        assert_eq!(read(&mut group, 10).await[&0], (from..from + 10).collect::<Vec<_>>());
        let commit = group.commit_async();
        if round % 2 == 0 {
            proxy.cut();
        } else {
            soon("the restart", broker.restart()).await.unwrap();
        }
        soon("the commit", commit).await.unwrap();
        assert_eq!(committed(&client).await[&0], group.position("t", 0).unwrap());
    }
    assert_eq!(group.member_id(), id, "the same member all along");
    assert!(events.next().now_or_never().is_none(), "nothing was lost or given anew");
    group.close(Duration::from_secs(30)).await.unwrap();
    broker.stop().await;
}

#[tokio::test]
async fn close_during_coordinator_restart_commits_afterwards() {
    let (mut broker, client) = start(1).await;
    produce(&client, 0, 0..5).await;
    let mut group = member(&client).commit_every(Duration::from_secs(3600)).join().await.unwrap();
    read(&mut group, 5).await;
    let end = group.position("t", 0).unwrap();
    finish(&mut group);
    let (closed, restarted) =
        tokio::join!(soon("the close", group.close(Duration::from_secs(50))), soon("the restart", broker.restart()));
    restarted.unwrap();
    closed.unwrap();
    assert_eq!(committed(&client).await[&0], end);
    broker.stop().await;
}

#[tokio::test]
async fn member_cut_off_beyond_session_timeout_loses_partitions_and_rejoins() {
    let proxy = Proxy::start("127.0.0.1:1".parse().unwrap()).await;
    let address = proxy.address.to_string();
    let settings = [SETTINGS, &[("advertise.client", &*address)]].concat();
    let broker = TestBroker::with_config(&settings).await.unwrap();
    proxy.aim(broker.address().parse().unwrap());
    let client = Client::connect(&address).await.unwrap();
    client.admin().create_topic(NewTopic::new("t").partitions(1)).await.unwrap();
    produce(&client, 0, 0..5).await;
    let mut late = member(&client).session_timeout(Duration::from_secs(1)).commit_manually().join().await.unwrap();
    let mut events = late.events();
    read(&mut late, 5).await;
    proxy.go_silent();
    let commit = late.commit_async();
    loop {
        match soon("an event", events.next()).await {
            Some(GroupEvent::Lost(lost)) => break assert_eq!(lost, [("t".to_owned(), 0)]),
            Some(_) => {}
            None => panic!("it goes on"),
        }
    }
    // The commit may or may not have reached the broker. It must not be repeated later, because another member may have
    // continued from there.
    let refused = soon("the commit", commit).await.unwrap_err();
    assert_eq!((refused.code(), refused.partition()), (ErrorCode::NotAssigned, Some(0)));
    assert!(late.assignment().is_empty());
    proxy.heal();
    proxy.cut();
    produce(&client, 0, 5..6).await;
    // If the machine stalls for longer than the session timeout, the partition is lost once more. Then records are read
    // again, and a commit may fail.
    let mut lost = false;
    let seen = soon("all of it", async {
        let mut seen = Vec::new();
        while seen.last() != Some(&5) {
            let batch = batch(&mut late).await;
            while let Some(Some(event)) = events.next().now_or_never() {
                if matches!(event, GroupEvent::Lost(_)) {
                    lost = true;
                    seen.clear();
                }
            }
            seen.extend(numbers(&batch));
        }
        seen
    })
    .await;
    assert!(seen == [0, 1, 2, 3, 4, 5] || seen == [5], "{seen:?}");
    soon("the commit", async {
        let mut next = 6;
        while let Err(error) = late.commit().await {
            assert!(matches!(error.code(), ErrorCode::NotAssigned | ErrorCode::UnknownMember), "{error}");
            while !std::mem::take(&mut lost) {
                lost = matches!(events.next().await.expect("it goes on"), GroupEvent::Lost(_));
            }
            // Produce another record. The earlier records may have been committed after all, and would then not be read
            // again.
            produce(&client, 0, next..next + 1).await;
            while numbers(&batch(&mut late).await).last() != Some(&next) {}
            next += 1;
        }
    })
    .await;
    late.close(Duration::from_secs(30)).await.unwrap();
    broker.stop().await;
}

#[tokio::test]
async fn static_member_returns_to_its_partitions_and_fences_duplicate() {
    let (broker, client) = start(4).await;
    let joined = async |instance: &str| {
        member(&client).instance_id(instance).session_timeout(Duration::from_secs(60)).join().await.unwrap()
    };
    let (mut a, mut b) = (joined("a").await, joined("b").await);
    tokio::join!(settle(&mut a, 2), settle(&mut b, 2));
    let had = a.assignment();
    let epoch = client.admin().describe_group("g").await.unwrap().group_epoch;
    a.close(Duration::from_secs(30)).await.unwrap();
    let mut a = joined("a").await;
    settle(&mut a, 2).await;
    assert_eq!(a.assignment(), had);
    assert_eq!(b.assignment().len(), 2, "nobody else noticed");
    assert_eq!(client.admin().describe_group("g").await.unwrap().group_epoch, epoch);
    // Two members use one instance id. The new member gets the partitions, and the old member gets an error once.
    let mut newcomer = joined("a").await;
    settle(&mut newcomer, 2).await;
    let fenced = soon("the end", a.next_batch()).await.unwrap().unwrap_err();
    assert_eq!(fenced.code(), ErrorCode::FencedInstance);
    assert!(soon("the end", a.next_batch()).await.is_none());
    assert_eq!(a.commit().await.unwrap_err().code(), ErrorCode::ShuttingDown);
    // The new member still has its partitions. Or it has them again, if the machine stalled for longer than the
    // timeouts.
    settle(&mut newcomer, 2).await;
    assert_eq!(newcomer.assignment(), had);
    broker.stop().await;
}

#[tokio::test]
async fn assignment_follows_patterns_new_topics_and_subscriptions() {
    let (broker, client) = start(1).await;
    let error = client.group("g").join().await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::InvalidRequest);
    let error = client.group("g").pattern("(").join().await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::InvalidPattern);
    let mut group = client.group("g").topic("later").pattern("t|logs-.*").join().await.unwrap();
    settle(&mut group, 1).await;
    for name in ["logs-a", "other", "later"] {
        client.admin().create_topic(NewTopic::new(name).partitions(1)).await.unwrap();
    }
    settle(&mut group, 3).await;
    let names: Vec<String> = group.assignment().into_iter().map(|(topic, _)| topic).collect();
    assert_eq!(names, ["later", "logs-a", "t"]);
    group.subscribe(["other"], "");
    soon("the other topic", async {
        while group.assignment() != [("other".to_owned(), 0)] {
            assert!(group.next_batch().now_or_never().is_none());
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
    client.admin().delete_topic("other").await.unwrap();
    settle(&mut group, 0).await;
    group.close(Duration::from_secs(30)).await.unwrap();
    broker.stop().await;
}

#[tokio::test]
async fn added_partitions_are_read_from_their_beginning() {
    let (broker, client) = start(1).await;
    produce(&client, 0, 0..5).await;
    let mut group = member(&client).join().await.unwrap();
    assert_eq!(read(&mut group, 5).await, BTreeMap::from([(0, (0..5).collect())]));
    client.admin().alter_topic(AlterTopic::new("t").partitions(3)).await.unwrap();
    // Produce before the member can know of the new partitions.
    produce(&client, 1, 10..15).await;
    produce(&client, 2, 20..25).await;
    let seen = read(&mut group, 10).await;
    assert_eq!(seen, BTreeMap::from([(1, (10..15).collect()), (2, (20..25).collect())]));
    assert_eq!(group.assignment().len(), 3);
    let ends = [0, 1, 2].map(|partition| (partition, group.position("t", partition).unwrap()));
    finish(&mut group);
    group.close(Duration::from_secs(30)).await.unwrap();
    until_committed(&client, &ends).await;
    broker.stop().await;
}

#[tokio::test]
async fn group_without_commit_starts_where_configured() {
    let (broker, client) = start(1).await;
    produce(&client, 0, 0..10).await;
    let first = async |group: &str, start_at: StartAt| {
        let mut group = client.group(group).topic("t").start_at(start_at).join().await.unwrap();
        let numbers = numbers(&batch(&mut group).await);
        group.commit().await.unwrap();
        group.close(Duration::from_secs(30)).await.unwrap();
        numbers[0]
    };
    assert_eq!(first("a", StartAt::Earliest).await, 0);
    assert_eq!(first("b", StartAt::FromEnd(3)).await, 7);
    produce(&client, 0, 10..11).await;
    assert_eq!(first("b", StartAt::Earliest).await, 10, "it is committed by now");
    let latest = client.group("c").topic("t").start_at(StartAt::Latest).join().await.unwrap();
    let mut latest = latest;
    settle(&mut latest, 1).await;
    produce(&client, 0, 11..12).await;
    assert_eq!(numbers(&batch(&mut latest).await), [11]);
    let lag = client.admin().group_lag("a").await.unwrap();
    assert_eq!((lag.len(), lag[0].lag), (1, 2), "{lag:?}");
    broker.stop().await;
}
