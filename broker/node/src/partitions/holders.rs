//! Tracks who keeps records of a partition in memory, such as a queue. An erasure is not done before all have let go.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use flowstone_coordination::partition_machine::PartitionMachine;
use flowstone_protocol::RaftIndex;
use flowstone_replication::ReplicaHandle;
use parking_lot::Mutex;

/// The holders of one replica's records. The lock is never held across an `await`.
#[derive(Debug, Default)]
pub struct Holders(Mutex<Vec<Weak<Held>>>);

/// One holder's registration. Drop it together with the last record.
#[derive(Clone, Debug)]
pub struct Holder(Arc<Held>);

#[derive(Debug)]
struct Held {
    name: String,
    released_to: AtomicU64,
}

impl Holders {
    /// Registers a holder before its first read. The status of an erasure shows `name`.
    pub fn register(&self, name: String, replica: &ReplicaHandle<PartitionMachine>) -> Holder {
        let held = Arc::new(Held { name, released_to: AtomicU64::new(replica.erasures().last_index().get()) });
        let mut all = self.0.lock();
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&held));
        Holder(held)
    }

    /// Returns how far the slowest holder has let go, and its name.
    pub fn slowest(&self) -> Option<(RaftIndex, String)> {
        let all = self.0.lock();
        all.iter().filter_map(Weak::upgrade).map(Holder).map(|it| (it.released_to(), it.0.name.clone())).min()
    }
}

impl Holder {
    /// Returns the index up to which the holder has no record that a step of an erasure removes.
    pub fn released_to(&self) -> RaftIndex {
        RaftIndex::new(self.0.released_to.load(Ordering::Acquire))
    }

    /// Notes that the holder has dropped all that it read before the step at `index` was applied.
    pub fn release_to(&self, index: RaftIndex) {
        self.0.released_to.fetch_max(index.get(), Ordering::Release);
    }
}
