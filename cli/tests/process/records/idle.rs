//! Tests that a command that waits prints on stderr what it is waiting for.

use crate::daemon::{Daemon, Setup};
use crate::running::Running;
use flowstone_api::groups_client::GroupsClient;
use flowstone_api::transactions_client::TransactionsClient;
use flowstone_client::Client;
use flowstone_protocol::pb;
use flowstone_test_support::blocking::until;
use rustix::process::Signal;
use std::io::{BufRead, BufReader};

/// Reads the messages of a running command until a message contains `part`.
#[track_caller]
fn says(running: &mut Running, part: &str) {
    let stderr = running.child.stderr.take().expect("stderr is piped");
    let mut said = Vec::new();
    for line in BufReader::new(stderr).lines().map_while(Result::ok) {
        if line.contains(part) {
            return;
        }
        said.push(line);
    }
    panic!("it should say `{part}`: {said:?}");
}

#[test]
fn waiting_commands_name_reason() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    broker.run(&["topic", "create", "t"]).ok();
    for (arguments, part) in [
        (&["produce", "t"][..], "waiting for lines from stdin"),
        (&["consume", "t"], "waiting for more records; Ctrl-C ends the command"),
        (&["consume", "t", "-n", "3"], "waiting for 3 more records"),
        (&["consume", "t", "--until", "100"], "waiting for records up to offset 100"),
        (&["consume", "t", "-g", "g"], "waiting for more records"),
    ] {
        let mut command = broker.begin(arguments);
        // The command's stdin stays open while it runs.
        says(&mut command, part);
        command.signal(Signal::TERM).expect("it runs");
    }
}

#[test]
fn member_waiting_for_others_names_their_partitions() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    broker.run(&["topic", "create", "t"]).ok();
    let mut first = broker.begin(&["consume", "t", "-g", "g"]);
    says(&mut first, "waiting for more records");
    first.signal(Signal::STOP).expect("it runs");
    broker.feed(&["produce", "t"], b"1\n").ok();
    let mut second = broker.begin(&["consume", "t", "-g", "g", "-e"]);
    says(&mut second, "waiting for other members of group g to read t/0");
    first.signal(Signal::CONT).expect("it runs");
    assert_eq!(second.end().text(), "", "the first one has read it");
}

#[test]
fn group_with_stuck_member_fails_after_timeout() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Setup::new(&folder.path().join("data")).set("group.session_timeout=60 s").start();
    broker.run(&["topic", "create", "t"]).ok();
    let mut stuck = broker.begin(&["consume", "t", "-g", "g"]);
    says(&mut stuck, "waiting for more records");
    stuck.signal(Signal::STOP).expect("it runs");
    broker.feed(&["produce", "t"], b"1\n").ok();
    let waited = until("a member that has joined within its timeout", || {
        let ended = broker.run(&["consume", "t", "-g", "g", "-e", "--timeout", "3s"]);
        if ended.stderr.contains("has not read t/0") { Ok(ended) } else { Err(ended.stderr) }
    });
    waited.fails(4, &["flowstone group describe g", "--timeout waits longer"]);
    stuck.signal(Signal::KILL).expect("it is stopped");
}

/// Commits an offset for `group` inside a transaction with the transactional id `id`. Leaves the transaction open, as a
/// crashed application would.
async fn hold_offset(server: &str, group: &str, id: &str) {
    let client = Client::connect(server).await.expect("a client");
    // Building the producer creates the transactional id.
    drop(client.producer().transactional_id(id).build().await.expect("a producer"));
    let address = format!("http://{server}");
    let mut transactions = TransactionsClient::connect(address.clone()).await.expect("a connection");
    let init = pb::InitTransactionsRequest { transactional_id: id.to_owned(), timeout_ms: 60_000 };
    let identity = transactions.init_transactions(init).await.expect("an identity").into_inner();
    let transaction = pb::TransactionRef {
        transactional_id: id.to_owned(),
        producer_id: identity.producer_id,
        producer_epoch: identity.producer_epoch,
    };
    let mut groups = GroupsClient::connect(address).await.expect("a connection");
    let all = pb::FetchOffsetsRequest { group: group.to_owned(), ..Default::default() };
    let committed = groups.fetch_offsets(all).await.expect("offsets").into_inner().offsets.remove(0);
    let held = pb::CommitOffsetsRequest {
        group: group.to_owned(),
        offsets: vec![pb::CommitOffset {
            topic_id: committed.topic_id,
            partition: committed.partition,
            offset: committed.offset,
            leader_epoch: -1,
            metadata: String::new(),
        }],
        transaction: Some(transaction),
        ..Default::default()
    };
    assert_eq!(groups.commit_offsets(held).await.expect("an answer").into_inner().errors, []);
}

#[test]
fn open_transaction_of_group_is_named_until_timeout() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Setup::new(&folder.path().join("data")).start();
    broker.run(&["topic", "create", "t"]).ok();
    broker.feed(&["produce", "t"], b"1\n").ok();
    broker.run(&["consume", "t", "-g", "g", "-e"]).ok();
    broker.feed(&["produce", "t"], b"2\n").ok();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(hold_offset(&broker.server, "g", "copier"));
    let consume = ["consume", "t", "-g", "g", "-e"];
    broker
        .run(&[&consume[..], &["--timeout", "6s"]].concat())
        .fails(4, &["an open transaction of producer", "--timeout waits longer"]);
    let mut waiting = broker.begin(&consume);
    says(&mut waiting, "an open transaction of producer");
    broker.run(&["txn", "abort", "copier"]).ok();
    assert_eq!(waiting.end().text(), "2\n");
}
