//! Holds the batches of one client connection until their parcels have reached the other racks, and keeps their order.
//! See `docs/internals/parcels.md`.

use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::Bytes;
use flowstone_parcels::{Lines, Ticket};
use flowstone_protocol::TopicPartition;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::partitions::open::OpenPartition;

/// Completes when a batch may go on to its partition. Dropping it does not take the batch out of its parcel.
pub type Release = BoxFuture<'static, ()>;

/// Gathers batches into parcels. The crate that runs the parcels implements it.
pub trait Gatherer: Send + Sync {
    /// Offers a checked batch of a topic with `flowstone.replication=bucket`. Returns `None` if the batch goes directly.
    /// Must not block. The same `Bytes` later reach the links between brokers.
    ///
    /// The release must come by the parcel's deadline, by `latest`, and at once when the broker stops.
    fn offer(&self, partition: &OpenPartition, batch: &Bytes, latest: Option<Instant>) -> Option<Release>;
}

/// A broker's [`Gatherer`], and the memory for the batches that wait in all its connections.
///
/// A parcel's own limit does not cover them: a batch may wait behind another one without being in a parcel, and a
/// released batch waits on while its shard has no buffer space.
pub struct Gathering {
    gatherer: Weak<dyn Gatherer>,
    space: Arc<Semaphore>,
}

/// The share of a waiting batch in the memory of a [`Gathering`].
pub(super) type Space = OwnedSemaphorePermit;

impl Gathering {
    /// At most `bytes_max` bytes of batches wait.
    pub fn new(gatherer: Weak<dyn Gatherer>, bytes_max: usize) -> Self {
        Self { gatherer, space: Arc::new(Semaphore::new(bytes_max.min(Semaphore::MAX_PERMITS))) }
    }

    pub(super) fn try_reserve(&self, bytes: usize) -> Option<Space> {
        Arc::clone(&self.space).try_acquire_many_owned(u32::try_from(bytes).ok()?).ok()
    }

    pub(super) fn offer(&self, partition: &OpenPartition, batch: &Bytes, latest: Option<Instant>) -> Option<Release> {
        self.gatherer.upgrade()?.offer(partition, batch, latest)
    }
}

/// The waiting batches of one connection. Those of a partition leave in the order of their arrival.
pub(super) struct ParcelWait<B> {
    lines: Lines<(B, Option<Space>)>,
    releases: FuturesUnordered<BoxFuture<'static, (TopicPartition, Ticket)>>,
    /// Number of batches that have waited for a release.
    tickets: u64,
    /// Whether the latest batch waits without a share of the memory. The connection takes no further one meanwhile.
    is_overdrawn: bool,
}

impl<B> ParcelWait<B> {
    pub(super) fn new() -> Self {
        Self { lines: Lines::default(), releases: FuturesUnordered::new(), tickets: 0, is_overdrawn: false }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    pub(super) fn is_overdrawn(&self) -> bool {
        self.is_overdrawn
    }

    /// Keeps a batch until its `release`, and until the earlier batches of its partition have left. Returns the batch if
    /// it has nothing to wait for.
    pub(super) fn admit(
        &mut self,
        tp: TopicPartition,
        batch: B,
        space: Option<Space>,
        release: Option<Release>,
    ) -> Option<B> {
        debug_assert!(!self.is_overdrawn, "the previous batch still waits without space");
        let ticket = release.map(|release| {
            self.tickets += 1;
            let ticket = Ticket::new(self.tickets);
            self.releases.push(release.map(move |()| (tp, ticket)).boxed());
            ticket
        });
        let lacks_space = space.is_none();
        let passed = self.lines.admit(tp, (batch, space), ticket);
        self.is_overdrawn = lacks_space && passed.is_none();
        passed.map(|(batch, _)| batch)
    }

    /// Returns the next batch that may go on. Otherwise the task of `cx` is woken at the next release.
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<(B, Option<Space>)> {
        loop {
            if let Some((batch, space)) = self.lines.pop() {
                self.is_overdrawn &= space.is_some();
                return Poll::Ready((batch, space));
            }
            let Poll::Ready(Some((tp, ticket))) = self.releases.poll_next_unpin(cx) else { return Poll::Pending };
            self.lines.release(tp, ticket);
        }
    }

    /// Returns all batches without waiting. Those of a partition are in order.
    pub(super) fn into_batches(mut self) -> Vec<(B, Option<Space>)> {
        self.lines.drain()
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use flowstone_protocol::{PartitionId, TopicId};
    use tokio::sync::oneshot;

    use super::*;

    /// A connection whose batches are numbers, and take one byte each.
    struct Connection {
        wait: ParcelWait<u32>,
        space: Arc<Semaphore>,
    }

    impl Connection {
        fn new(bytes_max: usize) -> Self {
            Self { wait: ParcelWait::new(), space: Arc::new(Semaphore::new(bytes_max)) }
        }

        fn admit(&mut self, partition: i32, batch: u32, release: Option<Release>) -> Option<u32> {
            let tp = TopicPartition::new(TopicId::new(1), PartitionId::new(partition));
            self.wait.admit(tp, batch, Arc::clone(&self.space).try_acquire_owned().ok(), release)
        }

        /// Adds a batch that is in a parcel. Dropping the result releases it.
        fn in_parcel(&mut self, partition: i32, batch: u32) -> oneshot::Sender<()> {
            let (parcel, released) = oneshot::channel();
            assert_eq!(self.admit(partition, batch, Some(released.map(drop).boxed())), None);
            parcel
        }

        fn next(&mut self) -> Option<u32> {
            match self.wait.poll_next(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready((batch, _)) => Some(batch),
                Poll::Pending => None,
            }
        }

        fn leaving(&mut self) -> Vec<u32> {
            std::iter::from_fn(|| self.next()).collect()
        }
    }

    #[test]
    fn batch_waits_behind_earlier_ones_of_its_partition_only() {
        let mut connection = Connection::new(10);
        let first = connection.in_parcel(0, 1);
        drop(connection.in_parcel(0, 2));
        assert_eq!(connection.admit(0, 3, None), None);
        assert_eq!(connection.admit(1, 4, None), Some(4));
        drop(connection.in_parcel(1, 5));
        assert_eq!(connection.leaving(), [5]);

        drop(first);
        assert_eq!(connection.next(), Some(1));
        assert_eq!(connection.admit(0, 6, None), None, "released batches are still ahead of it");
        assert_eq!(connection.leaving(), [2, 3, 6]);
        assert!(connection.wait.is_empty());
        assert_eq!(connection.space.available_permits(), 10);
    }

    #[test]
    fn batch_without_space_stops_the_connection_until_it_has_left() {
        let mut connection = Connection::new(2);
        let (first, second) = (connection.in_parcel(0, 1), connection.in_parcel(0, 2));
        assert_eq!(connection.admit(1, 3, None), Some(3));
        assert!(!connection.wait.is_overdrawn(), "a batch that does not wait needs no space");
        assert_eq!(connection.admit(0, 4, None), None);
        drop(first);
        assert_eq!(connection.leaving(), [1]);
        assert!(connection.wait.is_overdrawn());
        drop(second);
        assert_eq!(connection.leaving(), [2, 4]);
        assert!(!connection.wait.is_overdrawn());
    }
}
