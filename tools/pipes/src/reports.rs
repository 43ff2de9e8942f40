//! Stores a runner's status in the pipe's own topic, and lists the pipes from there.

use std::convert::Infallible;
use std::time::Duration;

use flowstone_client::{Client, Isolation, Producer, Record};
use flowstone_notation::moment::now_ms;
use futures::{StreamExt, stream};
use tokio::time::{Instant, sleep, timeout};

use crate::error::{Error, Result};
use crate::monitor::Monitor;
use crate::own_topic;
use crate::pipe::Pipe;
use crate::status::{State, Status};

const KEY: &str = "status";
const REPORT_EVERY: Duration = Duration::from_secs(5);
/// A new state is reported after at most this time.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// A runner whose last report is older than this is gone.
const SILENCE_MAX_MS: i64 = 20_000;
/// A pipe's topic has a report among this many last offsets. The bound is for other topics with such a name.
const OFFSETS_MAX: i64 = 200_000;
const LISTED_AT_ONCE: usize = 16;
/// Time after which one pipe's report counts as unreadable, so that the others are still listed.
const READ_MAX: Duration = Duration::from_secs(5);

pub(crate) struct Reporter<'a> {
    pipe: &'a Pipe,
    monitor: &'a Monitor,
    producer: Option<Producer>,
}

impl<'a> Reporter<'a> {
    pub(crate) fn new(pipe: &'a Pipe, monitor: &'a Monitor) -> Self {
        Self { pipe, monitor, producer: None }
    }

    pub(crate) async fn keep_reporting(&mut self) -> Infallible {
        let (mut reported, mut due, mut has_warned) = (None, Instant::now(), false);
        loop {
            let Status { state, problem, .. } = self.monitor.status();
            let present = Some((state, problem, self.monitor.with(|shared| shared.is_in_charge)));
            if present != reported || Instant::now() >= due {
                (reported, due) = (present, Instant::now() + REPORT_EVERY);
                // The pipe itself tells of an outage.
                if let Err(error @ (Error::Denied(_) | Error::Stop(_))) = self.report().await
                    && !std::mem::replace(&mut has_warned, true)
                {
                    self.pipe.warn(&format!("`flowstone pipe list` will not show this runner: {error}"));
                }
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Stores the present status, if this runner is in charge.
    pub(crate) async fn report(&mut self) -> Result<()> {
        if !self.monitor.with(|shared| shared.is_in_charge) {
            return Ok(());
        }
        // A producer that has failed is not put back.
        let producer = match self.producer.take() {
            Some(producer) => producer,
            None => self.pipe.client.producer().delivery_timeout(REPORT_EVERY).build().await?,
        };
        let topic = self.pipe.topic();
        producer.send(Record::to(&topic).key(KEY).json(&self.monitor.status())?).await?.await?;
        self.producer = Some(producer);
        Ok(())
    }
}

/// Returns the pipes whose own topics the user can see, sorted by name.
pub async fn list(client: &Client) -> Result<Vec<Status>> {
    // A mirror has the reports of a runner that works for another cluster.
    let topics = client.admin().list_topics().await?.into_iter().filter(|it| it.partitions == 1 && it.mirror.is_none());
    let mut names = Vec::from_iter(topics.filter_map(|it| Some(it.name.strip_suffix(own_topic::SUFFIX)?.to_owned())));
    names.sort();
    let reads = Vec::from_iter(names.into_iter().map(|name| last_report(client, name)));
    let found: Vec<Option<Status>> = stream::iter(reads).buffered(LISTED_AT_ONCE).collect().await;
    Ok(found.into_iter().flatten().collect())
}

/// Returns `None` if the topic has no report, and so is not a pipe's.
pub(crate) async fn last_report(client: &Client, name: String) -> Option<Status> {
    let topic = format!("{name}{}", own_topic::SUFFIX);
    // Reports are in no transaction, and must not wait for one.
    let reading = own_topic::newest(client, &topic, KEY, Isolation::ReadUncommitted, OFFSETS_MAX);
    let problem = match timeout(READ_MAX, reading).await {
        Ok(Ok(record)) => {
            let record = record?;
            let status: Status = serde_json::from_slice(record.value_bytes()?).ok()?;
            return Some(as_of(Status { name, reported_ms: Some(record.timestamp), ..status }, now_ms()));
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("{topic} gave no answer in {READ_MAX:?}"),
    };
    Some(Status { name, state: State::Unknown, problem: Some(problem), ..Status::default() })
}

/// Returns what a report still says at `now_ms`.
fn as_of(mut status: Status, now_ms: i64) -> Status {
    if status.state.is_alive() && status.reported_ms.is_none_or(|at| now_ms - at > SILENCE_MAX_MS) {
        status.state = State::Gone;
    }
    if !status.state.is_alive() {
        status.forget_gauges();
    }
    status
}
