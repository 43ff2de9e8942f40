//! What every kind of pipe works with: its name, the cluster, its own topic, its status and the signal to stop.

use bytes::Bytes;
use flowstone_client::{Client, ErrorCode, Isolation, NewTopic};
use tokio::sync::watch;

use crate::error::Result;
use crate::monitor::{Event, Monitor};
use crate::own_topic;
use crate::status::{State, Status};

/// What a reset covers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reset {
    /// Only this table starts over.
    pub table: Option<String>,
    /// The pipe is not to run again, so what it keeps for itself is removed.
    pub remove: bool,
}

#[derive(Clone)]
pub(crate) struct Pipe {
    pub(crate) name: String,
    pub(crate) client: Client,
    monitor: Monitor,
    stop: watch::Receiver<bool>,
}

impl Pipe {
    pub(crate) fn new(client: &Client, monitor: Monitor, stop: watch::Receiver<bool>) -> Self {
        Self { name: monitor.status().name, client: client.clone(), monitor, stop }
    }

    /// Returns the name of the pipe's own topic.
    pub(crate) fn topic(&self) -> String {
        format!("{}{}", self.name, own_topic::SUFFIX)
    }

    /// Returns the newest committed value of `key` in the pipe's own topic.
    pub(crate) async fn stored(&self, key: &str) -> Result<Option<Bytes>> {
        let found = own_topic::newest(&self.client, &self.topic(), key, Isolation::ReadCommitted, i64::MAX).await?;
        Ok(found.and_then(|record| record.value))
    }

    /// Creates a topic unless it exists.
    pub(crate) async fn create_topic(&self, topic: NewTopic) -> Result<()> {
        match self.client.admin().create_topic(topic).await {
            Err(error) if error.code() != ErrorCode::TopicAlreadyExists => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Deletes a topic if it exists, and then returns a line that says so.
    pub(crate) async fn delete_topic(&self, topic: &str) -> Result<Option<String>> {
        match self.client.admin().delete_topic(topic).await {
            Ok(()) => Ok(Some(format!("deleted the topic {topic}"))),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits until the runner is told to stop. It is safe to cancel.
    pub(crate) async fn stopped(&self) {
        if self.stop.clone().wait_for(|is_stopped| *is_stopped).await.is_err() {
            std::future::pending().await
        }
    }

    pub(crate) fn is_stopped(&self) -> bool {
        *self.stop.borrow()
    }

    /// Changes the status. This takes a lock, so it is not for each record.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Status)) {
        self.monitor.with(|shared| {
            change(&mut shared.status);
            if !matches!(shared.status.state, State::Retrying | State::Failed) {
                shared.status.problem = None;
            }
        });
    }

    pub(crate) fn set_query_lag(&self, offsets: Option<u64>) {
        self.monitor.with(|shared| shared.query_lag = offsets);
    }

    /// Sets or clears what holds up `part`, while the rest of the pipe goes on.
    pub(crate) fn obstacle(&self, part: &str, obstacle: Option<&str>) {
        let before = self.monitor.with(|shared| match obstacle {
            Some(text) => shared.obstacles.insert(part.to_owned(), text.to_owned()),
            None => shared.obstacles.remove(part),
        });
        match (before, obstacle) {
            (before, Some(text)) if before.as_deref() != Some(text) => self.warn(text),
            (Some(_), None) => self.note(&format!("no longer held up: {part}")),
            _ => {}
        }
    }

    /// Forgets the obstacles of the parts that no longer exist.
    pub(crate) fn retain_obstacles(&self, exists: impl Fn(&str) -> bool) {
        self.monitor.with(|shared| shared.obstacles.retain(|part, _| exists(part)));
    }

    /// Notes that another runner has the pipe.
    pub(crate) fn stand_by(&self) {
        let before = self.monitor.with(|shared| {
            (shared.is_in_charge, shared.status.problem) = (false, None);
            shared.status.forget_gauges();
            std::mem::replace(&mut shared.status.state, State::Standby)
        });
        if before != State::Standby {
            self.note("another runner has the pipe; this one stands by");
        }
    }

    /// Notes that this runner has the pipe now.
    pub(crate) fn take_charge(&self) {
        let stood_by = self.monitor.with(|shared| {
            shared.is_in_charge = true;
            let stood_by = shared.status.state == State::Standby;
            if stood_by {
                shared.status.state = State::Starting;
            }
            stood_by
        });
        if stood_by {
            self.note("this runner takes over");
        }
    }

    pub(crate) fn note(&self, text: &str) {
        self.monitor.tell(Event::Note(text));
    }

    pub(crate) fn warn(&self, text: &str) {
        self.monitor.tell(Event::Warning(text));
    }
}
