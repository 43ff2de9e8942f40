//! Runs `flowstone broker` as a separate process, for tests. Its data directory is kept when the process ends.

use crate::dev_cluster::until;
use crate::running::{Ended, FLOWSTONE, HANG, Running};
use flowstone_test_support::{LIGHT_SETTINGS, Process, free_address};
use rustix::process::Signal;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// A running `flowstone broker`. Dropping it kills the process.
pub(crate) struct Daemon {
    pub(crate) process: Process,
    /// `HOST:PORT` of the broker's client listener.
    pub(crate) server: String,
    /// `HOST:PORT` of the broker's admin listener.
    pub(crate) admin: String,
    /// Time from the start of the process until the broker logged `ready`.
    pub(crate) ready_after: Duration,
}

/// Settings for starting a broker.
pub(crate) struct Setup {
    data_dir: PathBuf,
    client: String,
    set: Vec<String>,
    arguments: Vec<String>,
    open_files: Option<u32>,
}

impl Setup {
    /// Creates settings for a broker that listens on any free ports.
    pub(crate) fn new(data_dir: &Path) -> Setup {
        let (data_dir, client) = (data_dir.to_owned(), "127.0.0.1:0".to_owned());
        let set = LIGHT_SETTINGS.map(|(key, value)| format!("{key}={value}")).into();
        Setup { data_dir, client, set, arguments: Vec::new(), open_files: None }
    }

    /// Sets the `HOST:PORT` on which the broker listens for clients.
    pub(crate) fn at(mut self, server: &str) -> Setup {
        self.client = server.to_owned();
        self
    }

    /// Picks a fixed client address for the broker, so that clients can reconnect after a restart.
    pub(crate) fn at_one_address(self) -> Setup {
        self.at(&free_address().to_string())
    }

    /// Returns the `HOST:PORT` on which the broker listens for clients.
    pub(crate) fn address(&self) -> &str {
        &self.client
    }

    /// Sets a key of the broker's configuration. `assignment` has the form `key=value`.
    pub(crate) fn set(mut self, assignment: &str) -> Setup {
        self.set.push(assignment.to_owned());
        self
    }

    /// Adds an argument to the broker's command line.
    pub(crate) fn argument(mut self, argument: &str) -> Setup {
        self.arguments.push(argument.to_owned());
        self
    }

    /// Limits the number of files that the broker can open, with `ulimit -n`.
    pub(crate) fn open_files(mut self, count: u32) -> Setup {
        self.open_files = Some(count);
        self
    }

    /// Returns the command that runs the broker.
    pub(crate) fn command(&self) -> Command {
        std::fs::create_dir_all(self.data_dir.parent().expect("a folder within a folder")).expect("a folder for it");
        let config = self.data_dir.with_extension("toml");
        let text = format!(
            "[node]\nid = 1\ndata_dir = {:?}\n[listen]\nclient = {:?}\npeer = \"127.0.0.1:0\"\nadmin = \"127.0.0.1:0\"\n",
            self.data_dir, self.client
        );
        std::fs::write(&config, text).expect("the config file is written");
        let mut command = match self.open_files {
            Some(count) => {
                let mut shell = Command::new("sh");
                shell.args(["-c", &format!("ulimit -n {count} && exec \"$0\" \"$@\""), FLOWSTONE]);
                shell
            }
            None => Command::new(FLOWSTONE),
        };
        command.arg("broker").arg("--config").arg(&config).args(["--set", "log.format=json"]);
        command.args(["--set", "cluster.dense_offsets=always"]).args(&self.arguments);
        for assignment in &self.set {
            command.args(["--set", assignment]);
        }
        command
    }

    /// Starts the broker and waits until it is ready.
    #[track_caller]
    pub(crate) fn start(&self) -> Daemon {
        self.start_heard(|_| {})
    }

    /// Starts the broker and waits until it is ready. Calls `hear` with each line that the broker logs before `ready`.
    #[track_caller]
    pub(crate) fn start_heard(&self, mut hear: impl FnMut(&str)) -> Daemon {
        let began = Instant::now();
        let mut process =
            Process::logged(self.command().stdin(Stdio::null()).stdout(Stdio::null())).expect("it starts");
        let [server, admin] = until("the broker to be ready", || {
            process.next_logged(|line| {
                let addresses = ready_at(line);
                if addresses.is_none() {
                    hear(line);
                }
                addresses
            })
        });
        Daemon { process, server, admin, ready_after: began.elapsed() }
    }

    /// Starts a broker that is expected to fail at startup, and waits for it to exit.
    #[track_caller]
    pub(crate) fn start_fails(&self) -> Ended {
        Running::spawn(self.command()).end()
    }
}

/// Extracts the client and admin addresses from the broker's `ready` log line. Returns `None` for any other line.
pub(crate) fn ready_at(line: &str) -> Option<[String; 2]> {
    let message: serde_json::Value = serde_json::from_str(line).ok()?;
    (message["message"] == "ready")
        .then(|| ["client", "admin"].map(|key| message[key].as_str().expect("an address").to_owned()))
}

impl Daemon {
    /// Starts a broker with default settings and this data directory.
    #[track_caller]
    pub(crate) fn start(data_dir: &Path) -> Daemon {
        Setup::new(data_dir).start()
    }

    /// Runs a command against this broker, without input.
    #[track_caller]
    pub(crate) fn run(&self, arguments: &[&str]) -> Ended {
        self.begin(arguments).end()
    }

    /// Runs a `flowstone` command against this broker, passing `input` on stdin.
    #[track_caller]
    pub(crate) fn feed(&self, arguments: &[&str], input: &[u8]) -> Ended {
        self.begin(arguments).with_input(input)
    }

    /// Starts a command against this broker, and does not wait until it ends.
    #[track_caller]
    pub(crate) fn begin(&self, arguments: &[&str]) -> Running {
        Running::start(&[arguments, &["--server", &self.server]].concat())
    }

    /// Kills the broker with SIGKILL.
    pub(crate) fn kill(mut self) {
        self.process.kill();
    }

    /// Sends a signal to the broker's process.
    #[track_caller]
    pub(crate) fn signal(&self, signal: Signal) {
        self.process.signal(signal).expect("it runs");
    }

    /// Stops the broker with SIGTERM. Returns the exit status of its process, and all messages that it logged.
    #[track_caller]
    pub(crate) fn stop(mut self) -> (ExitStatus, String) {
        self.signal(Signal::TERM);
        (self.process.wait(HANG).expect("it stops"), self.process.log())
    }
}
