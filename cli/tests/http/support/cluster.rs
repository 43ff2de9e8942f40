//! A cluster of `flowstone dev`, which ends when it is dropped.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use flowstone_client::{Client, Login, Secret, Tls};
use flowstone_test_support::{Process, dev_port_flags};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use super::request::Api;
use super::running::{Ended, HANG, Running, program};

/// Returns a name that no other test uses, for a topic, group or user in a shared cluster. All numbers have one
/// length, so that a `match` for one name finds no other.
pub(crate) fn unique(stem: &str) -> String {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    format!("{stem}-{:04}", COUNT.fetch_add(1, Ordering::Relaxed))
}

pub(crate) struct Cluster {
    dev: Process,
    /// What `flowstone dev -o json` has printed.
    pub(crate) ready: Value,
    home: TempDir,
    searching: tokio::sync::Mutex<()>,
}

impl Cluster {
    /// Returns three brokers without security, which other tests of this process use at the same time.
    pub(crate) fn open() -> Arc<Self> {
        static RUNNING: Mutex<Weak<Cluster>> = Mutex::new(Weak::new());
        Self::share(&RUNNING, &["-n", "3"])
    }

    /// Returns three brokers that enforce permissions, which other tests of this process use at the same time.
    pub(crate) fn secure() -> Arc<Self> {
        static RUNNING: Mutex<Weak<Cluster>> = Mutex::new(Weak::new());
        Self::share(&RUNNING, &["-n", "3", "--secure"])
    }

    fn share(running: &Mutex<Weak<Self>>, flags: &[&str]) -> Arc<Self> {
        let mut running = running.lock().unwrap_or_else(PoisonError::into_inner);
        let cluster = running.upgrade().unwrap_or_else(|| Arc::new(Self::start(flags)));
        *running = Arc::downgrade(&cluster);
        cluster
    }

    /// Starts a cluster for one test, with these flags of `flowstone dev`.
    pub(crate) fn start(flags: &[&str]) -> Self {
        let home = tempfile::tempdir().expect("a temporary folder");
        let mut command = at_home(home.path());
        command
            .args(["dev", "-o", "json", "--data-dir"])
            .arg(home.path().join("data"))
            .args(dev_port_flags())
            .args(flags);
        let mut dev = Process::logged(command.stdin(Stdio::null()).stdout(Stdio::piped())).expect("it starts");
        let printed = dev.until_printed(HANG, |text| serde_json::from_str::<Value>(text).is_ok());
        let ready = serde_json::from_str(&printed.unwrap_or_else(|error| panic!("{error}"))).expect("JSON");
        Self { dev, ready, home, searching: tokio::sync::Mutex::default() }
    }

    /// Waits until no other test of a shared cluster filters records or sends them again. A broker refuses a user's
    /// third search, and tests without a login are all one user.
    pub(crate) async fn turn_to_search(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.searching.lock().await
    }

    /// Returns what the brokers have logged.
    pub(crate) fn log(&self) -> String {
        self.dev.log()
    }

    /// Returns the API of a broker, counted from 1. In a secure cluster, requests log in as the administrator.
    pub(crate) fn api(&self, broker: usize) -> Api {
        let api = self.anonymous(broker);
        self.admin_password().map_or(api.clone(), |password| api.basic("admin", &password))
    }

    /// Returns the API of a broker, for requests without a login.
    pub(crate) fn anonymous(&self, broker: usize) -> Api {
        Api::at(self.broker(broker)["http"].as_str().expect("the address of the HTTP port"))
    }

    pub(crate) fn broker(&self, broker: usize) -> &Value {
        &self.ready["brokers"][broker - 1]
    }

    pub(crate) fn admin_password(&self) -> Option<String> {
        let file = self.ready["security"]["password_file"].as_str()?;
        Some(std::fs::read_to_string(file).expect("the password").trim().to_owned())
    }

    /// Returns a gRPC client. In a secure cluster, it logs in as the administrator.
    pub(crate) async fn client(&self) -> Client {
        let mut builder = Client::builder(self.ready["server"].as_str().expect("addresses"));
        if let (Some(ca), Some(password)) = (self.ready["security"]["ca"].as_str(), self.admin_password()) {
            builder = builder.tls(Tls::ca(ca)).login(Login::password("admin", Secret::new(password)));
        }
        builder.connect().await.expect("it connects")
    }

    /// Starts a `flowstone` command against this cluster. In a secure cluster, it logs in as the administrator.
    pub(crate) fn begin(&self, arguments: &[&str]) -> Running {
        let mut command = at_home(self.home.path());
        match self.ready["security"]["profile"].as_str() {
            Some(profile) => command.env("FLOWSTONE_PROFILE", profile),
            None => command.env("FLOWSTONE_SERVER", self.ready["server"].as_str().expect("addresses")),
        };
        command.args(arguments);
        Running::spawn(command)
    }

    /// Like [`Self::begin`], and waits until the command ends.
    #[track_caller]
    pub(crate) fn run(&self, arguments: &[&str]) -> Ended {
        self.begin(arguments).end()
    }

    /// Sends a signal to a broker's process. Only for a cluster that is not shared.
    pub(crate) fn signal(&self, broker: usize, signal: Signal) {
        let pid = self.broker(broker)["process"].as_i64().and_then(|pid| Pid::from_raw(pid as i32));
        kill_process(pid.expect("a process id"), signal).expect("the broker runs");
    }
}

/// Returns the program with its profiles in `home`, and without the user's own settings.
fn at_home(home: &Path) -> Command {
    let mut command = program();
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"FLOWSTONE_")) {
        command.env_remove(name);
    }
    command.env("HOME", home).env("XDG_CONFIG_HOME", home);
    command
}
