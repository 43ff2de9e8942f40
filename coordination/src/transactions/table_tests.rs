//! Tests of the transaction coordinator's state machine (`TransactionTable`). They try every command in every
//! transaction state, and sequences of commands.

use std::collections::BTreeSet;

use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::{
    ErrorCode, Offset, PartitionId, ProducerEpoch, ProducerId, Timestamp, TopicId, TopicPartition, TransactionNumber,
};

use super::commands::{Addition, AdditionKind, TransactionCommand, TransactionReply, check_id};
use super::records::{self, TransactionRecord};
use super::state::{
    Decision, ForcedEnd, Link, Stage, Transaction, TransactionRules, TransactionTable, TransactionVersion,
};
use crate::coordinator::{LoggedRecord, PIECE_BYTES, StateMachine};

/// Step of the test clock. The transaction timeout is a hundred steps.
const TICK: Duration = Duration::from_millis(1_000);
const TIMEOUT: Duration = Duration::from_millis(100_000);
const FRESH: ProducerId = ProducerId::new(99);

pub(super) fn tp(partition: i32) -> TopicPartition {
    TopicPartition::new(TopicId::new(7), PartitionId::new(partition))
}

fn id() -> Arc<str> {
    "t".into()
}

fn now() -> Timestamp {
    Timestamp::new(1_000_000)
}

pub(super) fn table() -> TransactionTable {
    TransactionTable::new(Arc::new(TransactionRules { ids_max: 3, ..TransactionRules::default() }))
}

/// Returns a transaction table with one transactional id, used by producer 7 with epoch 5. `stage` is the state of the
/// transaction, and `cut` the stored reason for a forced abort, if any. The transaction contains partition 0 if it is
/// open or its markers are being written.
fn at(stage: Stage, cut: ForcedEnd) -> TransactionTable {
    let commit = matches!(stage, Stage::Ongoing | Stage::PrepareCommit | Stage::CompleteCommit);
    let has_partitions = stage == Stage::Ongoing || stage.is_preparing();
    let it = Transaction {
        producer: ProducerId::new(7),
        epoch: ProducerEpoch::new(5),
        previous: None,
        stage,
        timeout: TIMEOUT,
        started_at: if has_partitions { now() } else { Timestamp::NONE },
        updated_at: now(),
        partitions: if has_partitions { BTreeSet::from([tp(0)]) } else { BTreeSet::new() },
        groups: BTreeSet::new(),
        last_ended: (stage != Stage::Empty).then_some((ProducerEpoch::new(4), commit)),
        cut,
        version: TransactionVersion::V2,
        numbered: 0,
        link: Link::None,
    };
    let mut table = table();
    apply(&mut table, vec![TransactionRecord { id: id(), value: Some(records::to_value(&it)) }]);
    table
}

pub(super) fn apply(table: &mut TransactionTable, records: Vec<TransactionRecord>) {
    for record in records {
        let (key, value) = record.to_log();
        let read = TransactionRecord::from_log(key, value).expect("own bytes");
        assert_eq!(read, record);
        let at = table.applied().next();
        table.apply(read, at).expect("follows");
    }
}

/// Describes the result of a command: the new state if it changed, and the reply.
fn outcome(table: &TransactionTable, command: TransactionCommand, now: Timestamp) -> String {
    let mut after = table.clone();
    let (records, reply) = table.decide(command, now);
    let changed = !records.is_empty();
    assert!(reply.is_ok() || !changed, "a refusal changes nothing");
    apply(&mut after, records);
    let state = match after.get("t") {
        _ if !changed => "=".to_owned(),
        Some(it) => format!("{:?} {}/{}", it.stage, it.producer, it.epoch),
        None => "gone".to_owned(),
    };
    match reply {
        Ok(TransactionReply::Producer { producer, epoch }) => format!("{state} > {producer}/{epoch}"),
        Ok(TransactionReply::Busy) => format!("{state} > busy"),
        Ok(TransactionReply::Added(results)) => match &results[0] {
            Ok(None) => format!("{state} > added"),
            Ok(Some(number)) => format!("{state} > added to {number}"),
            Err(error) => {
                assert!(!changed, "a refusal changes nothing");
                format!("{}", error.code)
            }
        },
        Ok(TransactionReply::Released(count)) => format!("{state} > released {count}"),
        Ok(TransactionReply::Done) => format!("{state} > done"),
        Err(error) => error.code.to_string(),
    }
}

fn addition(producer: i64, epoch: i16, partition: i32) -> TransactionCommand {
    TransactionCommand::Add(vec![Addition {
        id: id(),
        producer: ProducerId::new(producer),
        epoch: ProducerEpoch::new(epoch),
        partition: Some(tp(partition)),
        group: None,
        kind: AdditionKind::Implicit,
    }])
}

fn ended(producer: i64, epoch: i16, commit: bool) -> TransactionCommand {
    let (producer, epoch) = (ProducerId::new(producer), ProducerEpoch::new(epoch));
    TransactionCommand::End {
        id: "t".to_owned(),
        producer,
        epoch,
        commit,
        begins_next: false,
        version: TransactionVersion::V2,
        fresh: FRESH,
    }
}

fn written(epoch: i16, commit: bool) -> TransactionCommand {
    let decision = Decision {
        producer: ProducerId::new(7),
        epoch: ProducerEpoch::new(epoch),
        number: None,
        commit,
        begins_next: false,
    };
    TransactionCommand::Written { id: id(), decision, next: Vec::new() }
}

fn forget(by: Timestamp) -> TransactionCommand {
    TransactionCommand::Forget { ids: vec![id()], by }
}

fn init(timeout: Duration) -> TransactionCommand {
    TransactionCommand::Init { id: "t".to_owned(), timeout, fresh: FRESH }
}

#[test]
fn completion_with_early_additions_writes_what_separate_commands_would() {
    let early = [addition(7, 5, 1), addition(7, 4, 2), addition(8, 5, 3), addition(7, 5, 4), addition(7, 5, 1)];
    let additions = early.into_iter().flat_map(|command| match command {
        TransactionCommand::Add(additions) => additions,
        _ => unreachable!("`addition` returns `Add`"),
    });
    let mut additions: Vec<Addition> = additions.collect();
    additions.push(Addition { id: "other".into(), partition: Some(tp(5)), ..additions[0].clone() });
    for (stage, commit) in [(Stage::PrepareCommit, true), (Stage::PrepareAbort, false)] {
        let mut table = at(stage, ForcedEnd::None);
        let together = |epoch| {
            let TransactionCommand::Written { id, decision, .. } = written(epoch, commit) else { unreachable!() };
            table.decide(TransactionCommand::Written { id, decision, next: additions.clone() }, now()).0
        };
        assert!(together(4).is_empty(), "the markers are of an older transaction");
        let together = together(5);
        let mut separate = Vec::new();
        for command in [written(5, commit), TransactionCommand::Add(additions.clone())] {
            let (records, _) = table.decide(command, now());
            separate.extend(records.clone());
            apply(&mut table, records);
        }
        assert_eq!(together, separate);
        assert_eq!(table.get("t").expect("known").partitions, BTreeSet::from([tp(1), tp(4)]));
    }
}

#[test]
fn every_state_answers_every_command() {
    const FENCED: &str = "PRODUCER_FENCED";
    const ABORTED: &str = "TRANSACTION_ABORTED";
    const BUSY: &str = "CONCURRENT_TRANSACTIONS";
    const INVALID: &str = "INVALID_TRANSACTION_STATE";
    let timed_out = |epoch| {
        let owner = (ProducerId::new(7), ProducerEpoch::new(epoch), None);
        TransactionCommand::TimeOut { id: id(), owner, fresh: FRESH }
    };
    let unused = now().after(TransactionRules::default().id_expiration);
    let commands = || {
        vec![
            ("init", init(TIMEOUT), now()),
            ("add", addition(7, 5, 1), now()),
            ("add what is there", addition(7, 5, 0), now()),
            ("add of the one before", addition(7, 4, 1), now()),
            ("add of an older one", addition(7, 3, 1), now()),
            ("commit", ended(7, 5, true), now()),
            ("abort", ended(7, 5, false), now()),
            ("commit of the one before", ended(7, 4, true), now()),
            ("abort of the one before", ended(7, 4, false), now()),
            ("commit of an older one", ended(7, 3, true), now()),
            ("timeout of the one before", timed_out(4), now()),
            ("timeout", timed_out(5), now()),
            ("operator", TransactionCommand::Abort { id: "t".to_owned(), fresh: FRESH }, now()),
            ("commit markers", written(5, true), now()),
            ("abort markers", written(5, false), now()),
            ("markers of an older one", written(4, true), now()),
            ("forget too early", forget(unused), unused.before(TICK)),
            ("forget by a clock that was set ahead", forget(unused.before(TICK)), unused),
            ("forget", forget(unused), unused),
        ]
    };
    let check = |stage: Stage, cut: ForcedEnd, wanted: &[&str]| {
        let table = at(stage, cut);
        let commands = commands();
        assert_eq!(commands.len(), wanted.len(), "{stage:?} {cut:?}");
        for ((name, command, at), wanted) in commands.into_iter().zip(wanted) {
            assert_eq!(outcome(&table, command, at), *wanted, "{stage:?} {cut:?}: {name}");
        }
    };
    #[rustfmt::skip]
    let rows: &[(Stage, &[ForcedEnd], &[&str])] = &[
        (Stage::Empty, &[ForcedEnd::None, ForcedEnd::TakenOver], &[
            "Empty 7/6 > 7/6", "Ongoing 7/5 > added", "Ongoing 7/5 > added", FENCED, FENCED,
            "CompleteCommit 7/6 > 7/6", "CompleteAbort 7/6 > 7/6", FENCED, FENCED, FENCED,
            "= > done", "= > done", INVALID, "= > done", "= > done", "= > done", "= > done", "= > done", "gone > done",
        ]),
        (Stage::Ongoing, &[ForcedEnd::None], &[
            "PrepareAbort 7/6 > busy", "Ongoing 7/5 > added", "= > added", FENCED, FENCED,
            "PrepareCommit 7/6 > 7/6", "PrepareAbort 7/6 > 7/6", "= > 7/5", INVALID, FENCED,
            "= > done", "PrepareAbort 7/6 > done", "PrepareAbort 7/6 > done", "= > done", "= > done", "= > done",
            "= > done", "= > done", "= > done",
        ]),
        (Stage::PrepareCommit, &[ForcedEnd::None], &[
            "= > busy", BUSY, BUSY, FENCED, FENCED,
            BUSY, BUSY, "= > 7/5", INVALID, FENCED,
            "= > done", "= > done", INVALID, "CompleteCommit 7/5 > done", "= > done", "= > done", "= > done", "= > done", "= > done",
        ]),
        (Stage::PrepareAbort, &[ForcedEnd::None], &[
            "= > busy", BUSY, BUSY, FENCED, FENCED,
            BUSY, BUSY, INVALID, "= > 7/5", FENCED,
            "= > done", "= > done", "= > done", "= > done", "CompleteAbort 7/5 > done", "= > done", "= > done", "= > done", "= > done",
        ]),
        (Stage::PrepareAbort, &[ForcedEnd::TimedOut], &[
            "= > busy", BUSY, BUSY, ABORTED, FENCED,
            BUSY, BUSY, ABORTED, "= > 7/5", FENCED,
            "= > done", "= > done", "= > done", "= > done", "CompleteAbort 7/5 > done", "= > done", "= > done", "= > done", "= > done",
        ]),
        (Stage::PrepareAbort, &[ForcedEnd::Operator, ForcedEnd::TakenOver], &[
            "= > busy", BUSY, BUSY, FENCED, FENCED,
            BUSY, BUSY, FENCED, FENCED, FENCED,
            "= > done", "= > done", "= > done", "= > done", "CompleteAbort 7/5 > done", "= > done", "= > done", "= > done", "= > done",
        ]),
        (Stage::CompleteCommit, &[ForcedEnd::None], &[
            "Empty 7/6 > 7/6", "Ongoing 7/5 > added", "Ongoing 7/5 > added", FENCED, FENCED,
            "CompleteCommit 7/6 > 7/6", "CompleteAbort 7/6 > 7/6", "= > 7/5", INVALID, FENCED,
            "= > done", "= > done", INVALID, "= > done", "= > done", "= > done", "= > done", "= > done", "gone > done",
        ]),
        (Stage::CompleteAbort, &[ForcedEnd::TimedOut], &[
            "Empty 7/6 > 7/6", "Ongoing 7/5 > added", "Ongoing 7/5 > added", ABORTED, FENCED,
            "CompleteCommit 7/6 > 7/6", "CompleteAbort 7/6 > 7/6", ABORTED, "= > 7/5", FENCED,
            "= > done", "= > done", INVALID, "= > done", "= > done", "= > done", "= > done", "= > done", "gone > done",
        ]),
        (Stage::CompleteAbort, &[ForcedEnd::Operator], &[
            "Empty 7/6 > 7/6", "Ongoing 7/5 > added", "Ongoing 7/5 > added", FENCED, FENCED,
            "CompleteCommit 7/6 > 7/6", "CompleteAbort 7/6 > 7/6", FENCED, FENCED, FENCED,
            "= > done", "= > done", "= > done", "= > done", "= > done", "= > done", "= > done", "= > done", "gone > done",
        ]),
        (Stage::CompleteAbort, &[ForcedEnd::TakenOver], &[
            "Empty 7/6 > 7/6", "Ongoing 7/5 > added", "Ongoing 7/5 > added", FENCED, FENCED,
            "CompleteCommit 7/6 > 7/6", "CompleteAbort 7/6 > 7/6", FENCED, FENCED, FENCED,
            "= > done", "= > done", INVALID, "= > done", "= > done", "= > done", "= > done", "= > done", "gone > done",
        ]),
    ];
    for (stage, cuts, wanted) in rows {
        for cut in *cuts {
            check(*stage, *cut, wanted);
        }
    }
    // An unknown transactional id.
    let nobody = table();
    for (name, command, at) in commands() {
        let wanted = match name {
            "init" => "Empty 99/0 > 99/0",
            "timeout"
            | "timeout of the one before"
            | "forget"
            | "forget too early"
            | "forget by a clock that was set ahead" => "= > done",
            _ if name.contains("markers") => "= > done",
            _ => "UNKNOWN_TRANSACTION",
        };
        assert_eq!(outcome(&nobody, command, at), wanted, "{name}");
    }
}

#[test]
fn ids_and_timeouts_are_limited() {
    let table = at(Stage::Empty, ForcedEnd::None);
    let max = TransactionRules::default().timeout_max;
    for (timeout, wanted) in [
        (Duration::ZERO, "INVALID_TRANSACTION_TIMEOUT"),
        (Duration::from_millis(1), "Empty 7/6 > 7/6"),
        (max, "Empty 7/6 > 7/6"),
        (max + Duration::from_millis(1), "INVALID_TRANSACTION_TIMEOUT"),
        (Duration::from_secs(365 * 24 * 60 * 60), "INVALID_TRANSACTION_TIMEOUT"),
    ] {
        assert_eq!(outcome(&table, init(timeout), now()), wanted, "{timeout:?}");
    }
    for (id, is_valid) in [
        ("", false),
        ("x", true),
        (&*"y".repeat(249), true),
        (&*"y".repeat(250), false),
        ("a\nb", false),
        ("zürich", true),
    ] {
        assert_eq!(check_id(id).is_ok(), is_valid, "{id:?}");
    }
    // The table may contain at most three transactional ids.
    let mut table = table;
    for (id, wanted) in [("u", true), ("v", true), ("w", false), ("u", true)] {
        let command = TransactionCommand::Init { id: id.to_owned(), timeout: TIMEOUT, fresh: FRESH };
        let (records, reply) = table.decide(command, now());
        assert_eq!(reply.map_err(|error| error.code).is_ok(), wanted, "{id}");
        apply(&mut table, records);
    }
}

#[test]
fn last_epoch_is_for_marker_and_next_transaction_gets_new_producer_id() {
    let mut table = at(Stage::Ongoing, ForcedEnd::None);
    let last =
        Transaction { epoch: ProducerEpoch::new(i16::MAX - 1), ..Transaction::clone(table.get("t").expect("known")) };
    apply(&mut table, vec![TransactionRecord { id: id(), value: Some(records::to_value(&last)) }]);
    let mut ways = Vec::new();
    for command in [
        ended(7, i16::MAX - 1, true),
        ended(7, i16::MAX - 1, false),
        init(TIMEOUT),
        TransactionCommand::Abort { id: "t".to_owned(), fresh: FRESH },
    ] {
        let mut table = table.clone();
        let (records, _) = table.decide(command, now());
        apply(&mut table, records);
        let it = table.get("t").expect("known").clone();
        let decision = it.decision().expect("decided");
        assert_eq!((decision.producer.get(), decision.epoch.get()), (7, i16::MAX));
        assert_eq!((it.producer, it.epoch.get()), (FRESH, 0));
        ways.push(table);
    }
    let mut table = ways.swap_remove(0);
    assert_eq!(outcome(&table, ended(7, i16::MAX - 1, true), now()), "= > 99/0", "the same again");
    let written = Decision {
        producer: ProducerId::new(7),
        epoch: ProducerEpoch::new(i16::MAX),
        number: None,
        commit: true,
        begins_next: false,
    };
    let (records, _) =
        table.decide(TransactionCommand::Written { id: id(), decision: written, next: Vec::new() }, now());
    apply(&mut table, records);
    let (records, _) = table.decide(addition(99, 0, 4), now());
    apply(&mut table, records);
    assert_eq!(outcome(&table, ended(7, i16::MAX - 1, true), now()), "= > 99/0", "the next one is as it was");
    assert_eq!(outcome(&table, addition(7, i16::MAX - 1, 4), now()), "PRODUCER_FENCED");
    assert_eq!(outcome(&table, ended(99, 0, true), now()), "PrepareCommit 99/1 > 99/1");
    // Without an open transaction: the id is taken over at the last epoch but one.
    let mut idle = at(Stage::Empty, ForcedEnd::None);
    let last =
        Transaction { epoch: ProducerEpoch::new(i16::MAX - 1), ..Transaction::clone(idle.get("t").expect("known")) };
    apply(&mut idle, vec![TransactionRecord { id: id(), value: Some(records::to_value(&last)) }]);
    assert_eq!(outcome(&idle, init(TIMEOUT), now()), "Empty 99/0 > 99/0");
}

#[test]
fn many_additions_write_one_record_per_id() {
    let table = at(Stage::Empty, ForcedEnd::None);
    let one = |partition| Addition {
        id: id(),
        producer: ProducerId::new(7),
        epoch: ProducerEpoch::new(5),
        partition: Some(tp(partition)),
        group: Some("g".into()),
        kind: AdditionKind::Implicit,
    };
    let mut additions: Vec<Addition> = (0..200).map(one).collect();
    additions.push(Addition { epoch: ProducerEpoch::new(4), ..one(200) });
    additions.push(Addition { id: "stranger".into(), ..one(201) });
    let (records, reply) = table.decide(TransactionCommand::Add(additions), now());
    assert_eq!(records.len(), 1);
    let Ok(TransactionReply::Added(results)) = reply else { panic!("{reply:?}") };
    assert!(results[..200].iter().all(Result::is_ok));
    let codes: Vec<_> = results[200..].iter().map(|result| result.as_ref().map_err(|error| error.code)).collect();
    assert_eq!(codes, [Err(ErrorCode::ProducerFenced), Err(ErrorCode::UnknownTransaction)]);
    let mut table = table;
    apply(&mut table, records);
    let it = table.get("t").expect("known");
    assert_eq!((it.partitions.len(), it.groups.len()), (200, 1));
}

#[test]
fn large_additions_are_limited_per_command() {
    // The largest allowed transaction, and as many of them as one call may contain.
    let large = Transaction {
        partitions: (0..9_999).map(tp).collect(),
        ..Transaction::clone(at(Stage::Ongoing, ForcedEnd::None).get("t").expect("known"))
    };
    let mut table = TransactionTable::new(Arc::new(TransactionRules::default()));
    let ids: Vec<Arc<str>> = (0..1_000).map(|number| format!("{number:0>249}").into()).collect();
    let record = |id: &Arc<str>| TransactionRecord { id: Arc::clone(id), value: Some(records::to_value(&large)) };
    for (at, id) in ids.iter().enumerate() {
        table.apply(record(id), flowstone_protocol::Offset::new(at as i64)).expect("follows");
    }
    let one = |id: &Arc<str>| Addition {
        id: Arc::clone(id),
        producer: ProducerId::new(7),
        epoch: ProducerEpoch::new(5),
        partition: Some(tp(9_999)),
        group: None,
        kind: AdditionKind::Implicit,
    };
    let mut left: Vec<Addition> = ids.iter().map(one).collect();
    let mut steps = 0;
    while !left.is_empty() {
        let (records, reply) = table.decide(TransactionCommand::Add(left.clone()), now());
        let bytes: usize = records
            .iter()
            .map(|record| record.to_log())
            .map(|(key, value)| key.map_or(0, |key| key.len()) + value.map_or(0, |value| value.len()))
            .sum();
        assert!(bytes <= 2 * PIECE_BYTES, "{bytes}");
        apply(&mut table, records);
        let Ok(TransactionReply::Added(results)) = reply else { panic!("{reply:?}") };
        let before = left.len();
        let mut results = results.into_iter();
        left.retain(|_| match results.next().expect("one each") {
            Ok(_) => false,
            Err(error) => {
                assert_eq!(error.code, ErrorCode::Overloaded);
                true
            }
        });
        assert!(left.len() < before, "nothing is taken");
        steps += 1;
    }
    assert!(steps > 10, "{steps}");
    assert!(ids.iter().all(|id| table.get(id).is_some_and(|it| it.partitions.len() == 10_000)));
}

#[test]
fn checkpoint_restores_whole_table() {
    for stage in [Stage::Empty, Stage::Ongoing, Stage::PrepareCommit, Stage::CompleteAbort] {
        let table = at(stage, ForcedEnd::TimedOut);
        let mut restored = super::table_tests::table();
        restored.restore(&table.checkpoint()).expect("own bytes");
        assert_eq!(restored.get("t"), table.get("t"));
        assert_eq!(restored.applied(), table.applied());
        assert_eq!(restored.preparing().count(), usize::from(stage.is_preparing()));
        let changed: Vec<_> = restored.changed_since(Offset::new(i64::MIN)).map(|(id, _)| &**id).collect();
        assert_eq!(changed, ["t"]);
        assert_eq!(restored.changed_since(restored.applied()).count(), 0, "what follows is told apart");
        assert!(restored.restore(b"\xff\xff").is_err());
    }
}

#[test]
fn producer_that_renews_its_epoch_does_not_fence_itself() {
    const FENCED: &str = "PRODUCER_FENCED";
    let renew = |epoch| {
        let known = (ProducerId::new(7), ProducerEpoch::new(epoch));
        TransactionCommand::Renew { id: "t".to_owned(), known, timeout: TIMEOUT, fresh: FRESH }
    };
    for (stage, cut, epoch, wanted) in [
        (Stage::Empty, ForcedEnd::None, 5, "Empty 7/6 > 7/6"),
        (Stage::CompleteCommit, ForcedEnd::None, 5, "Empty 7/6 > 7/6"),
        (Stage::CompleteCommit, ForcedEnd::None, 4, "Empty 7/5 > 7/5"),
        (Stage::CompleteAbort, ForcedEnd::TimedOut, 4, "Empty 7/5 > 7/5"),
        (Stage::Ongoing, ForcedEnd::None, 4, FENCED),
        (Stage::Ongoing, ForcedEnd::None, 5, "PrepareAbort 7/6 > busy"),
        (Stage::PrepareAbort, ForcedEnd::None, 4, "= > busy"),
        (Stage::CompleteAbort, ForcedEnd::TakenOver, 4, FENCED),
        (Stage::CompleteAbort, ForcedEnd::Operator, 4, FENCED),
        (Stage::CompleteCommit, ForcedEnd::None, 3, FENCED),
        (Stage::Empty, ForcedEnd::None, 6, FENCED),
    ] {
        assert_eq!(outcome(&at(stage, cut), renew(epoch), now()), wanted, "{stage:?} {cut:?} {epoch}");
    }
    let mut table = at(Stage::CompleteCommit, ForcedEnd::None);
    let (records, _) = table.decide(renew(5), now());
    apply(&mut table, records);
    assert_eq!(outcome(&table, renew(5), now()), "= > 7/6", "a repeated request");
    assert_eq!(outcome(&table, renew(4), now()), FENCED);
}

#[test]
fn kafka_client_commits_only_what_has_begun_and_retries_only_until_it_goes_on() {
    const INVALID: &str = "INVALID_TRANSACTION_STATE";
    for (stage, epoch, commit, wanted) in [
        (Stage::Empty, 5, true, INVALID),
        (Stage::CompleteCommit, 5, true, INVALID),
        (Stage::CompleteAbort, 5, true, INVALID),
        (Stage::Empty, 5, false, "CompleteAbort 7/6 > 7/6"),
        (Stage::Ongoing, 5, true, "PrepareCommit 7/6 > 7/6"),
        (Stage::PrepareCommit, 4, true, "= > 7/5"),
        (Stage::CompleteCommit, 4, true, "= > 7/5"),
        (Stage::Ongoing, 4, true, "PRODUCER_FENCED"),
    ] {
        let (producer, epoch, version) = (ProducerId::new(7), ProducerEpoch::new(epoch), TransactionVersion::V2);
        let end = TransactionCommand::EndBegun { id: "t".to_owned(), producer, epoch, commit, version, fresh: FRESH };
        assert_eq!(outcome(&at(stage, ForcedEnd::None), end, now()), wanted, "{stage:?} {epoch} {commit}");
    }
}

#[test]
fn abort_by_producer_id_ends_no_other_transaction() {
    const BUSY: &str = "CONCURRENT_TRANSACTIONS";
    const INVALID: &str = "INVALID_TRANSACTION_STATE";
    let producer = ProducerId::new(7);
    for (stage, cut, epoch, wanted) in [
        (Stage::Ongoing, ForcedEnd::None, 5, "PrepareAbort 7/6 > done"),
        (Stage::Ongoing, ForcedEnd::None, 4, INVALID),
        (Stage::PrepareCommit, ForcedEnd::None, 4, INVALID),
        (Stage::PrepareCommit, ForcedEnd::None, 5, BUSY),
        (Stage::PrepareAbort, ForcedEnd::None, 4, BUSY),
        (Stage::PrepareAbort, ForcedEnd::Operator, 4, "= > done"),
        (Stage::CompleteCommit, ForcedEnd::None, 4, INVALID),
    ] {
        let (table, epoch) = (at(stage, cut), ProducerEpoch::new(epoch));
        assert_eq!(table.open_in(producer, tp(0)).is_some(), stage != Stage::CompleteCommit);
        assert_eq!((table.open_in(producer, tp(1)), table.open_in(FRESH, tp(0))), (None, None));
        let abort = TransactionCommand::AbortOf { id: "t".to_owned(), producer, epoch, fresh: FRESH };
        assert_eq!(outcome(&table, abort, now()), wanted, "{stage:?} {cut:?} {epoch}");
    }
}

#[test]
fn version_1_numbers_transactions_and_keeps_epoch_until_timeout() {
    use AdditionKind::{Explicit, Implicit, VerifyOnly};
    const INVALID: &str = "INVALID_TRANSACTION_STATE";
    let (producer, epoch, number) = (ProducerId::new(7), ProducerEpoch::new(5), TransactionNumber::new);
    let add = |kind, at| {
        TransactionCommand::Add(vec![Addition {
            id: id(),
            producer,
            epoch,
            partition: Some(tp(at)),
            group: None,
            kind,
        }])
    };
    let version = TransactionVersion::V1;
    let end = |commit| TransactionCommand::End {
        id: "t".to_owned(),
        producer,
        epoch,
        commit,
        begins_next: false,
        version,
        fresh: FRESH,
    };
    let marked = |of| TransactionCommand::Written {
        id: id(),
        decision: Decision { producer, epoch, number: number(of), commit: true, begins_next: false },
        next: Vec::new(),
    };
    let time_out = |of| TransactionCommand::TimeOut { id: id(), owner: (producer, epoch, number(of)), fresh: FRESH };
    let steps = [
        (end(true), INVALID),
        (add(VerifyOnly, 0), INVALID),
        (add(Explicit, 0), "Ongoing 7/5 > added to 1"),
        (add(VerifyOnly, 0), "= > added to 1"),
        (add(VerifyOnly, 1), INVALID),
        (add(Implicit, 1), "Ongoing 7/5 > added to 1"),
        (end(true), "PrepareCommit 7/5 > 7/5"),
        (add(VerifyOnly, 0), INVALID),
        (add(Explicit, 0), "CONCURRENT_TRANSACTIONS"),
        (marked(1), "CompleteCommit 7/5 > done"),
        (end(true), "CompleteCommit 7/5 > 7/5"),
        (end(false), INVALID),
        (add(Explicit, 0), "Ongoing 7/5 > added to 2"),
        (time_out(1), "= > done"),
        (end(true), "PrepareCommit 7/5 > 7/5"),
        (marked(1), "= > done"),
        (marked(2), "CompleteCommit 7/5 > done"),
        (add(Explicit, 0), "Ongoing 7/5 > added to 3"),
        (time_out(3), "PrepareAbort 7/6 > done"),
        (end(true), "TRANSACTION_ABORTED"),
        (written(6, false), "CompleteAbort 7/6 > done"),
    ];
    let mut table = at(Stage::Empty, ForcedEnd::None);
    for (step, (command, wanted)) in steps.into_iter().enumerate() {
        assert_eq!(outcome(&table, command.clone(), now()), wanted, "step {step}");
        let (records, _) = table.decide(command, now());
        apply(&mut table, records);
    }
}

/// Applies a command that must succeed.
fn obey(table: &mut TransactionTable, command: TransactionCommand) {
    let (records, reply) = table.decide(command, now());
    reply.expect("accepted");
    apply(table, records);
}

/// Returns the command that ends the transaction of producer 7 with this epoch, and asks to begin the next one.
fn ended_and_begun(epoch: i16, commit: bool) -> TransactionCommand {
    let (producer, epoch, version) = (ProducerId::new(7), ProducerEpoch::new(epoch), TransactionVersion::V2);
    TransactionCommand::End { id: "t".to_owned(), producer, epoch, commit, begins_next: true, version, fresh: FRESH }
}

fn complete(table: &mut TransactionTable) {
    let decision = table.get("t").and_then(|it| it.decision()).expect("decided");
    obey(table, TransactionCommand::Written { id: id(), decision, next: Vec::new() });
}

/// Returns a table in which the commit of epoch 5 has begun the transaction of epoch 6.
fn begun_by_commit() -> TransactionTable {
    let mut table = at(Stage::Ongoing, ForcedEnd::None);
    obey(&mut table, ended_and_begun(5, true));
    complete(&mut table);
    table
}

#[test]
fn commit_begins_the_next_transaction_with_its_partitions() {
    let mut table = begun_by_commit();
    assert_eq!(outcome(&table, addition(7, 6, 0), now()), "= > added");
    assert_eq!(outcome(&table, ended_and_begun(5, true), now()), "= > 7/6", "the same again");
    assert_eq!(outcome(&table, init(TIMEOUT), now()), "PrepareAbort 7/7 > busy");
    obey(&mut table, ended(7, 6, true));
    assert_eq!(table.get("t").expect("known").partitions, BTreeSet::from([tp(0)]));
    complete(&mut table);
    assert_eq!(table.get("t").expect("known").stage, Stage::CompleteCommit, "only if it is asked for");
}

#[test]
fn abort_every_64th_epoch_and_new_producer_id_begin_nothing() {
    let committed = Stage::CompleteCommit;
    for (epoch, commit, stage) in
        [(5, false, Stage::CompleteAbort), (63, true, committed), (i16::MAX - 1, true, committed)]
    {
        let mut table = at(Stage::Ongoing, ForcedEnd::None);
        let it = Transaction { epoch: ProducerEpoch::new(epoch), ..Transaction::clone(table.get("t").expect("known")) };
        apply(&mut table, vec![TransactionRecord { id: id(), value: Some(records::to_value(&it)) }]);
        obey(&mut table, ended_and_begun(epoch, commit));
        complete(&mut table);
        assert_eq!(table.get("t").expect("known").stage, stage);
    }
}

#[test]
fn unanswered_commit_is_known_after_the_next_transaction_timed_out() {
    let time_out = |table: &mut TransactionTable, epoch| {
        let owner = (ProducerId::new(7), ProducerEpoch::new(epoch), None);
        obey(table, TransactionCommand::TimeOut { id: id(), owner, fresh: FRESH });
    };
    let mut table = begun_by_commit();
    time_out(&mut table, 6);
    assert_eq!(outcome(&table, ended(7, 5, true), now()), "= > 7/7");
    complete(&mut table);
    assert_eq!(outcome(&table, ended(7, 5, true), now()), "= > 7/7");
    assert_eq!(outcome(&table, ended(7, 5, false), now()), "INVALID_TRANSACTION_STATE");
    assert_eq!(outcome(&table, ended(7, 6, true), now()), "TRANSACTION_ABORTED");
    assert_eq!(outcome(&table, ended(7, 4, true), now()), "PRODUCER_FENCED");

    let mut taken_over = table.clone();
    obey(&mut taken_over, init(TIMEOUT));
    assert_eq!(outcome(&taken_over, ended(7, 5, true), now()), "PRODUCER_FENCED");

    // No commit began epoch 7. So its timeout must not make epoch 6, which was aborted, look committed.
    obey(&mut table, addition(7, 7, 0));
    time_out(&mut table, 7);
    assert_eq!(outcome(&table, ended(7, 6, true), now()), "PRODUCER_FENCED");
}

#[test]
fn release_removes_only_ids_that_have_rested_long_enough() {
    let release = |stage, now| {
        outcome(&at(stage, ForcedEnd::None), TransactionCommand::Release { ids: vec![id()], unused_for: TICK }, now)
    };
    for stage in [Stage::Empty, Stage::CompleteCommit, Stage::CompleteAbort] {
        assert_eq!(release(stage, now()), "= > released 0");
        assert_eq!(release(stage, now().after(TICK)), "gone > released 1");
    }
    for stage in [Stage::Ongoing, Stage::PrepareCommit, Stage::PrepareAbort] {
        assert_eq!(release(stage, now().after(TICK)), "= > released 0");
    }
}
