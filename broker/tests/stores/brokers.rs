//! Starts and stops the brokers of a store.

use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;

use flowstone_broker::{Broker, Config, RunningBroker};
use flowstone_client::{Client, ClientBuilder, Login, Secret};
use flowstone_test_support::stores::{SETTINGS, items, text};
use flowstone_test_worlds::cluster::{PATIENCE, soon, until};
use futures::future::join_all;
use serde_json::Value;

pub(super) struct Brokers {
    running: Vec<RunningBroker>,
    data_dirs: Vec<PathBuf>,
}

impl Brokers {
    /// Starts the brokers with these configuration files together.
    pub(super) async fn start(files: &[PathBuf]) -> Brokers {
        Brokers::start_with(files, &SETTINGS).await
    }

    /// Like [`Brokers::start`], but with other settings than [`SETTINGS`].
    pub(super) async fn start_with(files: &[PathBuf], settings: &[&str]) -> Brokers {
        let settings: Vec<String> = settings.iter().map(|set| (*set).to_owned()).collect();
        let load = |file: &PathBuf| Config::load(Some(file.as_path()), [], &settings);
        let configs: Vec<Config> = files.iter().map(|file| load(file).expect("the file is still valid")).collect();
        let data_dirs = configs.iter().map(|config| config.node.data_dir.clone()).collect();
        let start = async |config: Config| Broker::start(config).await.expect("the broker starts");
        Brokers { running: soon("the start", join_all(configs.into_iter().map(start))).await, data_dirs }
    }

    /// Returns the first broker's address for clients.
    pub(super) fn address(&self) -> SocketAddr {
        self.running[0].client_addr
    }

    pub(super) fn builder(&self) -> ClientBuilder {
        Client::builder(self.address().to_string()).request_timeout(PATIENCE)
    }

    /// Returns a client, which logs in as the store's administrator if it has one.
    pub(super) async fn client(&self, expected: &Value) -> Client {
        let builder = match items(&expected["administrator"]) {
            [user, password] => self.builder().login(Login::password(text(user), Secret::new(text(password)))),
            _ => self.builder(),
        };
        builder.connect().await.expect("a broker answers")
    }

    /// Shuts the brokers down, and waits until their last threads have unlocked the data directories.
    pub(super) async fn stop(self) {
        soon("the shutdown", join_all(self.running.into_iter().map(|broker| broker.shutdown(PATIENCE)))).await;
        for data_dir in self.data_dirs {
            let lock = File::open(data_dir.join("LOCK")).expect("a data directory has a lock");
            until("the directory's lock", async || lock.try_lock().map_err(|error| error.to_string())).await;
        }
    }
}
