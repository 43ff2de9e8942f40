//! Tests with brokers whose wall clocks are wrong. They need libfaketime.

use std::io::Write;
use std::process::Stdio;
use std::time::{Duration, Instant};

use flowstone_chaos::{Cluster, HANG, Link, Node, Process, Setup};
use flowstone_test_support::blocking::until_within;

/// Time in which retention has looked at every partition. Only waiting can show that it deletes nothing.
const RETENTION_ROUND: Duration = Duration::from_secs(35);
const PATIENCE: Duration = Duration::from_secs(150);
const RECORDS: usize = 300;

/// Starts a cluster whose clocks are wrong by `offsets`, with a topic that keeps records for a week and one that keeps
/// them for a second.
fn start(offsets: &[&str]) -> Cluster {
    let mut cluster = Setup::new(offsets.len() as i32).prepare().expect("folders and ports");
    for (id, offset) in (1..).zip(offsets) {
        cluster.broker(id).set_clock(offset).expect("a clock");
    }
    cluster.start_all().expect("a cluster");
    cluster.eventually(&["topic", "create", "week", "-p", "3"]).expect("a topic");
    cluster.eventually(&["topic", "create", "second", "-c", "retention.ms=1000"]).expect("a topic");
    write(&cluster, "week");
    cluster.eventually(&["consume", "week", "-e", "--group", "readers"]).expect("committed offsets");
    cluster
}

fn restart(cluster: &mut Cluster, id: i32, offset: &str) {
    cluster.broker(id).terminate(HANG).expect("it stops");
    cluster.broker(id).set_clock(offset).expect("a clock");
    cluster.start(id).and_then(|()| cluster.wait_ready(id)).expect("it starts");
}

fn write(cluster: &Cluster, topic: &str) {
    let file = cluster.brokers()[0].data_dir().with_file_name("lines");
    std::fs::write(&file, "record\n".repeat(RECORDS)).expect("a file");
    cluster.ok(&["produce", topic, &file.to_string_lossy()]).expect("records with the right time are accepted");
}

fn records(cluster: &Cluster, topic: &str) -> usize {
    cluster.eventually(&["consume", topic, "-e"]).expect("a read").lines().count()
}

/// Waits until the health's text does, or does not, contain `words`, and returns it.
fn health(cluster: &Cluster, words: &str, has_them: bool) -> String {
    until_within(PATIENCE, words, || {
        let text = cluster.ok(&["cluster", "health"]).map_err(|failure| failure.to_string())?;
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        if text.contains(words) == has_them { Ok(text) } else { Err(text) }
    })
}

fn wait_for_metric(cluster: &mut Cluster, id: i32, name: &str, value: f64) {
    until_within(PATIENCE, name, || cluster.broker(id).metric(name).is_ok_and(|found| found == value));
}

fn wait_until_it_leads_nothing(cluster: &Cluster, id: i32) {
    for partition in 0..3 {
        cluster.wait_leader("week", partition, Some(id)).expect("another leader");
    }
}

/// Waits until retention has emptied the topic `second`, and checks that it has spared all that is not old.
fn only_old_records_expire(cluster: &Cluster) {
    let began = Instant::now();
    until_within(PATIENCE, "old records expire", || records(cluster, "second") == 0);
    std::thread::sleep(RETENTION_ROUND.saturating_sub(began.elapsed()));
    assert_eq!(records(cluster, "week"), RECORDS);
    let unread = cluster.eventually(&["consume", "week", "-e", "--group", "readers"]).expect("a read");
    assert_eq!(unread, "", "the group has its offsets");
}

fn nothing_expires(cluster: &Cluster) {
    write(cluster, "second");
    std::thread::sleep(RETENTION_ROUND);
    assert_eq!([records(cluster, "week"), records(cluster, "second")], [RECORDS; 2]);
}

#[test]
#[ignore = "long: waits for rounds of retention"]
fn one_clock_a_month_ahead_deletes_nothing_early_and_its_broker_does_not_lead() {
    let mut cluster = start(&["+0"; 3]);
    restart(&mut cluster, 3, "+30d");
    health(&cluster, "broker 3 is 30 days ahead of that of brokers 1, 2", true);
    wait_for_metric(&mut cluster, 3, "flowstone_clock_wrong", 1.0);
    wait_until_it_leads_nothing(&cluster, 3);
    write(&cluster, "second");
    only_old_records_expire(&cluster);
    cluster.broker(3).set_clock("+0").expect("a clock");
    health(&cluster, "clock", false);
}

#[test]
#[ignore = "long: waits for rounds of retention"]
fn two_clocks_a_month_ahead_from_the_start_delete_by_the_third_even_while_it_is_cut_off() {
    let cluster = start(&["+0", "+30d", "+30d"]);
    health(&cluster, "broker 1 is 30 days behind that of brokers 2, 3", true);
    wait_until_it_leads_nothing(&cluster, 1);
    write(&cluster, "second");
    cluster.isolate(1);
    std::thread::sleep(RETENTION_ROUND);
    cluster.network().heal();
    only_old_records_expire(&cluster);
}

#[test]
#[ignore = "long: waits for rounds of retention"]
fn clocks_that_all_jump_ahead_delete_nothing_until_they_are_corrected() {
    let mut cluster = start(&["+0"; 3]);
    for id in 1..=3 {
        cluster.broker(id).set_clock("+30d").expect("a clock");
    }
    for id in 1..=3 {
        wait_for_metric(&mut cluster, id, "flowstone_expiry_paused", 1.0);
    }
    nothing_expires(&cluster);
    for id in 1..=3 {
        cluster.broker(id).set_clock("+0").expect("a clock");
    }
    health(&cluster, "clock", false);
    only_old_records_expire(&cluster);
}

#[test]
#[ignore = "long: waits for rounds of retention"]
fn clock_that_is_behind_is_named_and_delays_deletions_until_it_is_ignored() {
    let mut cluster = start(&["+0"; 3]);
    restart(&mut cluster, 3, "-1d");
    let text = health(&cluster, "broker 3 is 24 hours behind that of brokers 1, 2", true);
    assert!(text.contains("flowstone cluster clock ignore BROKER"), "{text}");
    wait_until_it_leads_nothing(&cluster, 3);
    nothing_expires(&cluster);
    cluster.ok(&["cluster", "clock", "ignore", "3"]).expect("ignored");
    only_old_records_expire(&cluster);
    cluster.broker(3).set_clock("+0").expect("a clock");
    health(&cluster, "let it count again: flowstone cluster clock ignore", true);
    cluster.ok(&["cluster", "clock", "ignore", "3", "--undo"]).expect("it counts");
    health(&cluster, "clock", false);
}

#[test]
#[ignore = "long: waits for rounds of retention"]
fn two_clocks_a_day_behind_take_writes_whose_stamps_outlive_the_correction() {
    let mut cluster = start(&["+0"; 3]);
    let settings = ["-c", "retention.ms=1h", "-c", "segment.ms=1000", "-c", "message.timestamp.type=LogAppendTime"];
    cluster.ok(&[&["topic", "create", "stamped"][..], &settings].concat()).expect("a topic");
    restart(&mut cluster, 2, "-1d");
    restart(&mut cluster, 3, "-1d");
    health(&cluster, "broker 1 is 24 hours ahead of that of brokers 2, 3", true);
    cluster.wait_leader("stamped", 0, Some(1)).expect("a leader whose clock is behind");
    write(&cluster, "stamped");
    nothing_expires(&cluster);
    restart(&mut cluster, 2, "+0");
    restart(&mut cluster, 3, "+0");
    health(&cluster, "clock", false);
    only_old_records_expire(&cluster);
    assert_eq!(records(&cluster, "stamped"), RECORDS);
}

#[test]
#[ignore = "long: waits for rounds of retention"]
fn start_far_from_the_last_run_is_doubted_across_restarts_until_it_is_confirmed() {
    let mut cluster = start(&["+0"]);
    restart(&mut cluster, 1, "+30d");
    restart(&mut cluster, 1, "+30d");
    health(&cluster, "if it is right: flowstone cluster clock confirm", true);
    nothing_expires(&cluster);
    assert!(cluster.broker(1).messages().contains("30 days ahead of its last run"));
    cluster.ok(&["cluster", "clock", "confirm"]).expect("confirmed");
    health(&cluster, "clock", false);
    until_within(PATIENCE, "a month has passed", || records(&cluster, "week") == 0);

    restart(&mut cluster, 1, "+0");
    health(&cluster, "30 days behind its last run", true);
    cluster.ok(&["cluster", "clock", "confirm"]).expect("confirmed");
    health(&cluster, "clock", false);
}

#[test]
#[ignore = "long: waits for comparisons of clocks"]
fn only_replica_with_a_clock_ahead_runs_no_delayed_job_early() {
    let mut cluster = start(&["+0"; 3]);
    cluster.eventually(&["topic", "create", "jobs", "-p", "1", "-r", "1"]).expect("a topic");
    cluster.eventually(&["queue", "create", "mail", "--topic", "jobs"]).expect("a queue");
    let leader = cluster.wait_leader("jobs", 0, None).expect("a leader");
    cluster.broker(leader).set_clock("+30d").expect("a clock");
    wait_for_metric(&mut cluster, leader, "flowstone_clock_wrong", 1.0);
    let file = cluster.brokers()[0].data_dir().with_file_name("job");
    for (job, flags) in [("later", &["--delay", "6d"][..]), ("now", &[])] {
        std::fs::write(&file, job).expect("a file");
        cluster.ok(&[&["produce", "jobs", &file.to_string_lossy()][..], flags].concat()).expect("a job");
    }
    assert_eq!(cluster.ok(&["queue", "work", "mail", "-n", "1", "--", "cat"]).expect("a job").trim(), "now");
}

#[test]
#[ignore = "long: waits for comparisons of clocks"]
fn clock_in_doubt_makes_no_transactional_id_look_unused() {
    let mut cluster = start(&["+0"]);
    let file = cluster.brokers()[0].data_dir().with_file_name("lines");
    cluster.ok(&["produce", "week", &file.to_string_lossy(), "--transactional-id", "app"]).expect("a transaction");
    cluster.broker(1).set_clock("+30d").expect("a clock");
    wait_for_metric(&mut cluster, 1, "flowstone_expiry_paused", 1.0);
    let refusal = cluster.ok(&["txn", "forget", "app"]).expect_err("a refusal").to_string();
    assert!(refusal.contains("`--unused-for 0s`"), "{refusal}");
    until_within(PATIENCE, "the last markers", || {
        cluster.json(&["txn", "forget", "app", "--unused-for", "0s"]).is_ok_and(|ids| ids["forgotten"] == 1)
    });
}

#[test]
#[ignore = "long: waits for comparisons of clocks"]
fn coordinator_whose_clock_has_leapt_aborts_no_inherited_transaction() {
    let mut cluster = start(&["+0"; 3]);
    let mut command = cluster.command(&["produce", "week", "--transactional-id", "app"]);
    let mut producer = Process::spawn(command.stdin(Stdio::piped())).expect("it starts");
    let mut input = producer.child.stdin.take().expect("a pipe");
    writeln!(input, "first").expect("it reads");
    let coordinator = until_within(PATIENCE, "an open transaction", || {
        let described = cluster.json(&["txn", "describe", "app"]).map_err(|failure| failure.to_string())?;
        described["coordinator"]
            .as_i64()
            .filter(|_| described["state"] == "ongoing")
            .ok_or_else(|| described.to_string())
    });
    for id in (1..=3).filter(|id| i64::from(*id) != coordinator) {
        cluster.broker(id).set_clock("+30d").expect("a clock");
    }
    until_within(PATIENCE, "another coordinator", || {
        cluster.json(&["txn", "describe", "app"]).is_ok_and(|described| described["coordinator"] != coordinator)
    });
    writeln!(input, "second").expect("it reads");
    drop(input);
    assert!(producer.wait(PATIENCE).expect("it ends").success());
}

#[test]
#[ignore = "long: waits until a question is overdue"]
fn broker_that_cannot_read_a_live_clock_deletes_nothing_until_it_is_ignored() {
    let mut cluster = Setup::new(3).start().expect("a cluster");
    let controller = cluster.json(&["cluster", "info"]).expect("an answer")["controller"].as_i64().expect("an id");
    let asker = controller as i32 % 3 + 1;
    let silent = asker % 3 + 1;
    wait_for_metric(&mut cluster, silent, "flowstone_expiry_paused", 0.0);
    cluster.network().cut(Node::Broker(asker), Node::Broker(silent));
    restart(&mut cluster, asker, "+0");
    health(&cluster, "until it works: flowstone cluster clock ignore", true);
    wait_for_metric(&mut cluster, asker, "flowstone_expiry_paused", 1.0);
    cluster.ok(&["cluster", "clock", "ignore", &silent.to_string()]).expect("ignored");
    wait_for_metric(&mut cluster, asker, "flowstone_expiry_paused", 0.0);
    health(&cluster, &format!("cannot read the clock of broker {silent}"), false);

    // A round trip of a second is good enough.
    cluster.ok(&["cluster", "clock", "ignore", &silent.to_string(), "--undo"]).expect("it counts");
    wait_for_metric(&mut cluster, asker, "flowstone_expiry_paused", 1.0);
    for (from, to) in [(asker, silent), (silent, asker)] {
        let slow = Link { delay: Duration::from_millis(500), ..Link::default() };
        cluster.network().set(Node::Broker(from), Node::Broker(to), slow);
    }
    wait_for_metric(&mut cluster, asker, "flowstone_expiry_paused", 0.0);
    health(&cluster, "clock", false);
}
