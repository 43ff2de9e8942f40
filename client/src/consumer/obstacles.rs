//! Diagnoses why a consumer receives no records, so that the reason can be reported to the application.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use flowstone_basics::backoff::delay_after;
use futures::future::BoxFuture;

use super::partition::{Fetching, Partition};
use super::{Consumer, Isolation};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::offsets::{OffsetInfo, OffsetSpec, list_offsets};
use crate::waiting::WaitFor;

/// Backoff between an idle consumer's checks for open transactions that block its partitions.
const LOOKS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(60);
/// Maximum number of partitions in one check for open transactions.
const LOOK_PARTITIONS_MAX: usize = 100;

/// Result of checking one partition for an open transaction. It consists of:
///
/// - the partition's index in the consumer;
/// - how often fetching of the partition had been restarted when the check began;
/// - the offsets that the partition's leader reported.
type CheckedPartition = (usize, u32, OffsetInfo);

/// Periodic check for open transactions that block a caught-up consumer. Fetch responses do not reveal such
/// transactions, so an idle consumer queries the partition leaders at growing intervals.
#[derive(Default)]
pub(super) struct TransactionCheck {
    looks: u32,
    looking: Option<BoxFuture<'static, Vec<CheckedPartition>>>,
}

async fn look(
    cluster: Arc<Cluster>,
    after: Duration,
    asked: Vec<(usize, u32, Arc<str>, i32)>,
) -> Vec<CheckedPartition> {
    tokio::time::sleep(after).await;
    if asked.is_empty() || !cluster.waits().are_reported() {
        return Vec::new();
    }
    let queries: Vec<_> =
        asked.iter().map(|(_, _, topic, partition)| (&**topic, *partition, OffsetSpec::End)).collect();
    // A leader that does not answer is reported as a separate wait.
    let found = list_offsets(&cluster, &queries, false).await.unwrap_or_default();
    asked.iter().zip(found).map(|((index, session, ..), info)| (*index, *session, info)).collect()
}

impl Partition {
    /// Records whether an open transaction blocks the partition at its fetch position. Returns whether that has
    /// changed.
    pub(super) fn note_held_up(&mut self, isolation: Isolation, last_stable_offset: i64, high_watermark: i64) -> bool {
        let is_held_up = isolation == Isolation::ReadCommitted
            && (0..=self.fetch_position).contains(&last_stable_offset)
            && self.fetch_position < high_watermark;
        std::mem::replace(&mut self.is_held_up, is_held_up) != is_held_up
    }
}

impl Consumer {
    /// Checks whether open transactions keep a `ReadCommitted` consumer from reading further in its partitions. The
    /// consumer must call this whenever it has no record to return.
    pub(super) fn look_for_transactions(&mut self, context: &mut Context<'_>) {
        if self.settings.isolation != Isolation::ReadCommitted {
            return;
        }
        loop {
            let looking = match &mut self.transaction_look.looking {
                Some(looking) => looking,
                None => {
                    let is_read = |(_, partition): &(usize, &Partition)| matches!(partition.state, Fetching::Set(_));
                    let read = self.partitions.iter().enumerate().filter(is_read).take(LOOK_PARTITIONS_MAX);
                    let asked = read.map(|(index, it)| (index, it.session, it.topic.clone(), it.partition)).collect();
                    self.transaction_look.looks = self.transaction_look.looks.saturating_add(1);
                    let after = delay_after(self.transaction_look.looks, LOOKS);
                    let looking = look(self.settings.cluster.clone(), after, asked);
                    self.transaction_look.looking.insert(Box::pin(looking))
                }
            };
            let Poll::Ready(found) = looking.as_mut().poll(context) else { return };
            self.transaction_look.looking = None;
            let isolation = self.settings.isolation;
            for (index, session, info) in found {
                // Skip partitions with a fetch or seek since the request, because their state is newer than the answer.
                if let Some(partition) = self.partitions.get_mut(index).filter(|it| it.session == session) {
                    partition.note_held_up(isolation, info.last_stable_offset, info.high_watermark);
                }
            }
            self.note_wait();
        }
    }

    /// Finds the first partition that cannot be read, and records the cause for the application's `on_wait` callback.
    pub(super) fn note_wait(&mut self) {
        let obstacle = self.partitions.iter().find_map(|partition| self.obstacle(partition));
        match obstacle {
            Some((what, cause)) => self.waiting.note(what, cause),
            None => self.waiting.over(),
        }
    }

    /// Returns what keeps the consumer from reading this partition, and the underlying error, if any. Returns `None` if
    /// nothing does.
    pub(super) fn obstacle(&self, partition: &Partition) -> Option<(WaitFor, Option<Error>)> {
        let place = || (partition.topic.to_string(), partition.partition);
        match partition.state {
            _ if partition.paused => None,
            Fetching::Leaderless(_) | Fetching::Waiting(_) => {
                let (topic, number) = place();
                Some((WaitFor::Leader { topic, partition: number }, partition.trouble.clone()))
            }
            Fetching::Unset => {
                let snapshot = self.settings.cluster.snapshot();
                let broker = partition.source(&snapshot, &self.settings, Instant::now())?;
                let address = snapshot
                    .address(broker)
                    .map_or_else(|| format!("an unknown address (broker {broker})"), ToString::to_string);
                let stream = self.streams.iter().find(|stream| stream.broker == broker)?;
                Some((WaitFor::Broker { address }, stream.trouble().cloned()))
            }
            Fetching::Set(_) if partition.is_held_up => {
                let (topic, partition) = place();
                Some((WaitFor::OpenTransaction { topic, partition }, None))
            }
            Fetching::Set(_) | Fetching::LookedUp | Fetching::Stopped | Fetching::Done | Fetching::Gone => None,
        }
    }
}
