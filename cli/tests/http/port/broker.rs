//! One process of `flowstone broker`, with settings that `flowstone dev` does not offer.

use std::path::Path;
use std::process::Stdio;

use flowstone_client::{Client, Secret, Security};
use flowstone_test_support::{LIGHT_SETTINGS, Process, until};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::Api;
use crate::support::running::{Running, program};

pub(super) const PASSWORD: &str = "grün: a long password";

pub(crate) struct Broker {
    pub(super) process: Process,
    /// The APIs at the addresses of `listen.http`.
    pub(super) apis: Vec<Api>,
    settings: Vec<String>,
    folder: TempDir,
}

impl Broker {
    /// Starts a broker with these values of `--set`.
    pub(crate) async fn start(settings: &[&str]) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let ports = ["client", "peer", "admin", "http"].map(|name| format!("{name} = \"127.0.0.1:0\"\n")).concat();
        std::fs::write(folder.path().join("broker.toml"), format!("[listen]\n{ports}")).expect("written");
        let settings: Vec<String> = settings.iter().map(|setting| (*setting).to_owned()).collect();
        let mut broker = Self { process: spawn(folder.path(), &settings), apis: Vec::new(), settings, folder };
        broker.wait_until_ready().await;
        broker
    }

    /// Starts a broker that enforces permissions. Its administrator is `ann`.
    pub(super) async fn enforcing(settings: &[&str]) -> Self {
        let broker = Self::start(settings).await;
        let security = broker.security().await;
        security.create_user("ann", &Secret::new(PASSWORD)).await.expect("created");
        security.grant_role("admin", "ann").await.expect("granted");
        Running::start(&["cluster", "config", "set", "security.access=enforce", "--server", &broker.socket()])
            .end()
            .ok();
        broker
    }

    pub(super) async fn restart(&mut self) {
        self.process.kill();
        self.process = spawn(self.folder.path(), &self.settings);
        self.wait_until_ready().await;
    }

    pub(crate) fn api(&self) -> &Api {
        &self.apis[0]
    }

    /// Returns the administration of users and ACLs, through the broker's socket.
    pub(super) async fn security(&self) -> Security {
        Client::connect(self.socket()).await.expect("it connects").security()
    }

    pub(super) fn log(&self) -> String {
        self.process.log()
    }

    fn socket(&self) -> String {
        format!("unix:{}", self.folder.path().join("data/admin.sock").display())
    }

    async fn wait_until_ready(&mut self) {
        let http = |line: &str| Some(serde_json::from_str::<Value>(line).ok()?["http"].as_str()?.to_owned());
        let addresses = until("the broker to be ready", async || self.process.next_logged(http)).await;
        self.apis = addresses.trim_matches(['[', ']']).split(", ").map(Api::at).collect();
    }
}

fn spawn(folder: &Path, settings: &[String]) -> Process {
    let mut command = program();
    command.current_dir(folder).env("NO_PROXY", "*").args(["broker", "--config", "broker.toml"]);
    command.args(LIGHT_SETTINGS.map(|(key, value)| format!("--set={key}={value}")));
    command.args(settings.iter().flat_map(|setting| ["--set", setting]));
    Process::logged(command.stdin(Stdio::null()).stdout(Stdio::null())).expect("it starts")
}
