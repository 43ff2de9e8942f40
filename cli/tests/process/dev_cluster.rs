//! Runs `flowstone dev -n N`, for tests: a cluster of real processes. Tests can send signals to each process.

use crate::running::{Ended, FLOWSTONE, Running, greeting};
use flowstone_test_support::{Look, Process, blocking, dev_port_flags};
use rustix::process::{Pid, Signal, kill_process};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// Time after which a test gives up waiting for a condition.
const HANG: Duration = Duration::from_secs(120);

/// A broker of the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Broker {
    pub(crate) id: i64,
    pub(crate) pid: Pid,
    pub(crate) client: String,
}

/// A running `flowstone dev -n N`. Dropping it kills the process, and the brokers end with it.
pub(crate) struct DevCluster {
    dev: Process,
    pub(crate) brokers: Vec<Broker>,
    /// Comma-separated client addresses of all brokers.
    pub(crate) servers: String,
    /// The same for Kafka clients.
    pub(crate) kafka: String,
    pub(crate) data: PathBuf,
}

impl DevCluster {
    /// Starts a cluster on free ports and waits until it is ready.
    #[track_caller]
    pub(crate) fn start(brokers: usize, data: Option<&Path>) -> DevCluster {
        DevCluster::with_flags(brokers, data, &[])
    }

    /// The same, with further flags of `flowstone dev`.
    #[track_caller]
    pub(crate) fn with_flags(brokers: usize, data: Option<&Path>, flags: &[&str]) -> DevCluster {
        let mut command = Command::new(FLOWSTONE);
        command
            .args(["dev", "-n", &brokers.to_string()])
            .args(dev_port_flags())
            .args(flags)
            .env_remove("FLOWSTONE_SERVER");
        if let Some(data) = data {
            command.arg("--data-dir").arg(data);
        }
        let mut dev = Process::logged(command.stdin(Stdio::null()).stdout(Stdio::piped())).expect("it starts");
        let greeting = greeting(&mut dev);
        let mut cluster =
            DevCluster { dev, brokers: Vec::new(), servers: String::new(), kafka: String::new(), data: PathBuf::new() };
        for line in greeting.lines() {
            let words: Vec<&str> = line.split_whitespace().collect();
            match words[..] {
                ["broker", id, "process", pid, "clients", client, ..] => cluster.brokers.push(Broker {
                    id: id.parse().expect("an id"),
                    pid: Pid::from_raw(pid.parse().expect("a process id")).expect("a process id"),
                    client: client.to_owned(),
                }),
                ["clients", servers] => cluster.servers = servers.to_owned(),
                ["Kafka", kafka] => cluster.kafka = kafka.to_owned(),
                ["data", data, ..] => cluster.data = PathBuf::from(data),
                _ => {}
            }
        }
        assert_eq!(cluster.brokers.len(), brokers, "{greeting}");
        cluster
    }

    /// Runs a command against the cluster, without input.
    #[track_caller]
    pub(crate) fn run(&self, arguments: &[&str]) -> Ended {
        self.begin(arguments).end()
    }

    /// Runs a command against the cluster, with input.
    #[track_caller]
    pub(crate) fn feed(&self, arguments: &[&str], input: &[u8]) -> Ended {
        self.begin(arguments).with_input(input)
    }

    /// Starts a command against the cluster, and does not wait until it ends.
    #[track_caller]
    pub(crate) fn begin(&self, arguments: &[&str]) -> Running {
        Running::start(&[arguments, &["--server", &self.servers]].concat())
    }

    #[track_caller]
    pub(crate) fn broker(&self, id: i64) -> &Broker {
        self.brokers.iter().find(|broker| broker.id == id).expect("one of its brokers")
    }

    /// Sends a signal to the process of one broker.
    #[track_caller]
    pub(crate) fn signal(&self, id: i64, signal: Signal) {
        kill_process(self.broker(id).pid, signal).expect("it runs");
    }

    /// Waits until a partition has a leader, and returns the leader's id.
    #[track_caller]
    pub(crate) fn leader(&self, topic: &str, partition: usize) -> i64 {
        let mut leader = None;
        until("a leader", || {
            let described = self.run(&["topic", "describe", topic, "-o", "json"]).json();
            leader = described["partitions"][partition]["leader"].as_i64();
            leader.is_some()
        });
        leader.expect("there is one")
    }

    /// Waits until the cluster is healthy: every partition has a leader and all its replicas.
    #[track_caller]
    pub(crate) fn healthy(&self) {
        until("health", || {
            let health = self.run(&["cluster", "health"]);
            let told = || String::from_utf8_lossy(&health.stdout).into_owned() + &health.stderr;
            if health.status.success() { Ok(()) } else { Err(told()) }
        });
    }

    /// Sends `signal` to `flowstone dev` and waits for the process to exit. Returns its result and its stderr.
    #[track_caller]
    pub(crate) fn end(self, signal: Signal) -> (Ended, String) {
        self.dev.signal(signal).expect("it runs");
        self.ends()
    }

    /// Waits for `flowstone dev` to exit on its own. Returns its result and its stderr.
    #[track_caller]
    pub(crate) fn ends(self) -> (Ended, String) {
        let ended = Ended::of(self.dev);
        let messages = ended.stderr.clone();
        (ended, messages)
    }
}

/// Returns whether a process is running. A zombie process does not count: it has ended, but its parent has not waited
/// for it.
pub(crate) fn runs(pid: Pid) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()));
    // The state comes after the name. The name is in brackets and may contain any characters.
    status.is_ok_and(|status| !status.rsplit(')').next().is_some_and(|rest| rest.trim_start().starts_with('Z')))
}

/// Waits until a condition holds. Panics after a time that is long enough for slow machines.
#[track_caller]
pub(crate) fn until<L: Look>(what: &str, condition: impl FnMut() -> L) -> L::Found {
    blocking::until_within(HANG, what, condition)
}
