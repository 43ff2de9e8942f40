//! Tests queues while their leaders and their workers are killed.
//!
//! Two workloads share the cluster. One is `flowstone verify queue`. The other is an ordered queue whose workers are
//! processes of `flowstone queue work`; their commands append to one file.

use flowstone_chaos::{Cluster, HANG, Process, Setup, flowstone_binary};
use flowstone_test_support::blocking::until_within;
use rustix::process::Signal;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::Instant;
use tempfile::TempDir;

/// Deliveries of a record. The test's own kills must not use them up.
const ATTEMPTS: &str = "8";
const KEYS: usize = 20;
/// The record whose command kills its worker.
const POISON: usize = 7;

/// Makes the tests with 50 workers take turns. With less than a core, such a test can time out.
static FIFTY_WORKERS: Mutex<()> = Mutex::new(());

/// The workers of the queue `mail`, whose records are numbers.
struct Crew {
    folder: TempDir,
    servers: String,
    workers: Vec<Process>,
    /// Number of records that were written.
    written: usize,
    /// Number of workers that a command has killed.
    poisoned: usize,
}

impl Crew {
    fn start(cluster: &Cluster, workers: usize) -> Crew {
        cluster.ok(&["topic", "create", "jobs", "-p", "3"]).expect("a topic");
        let settings =
            ["--dead-letters", "dead", "--order", "key", "--lock", "1s", "--backoff", "0", "--attempts", ATTEMPTS];
        cluster.ok(&[&["queue", "create", "mail", "--topic", "jobs"][..], &settings].concat()).expect("a queue");
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut crew = Crew { folder, servers: cluster.servers(), workers: Vec::new(), written: 0, poisoned: 0 };
        crew.workers = (0..workers).map(|_| crew.worker()).collect();
        crew
    }

    fn worker(&self) -> Process {
        let script =
            format!("read n; sleep 0.05; if [ $n = {POISON} ]; then kill -s KILL $PPID; sleep 60; fi; echo $n >> done");
        let mut worker = Command::new(flowstone_binary().expect("the program"));
        worker.args(["queue", "work", "mail", "--server", &self.servers, "--timeout", "60s", "--parallel", "4"]);
        worker.args(["--", "sh", "-c", &script]).current_dir(self.folder.path()).stdin(Stdio::null());
        Process::logged(&mut worker).expect("it starts")
    }

    fn write(&mut self, cluster: &Cluster, count: usize) {
        let (numbers, file) = (self.written..self.written + count, self.folder.path().join("input"));
        fs::write(&file, String::from_iter(numbers.map(|number| format!("{}:{number}\n", number % KEYS))))
            .expect("written");
        cluster.ok(&["produce", "jobs", file.to_str().expect("text"), "-k", ":", "--timeout", "60s"]).expect("stored");
        self.written += count;
    }

    /// Replaces the workers that the poison record has killed. No other may have ended.
    fn revive(&mut self) {
        for at in 0..self.workers.len() {
            if let Some(status) = self.workers[at].child.try_wait().expect("it is our child") {
                assert_eq!(status.signal(), Some(Signal::KILL.as_raw()), "{status}: {}", self.workers[at].log());
                (self.workers[at], self.poisoned) = (self.worker(), self.poisoned + 1);
            }
        }
    }

    /// Returns the records whose commands have ended, in that order.
    fn done(&self) -> Vec<usize> {
        let text = fs::read_to_string(self.folder.path().join("done")).unwrap_or_default();
        text.lines().map(|line| line.parse().expect("a number")).collect()
    }

    /// Waits until `count` further commands have ended, or all that can.
    fn goes_on(&mut self, cluster: &Cluster, count: usize) {
        let (wanted, began) = (self.done().len() + count, Instant::now());
        until_within(HANG, "the workers go on", || {
            self.revive();
            let done = self.done();
            let (ended, done) = (done.len(), BTreeSet::from_iter(done));
            let open = Vec::from_iter((0..self.written).filter(|it| it % KEYS != POISON && !done.contains(it)));
            if ended >= wanted || open.is_empty() {
                return Ok(());
            }
            // Describing the queue starts three processes, so it waits until a failure is likely.
            let state = if began.elapsed() > HANG / 2 { state_of_queue(cluster) } else { String::new() };
            Err(format!("{ended} of {wanted} commands have ended, and these records are open: {open:?}\n{state}"))
        });
    }

    fn finish(mut self, cluster: &Cluster) {
        until_within(HANG, "the queue is finished", || {
            self.revive();
            let described = cluster.json(&["queue", "describe", "mail", "--open=1"]).map_err(|it| it.to_string())?;
            if described["figures"]["lag"] == 0 { Ok(()) } else { Err(described.to_string()) }
        });
        let dead = cluster.eventually(&["consume", "dead", "-e"]).expect("dead letters");
        assert_eq!(BTreeSet::from_iter(dead.lines()), BTreeSet::from([POISON.to_string().as_str()]));
        assert!(self.poisoned > 1, "the poison record has killed {} workers", self.poisoned);

        // A command may run again after a kill, but before the next one of its key.
        let mut by_key = BTreeMap::<usize, Vec<usize>>::new();
        self.done().into_iter().for_each(|number| by_key.entry(number % KEYS).or_default().push(number));
        for key in 0..KEYS {
            let mut done = by_key.remove(&key).unwrap_or_default();
            done.dedup();
            assert_eq!(done, Vec::from_iter((key..self.written).step_by(KEYS).filter(|number| *number != POISON)));
        }
    }
}

/// Describes the queue `mail`, its dead letters and the cluster, for the message of a failure.
fn state_of_queue(cluster: &Cluster) -> String {
    [&["queue", "describe", "mail", "--open=20"][..], &["consume", "dead", "-e"], &["partition", "list"]]
        .map(|command| cluster.ok(command).unwrap_or_else(|error| error.to_string()))
        .join("\n")
}

/// Returns the number of records that `flowstone verify queue` has written.
fn verified_records(cluster: &Cluster) -> Option<u64> {
    let described = cluster.json(&["topic", "describe", "checked"]).ok()?;
    described["partitions"].as_array()?.iter().map(|partition| partition["records"].as_u64()).sum()
}

/// Kills a leader and a worker's process in each round. The last leader stays down. Returns the report of `flowstone verify queue`.
fn survives_kills(rounds: usize, processes: usize, flags: &[&str]) -> Value {
    let mut cluster = Setup::new(3).start().expect("three brokers form a cluster");
    let verify = ["verify", "queue", "--for", "1h", "--name", "checked", "-o", "json"];
    let verify = cluster.spawn(&[&verify, flags].concat()).expect("it starts");
    let mut crew = Crew::start(&cluster, processes);
    let verify_goes_on = |cluster: &Cluster, crew: &mut Crew| {
        let before = until_within(HANG, "verify has its topic", || verified_records(cluster));
        until_within(HANG, "verify writes", || {
            crew.revive();
            verified_records(cluster) > Some(before + 50)
        });
    };
    verify_goes_on(&cluster, &mut crew);
    for round in 0..rounds {
        cluster.start_all().expect("the killed broker comes back");
        cluster.wait_healthy().expect("it catches up");
        // One broker leads a partition of each workload.
        let leader = cluster.wait_leader("checked", round % 3, None).expect("a leader");
        let (partition, to) = ((round % 3).to_string(), leader.to_string());
        cluster.eventually(&["partition", "transfer-leader", "jobs", &partition, "--to", &to]).expect("it leads");
        crew.write(&cluster, 160);
        crew.goes_on(&cluster, 10);
        crew.workers[round % processes] = crew.worker();
        cluster.broker(leader).kill().expect("it runs");
        cluster.wait_leader("checked", round % 3, Some(leader)).expect("another leads");
        crew.goes_on(&cluster, 100);
        verify_goes_on(&cluster, &mut crew);
    }
    verify.signal(Signal::INT).expect("it runs");
    crew.finish(&cluster);
    let output = verify.output(HANG * 2).expect("it ends");
    let (report, said) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{}: {report}{said}", output.status);
    let report: Value = serde_json::from_str(&report).expect("a report");
    assert_eq!(report["result"], "ok");
    report
}

#[test]
fn queues_finish_every_record_although_leaders_and_workers_are_killed() {
    survives_kills(1, 3, &["--workers", "12", "--rate", "100", "--lock", "1s"]);
}

#[test]
#[ignore = "long: kills twelve leaders under 50 workers"]
fn queues_of_fifty_workers_finish_every_record_although_leaders_and_workers_are_killed() {
    let _turn = FIFTY_WORKERS.lock();
    eprintln!("{:#}", survives_kills(12, 6, &["--workers", "50"]));
}

#[test]
#[ignore = "long: kills six leaders under 50 workers"]
fn each_job_of_a_transaction_has_one_output_although_leaders_and_workers_are_killed() {
    let _turn = FIFTY_WORKERS.lock();
    eprintln!("{:#}", survives_kills(6, 3, &["--workers", "50", "--rate", "100", "--transactions"]));
}
