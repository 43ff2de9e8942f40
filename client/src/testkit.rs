//! An in-process broker for tests of programs that use this client (feature `testkit`).
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use flowstone_client::{NewTopic, Record, testkit::TestBroker};
//!
//! let broker = TestBroker::start().await?;
//! let client = broker.client().await?;
//! client.admin().create_topic(NewTopic::new("orders").partitions(2)).await?;
//! let producer = client.producer().build().await?;
//! let at = producer.send(Record::to("orders").key("17").value("2 apples")).await?.await?;
//! assert!(at.offset >= 0);
//! # broker.stop().await;
//! # Ok(())
//! # }
//! ```

use std::path::Path;
use std::time::Duration;

use flowstone_broker::{Broker, Config, RunningBroker};
use flowstone_protocol::ErrorCode;
use futures::future::BoxFuture;
use tempfile::TempDir;

// The client's tests include this file, so it may use only public items.
use crate::{Client, Error, Result};

/// Grace period for requests in progress when the test broker stops.
const STOP_MAX: Duration = Duration::from_secs(1);

/// A broker on the loopback interface, with ports chosen by the system and its data in a temporary directory. Dropping
/// it stops the broker at once and removes the data.
///
/// Like `flowstone dev`, it removes a deleted topic at once, until the cluster's setting `undelete.window` is changed.
#[derive(Debug)]
pub struct TestBroker {
    /// The running broker. `None` only between a stop and a start.
    running: Option<RunningBroker>,
    /// The data directory. Declared after `running`, so that the broker stops before the directory is deleted.
    dir: TempDir,
    settings: Vec<(String, String)>,
    address: String,
}

impl TestBroker {
    /// Starts a broker with the default configuration.
    ///
    /// # Errors
    /// The reason why the broker did not start.
    pub async fn start() -> Result<Self> {
        Self::with_config(&[]).await
    }

    /// Starts a broker with these configuration keys set, such as `("topic.max.message.bytes", "2 MiB")`.
    ///
    /// # Errors
    /// The reason why the broker did not start, such as an unknown key.
    pub async fn with_config(settings: &[(&str, &str)]) -> Result<Self> {
        let dir = tempfile::tempdir()
            .map_err(|error| failure(ErrorCode::StorageFailed, format!("cannot create a temporary folder: {error}")))?;
        let settings: Vec<(String, String)> =
            settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let running = launch(dir.path(), 0, &settings).await?;
        let address = running.client_addr.to_string();
        Ok(Self { running: Some(running), dir, settings, address })
    }

    /// Returns the `HOST:PORT` of the broker's client listener.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns a client that is connected to this broker.
    ///
    /// # Errors
    /// As [`ClientBuilder::connect`](crate::ClientBuilder::connect).
    pub async fn client(&self) -> Result<Client> {
        Client::connect(self.address()).await
    }

    /// Stops the broker and starts it again with the same data and port.
    ///
    /// # Errors
    /// The reason why the broker did not start.
    pub async fn restart(&mut self) -> Result<()> {
        self.halt().await;
        let port = self.address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or_default();
        let is_taken = |error: &Error| error.message().contains("Address already in use");
        let began = std::time::Instant::now();
        let mut started = launch(self.dir.path(), port, &self.settings).await;
        // An outgoing connection of another process may use the port for a short time.
        while started.as_ref().is_err_and(is_taken) && began.elapsed() < Duration::from_secs(30) {
            tokio::time::sleep(Duration::from_millis(20)).await;
            started = launch(self.dir.path(), port, &self.settings).await;
        }
        self.running = Some(started?);
        Ok(())
    }

    /// Stops the broker gracefully and removes its data.
    pub async fn stop(mut self) {
        self.halt().await;
    }

    async fn halt(&mut self) {
        if let Some(running) = self.running.take() {
            running.shutdown(STOP_MAX).await;
        }
    }
}

fn failure(code: ErrorCode, message: String) -> Error {
    flowstone_protocol::Error::new(code, message).into()
}

#[inline(never)]
fn launch<'a>(dir: &'a Path, port: u16, settings: &'a [(String, String)]) -> BoxFuture<'a, Result<RunningBroker>> {
    Box::pin(async move {
        let failed = |why: String| failure(ErrorCode::Internal, format!("the test broker did not start: {why}"));
        let mut config = Config::dev(dir, port);
        if port != 0 {
            // Clients need the old port. The other listeners can use any port.
            config.listen.peer = "127.0.0.1:0".into();
            config.listen.admin = "127.0.0.1:0".into();
        }
        for (key, value) in settings {
            config.set_key(key, value).map_err(|error| failed(error.to_string()))?;
        }
        Broker::start(config).await.map_err(|error| failed(error.to_string()))
    })
}
