//! A cluster as its operator handles it: by command lines, and by what they print.

use flowstone_chaos::{Cluster, HANG, Process, Setup, flowstone_binary, free_address};
use flowstone_test_support::{Look, blocking};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

pub(super) const HEALTH: &str = "cluster health --timeout 15s";
pub(super) const DOCTOR: &str = "doctor --timeout 5s";
/// Pause after a look that has not found what it waits for. Each look starts a process.
const PAUSE: Duration = Duration::from_millis(400);

pub(super) struct Operator {
    pub(super) cluster: Cluster,
    /// The brokers' client ports. A proxy in front of them would accept connections for a broker that is down.
    pub(super) addresses: BTreeMap<i32, String>,
    /// The advice that has not been seen to go away, by the command that has printed it.
    pending: BTreeMap<String, Vec<String>>,
    folder: TempDir,
}

impl Operator {
    /// Prepares brokers 1 to `count`, of which the first three are the seeds.
    pub(super) fn prepare(count: i32) -> Self {
        let mut operator = Self::prepare_with_proxies(count);
        let peers: Vec<String> = (0..count).map(|_| free_address().to_string()).collect();
        let seeds = peers[..peers.len().min(3)].join(",");
        for (id, peer) in (1..).zip(&peers) {
            operator.set(id, &format!("listen.peer={peer} advertise.peer={peer} cluster.seeds={seeds}"));
        }
        operator
    }

    /// Like [`Self::prepare`], with links between the brokers that can be cut. They cost much processor time.
    pub(super) fn prepare_with_proxies(count: i32) -> Self {
        let mut cluster = Setup::new(count.min(3)).prepare().expect("a cluster");
        (4..=count).for_each(|id| cluster.add(id).expect("a broker"));
        let addresses = (1..=count).map(|id| (id, free_address().to_string())).collect();
        let folder = tempfile::tempdir().expect("a folder");
        let mut operator = Self { cluster, addresses, pending: BTreeMap::new(), folder };
        for (id, address) in operator.addresses.clone() {
            operator.set(id, &format!("listen.client={address} advertise.client={address}"));
            operator.set(id, "storage.busy_poll=false cluster.dense_offsets=always");
        }
        operator
    }

    /// Starts the prepared brokers. The autopilot is off, so that only the advice mends anything.
    pub(super) fn started(mut self) -> Self {
        self.cluster.start_all().expect("the brokers form a cluster");
        self.ok("cluster config set autopilot.mode=off");
        self
    }

    pub(super) fn of(count: i32) -> Self {
        Self::prepare(count).started()
    }

    /// Returns a path in the folder in which the commands run.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(super) fn data_dir(&mut self, id: i32) -> PathBuf {
        self.cluster.broker(id).data_dir().to_owned()
    }

    /// Sets keys for the next start of a broker. Spaces separate them.
    pub(super) fn set(&mut self, id: i32, settings: &str) {
        settings.split_whitespace().for_each(|setting| self.cluster.broker(id).set(setting));
    }

    /// Compiles C `code` into a library that brokers can preload.
    pub(super) fn library(&self, name: &str, code: &str) -> PathBuf {
        let library = self.path(name).with_extension("so");
        if !library.exists() {
            let source = library.with_extension("c");
            std::fs::write(&source, code).expect("written");
            let mut compiler = Command::new("cc");
            compiler.args(["-std=gnu23", "-shared", "-fPIC", "-o"]).arg(&library).arg(source);
            assert!(compiler.status().expect("a compiler").success());
        }
        library
    }

    /// Preloads `machine.c` from the broker's next start on. Returns the file that makes its disk faulty.
    pub(super) fn rig_machine(&mut self, id: i32, clock_ahead: Duration) -> PathBuf {
        let library = self.library("machine", include_str!("machine.c"));
        let fault = self.path(&format!("disk-fault-{id}"));
        let seconds = clock_ahead.as_secs();
        let prelude = format!("export LD_PRELOAD={library:?} DISK_FAULT={fault:?} CLOCK_AHEAD={seconds}");
        self.cluster.broker(id).set_prelude(prelude);
        fault
    }

    /// Starts a broker, and does not wait until it is ready.
    pub(super) fn start(&mut self, id: i32) {
        self.cluster.start(id).expect("it starts");
    }

    pub(super) fn stop(&mut self, id: i32) {
        self.cluster.broker(id).terminate(HANG).expect("it stops");
    }

    pub(super) fn restart(&mut self, id: i32, settings: &str) {
        self.stop(id);
        self.set(id, settings);
        self.start(id);
        self.cluster.wait_ready(id).expect("it is ready");
    }

    /// Starts a broker again with an empty data directory.
    pub(super) fn replace_disk(&mut self, id: i32) {
        self.stop(id);
        self.cluster.broker(id).wipe().expect("it has stopped");
        self.start(id);
    }

    pub(super) fn command(&self, line: &str) -> Command {
        let servers: Vec<&str> = self.addresses.values().map(String::as_str).collect();
        let mut command = Command::new(flowstone_binary().expect("the program"));
        command.args(line.split_whitespace()).env("FLOWSTONE_SERVER", servers.join(",")).current_dir(&self.folder);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    pub(super) fn spawn(&self, line: &str) -> Process {
        Process::spawn(&mut self.command(line)).expect("it starts")
    }

    /// Returns the stdout of a command that succeeds, and all output of one that fails.
    pub(super) fn run(&self, line: &str) -> Result<String, String> {
        let output = self.spawn(line).output(HANG).unwrap_or_else(|error| panic!("{line}: {error}"));
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() { Ok(printed) } else { Err(printed + &String::from_utf8_lossy(&output.stderr)) }
    }

    #[track_caller]
    pub(super) fn ok(&self, line: &str) -> String {
        self.run(line).unwrap_or_else(|said| panic!("{line}: {said}"))
    }

    #[track_caller]
    pub(super) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("{line} -o json"))).expect("JSON")
    }

    /// Writes each line of `values` as a record. `target` is a topic, and may have flags.
    #[track_caller]
    pub(super) fn produce(&self, target: &str, values: &str) {
        std::fs::write(self.path("values"), values).expect("written");
        self.ok(&format!("produce {target} values --timeout 60s"));
    }

    /// Creates a topic of one partition on `brokers`, such as `1,2`, with the record `first`.
    #[track_caller]
    pub(super) fn create_on(&self, topic: &str, brokers: &str) {
        self.ok(&format!("topic create {topic} -p 1 -r 1"));
        self.ok(&format!("partition move {topic} 0 --to {brokers}"));
        self.produce(topic, "first");
        until("a healthy cluster", || self.run(HEALTH));
    }

    /// Waits until `command` prints a line with `text`, and returns that line.
    #[track_caller]
    pub(super) fn sees(&self, command: &str, text: &str) -> String {
        until(&format!("`{command}` to print `{text}`"), || {
            let printed = self.run(command).unwrap_or_else(|said| said);
            printed.lines().find(|line| line.contains(text)).map(str::to_owned).ok_or(printed)
        })
    }

    /// Like [`Self::sees`], for advice that must be gone at the next [`Self::is_mended`].
    #[track_caller]
    pub(super) fn is_told(&mut self, command: &str, advice: &str) -> String {
        self.pending.entry(command.to_owned()).or_default().push(advice.to_owned());
        self.sees(command, advice)
    }

    /// Runs the command in `advice` that begins with `start`. It must succeed at its first attempt.
    #[track_caller]
    pub(super) fn follows(&self, advice: &str, start: &str) -> String {
        self.ok(command_in(advice, start))
    }

    /// Waits until the cluster is healthy, and none of the advice is given any more.
    #[track_caller]
    pub(super) fn is_mended(&mut self) {
        until("a healthy cluster", || self.run(HEALTH));
        for (command, advice) in std::mem::take(&mut self.pending) {
            until(&format!("`{command}` to succeed without {advice:?}"), || {
                let printed = self.run(&command)?;
                if advice.iter().any(|text| printed.contains(text)) { Err(printed) } else { Ok(()) }
            });
        }
    }
}

/// Returns the arguments of the first command in `advice` that begin with `start`.
#[track_caller]
pub(super) fn command_in<'a>(advice: &'a str, start: &str) -> &'a str {
    let mut commands = advice.split("flowstone ").skip(1).filter_map(|rest| rest.split(['`', ';']).next());
    commands.find(|command| command.starts_with(start)).unwrap_or_else(|| panic!("no `{start}` in: {advice}"))
}

#[track_caller]
pub(super) fn until<L: Look>(what: &str, mut look: impl FnMut() -> L) -> L::Found {
    blocking::until_within(HANG, what, || look().found().inspect_err(|_| std::thread::sleep(PAUSE)))
}

/// Returns the files below `folder`.
pub(super) fn files_in(folder: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

/// Returns a segment below `folder` that has `text`, and the position of the text.
pub(super) fn segment_with(folder: &Path, text: &str) -> Option<(PathBuf, usize)> {
    files_in(folder).into_iter().filter(|path| path.extension().is_some_and(|end| end == "log")).find_map(|path| {
        let position = std::fs::read(&path).ok()?.windows(text.len()).position(|bytes| bytes == text.as_bytes())?;
        Some((path, position))
    })
}
