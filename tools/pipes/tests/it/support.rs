//! A broker, and pipes that run against it.

use std::path::Path;
use std::sync::Arc;

use flowstone_client::{Client, ConsumerRecord, NewTopic, Producer, Record, StopAt};
use flowstone_erasure::{Eraser, Key, Outcome, Request};
use flowstone_pipes::{Error, Event, Monitor, PipeFile, State, Status};
use flowstone_test_support::{soon, until};
use flowstone_test_worlds::single;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;

pub(crate) struct World {
    pub(crate) client: Client,
    pub(crate) producer: Producer,
    _broker: single::World,
}

impl World {
    pub(crate) async fn new() -> Self {
        let broker = single::World::new().await;
        let client = Client::builder(broker.address()).connect().await.unwrap();
        Self { producer: client.producer().build().await.unwrap(), client, _broker: broker }
    }

    pub(crate) async fn create(&self, topic: &str, partitions: i32) {
        self.client.admin().create_topic(NewTopic::new(topic).partitions(partitions)).await.unwrap();
    }

    /// Stores pairs of key and value. An empty text is null.
    pub(crate) async fn send(&self, topic: &str, records: &[(impl AsRef<str>, impl AsRef<str>)]) {
        let mut acks = Vec::new();
        for (key, value) in records {
            let [key, value] = [key.as_ref(), value.as_ref()].map(|text| Some(text).filter(|text| !text.is_empty()));
            acks.push(self.producer.send(Record::to(topic).key(key).value(value)).await.unwrap());
        }
        for ack in acks {
            ack.await.unwrap();
        }
    }

    /// Returns the committed records that `topic` has now.
    pub(crate) async fn records(&self, topic: &str) -> Vec<ConsumerRecord> {
        let mut consumer = self.client.consumer().topic(topic).stop_at(StopAt::End).build().await.unwrap();
        let mut records = Vec::new();
        while let Some(batch) = consumer.next_batch().await {
            records.extend(batch.unwrap().iter().map(|record| record.to_record()));
        }
        records
    }
}

pub(crate) fn file(text: &str) -> PipeFile {
    PipeFile::parse(text, Path::new("pipe.toml")).unwrap_or_else(|error| panic!("{error}"))
}

/// A runner. Dropping it is like a kill: it commits and reports nothing more.
pub(crate) struct Running {
    pub(crate) monitor: Monitor,
    warnings: Arc<Mutex<Vec<String>>>,
    stop: watch::Sender<bool>,
    task: JoinHandle<Result<(), Error>>,
}

impl Running {
    pub(crate) fn start(client: &Client, text: &str) -> Self {
        let (client, file, warnings) = (client.clone(), file(text), Arc::new(Mutex::new(Vec::new())));
        let told = Arc::clone(&warnings);
        let monitor = Monitor::new(&file, move |event| {
            eprintln!("{event:?}");
            if let Event::Warning(text) = event {
                told.lock().push(text.to_owned());
            }
        });
        let ((stop, stopped), watched) = (watch::channel(false), monitor.clone());
        let task = tokio::spawn(async move { flowstone_pipes::run(&client, &file, &watched, stopped).await });
        Self { monitor, warnings, stop, task }
    }

    pub(crate) fn status(&self) -> Status {
        self.monitor.status()
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        self.warnings.lock().clone()
    }

    /// Waits for a status that `is_wanted`. Fails at once if the pipe has failed.
    pub(crate) async fn until(&self, what: &str, is_wanted: impl Fn(&Status) -> bool) -> Status {
        until(what, async || {
            let status = self.status();
            assert_ne!(status.state, State::Failed, "{:?}", status.problem);
            if is_wanted(&status) { Ok(status) } else { Err(format!("{status:?}")) }
        })
        .await
    }

    pub(crate) async fn stop(mut self) {
        self.stop.send_replace(true);
        soon("the pipe's end", &mut self.task).await.unwrap().unwrap();
    }

    /// Waits until the pipe fails.
    pub(crate) async fn ended(mut self) -> Error {
        soon("the pipe's failure", &mut self.task).await.unwrap().unwrap_err()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Erases `key` from `topic`, which writes its tombstone.
pub(crate) async fn erase(client: &Client, topic: &str, key: &str) {
    let report = Eraser::open(client, Request::new([topic], [Key::text(key)])).await.unwrap().erase().await;
    assert_eq!(report.result, Outcome::Erasing, "{report:?}");
}
