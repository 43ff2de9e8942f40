//! Tests of transactions. Readers must see a transaction as a whole or not at all, even if brokers die, stall or answer
//! late.

use flowstone_api::groups_client::GroupsClient;
use flowstone_protocol::{Error, ErrorCode, pb};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::transactor::*;
use super::world::{Topic, World, batch, error_of, sequenced, soon, until};

const LONG_MS: i32 = 600_000;

fn code<T: std::fmt::Debug>(result: Result<T, Error>) -> ErrorCode {
    result.expect_err("refused").code
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_see_committed_transactions_whole_and_aborted_ones_never() {
    let world = World::of(1).await;
    let topic = world.any().create("bills", 3, 1).await.expect("created");
    let mut tx = Transactor::begin(&world, "billing", LONG_MS).await.expect("begun");
    world.produce(&topic, 0, "plain").await;
    for partition in 0..3 {
        tx.write(&world, &topic, partition, "one").await.expect("written");
        tx.write(&world, &topic, partition, "two").await.expect("written");
    }
    let (high_watermark, stable) = world.ends(&topic, 0).await;
    assert_eq!((high_watermark, stable), (3, 1), "behind what was there before");
    // A reader waits at the last stable offset. When the transaction is committed, it gets all records at once.
    let (requests, receiver) = mpsc::channel(1);
    let set = pb::FetchPartition { offset: 1, ..position(&topic, 0, false, READ_COMMITTED) };
    requests.send(pb::FetchRequest { set: vec![set], remove: Vec::new(), credit_bytes: 1 << 20 }).await.expect("room");
    let mut log = world.any().log;
    let mut waiting = soon("fetch", log.fetch(ReceiverStream::new(receiver))).await.expect("a stream").into_inner();
    world.produce(&topic, 0, "plain again").await;
    assert_eq!(world.ends(&topic, 0).await.1, 1, "what is behind it waits, too");
    tx.end(&world, true).await.expect("committed");
    let mut seen = Vec::new();
    while seen.len() < 3 {
        let answer = soon("what was committed", waiting.message()).await.expect("a stream").expect("goes on");
        assert_eq!(answer.error, None);
        take(&answer, &mut seen);
    }
    assert_eq!(seen, ["one", "two", "plain again"]);
    for partition in 0..3 {
        tx.write(&world, &topic, partition, "three").await.expect("written");
    }
    tx.end(&world, false).await.expect("aborted");
    for partition in 0..3 {
        tx.write(&world, &topic, partition, "four").await.expect("written");
    }
    tx.end(&world, true).await.expect("committed");
    for partition in 0..3 {
        let end = settled(&world, &topic, partition).await;
        let wanted: &[&str] =
            if partition == 0 { &["plain", "one", "two", "plain again", "four"] } else { &["one", "two", "four"] };
        assert_eq!(committed(&world, None, &topic, partition, end).await, wanted, "partition {partition}");
        let all = world.values(&topic, partition).await;
        assert!(all.contains(&"three".to_owned()), "it is in the log, and only passed over: {all:?}");
    }
    // The log: one, two, marker, three (aborted), marker, four, marker. "The last two records" are those that the reader
    // receives.
    for (isolation, offset) in [(pb::IsolationLevel::ReadCommitted, 1), (pb::IsolationLevel::ReadUncommitted, 3)] {
        let at = Some(pb::offset_query::At::RecordsFromEnd(2));
        let query = pb::OffsetQuery { topic_id: topic.id.clone(), partition: 1, at };
        let (queries, isolation) = (vec![query], isolation.into());
        let request = pb::ListOffsetsRequest { queries, linearizable: true, isolation, ..Default::default() };
        let found = world.any().log.list_offsets(request).await.expect("answered").into_inner();
        assert_eq!(found.answers[0].offset, offset, "{isolation:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_transaction_requests_are_refused() {
    let world = World::of(1).await;
    let topic = world.any().create("bills", 1, 1).await.expect("created");
    for (id, timeout_ms, wanted) in [
        ("x", 0, ErrorCode::InvalidTransactionTimeout),
        ("x", -1, ErrorCode::InvalidTransactionTimeout),
        ("x", i32::MAX, ErrorCode::InvalidTransactionTimeout),
        ("", LONG_MS, ErrorCode::InvalidTransactionalId),
        (&*"y".repeat(250), LONG_MS, ErrorCode::InvalidTransactionalId),
        ("line\nbreak", LONG_MS, ErrorCode::InvalidTransactionalId),
    ] {
        assert_eq!(code(Transactor::begin(&world, id, timeout_ms).await), wanted, "{id:?} {timeout_ms}");
    }
    let mut tx = Transactor::begin(&world, "billing", LONG_MS).await.expect("begun");
    let mut client = world.any();
    let good = tx.request(&topic, 0, tx.batch(0, "v"));
    let outside = pb::ProduceRequest { transactional_id: String::new(), ..good.clone() };
    assert_eq!(code(produce(&mut client, outside).await), ErrorCode::InvalidTransactionState);
    let not_marked = pb::ProduceRequest { batch: batch(&["v"]), ..good.clone() };
    assert_eq!(code(produce(&mut client, not_marked).await), ErrorCode::InvalidTransactionState);
    let may_be_lost = pb::ProduceRequest { acks: pb::Acks::Leader.into(), ..good.clone() };
    assert_eq!(code(produce(&mut client, may_be_lost).await), ErrorCode::InvalidRequest);
    let stranger = pb::ProduceRequest { transactional_id: "nobody".to_owned(), ..good.clone() };
    assert_eq!(code(produce(&mut client, stranger).await), ErrorCode::UnknownTransaction);
    // None of the refused requests has started a transaction.
    assert_eq!(settled(&world, &topic, 0).await, 0);
    tx.write(&world, &topic, 0, "v").await.expect("written");
    let plain = pb::ProduceRequest {
        transactional_id: String::new(),
        batch: sequenced(tx.producer, tx.epoch, 1, "v"),
        ..good.clone()
    };
    assert_eq!(code(produce(&mut client, plain).await), ErrorCode::InvalidTransactionState, "plainly, by its producer");
    // A fetch request with an unknown isolation level is refused.
    let (requests, receiver) = mpsc::channel(1);
    let set = position(&topic, 0, false, 7);
    requests.send(pb::FetchRequest { set: vec![set], remove: Vec::new(), credit_bytes: 1 << 20 }).await.expect("room");
    let mut answers = client.log.fetch(ReceiverStream::new(receiver)).await.expect("a stream").into_inner();
    let answer = soon("an error", answers.message()).await.expect("a stream").expect("goes on");
    assert_eq!(Error::from_detail(&answer.error.expect("an error")).code, ErrorCode::InvalidRequest);
    // Operators can describe and list transactions.
    let describe = |id: &str| pb::DescribeTransactionRequest { transactional_id: id.to_owned() };
    let mut coordinator = transactions(&world, 1);
    let told = coordinator.describe_transaction(describe("billing")).await.expect("described").into_inner();
    let listing = told.transaction.expect("told");
    assert_eq!((listing.state(), listing.partitions), (pb::TransactionState::Ongoing, 1));
    assert_eq!((told.partitions[0].topic.as_str(), &told.partitions[0].partitions[..]), ("bills", &[0][..]));
    let unknown = coordinator.describe_transaction(describe("nobody")).await.map_err(error_of);
    assert_eq!(code(unknown), ErrorCode::UnknownTransaction);
    for (open_longer_than_ms, states, wanted) in [
        (0, vec![], 1),
        (0, vec![pb::TransactionState::Ongoing.into()], 1),
        (0, vec![pb::TransactionState::PrepareCommit.into()], 0),
        (3_600_000, vec![], 0),
    ] {
        let request = pb::ListTransactionsRequest { states, open_longer_than_ms };
        let listed = coordinator.list_transactions(request).await.expect("listed").into_inner();
        assert_eq!(listed.transactions.len(), wanted);
        let coverage = listed.coverage.expect("the partitions that it has listed");
        assert!((1..=coverage.partitions as usize).contains(&coverage.listed.len()), "{coverage:?}");
    }
    // Ending a transaction again returns the same result. Ending it the other way, or when none is open, is refused.
    let first = tx.clone();
    tx.end(&world, true).await.expect("committed");
    first.clone().end(&world, true).await.expect("the same again");
    assert_eq!(code(first.clone().end(&world, false).await), ErrorCode::InvalidTransactionState);
    tx.write(&world, &topic, 0, "w").await.expect("written");
    first.clone().end(&world, true).await.expect("the same, late");
    assert_eq!(world.ends(&topic, 0).await.1, 2, "the next transaction is as it was");
    let late = pb::ProduceRequest { batch: first.batch(1, "late"), ..good };
    assert_eq!(code(produce(&mut client, late).await), ErrorCode::ProducerFenced, "after its marker");
    let abort = |id: &str| pb::AbortTransactionRequest { transactional_id: id.to_owned() };
    coordinator.abort_transaction(abort("billing")).await.expect("aborted by an operator");
    assert_eq!(code(tx.clone().end(&world, true).await), ErrorCode::ProducerFenced);
    let end = settled(&world, &topic, 0).await;
    assert_eq!(committed(&world, None, &topic, 0, end).await, ["v"]);
    coordinator.abort_transaction(abort("billing")).await.expect("the same again");
    Transactor::begin(&world, "billing", LONG_MS).await.expect("begun anew");
    let nothing_open = coordinator.abort_transaction(abort("billing")).await.map_err(error_of);
    assert_eq!(code(nothing_open), ErrorCode::InvalidTransactionState);
    assert_eq!(
        code(coordinator.abort_transaction(abort("nobody")).await.map_err(error_of)),
        ErrorCode::UnknownTransaction
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn second_instance_fences_first() {
    let world = World::of(1).await;
    let topic = world.any().create("bills", 2, 1).await.expect("created");
    let mut first = Transactor::begin(&world, "billing", LONG_MS).await.expect("begun");
    first.write(&world, &topic, 0, "zombie").await.expect("written");
    let mut second = Transactor::begin(&world, "billing", LONG_MS).await.expect("taken over");
    assert_eq!(second.producer, first.producer);
    assert!(second.epoch > first.epoch);
    settled(&world, &topic, 0).await;
    assert_eq!(code(first.write(&world, &topic, 0, "zombie").await), ErrorCode::ProducerFenced, "where it wrote");
    assert_eq!(code(first.write(&world, &topic, 1, "zombie").await), ErrorCode::ProducerFenced, "where it did not");
    assert_eq!(code(first.clone().end(&world, true).await), ErrorCode::ProducerFenced);
    assert_eq!(code(first.clone().end(&world, false).await), ErrorCode::ProducerFenced);
    second.write(&world, &topic, 0, "alive").await.expect("written");
    assert_eq!(code(first.clone().end(&world, true).await), ErrorCode::ProducerFenced);
    second.end(&world, true).await.expect("committed");
    for (partition, wanted) in [(0, &["alive"][..]), (1, &[][..])] {
        let end = settled(&world, &topic, partition).await;
        assert_eq!(committed(&world, None, &topic, partition, end).await, wanted);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_is_aborted_after_its_timeout() {
    let world = World::of(1).await;
    let topic = world.any().create("bills", 1, 1).await.expect("created");
    let mut tx = Transactor::begin(&world, "billing", 2_000).await.expect("begun");
    tx.write(&world, &topic, 0, "slow").await.expect("written");
    let end = settled(&world, &topic, 0).await;
    assert_eq!(committed(&world, None, &topic, 0, end).await, [""; 0]);
    assert_eq!(code(tx.write(&world, &topic, 0, "late").await), ErrorCode::ProducerFenced);
    assert_eq!(code(tx.clone().end(&world, true).await), ErrorCode::TransactionAborted);
    tx.end(&world, false).await.expect("it was aborted: the next one follows");
    // The producer can continue, because no other producer has taken over its transactional id.
    let mut done = false;
    for _ in 0..50 {
        // On a busy machine, the timeout of two seconds may be too short.
        done = tx.write(&world, &topic, 0, "quick").await.is_ok() && tx.clone().end(&world, true).await.is_ok();
        if done {
            break;
        }
        tx.end(&world, false).await.expect("aborted");
    }
    assert!(done);
    let end = settled(&world, &topic, 0).await;
    assert_eq!(committed(&world, None, &topic, 0, end).await, ["quick"]);
}

/// How a broker stops being the transaction coordinator.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Leaves {
    /// The broker is killed.
    Dies,
    /// The broker transfers its leadership to another one, and keeps running.
    HandsOver,
}

impl Leaves {
    async fn leave(self, world: &mut World, broker: i32) {
        match self {
            Leaves::Dies => world.kill(broker).await,
            Leaves::HandsOver => world.hand_over("__transaction_state", 0, broker % 3 + 1).await,
        }
    }
}

/// Runs several transactions, one after another. In each of them, the coordinating broker loses its role at a different
/// step of the transaction.
async fn a_coordinator_leaves_at_every_step(how: Leaves) {
    let mut world = World::places(3).await;
    for id in 1..=3 {
        world.set(id, "cluster.internal_partitions", "1");
    }
    world.start_all(&[1, 2, 3]).await;
    let topic = world.any().create("bills", 3, 3).await.expect("created");
    let mut tx = Transactor::begin(&world, "billing", LONG_MS).await.expect("begun");
    world.healthy().await;
    let mut wanted = Vec::new();
    for step in ["beginning", "begun", "written", "deciding", "decided", "aborting"] {
        let value = format!("{step} 1");
        let leaves = coordinator(&world, "billing").await;
        if step == "beginning" {
            // The producer gets a higher epoch in any case, whether or not the interrupted call took effect.
            let mut asked = transactions(&world, leaves);
            let request = pb::InitTransactionsRequest { transactional_id: tx.id.clone(), timeout_ms: LONG_MS };
            let asking = tokio::spawn(async move { asked.init_transactions(request).await });
            how.leave(&mut world, leaves).await;
            drop(asking.await);
            let next = Transactor::begin(&world, "billing", LONG_MS).await.expect("begun anew");
            assert_eq!(next.producer, tx.producer);
            assert!(next.epoch > tx.epoch);
            tx = next;
        }
        if step == "begun" {
            how.leave(&mut world, leaves).await;
        }
        tx.write(&world, &topic, 0, &value).await.expect("written");
        if step == "written" {
            how.leave(&mut world, leaves).await;
        }
        let second = format!("{step} 2");
        for partition in 1..3 {
            tx.write(&world, &topic, partition, &second).await.expect("written");
        }
        let commit = step != "aborting";
        let before = tx.clone();
        match step {
            "deciding" | "aborting" => {
                // The response may be lost, but the decision to commit or abort must not be.
                let mut asked = transactions(&world, leaves);
                let request =
                    pb::EndTransactionRequest { transaction: Some(tx.reference()), commit, begin_next: false };
                let asking = tokio::spawn(async move { asked.end_transaction(request).await });
                how.leave(&mut world, leaves).await;
                drop(asking.await);
                tx.end(&world, commit).await.expect("decided");
            }
            _ => tx.end(&world, commit).await.expect("decided"),
        }
        if step == "decided" {
            // The markers may not have been written yet.
            how.leave(&mut world, leaves).await;
        }
        before.clone().end(&world, commit).await.expect("the same again");
        assert_eq!(code(before.clone().end(&world, !commit).await), ErrorCode::InvalidTransactionState);
        if commit {
            wanted.push((value, second));
        }
        if how == Leaves::Dies {
            world.start(leaves).await;
        }
        world.healthy().await;
    }
    for partition in 0..3 {
        let end = settled(&world, &topic, partition).await;
        let wanted: Vec<&String> =
            wanted.iter().map(|(first, others)| if partition == 0 { first } else { others }).collect();
        for at in [None, Some(1), Some(2), Some(3)] {
            let seen = committed(&world, at, &topic, partition, end).await;
            assert_eq!(seen.iter().collect::<Vec<_>>(), wanted, "partition {partition} at {at:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn coordinator_killed_at_every_step_keeps_transactions() {
    a_coordinator_leaves_at_every_step(Leaves::Dies).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn coordinator_handover_at_every_step_keeps_transactions() {
    a_coordinator_leaves_at_every_step(Leaves::HandsOver).await;
}

/// Waits until the coordinator reports the transaction as `PrepareCommit`, with only the marker of partition 0 still to
/// be written.
async fn one_marker_is_missing(world: &World, id: &str) {
    until("a marker that is missing", async || {
        let request = pb::DescribeTransactionRequest { transactional_id: id.to_owned() };
        let mut coordinator = transactions(world, coordinator(world, id).await);
        let described = soon("a description", coordinator.describe_transaction(request)).await;
        let told = described.map_err(|status| error_of(status).to_string())?.into_inner();
        let lacking: Vec<i32> = told.pending_markers.iter().flat_map(|topic| topic.partitions.clone()).collect();
        let state = told.transaction.as_ref().map(pb::TransactionListing::state);
        let is_so = state == Some(pb::TransactionState::PrepareCommit) && lacking == [0];
        is_so.then_some(()).ok_or_else(|| format!("{told:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn successor_writes_missing_marker() {
    let mut world = World::places(3).await;
    for id in 1..=3 {
        world.set(id, "cluster.internal_partitions", "1");
        // The coordinator must change only when the test causes it.
        world.set(id, "cluster.preferred_leaders", "false");
    }
    world.start_all(&[1, 2, 3]).await;
    let topic = world.any().create("bills", 3, 1).await.expect("created");
    let mut tx = Transactor::begin(&world, "billing", LONG_MS).await.expect("begun");
    let away = world.leader(1, "bills", 0).await;
    let leaves = away % 3 + 1;
    for (how, value) in [(Leaves::HandsOver, "handed over"), (Leaves::Dies, "died")] {
        world.healthy().await;
        world.hand_over("__transaction_state", 0, leaves).await;
        for partition in 0..3 {
            tx.write(&world, &topic, partition, value).await.expect("written");
        }
        // Only the killed broker has a replica of partition 0.
        world.kill(away).await;
        tx.end(&world, true).await.expect("decided");
        one_marker_is_missing(&world, "billing").await;
        how.leave(&mut world, leaves).await;
        if how == Leaves::HandsOver {
            until("another one coordinates", async || {
                let coordinates = coordinator(&world, "billing").await;
                if coordinates == leaves { Err(format!("broker {leaves} still coordinates")) } else { Ok(()) }
            })
            .await;
            one_marker_is_missing(&world, "billing").await;
        }
        world.start(away).await;
        // If the coordinator that committed the transaction is dead, its successor writes the missing marker.
        settled(&world, &topic, 0).await;
        if how == Leaves::Dies {
            world.start(leaves).await;
        }
    }
    for partition in 0..3 {
        let end = settled(&world, &topic, partition).await;
        let seen = committed(&world, None, &topic, partition, end).await;
        assert_eq!(seen, ["handed over", "died"], "partition {partition}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_over_200_partitions_survives_dying_leaders() {
    const PARTITIONS: i32 = 200;
    let mut world = World::of(3).await;
    let topic = world.any().create("bills", PARTITIONS, 3).await.expect("created");
    let mut tx = Transactor::begin(&world, "billing", LONG_MS).await.expect("begun");
    world.healthy().await;
    for (value, commit) in [("aborted", false), ("committed", true)] {
        let mut away = None;
        for partition in 0..PARTITIONS {
            tx.write(&world, &topic, partition, value).await.expect("written");
            // Each killed broker is started again before the next one is killed. The last one is killed when its
            // markers are due.
            if (partition + 1) % 50 == 0 {
                let dies = partition / 50 % 3 + 1;
                if let Some(back) = away.replace(dies) {
                    world.start(back).await;
                }
                world.kill(dies).await;
            }
        }
        tx.end(&world, commit).await.expect("decided");
        world.start(away.expect("one died")).await;
    }
    for partition in 0..PARTITIONS {
        let end = settled(&world, &topic, partition).await;
        let seen = committed(&world, None, &topic, partition, end).await;
        assert_eq!(seen, ["committed"], "partition {partition}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_topic_does_not_block_its_transaction() {
    let world = World::of(1).await;
    let topic = world.any().create("bills", 1, 1).await.expect("created");
    let gone = world.any().create("gone", 1, 1).await.expect("created");
    let mut tx = Transactor::begin(&world, "billing", LONG_MS).await.expect("begun");
    tx.write(&world, &gone, 0, "lost").await.expect("written");
    tx.write(&world, &topic, 0, "kept").await.expect("written");
    world.any().delete("gone").await.expect("deleted");
    tx.end(&world, true).await.expect("committed");
    tx.write(&world, &topic, 0, "next").await.expect("the next one begins once all is ended");
    tx.end(&world, true).await.expect("committed");
    let end = settled(&world, &topic, 0).await;
    assert_eq!(committed(&world, None, &topic, 0, end).await, ["kept", "next"]);
}

/// Returns the offset that the consumer group `group` has committed for partition 0 of `topic`, or -1 if there is none.
/// With `require_stable`, the coordinator first waits until no open transaction has an offset for that partition.
async fn committed_offset(world: &World, group: &str, topic: &Topic, require_stable: bool) -> Result<i64, Error> {
    let partitions = pb::TopicPartitions { topic_id: topic.id.clone(), partitions: vec![0], topic: String::new() };
    let request = pb::FetchOffsetsRequest {
        group: group.to_owned(),
        partitions: vec![partitions],
        require_stable,
        ..Default::default()
    };
    let mut groups = GroupsClient::new(channel(world, 1));
    let answer = soon("offsets", groups.fetch_offsets(request)).await.map_err(error_of)?.into_inner();
    match &answer.offsets[0].error {
        Some(error) => Err(Error::from_detail(error)),
        None => Ok(answer.offsets[0].offset),
    }
}

async fn commit_offset(
    world: &World,
    group: &str,
    tx: pb::TransactionRef,
    topic: &Topic,
    offset: i64,
) -> Result<(), Error> {
    let offset = pb::CommitOffset { topic_id: topic.id.clone(), partition: 0, offset, ..Default::default() };
    let request = pb::CommitOffsetsRequest {
        group: group.to_owned(),
        offsets: vec![offset],
        transaction: Some(tx),
        ..Default::default()
    };
    until("an answer of the group's coordinator", async || {
        let mut groups = GroupsClient::new(channel(world, 1));
        match soon("commit", groups.commit_offsets(request.clone())).await.map_err(error_of) {
            Ok(answer) => Ok(match answer.into_inner().errors.first().and_then(|row| row.error.clone()) {
                Some(error) => Err(Error::from_detail(&error)),
                None => Ok(()),
            }),
            Err(error) if error.is_retriable() => Err(error.to_string()),
            Err(error) => Ok(Err(error)),
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_are_committed_only_with_their_transaction() {
    let world = World::of(1).await;
    let orders = world.any().create("orders", 1, 1).await.expect("created");
    let bills = world.any().create("bills", 1, 1).await.expect("created");
    for number in 0..6 {
        world.produce(&orders, 0, &number.to_string()).await;
    }
    until("the group's coordinator", async || {
        let kind = pb::CoordinatorKind::Group.into();
        let request = pb::FindCoordinatorsRequest { kind, keys: vec!["billing".to_owned()] };
        let mut client = flowstone_api::coordinators_client::CoordinatorsClient::new(channel(&world, 1));
        let found = client.find_coordinators(request).await.map_err(|status| status.to_string())?.into_inner();
        found.coordinators[0].broker.is_some().then_some(()).ok_or_else(|| format!("{found:?}"))
    })
    .await;
    let mut tx = Transactor::begin(&world, "billing-0", LONG_MS).await.expect("begun");
    tx.write(&world, &bills, 0, "one").await.expect("written");
    commit_offset(&world, "billing", tx.reference(), &orders, 3).await.expect("pending");
    assert_eq!(committed_offset(&world, "billing", &orders, false).await, Ok(-1), "nothing counts yet");
    let first = tx.clone();
    tx.end(&world, true).await.expect("committed");
    let stable = async || match committed_offset(&world, "billing", &orders, true).await {
        Ok(offset) => Ok(offset),
        Err(error) => Err(error.to_string()),
    };
    assert_eq!(until("the offset", stable).await, 3);
    // Offsets for a transaction that has ended are refused.
    let late = commit_offset(&world, "billing", first.reference(), &orders, 5).await;
    assert_eq!(code(late), ErrorCode::ProducerFenced);
    commit_offset(&world, "billing", tx.reference(), &orders, 5).await.expect("pending");
    let pending = committed_offset(&world, "billing", &orders, true).await;
    assert_eq!(code(pending), ErrorCode::UnstableOffsets);
    tx.end(&world, false).await.expect("aborted");
    assert_eq!(until("the offset", stable).await, 3, "the aborted transaction left the offset unchanged");
}
