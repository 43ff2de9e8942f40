//! Real brokers, their topics, and the example programs.

use std::path::PathBuf;
use std::process::Command;

use flowstone_chaos::{Cluster, Setup};
use flowstone_client::{Client, ConsumerRecord, NewTopic, Record, StopAt};

/// Broker processes with a client. Dropping this kills them and removes their data.
pub(crate) struct Brokers {
    pub(crate) cluster: Cluster,
    pub(crate) client: Client,
    folder: tempfile::TempDir,
}

impl Brokers {
    /// Starts one broker with these topics, each given with its number of partitions.
    pub(crate) async fn with(topics: &[(&str, i32)]) -> Self {
        Self::of(Setup::new(1), topics).await
    }

    pub(crate) async fn of(setup: Setup, topics: &[(&str, i32)]) -> Self {
        let cluster = setup.start().unwrap();
        let client = Client::connect(cluster.servers()).await.unwrap();
        for (name, partitions) in topics {
            client.admin().create_topic(NewTopic::new(*name).partitions(*partitions)).await.unwrap();
        }
        Self { cluster, client, folder: tempfile::tempdir().unwrap() }
    }

    /// Returns a path in a temporary folder, such as one for an app's state.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Writes records, and waits until they are stored.
    pub(crate) async fn send<'a>(&self, records: impl IntoIterator<Item = Record<'a>>) {
        let producer = self.client.producer().build().await.unwrap();
        for record in records {
            producer.send(record).await.unwrap();
        }
        producer.flush().await.unwrap();
    }

    /// Returns the committed records that a topic has now.
    pub(crate) async fn records(&self, topic: &str) -> Vec<ConsumerRecord> {
        let mut consumer = self.client.consumer().topic(topic).stop_at(StopAt::End).build().await.unwrap();
        let mut records = Vec::new();
        while let Some(record) = consumer.next_record().await {
            records.push(record.unwrap());
        }
        records
    }

    /// Returns the command for a program of `streams/examples`, which gets the brokers in `FLOWSTONE_SERVER` and keeps its
    /// state in the temporary folder.
    pub(crate) fn example(&self, name: &str) -> Command {
        let mut command = Command::new(example_path(name));
        command.env("FLOWSTONE_SERVER", self.cluster.servers()).current_dir(self.folder.path());
        command
    }
}

/// `cargo test` builds the examples, unless one test program is selected. `cargo test-all` builds those that
/// `tests/runner/src/suite.rs` lists.
pub(crate) fn example_path(name: &str) -> PathBuf {
    let this = std::env::current_exe().unwrap();
    let path = flowstone_test_support::profile_folder(&this).join("examples").join(name);
    assert!(path.is_file(), "{} is missing; run `cargo build --workspace --examples`", path.display());
    path
}

pub(crate) fn text(bytes: Option<&[u8]>) -> String {
    String::from_utf8_lossy(bytes.unwrap_or_default()).into_owned()
}

/// Returns the text with each run of white space replaced by one space, so that comparisons ignore indentation.
pub(crate) fn squeezed(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
