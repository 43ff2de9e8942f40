//! One broker process of a cluster, with its files and addresses.

use crate::failure::{Failure, Outcome};
use crate::network::{Network, Node};
use crate::proxy::{Dialers, Proxy};
use flowstone_test_support::{Process, free_address};
use rustix::process::{Resource, Rlimit, Signal, prlimit};
use std::fs::{self, OpenOptions};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

/// Polling interval of a test that waits for a condition. Most checks start `flowstone` commands, each of which takes
/// tens of milliseconds of processor time.
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// A broker of a [`Cluster`](crate::Cluster). Its process may or may not be running. Dropping this value kills the
/// process.
#[derive(Debug)]
pub struct Broker {
    id: i32,
    /// Folder with the configuration file, the data directory and the log messages.
    folder: PathBuf,
    data_dir: PathBuf,
    peer: Proxy,
    client: Proxy,
    network: Arc<Network>,
    /// Configuration overrides for this broker, each as `key=value`.
    settings: Vec<String>,
    /// Path of libfaketime, once the broker has a clock of its own.
    faketime: Option<PathBuf>,
    /// Shell commands that prepare the process; empty if it starts without a shell.
    prelude: String,
    listeners: Listeners,
    process: Option<Process>,
    /// Whether the process is paused with SIGSTOP.
    paused: bool,
}

/// Addresses on which the process listens, behind its proxies.
#[derive(Debug)]
struct Listeners {
    client: SocketAddr,
    peer: SocketAddr,
    admin: SocketAddr,
}

/// Information about a broker process that has ended by itself.
#[derive(Debug)]
pub struct Ended {
    /// Exit status of the process.
    pub status: ExitStatus,
    /// All log messages of the broker since it was first started.
    pub messages: String,
}

impl Broker {
    pub(crate) fn new(id: i32, folder: &Path, network: &Arc<Network>) -> Outcome<Broker> {
        fs::create_dir_all(folder).map_err(Failure::of(folder.display()))?;
        Ok(Broker {
            id,
            folder: folder.to_owned(),
            data_dir: folder.join("data"),
            peer: Proxy::start(network, Node::Broker(id), Dialers::Brokers)?,
            client: Proxy::start(network, Node::Broker(id), Dialers::Clients)?,
            network: network.clone(),
            settings: Vec::new(),
            faketime: None,
            prelude: String::new(),
            listeners: Listeners { client: free_address(), peer: free_address(), admin: free_address() },
            process: None,
            paused: false,
        })
    }

    /// Returns the id of the broker.
    pub fn id(&self) -> i32 {
        self.id
    }

    /// Returns the path of the data directory.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Returns the proxy through which other brokers connect to this broker.
    pub fn peer(&self) -> &Proxy {
        &self.peer
    }

    /// Returns the proxy through which clients connect to this broker.
    pub fn client(&self) -> &Proxy {
        &self.client
    }

    /// Returns the direct address of the inter-broker listener, bypassing the test proxy, or `None` if the broker is
    /// not running. Tests use this address to send the broker invalid data.
    pub fn peer_listener(&self) -> Option<SocketAddr> {
        self.is_running().then_some(self.listeners.peer)
    }

    /// Gives the broker new advertised client and peer addresses, by replacing its test proxies with new ones. The
    /// broker uses the new addresses from its next start.
    ///
    /// # Errors
    /// No port is free.
    pub fn change_addresses(&mut self) -> Outcome {
        self.peer = Proxy::start(&self.network, Node::Broker(self.id), Dialers::Brokers)?;
        self.client = Proxy::start(&self.network, Node::Broker(self.id), Dialers::Clients)?;
        Ok(())
    }

    /// Sets the path of the data directory, for example on a separate disk. Call this before the first start.
    pub fn set_data_dir(&mut self, data_dir: &Path) {
        self.data_dir = data_dir.to_owned();
    }

    /// Sets a configuration key of this broker, for example `storage.shards=1`. It takes effect when the broker next
    /// starts.
    pub fn set(&mut self, assignment: impl Into<String>) {
        self.settings.push(assignment.into());
    }

    /// Sets shell commands, such as `ulimit` or `export`, that run in the broker's process before each later start.
    pub fn set_prelude(&mut self, commands: impl Into<String>) {
        self.prelude = commands.into();
    }

    /// Starts the binary `flowstone` as this broker's process, with `seeds` as its seed brokers. The process listens on
    /// free ports, and the broker's test proxies forward to these ports. Does not wait until the broker is ready.
    pub(crate) fn start(&mut self, flowstone: &Path, seeds: &[SocketAddr]) -> Outcome {
        let Listeners { client, peer, admin } = self.listeners;
        let seeds: Vec<String> = seeds.iter().map(|seed| format!("{:?}", seed.to_string())).collect();
        let config = self.folder.join("broker.toml");
        let text = format!(
            "[node]\nid = {id}\ndata_dir = {data:?}\nrack = \"rack-{id}\"\n\
             [listen]\nclient = \"{client}\"\npeer = \"{peer}\"\nadmin = \"{admin}\"\n\
             [advertise]\nclient = \"{}\"\npeer = \"{}\"\n\
             [cluster]\nseeds = [{}]\n",
            self.client.address(),
            self.peer.address(),
            seeds.join(", "),
            id = self.id,
            data = self.data_dir,
        );
        fs::write(&config, text).map_err(Failure::of(config.display()))?;
        let messages = self.messages_file();
        let log = OpenOptions::new().create(true).append(true).open(&messages);
        let log = log.map_err(Failure::of(messages.display()))?;
        let mut command = Command::new(flowstone);
        if !self.prelude.is_empty() {
            command = Command::new("sh");
            command.args(["-c", &format!("{} && exec \"$0\" \"$@\"", self.prelude)]).arg(flowstone);
        }
        command.arg("broker").arg("--config").arg(&config);
        for assignment in &self.settings {
            command.args(["--set", assignment]);
        }
        if let Some(library) = &self.faketime {
            command.env("LD_PRELOAD", library).env("FAKETIME_TIMESTAMP_FILE", self.folder.join("clock"));
            command.env("FAKETIME_CACHE_DURATION", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let process = Process::spawn(&mut command).map_err(Failure::of(format!("broker {}", self.id)))?;
        self.network.runs_as(Node::Broker(self.id), process.child.id());
        self.client.set_target(Some(client));
        self.peer.set_target(Some(peer));
        self.process = Some(process);
        Ok(())
    }

    /// Makes the broker's wall clock wrong by `offset`, such as `+30d`. The first call has its effect at the next start,
    /// and later ones within seconds.
    ///
    /// # Errors
    /// libfaketime is not installed.
    pub fn set_clock(&mut self, offset: &str) -> Outcome {
        let folders = fs::read_dir("/usr/lib").map_err(Failure::of("/usr/lib"))?.flatten();
        let library =
            folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1")).find(|path| path.exists());
        self.faketime = Some(library.ok_or_else(|| Failure::new("install the package libfaketime".to_owned()))?);
        // The broker must not read half of the file.
        let new = self.folder.join("clock.new");
        let written = fs::write(&new, offset).and_then(|()| fs::rename(&new, self.folder.join("clock")));
        written.map_err(Failure::of("the file of the clock"))
    }

    /// Returns whether the process is running. A paused process counts as running.
    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    fn signal(&self, signal: Signal) -> Outcome {
        self.running()?.signal(signal).map_err(Failure::of(format!("broker {}", self.id)))
    }

    fn running(&self) -> Outcome<&Process> {
        self.process.as_ref().ok_or_else(|| Failure::new(format!("broker {} is not running", self.id)))
    }

    /// Kills the process with SIGKILL.
    ///
    /// # Errors
    /// The broker is not running.
    pub fn kill(&mut self) -> Outcome {
        self.running()?;
        self.end();
        Ok(())
    }

    fn end(&mut self) {
        self.process = None;
        self.paused = false;
        self.client.set_target(None);
        self.peer.set_target(None);
    }

    /// Pauses the process with SIGSTOP. Its connections stay open.
    ///
    /// # Errors
    /// The broker is not running.
    pub fn pause(&mut self) -> Outcome {
        self.signal(Signal::STOP)?;
        self.paused = true;
        Ok(())
    }

    /// Lets the paused process continue with SIGCONT.
    ///
    /// # Errors
    /// The broker is not running.
    pub fn resume(&mut self) -> Outcome {
        self.signal(Signal::CONT)?;
        self.paused = false;
        Ok(())
    }

    /// Sets the broker's open-file limit and returns the previous limit. `files` may be less than the number already
    /// open.
    ///
    /// # Errors
    /// The broker is not running.
    pub fn limit_open_files(&self, files: u64) -> Outcome<u64> {
        let process = self.running()?.pid();
        let failure = || Failure::of(format!("the limits of broker {}", self.id));
        let maximum = rustix::process::getrlimit(Resource::Nofile).maximum;
        let limit = Rlimit { current: Some(files), maximum };
        let before = prlimit(Some(process), Resource::Nofile, limit).map_err(failure())?;
        Ok(before.current.unwrap_or(u64::MAX))
    }

    /// Returns the private memory of the process in bytes. Mapped files do not count.
    ///
    /// # Errors
    /// The broker is not running.
    pub fn own_memory(&self) -> Outcome<u64> {
        let path = format!("/proc/{}/status", self.running()?.child.id());
        let status = fs::read_to_string(&path).map_err(Failure::of(&path))?;
        let kib = status
            .lines()
            .find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next()?.parse::<u64>().ok());
        kib.map(|kib| kib << 10).ok_or_else(|| Failure::new(format!("{path} has no RssAnon")))
    }

    /// Returns whether the process is paused with SIGSTOP.
    pub fn is_paused(&self) -> bool {
        self.paused
    }

    /// Stops the process with SIGTERM and waits until it has ended.
    ///
    /// # Errors
    /// The broker is not running, or does not end within `patience`.
    pub fn terminate(&mut self, patience: Duration) -> Outcome<ExitStatus> {
        self.signal(Signal::TERM)?;
        Ok(self.wait_for_end(patience)?.status)
    }

    /// Waits until the process ends by itself.
    ///
    /// # Errors
    /// The process does not end within `patience`.
    pub fn wait_for_end(&mut self, patience: Duration) -> Outcome<Ended> {
        let Some(process) = &mut self.process else {
            return Err(Failure::new(format!("broker {} is not running", self.id)));
        };
        let status = process.wait(patience);
        let status = status.map_err(|error| Failure::new(format!("{error}: {}", self.last_messages())))?;
        self.end();
        Ok(Ended { status, messages: self.messages() })
    }

    /// Deletes the data directory. The broker must be stopped.
    ///
    /// # Errors
    /// The broker is running, or a file cannot be deleted.
    pub fn wipe(&mut self) -> Outcome {
        if self.is_running() {
            return Err(Failure::new(format!("broker {} is running; kill it first", self.id)));
        }
        match fs::remove_dir_all(&self.data_dir) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(Failure::of(self.data_dir.display())(error))
            }
            _ => Ok(()),
        }
    }

    /// Probes the broker's readiness. The inner `Err` says why the broker is not ready.
    ///
    /// # Errors
    /// The broker is not running, or has exited unexpectedly.
    pub fn ready(&mut self) -> Outcome<Result<(), String>> {
        let Some(process) = &mut self.process else {
            return Err(Failure::new(format!("broker {} is not running", self.id)));
        };
        if let Ok(Some(status)) = process.child.try_wait() {
            let said = self.last_messages();
            self.end();
            return Err(Failure::new(format!("broker {} ended with {status}: {said}", self.id)));
        }
        Ok(match self.http("/readyz") {
            Ok((200, _)) => Ok(()),
            Ok((status, body)) => Err(format!("{status}: {}", body.trim())),
            Err(error) => Err(error.to_string()),
        })
    }

    /// Sends an HTTP GET request for `path` to the broker's admin listener, which serves health probes and metrics.
    /// Returns the status and the body.
    ///
    /// # Errors
    /// The broker does not answer.
    pub fn http(&self, path: &str) -> Outcome<(u16, String)> {
        let failure = || Failure::of::<std::io::Error>(format!("broker {}: {path}", self.id));
        self.running()?;
        let address = self.listeners.admin;
        let patience = Duration::from_secs(5);
        let mut stream = TcpStream::connect_timeout(&address, patience).map_err(failure())?;
        stream.set_read_timeout(Some(patience)).map_err(failure())?;
        write!(stream, "GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n").map_err(failure())?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).map_err(failure())?;
        let answer = String::from_utf8_lossy(&answer);
        let status = answer.split(' ').nth(1).and_then(|status| status.parse().ok());
        let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        status
            .map(|status| (status, body.to_owned()))
            .ok_or_else(|| Failure::new(format!("broker {}: {path}: no HTTP answer", self.id)))
    }

    /// Returns a metric of the broker, summed over all its labels. Returns 0 if the broker does not have this metric.
    ///
    /// # Errors
    /// The broker does not answer.
    pub fn metric(&self, name: &str) -> Outcome<f64> {
        let (_, text) = self.http("/metrics")?;
        let of = |line: &str| {
            let rest = line.strip_prefix(name)?;
            (rest.starts_with('{') || rest.starts_with(' ')).then(|| rest.rsplit(' ').next()?.parse::<f64>().ok())?
        };
        Ok(text.lines().filter_map(of).sum())
    }

    fn messages_file(&self) -> PathBuf {
        self.folder.join("messages.log")
    }

    /// Returns all log messages of the broker since it was first started.
    pub fn messages(&self) -> String {
        fs::read(self.messages_file()).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
    }

    /// Returns the broker's last 15 log lines. If the broker logged a panic before these lines, the latest panic
    /// message is put in front.
    pub fn last_messages(&self) -> String {
        let all = self.messages();
        let lines: Vec<&str> = all.lines().collect();
        let last = lines.len().saturating_sub(15);
        let panicked = lines[..last].iter().rposition(|line| line.contains("panicked at"));
        let panicked = panicked.map_or(&[][..], |at| &lines[at..(at + 3).min(last)]);
        [panicked, &lines[last..]].concat().join("\n")
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.end();
    }
}
