//! Feeds a [`Sink`] from its topic, as a member of the sink's own consumer group.

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use flowstone_basics::backoff::Backoff;
use flowstone_client::{Client, GroupConsumer, Position, Producer, RecordBatch, RecordRef};
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::watch;

use super::commit::dead_letter;
use super::prepare::{is_compacted, record_bytes_max};
use crate::api::sink::{Row, Sink, Unhandled};
use crate::engine::{CORRECTION, OwnedRecord, Raw, catching};
use crate::error::{BoxError, Error, ErrorKind, Result, panic_message};
use crate::key::{self, Key};
use crate::plan::{Plan, sink_group};
#[cfg(feature = "registry")]
use crate::registry::{Role, Wire};
use crate::timestamp::Timestamp;
use crate::topic::{Topic, Value};

const ROWS_MAX: usize = 1000;
const PREFETCH_BYTES: usize = 1 << 20;
const RETRY_FIRST: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(5);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs a sink, as the static member with this name, until the receiver has `true`.
pub(crate) type SinkRunner =
    Box<dyn FnOnce(Client, Arc<Plan>, String, watch::Receiver<bool>) -> BoxFuture<'static, Result<()>> + Send>;

pub(crate) fn sink_runner<K: Key, V: Value + Sync, S: Sink<K, V>>(
    name: &str,
    topic: Topic<K, V>,
    sink: S,
) -> SinkRunner {
    let name = name.to_owned();
    Box::new(move |client, plan, instance, stop| {
        let (placed, backoff) = (BTreeSet::new(), Backoff::default());
        let feeder = Feeder {
            #[cfg(feature = "registry")]
            wire: plan.catalog.find(&Role::Sink(name.clone())).cloned(),
            client,
            plan,
            name: name.clone(),
            topic,
            sink,
            placed,
            backoff,
            letters: None,
        };
        Box::pin(AssertUnwindSafe(feeder.run(instance, stop)).catch_unwind().map(move |ended| {
            ended.unwrap_or_else(|panic| {
                Err(Error::new(ErrorKind::Step, format!("sink `{name}` panicked: {}", panic_message(&*panic))))
            })
        }))
    })
}

/// What the sink has answered, and the record that could not be decoded, with the reason.
type Delivered<'a> = (Result<(), BoxError>, Option<(RecordRef<'a>, String)>);

struct Feeder<K, V, S> {
    client: Client,
    plan: Arc<Plan>,
    name: String,
    topic: Topic<K, V>,
    #[cfg(feature = "registry")]
    wire: Option<Arc<Wire>>,
    sink: S,
    /// Partitions in which the consumer is where the sink wants it.
    placed: BTreeSet<i32>,
    backoff: Backoff,
    letters: Option<Producer>,
}

impl<K: Key, V: Value + Sync, S: Sink<K, V>> Feeder<K, V, S> {
    async fn run(mut self, instance: String, mut stop: watch::Receiver<bool>) -> Result<()> {
        let joining = self.client.group(sink_group(&self.plan.name, &self.name)).topic(self.topic.name());
        let joining = joining.session_timeout(self.plan.settings.session_timeout).prefetch_bytes(PREFETCH_BYTES);
        let joining = joining.instance_id(instance).commit_manually().leader_checks(true);
        let mut group = loop {
            let joined = tokio::select! {
                joined = joining.clone().join() => joined,
                _ = stop.wait_for(|stop| *stop) => return Ok(()),
            };
            match joined {
                Err(error) if error.is_retriable() => tokio::time::sleep(RETRY_FIRST).await,
                joined => break joined?,
            }
        };
        let fed = tokio::select! {
            fed = self.feed(&mut group) => fed,
            _ = stop.wait_for(|stop| *stop) => Ok(()),
        };
        if let Err(error) = group.leave(LEAVE_TIMEOUT).await {
            tracing::debug!(%error, "a sink has not left its group");
        }
        fed
    }

    /// After a failure the rows are fetched again, not kept: their partition may belong to another member by then.
    async fn feed(&mut self, group: &mut GroupConsumer) -> Result<()> {
        let mut events = group.events();
        loop {
            // Dropping an event lets revoked partitions go.
            while let Some(Some(_)) = events.next().now_or_never() {
                self.placed.clear();
            }
            if let Err(error) = self.place(group).await {
                self.wait_after(error).await;
                continue;
            }
            let batch = tokio::select! {
                Some(_) = events.next() => {
                    self.placed.clear();
                    continue;
                }
                batch = group.next_batch() => batch,
            };
            let Some(batch) = batch.transpose()? else { return Ok(()) };
            let (topic, partition) = (batch.topic(), batch.partition());
            let next =
                if self.placed.contains(&partition) { self.deliver(&batch).await? } else { batch.start_offset() };
            if next > batch.start_offset() {
                // If this fails, the partition has another owner, who writes the rows again.
                let _ = group.commit_positions(&[Position::new(topic, partition, next)]).await;
            }
            if next < batch.next_offset() {
                self.placed.remove(&partition);
                let _ = group.seek(topic, partition, next);
            }
        }
    }

    /// Moves the consumer to the positions that the sink keeps itself.
    async fn place(&mut self, group: &mut GroupConsumer) -> Result<(), BoxError> {
        for (topic, partition) in group.assignment() {
            if !self.placed.contains(&partition) {
                if let Some(offset) = self.sink.position(partition).await? {
                    group.seek(&topic, partition, offset)?;
                }
                self.placed.insert(partition);
            }
        }
        Ok(())
    }

    async fn wait_after(&mut self, error: BoxError) {
        let causes: String =
            std::iter::successors(error.source(), |cause| cause.source()).map(|it| format!(": {it}")).collect();
        self.plan.counters.failures_of(&self.name).inc();
        let pause = self.backoff.failed(RETRY_FIRST..=RETRY_MAX);
        tracing::warn!("sink `{}` has failed, and tries again in {pause:?}: {error}{causes}", self.name);
        tokio::time::sleep(pause).await;
    }

    /// Passes a batch to the sink, up to its first failure. Returns the offset of the first record that is left.
    async fn deliver(&mut self, batch: &RecordBatch) -> Result<i64> {
        #[cfg(feature = "registry")]
        if let Some(wire) = &self.wire {
            let mut ids = BTreeSet::new();
            wire.add_missing(batch, Some(CORRECTION), &mut ids);
            let loaded = self.plan.catalog.load(&self.client, &ids).await;
            if let Err(error) = loaded {
                self.wait_after(error.into()).await;
                return Ok(batch.start_offset());
            }
        }
        let mut records = batch.iter().peekable();
        while let Some(first) = records.peek().copied() {
            let (written, bad) = match corrected(first) {
                Some(earlier) => {
                    records.next();
                    self.deliver_correction(first, earlier).await
                }
                None => self.deliver_alike(first, &mut records).await,
            };
            if let Err(error) = written {
                if error.is::<Unhandled>() {
                    return Err(self.cannot_take(first, &error.to_string()));
                }
                self.wait_after(error).await;
                return Ok(first.offset());
            }
            self.backoff.succeeded();
            if let Some((record, reason)) = bad {
                self.reject(record, &reason).await?;
            }
        }
        Ok(batch.next_offset())
    }

    /// Passes on the next values or the next tombstones, as `first` is one.
    async fn deliver_alike<'a>(
        &mut self,
        first: RecordRef<'a>,
        records: &mut Peekable<impl Iterator<Item = RecordRef<'a>>>,
    ) -> Delivered<'a> {
        let is_alike = |it: &RecordRef<'_>| {
            it.value_bytes().is_some() == first.value_bytes().is_some() && corrected(*it).is_none()
        };
        let (mut values, mut tombstones, mut bad) = (Vec::new(), Vec::new(), None);
        while bad.is_none()
            && values.len() + tombstones.len() < ROWS_MAX
            && let Some(record) = records.next_if(is_alike)
        {
            let decoded = match record.value_bytes() {
                Some(bytes) => self.row(record, bytes).map(|row| values.push(row)),
                None => self.decoded(record, None, |_| Ok(())).map(|row| tombstones.push(row)),
            };
            bad = decoded.err().map(|reason| (record, reason));
        }
        let written = match (values.is_empty(), tombstones.is_empty()) {
            (false, _) => self.sink.write(&values).await,
            (_, false) => self.sink.delete(&tombstones).await,
            _ => Ok(()),
        };
        (written, bad)
    }

    async fn deliver_correction<'a>(&mut self, record: RecordRef<'a>, earlier: &[u8]) -> Delivered<'a> {
        let new = record.value_bytes().map(|bytes| self.row(record, bytes)).transpose();
        match new.and_then(|new| Ok((self.row(record, earlier)?, new))) {
            Ok((earlier, new)) => (self.sink.correct(earlier, new).await, None),
            Err(reason) => (Ok(()), Some((record, reason))),
        }
    }

    fn row(&self, record: RecordRef<'_>, value: &[u8]) -> Result<Row<K, V>, String> {
        self.decoded(record, Some(value), |bytes| self.topic.codec.of_record(bytes))
    }

    /// Returns the row for a record with this value, which may be the one that it corrects.
    fn decoded<T>(
        &self,
        record: RecordRef<'_>,
        value: Option<&[u8]>,
        decode: impl FnOnce(&[u8]) -> Result<T, String>,
    ) -> Result<Row<K, T>, String> {
        catching(self.plan.settings.is_guarded, || {
            let raw = Raw { value, ..Raw::from(record) };
            #[cfg(feature = "registry")]
            let plain =
                self.wire.as_ref().map(|wire| raw.plain(wire, OwnedRecord::from(record).headers)).transpose()?;
            #[cfg(feature = "registry")]
            let raw = plain.as_ref().map_or(raw, OwnedRecord::raw);
            let (value, time) = (decode(raw.value.unwrap_or_default())?, Timestamp(raw.timestamp));
            Ok(Row { key: key::of_record(raw.key)?, value, time, partition: record.partition(), offset: raw.offset })
        })
    }

    /// Returns the error with which the app stops at a record.
    fn cannot_take(&self, record: RecordRef<'_>, reason: &str) -> Error {
        let (sink, topic, partition, offset) = (&self.name, record.topic(), record.partition(), record.offset());
        let message = format!(
            "sink `{sink}` cannot take the record at offset {offset} of partition {partition} of topic `{topic}`: {reason}"
        );
        Error::new(ErrorKind::BadRecord, message)
    }

    async fn reject(&mut self, record: RecordRef<'_>, reason: &str) -> Result<()> {
        let (step, topic, partition) = (format!("sink `{}`", self.name), record.topic(), record.partition());
        let Some(dead_letters) = &self.plan.settings.dead_letters else {
            let reason = format!("{reason}. Mend the program, or set such records aside with `dead_letters`");
            return Err(self.cannot_take(record, &reason));
        };
        let letter = OwnedRecord::from(record).into_dead_letter(Some((topic, partition)), &step, reason);
        let limit = record_bytes_max(&self.client, dead_letters).await;
        let needs_key = letter.key.is_none() && is_compacted(&self.client, dead_letters).await;
        let letter = letter.keyed(needs_key).fitted(|bytes| limit.filter(|limit| *limit < bytes));
        loop {
            let send = async {
                let producer = match &self.letters {
                    Some(producer) => producer,
                    None => self.letters.insert(self.client.producer().tombstones_follow_keys(false).build().await?),
                };
                producer.send(dead_letter(dead_letters, &letter)).await?.await
            };
            match send.await {
                Err(error) if error.is_retriable() => tokio::time::sleep(RETRY_FIRST).await,
                sent => return Ok(sent.map(|_| _ = self.plan.counters.dead_letters.inc())?),
            }
        }
    }
}

/// Returns the value that a record corrects.
fn corrected(record: RecordRef<'_>) -> Option<&[u8]> {
    record.headers().find(|(name, _)| *name == CORRECTION)?.1
}
