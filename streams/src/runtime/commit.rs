//! Writes the commits of a worker's tasks to the cluster, and decides what a failure means.

use std::time::{Duration, Instant};

use flowstone_client::{Ack, Client, ErrorCode, Producer, Record, Transaction, TransactionalProducer};

use super::losses::LossGuard;
use super::part::{LastOffsets, Part};
use crate::engine::{Destination, GroupPosition, Header, Outgoing, OwnedRecord};
use crate::error::{Error, ErrorKind, Result};
use crate::locked;
use crate::plan::{Delivery, Plan, tasks_topic};

type Sent<T> = flowstone_client::Result<T>;

const RETRY_AFTER: Duration = Duration::from_millis(100);
/// The app stops with an error once this many commits in a row have failed while a quota was pausing the client.
const THROTTLED_MAX: u32 = 3;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

enum Writer {
    Transactional(Box<TransactionalProducer>),
    Plain(Producer),
}

pub(super) struct Committer {
    client: Client,
    writer: Writer,
    losses: LossGuard,
    /// Failed commits in a row during which a quota has paused the client.
    throttled: u32,
}

#[derive(Clone, Copy)]
enum Sender<'a> {
    Transaction(&'a Transaction<'a>),
    Plain(&'a Producer),
}

impl Committer {
    /// Creates a worker's producer. This aborts what an earlier process with the same `id` has left open.
    pub(super) async fn new(client: &Client, plan: &Plan, id: String, buffer_bytes: usize) -> Result<Self> {
        // An app may not read its outputs, and a commit must not wait for a search of them.
        let settings = client.producer().buffer_bytes(buffer_bytes).paced(false).tombstones_follow_keys(false);
        let writer = match plan.settings.delivery {
            Delivery::ExactlyOnce => {
                let settings = settings.transactional_id(id).transaction_timeout(plan.settings.session_timeout);
                Writer::Transactional(Box::new(settings.build().await?))
            }
            Delivery::AtLeastOnce | Delivery::AtMostOnce => Writer::Plain(settings.build().await?),
        };
        Ok(Self {
            client: client.clone(),
            writer,
            losses: LossGuard::new(client, plan.settings.session_timeout),
            throttled: 0,
        })
    }

    /// Commits the parts. Returns `None` if that has failed, or if it is unknown whether it has. The transaction has ended
    /// then, and the tasks must start again from what the cluster holds.
    ///
    /// The transaction begins only here. So a slow step cannot make it time out, nor hold up readers.
    pub(super) async fn commit(&mut self, plan: &Plan, parts: &[Part<'_>]) -> Result<Option<LastOffsets>> {
        let throttled_before = self.client.writes_throttled();
        let written = match &mut self.writer {
            Writer::Transactional(producer) => in_transaction(producer, &mut self.losses, plan, parts).await,
            Writer::Plain(producer) => one_by_one(producer, plan, parts).await.map(Some),
        };
        let error = match written {
            Ok(offsets) => {
                self.throttled = 0;
                return Ok(offsets);
            }
            Err(error) => error,
        };
        self.end_transaction().await?;
        // The group's coordinator also answers `PRODUCER_FENCED` after a timeout. A real one has failed the line above.
        if !is_passing(&error) && error.code() != ErrorCode::ProducerFenced {
            return Err(error.into());
        }
        let paused = self.client.writes_throttled() - throttled_before;
        self.throttled = if paused >= plan.settings.session_timeout / 2 { self.throttled + 1 } else { 0 };
        if self.throttled >= THROTTLED_MAX {
            let message = format!(
                "the quota `bytes-in` or `requests` has slowed {THROTTLED_MAX} commits in a row beyond their timeout of {:?}. \
                 Raise the quota, which `flowstone quota list` shows, or the app's `session_timeout`; or lower its `memory`, \
                 which makes commits smaller",
                plan.settings.session_timeout
            );
            return Err(Error::new(ErrorKind::Cluster, message));
        }
        tracing::warn!("a commit of app `{}` has failed, and its records are processed again: {error}", plan.name);
        Ok(None)
    }

    /// Waits until the last transaction is aborted or committed.
    async fn end_transaction(&mut self) -> Sent<()> {
        let Writer::Transactional(producer) = &mut self.writer else { return Ok(()) };
        loop {
            let ended = match producer.begin().await {
                Ok(empty) => empty.abort().await,
                Err(error) => Err(error),
            };
            match ended {
                Err(error) if is_passing(&error) || error.code() == ErrorCode::InvalidTransactionState => {
                    tokio::time::sleep(RETRY_AFTER).await;
                }
                ended => return ended,
            }
        }
    }

    pub(super) async fn close(self) {
        let closed = match self.writer {
            Writer::Transactional(producer) => producer.close(CLOSE_TIMEOUT).await,
            Writer::Plain(producer) => producer.close(CLOSE_TIMEOUT).await,
        };
        if let Err(error) = closed {
            tracing::debug!(%error, "a worker's producer has not closed");
        }
    }
}

/// Returns whether a later commit may succeed.
pub(super) fn is_passing(error: &flowstone_client::Error) -> bool {
    let has_moved =
        matches!(error.code(), ErrorCode::NotAssigned | ErrorCode::UnknownMember | ErrorCode::StaleMemberEpoch);
    has_moved || error.kind() != flowstone_client::ErrorKind::Fatal
}

/// Returns `None` if it has aborted the transaction, because a changelog may have lost records.
async fn in_transaction(
    producer: &mut TransactionalProducer,
    losses: &mut LossGuard,
    plan: &Plan,
    parts: &[Part<'_>],
) -> Sent<Option<LastOffsets>> {
    let began = Instant::now();
    let transaction = producer.begin().await?;
    let sender = Sender::Transaction(&transaction);
    sender.results(plan, parts).await?;
    let acks = sender.state(parts).await?;
    sender.ledger(plan, parts).await?;
    for part in parts {
        for (claim, position) in part.claims.0.iter().zip(&part.commit.positions) {
            locked(&claim.position).is_current = false;
            transaction.consumed_to(&claim.lease, *position);
        }
    }
    transaction.flush().await?;
    let offsets = last_offsets(acks).await?;
    if let Err(why) = losses.check(parts, &offsets, began).await {
        tracing::warn!("a commit of app `{}` is aborted, and its tasks check their state: {why}", plan.name);
        return transaction.abort().await.map(|()| None);
    }
    transaction.commit().await.map(|()| Some(offsets))
}

/// Without a transaction, the order makes sure that nothing is lost: results, state, time, positions.
async fn one_by_one(producer: &Producer, plan: &Plan, parts: &[Part<'_>]) -> Sent<LastOffsets> {
    let sender = Sender::Plain(producer);
    let sent = sender.results(plan, parts).await;
    producer.flush().await.and(sent)?;
    let acks = sender.state(parts).await;
    let acks = producer.flush().await.and(acks)?;
    let sent = sender.ledger(plan, parts).await;
    producer.flush().await.and(sent)?;
    if plan.settings.delivery == Delivery::AtLeastOnce {
        let positions = parts.iter().flat_map(|part| part.claims.0.iter().zip(&part.commit.positions));
        futures::future::try_join_all(positions.map(|(claim, position)| commit_position(claim, *position))).await?;
    }
    last_offsets(acks).await
}

/// Commits a position outside of a transaction.
pub(super) async fn commit_position(claim: &super::orders::Claim, position: flowstone_client::Cursor) -> Sent<()> {
    claim.lease.commit(position).await?;
    *locked(&claim.position) = GroupPosition { cursor: Some(position), is_current: true };
    Ok(())
}

async fn last_offsets(acks: Vec<Vec<Option<Ack>>>) -> Sent<LastOffsets> {
    let mut offsets = Vec::new();
    for of_part in acks {
        let mut last = Vec::new();
        for ack in of_part {
            last.push(match ack {
                Some(ack) => Some(ack.await?.offset).filter(|offset| *offset >= 0),
                None => None,
            });
        }
        offsets.push(last);
    }
    Ok(offsets)
}

pub(super) fn dead_letter<'a>(topic: &'a str, letter: &'a OwnedRecord) -> Record<'a> {
    with_headers(Record::to(topic).key(letter.key.as_ref()).value(letter.value.as_ref()), &letter.headers)
}

#[inline]
fn with_headers<'a>(record: Record<'a>, headers: &'a [Header]) -> Record<'a> {
    headers.iter().fold(record, |record, (key, value)| record.header(key, value.as_ref()))
}

impl Sender<'_> {
    #[inline]
    async fn send(self, record: Record<'_>) -> Sent<Ack> {
        let added = match self {
            Self::Transaction(transaction) => transaction.try_send(&record)?,
            Self::Plain(producer) => producer.try_send(&record)?,
        };
        match (added, self) {
            (Some(ack), _) => Ok(ack),
            (None, Self::Transaction(transaction)) => Box::pin(transaction.send(record)).await,
            (None, Self::Plain(producer)) => Box::pin(producer.send(record)).await,
        }
    }

    /// Sends the records for outputs, shuffles and dead letters.
    async fn results(self, plan: &Plan, parts: &[Part<'_>]) -> Sent<()> {
        let now = crate::Timestamp::now().0;
        for Part { commit, .. } in parts {
            for Outgoing { to, key, value, headers } in commit.outbox.iter() {
                let record = match to {
                    Destination::Output { topic, has_key, time } => {
                        Record::to(&plan.outputs[topic]).key(has_key.then_some(key)).timestamp_millis(time)
                    }
                    Destination::Shuffle { topic, partition } => {
                        Record::to(&plan.inputs[topic].topic).key(key).partition(partition).timestamp_millis(now)
                    }
                };
                self.send(with_headers(record.value(value), headers)).await?;
            }
            if let Some(topic) = &plan.settings.dead_letters {
                for letter in &commit.outbox.dead_letters {
                    self.send(dead_letter(topic, letter)).await?;
                }
            }
        }
        Ok(())
    }

    /// Sends the records for the changelogs. Returns the last acknowledgement of each.
    async fn state(self, parts: &[Part<'_>]) -> Sent<Vec<Vec<Option<Ack>>>> {
        let (now, mut acks) = (crate::Timestamp::now().0, Vec::new());
        for Part { number, task, commit, .. } in parts {
            let mut of_part = Vec::new();
            for (changelog, changes) in task.changelogs().iter().zip(&commit.changes) {
                let mut last = None;
                for (key, value) in changes.iter() {
                    let record = Record::to(&changelog.topic).partition(*number).timestamp_millis(now);
                    last = Some(self.send(record.key(key).value(value)).await?);
                }
                of_part.push(last);
            }
            acks.push(of_part);
        }
        Ok(acks)
    }

    /// Sends the records for `APP.tasks`.
    async fn ledger(self, plan: &Plan, parts: &[Part<'_>]) -> Sent<()> {
        let topic = tasks_topic(&plan.name);
        for Part { number, commit, .. } in parts {
            for (key, value) in &commit.ledger {
                self.send(Record::to(&topic).partition(*number).key(key).value(value)).await?;
            }
        }
        Ok(())
    }
}
