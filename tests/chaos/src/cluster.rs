//! Runs a test cluster of broker processes, and runs `flowstone` commands against it.

use crate::broker::{Broker, LOOK_INTERVAL};
use crate::failure::{Failure, Outcome};
use crate::network::{Network, Node};
use flowstone_test_support::{LIGHT_SETTINGS, Process, flowstone_binary};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Time limit for everything that a test waits for. It is long enough for slow machines.
pub const HANG: Duration = Duration::from_secs(90);

/// Options with which a [`Cluster`] is created.
#[derive(Debug)]
pub struct Setup {
    brokers: i32,
    settings: Vec<String>,
    flowstone: Option<PathBuf>,
    folder: Option<PathBuf>,
}

impl Setup {
    /// Creates options for a cluster with this number of brokers. The brokers get the ids from 1 on, and the
    /// [`LIGHT_SETTINGS`] of tests.
    pub fn new(brokers: i32) -> Setup {
        let settings = LIGHT_SETTINGS.map(|(key, value)| format!("{key}={value}")).into();
        Setup { settings, ..Setup::with_defaults(brokers) }
    }

    /// Like [`Self::new`], but the brokers keep their defaults.
    pub fn with_defaults(brokers: i32) -> Setup {
        Setup { brokers, settings: Vec::new(), flowstone: None, folder: None }
    }

    /// Sets a configuration key of all brokers, for example `storage.shards=1`.
    #[must_use]
    pub fn set(mut self, assignment: &str) -> Setup {
        self.settings.push(assignment.to_owned());
        self
    }

    /// Stores all files of the cluster in this folder instead of a temporary one.
    #[must_use]
    pub fn folder(mut self, folder: &Path) -> Setup {
        self.folder = Some(folder.to_owned());
        self
    }

    /// Sets the `flowstone` binary to run. The default is the one built alongside the tests.
    #[must_use]
    pub fn flowstone(mut self, flowstone: &Path) -> Setup {
        self.flowstone = Some(flowstone.to_owned());
        self
    }

    /// Creates the folders and proxies of the cluster. Does not start a broker.
    ///
    /// # Errors
    /// There is no `flowstone` binary, a folder cannot be created, or no port is free.
    pub fn prepare(self) -> Outcome<Cluster> {
        let flowstone = self.flowstone.map_or_else(flowstone_binary, Ok).map_err(Failure::new)?;
        let temporary = match &self.folder {
            Some(_) => None,
            None => Some(
                tempfile::Builder::new()
                    .prefix("flowstone-chaos-")
                    .tempdir()
                    .map_err(Failure::of("a temporary folder"))?,
            ),
        };
        let folder = self.folder.or_else(|| temporary.as_ref().map(|folder| folder.path().to_owned()));
        let folder = folder.ok_or_else(|| Failure::new("no folder"))?;
        let network = Arc::new(Network::default());
        let mut cluster = Cluster { flowstone, folder, network, brokers: Vec::new(), seeds: Vec::new(), temporary };
        for id in 1..=self.brokers {
            cluster.add(id)?;
        }
        for broker in &mut cluster.brokers {
            self.settings.iter().for_each(|assignment| broker.set(assignment.clone()));
        }
        cluster.seeds = cluster.brokers.iter().map(|broker| broker.peer().address()).collect();
        Ok(cluster)
    }

    /// Creates the cluster, starts all brokers, and waits until they are ready.
    ///
    /// # Errors
    /// [`prepare`](Self::prepare) fails, or a broker does not become ready.
    pub fn start(self) -> Outcome<Cluster> {
        let mut cluster = self.prepare()?;
        cluster.start_all()?;
        Ok(cluster)
    }
}

/// Broker processes that form a cluster. Dropping this value ends all of them.
#[derive(Debug)]
pub struct Cluster {
    flowstone: PathBuf,
    folder: PathBuf,
    network: Arc<Network>,
    brokers: Vec<Broker>,
    /// Addresses of the seed brokers. All brokers get the same list.
    seeds: Vec<SocketAddr>,
    /// Temporary folder of the cluster, if it has one. It is deleted after the brokers have ended.
    temporary: Option<TempDir>,
}

impl Cluster {
    /// Returns the proxied network between brokers and clients, into which tests inject faults.
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// Returns all brokers of the cluster, including stopped ones.
    pub fn brokers(&self) -> &[Broker] {
        &self.brokers
    }

    /// Returns the ids of all brokers in the cluster.
    pub fn ids(&self) -> Vec<i32> {
        self.brokers.iter().map(Broker::id).collect()
    }

    /// Returns the broker with this id.
    ///
    /// # Panics
    /// Panics if the cluster has no broker with this id.
    #[track_caller]
    pub fn broker(&mut self, id: i32) -> &mut Broker {
        self.brokers.iter_mut().find(|broker| broker.id() == id).expect("a broker of this cluster")
    }

    /// Adds a broker with the same list of seed brokers as the other brokers. Does not start the new broker.
    ///
    /// # Errors
    /// The broker's folder cannot be created, or no port is free.
    pub fn add(&mut self, id: i32) -> Outcome {
        let broker = Broker::new(id, &self.folder.join(format!("broker-{id}")), &self.network)?;
        self.brokers.push(broker);
        Ok(())
    }

    /// Starts a broker. Does not wait until it is ready.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start(&mut self, id: i32) -> Outcome {
        let (flowstone, seeds) = (self.flowstone.clone(), self.seeds.clone());
        self.broker(id).start(&flowstone, &seeds)
    }

    /// Starts a broker with a different list of seed brokers than the rest of the cluster has.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start_with_seeds(&mut self, id: i32, seeds: &[SocketAddr]) -> Outcome {
        let flowstone = self.flowstone.clone();
        self.broker(id).start(&flowstone, seeds)
    }

    /// Starts all stopped brokers, resumes all paused ones, and waits until all brokers are ready.
    ///
    /// # Errors
    /// A broker does not become ready.
    pub fn start_all(&mut self) -> Outcome {
        for id in self.ids() {
            if !self.broker(id).is_running() {
                self.start(id)?;
            } else if self.broker(id).is_paused() {
                self.broker(id).resume()?;
            }
        }
        self.ids().into_iter().try_for_each(|id| self.wait_ready(id))
    }

    /// Waits until the broker with this id is ready.
    ///
    /// # Errors
    /// The process has ended, or the broker is not ready after [`HANG`].
    pub fn wait_ready(&mut self, id: i32) -> Outcome {
        let began = Instant::now();
        let broker = self.broker(id);
        loop {
            match broker.ready()? {
                Ok(()) => return Ok(()),
                Err(reason) if began.elapsed() > HANG => {
                    let said = broker.last_messages();
                    return Err(Failure::new(format!("broker {id} is not ready: {reason}\n{said}")));
                }
                Err(_) => thread::sleep(LOOK_INTERVAL),
            }
        }
    }

    /// Returns the client addresses of all brokers, in the format of the option `--server`.
    pub fn servers(&self) -> String {
        self.brokers.iter().map(|broker| broker.client().address().to_string()).collect::<Vec<_>>().join(",")
    }

    /// Makes the test harness forget a killed broker. The broker is never restarted, and `flowstone` commands no longer
    /// get its address in their `--server` option.
    pub fn remove(&mut self, id: i32) {
        self.brokers.retain(|broker| broker.id() != id);
    }

    /// Cuts a broker off from all other brokers. Clients still reach the broker.
    pub fn isolate(&self, id: i32) {
        for other in self.ids() {
            if other != id {
                self.network.cut(Node::Broker(id), Node::Broker(other));
            }
        }
    }

    /// Builds a `flowstone` command that targets this cluster, without starting it.
    pub fn command(&self, arguments: &[&str]) -> Command {
        self.command_at(&self.servers(), arguments)
    }

    /// Starts a `flowstone` command that targets this cluster, with pipes for its output.
    ///
    /// # Errors
    /// The command cannot be started.
    pub fn spawn(&self, arguments: &[&str]) -> Outcome<Process> {
        Process::spawn(&mut self.command(arguments)).map_err(|error| Failure::new(error.to_string()))
    }

    fn command_at(&self, servers: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.flowstone);
        // What follows `--` belongs to another program.
        let (own, rest) = arguments.split_at(arguments.iter().position(|it| *it == "--").unwrap_or(arguments.len()));
        command.args(own).args(["--server", servers]).args(rest).env_remove("FLOWSTONE_SERVER");
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs a `flowstone` command with `broker` as its only `--server`, and returns the parsed JSON output.
    ///
    /// # Errors
    /// The broker is not running, or the command does not print JSON.
    pub(crate) fn json_of(&self, broker: &Broker, arguments: &[&str]) -> Outcome<serde_json::Value> {
        if !broker.is_running() || broker.is_paused() {
            return Err(Failure::new(format!("broker {} is stopped or paused", broker.id())));
        }
        let address = broker.client().address().to_string();
        let arguments = [arguments, &["-o", "json", "--timeout", "5s"]].concat();
        let output = self.command_at(&address, &arguments).output().map_err(Failure::of(arguments.join(" ")))?;
        serde_json::from_slice(&output.stdout).map_err(Failure::of(arguments.join(" ")))
    }

    /// Runs a `flowstone` command to completion and returns its output, whatever the exit code.
    ///
    /// # Errors
    /// The command cannot be started.
    pub fn run(&self, arguments: &[&str]) -> Outcome<Output> {
        self.command(arguments).output().map_err(Failure::of(format!("flowstone {}", arguments.join(" "))))
    }

    /// Runs a command that must succeed. Returns what it has written to stdout.
    ///
    /// # Errors
    /// The command fails.
    pub fn ok(&self, arguments: &[&str]) -> Outcome<String> {
        let output = self.run(arguments)?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let said = String::from_utf8_lossy(&output.stderr);
        Err(Failure::new(format!("flowstone {}: {}: {}", arguments.join(" "), output.status, said.trim())))
    }

    /// Runs a `flowstone` command with `-o json` and returns the parsed output.
    ///
    /// # Errors
    /// The command fails, or does not print JSON.
    pub fn json(&self, arguments: &[&str]) -> Outcome<serde_json::Value> {
        let text = self.ok(&[arguments, &["-o", "json"]].concat())?;
        serde_json::from_str(&text).map_err(Failure::of(format!("flowstone {}: {text}", arguments.join(" "))))
    }

    /// Repeats a command until it succeeds. Returns what it has written to stdout.
    ///
    /// # Errors
    /// The command still fails after [`HANG`].
    pub fn eventually(&self, arguments: &[&str]) -> Outcome<String> {
        let began = Instant::now();
        loop {
            match self.ok(arguments) {
                Err(_) if began.elapsed() < HANG => thread::sleep(LOOK_INTERVAL),
                done => return done,
            }
        }
    }

    /// Returns the id of the broker that leads a partition. Returns `None` if no leader is known.
    ///
    /// # Errors
    /// No broker answers.
    pub fn leader(&self, topic: &str, partition: usize) -> Outcome<Option<i32>> {
        let described = self.json(&["topic", "describe", topic])?;
        let leader = described["partitions"][partition]["leader"].as_i64();
        Ok(leader.and_then(|leader| i32::try_from(leader).ok()))
    }

    /// Waits until a partition has a leader other than the broker `other_than`. Returns the leader's id.
    ///
    /// # Errors
    /// There is no such leader after [`HANG`].
    pub fn wait_leader(&self, topic: &str, partition: usize, other_than: Option<i32>) -> Outcome<i32> {
        let began = Instant::now();
        loop {
            let leader = self.leader(topic, partition);
            match leader {
                Ok(Some(leader)) if Some(leader) != other_than => return Ok(leader),
                _ if began.elapsed() < HANG => thread::sleep(LOOK_INTERVAL),
                Ok(leader) => return Err(Failure::new(format!("{topic}-{partition} is still led by {leader:?}"))),
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Waits until every partition has a leader, and all of its replicas are in sync.
    ///
    /// # Errors
    /// The cluster is not healthy after [`HANG`].
    pub fn wait_healthy(&self) -> Outcome {
        self.eventually(&["cluster", "health"]).map(drop)
    }

    /// Prevents the cluster's files from being deleted on drop. Returns their directory.
    pub fn keep(&mut self) -> PathBuf {
        self.temporary.take().map_or_else(|| self.folder.clone(), TempDir::keep)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.network.close();
        // The brokers must end before their files are deleted.
        self.brokers.clear();
    }
}
