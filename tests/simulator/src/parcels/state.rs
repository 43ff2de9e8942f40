//! The bucket, and what each broker's process knows about parcels. The other modules act on it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use flowstone_parcels::{Lines, Loader, ParcelId, Sender, Settings, Ticket};
use flowstone_protocol::{Term, TopicPartition};

/// Number of connections from the clients to each broker. Several producers and partitions share one.
pub(crate) const CONNECTIONS: usize = 2;

/// Everything about parcels in one run. `R` is a client's request. It stays empty in a run without parcels.
pub(crate) struct Parcels<R> {
    /// The part of each running broker, by the broker's index.
    pub(crate) carriers: BTreeMap<usize, Carrier<R>>,
    pub(crate) bucket: Bucket,
    /// Whether the topic's setting is `direct` for now. Each broker learns it at its own time.
    pub(crate) is_direct: bool,
    /// Whether mishaps hit single requests.
    pub(crate) is_hostile: bool,
}

#[derive(Default)]
pub(crate) struct Bucket {
    pub(crate) objects: BTreeMap<String, Vec<u8>>,
    /// The parcels without batches. Their mishaps prove nothing, and are not counted.
    pub(crate) probes: BTreeSet<ParcelId>,
    pub(crate) away_until: Duration,
    pub(crate) slow_until: Duration,
}

/// The real sender, loader and lines of one process, and the records by which they are judged.
pub(crate) struct Carrier<R> {
    pub(crate) sender: Sender,
    pub(crate) loader: Loader,
    pub(crate) connections: [Lines<Write<R>>; CONNECTIONS],
    /// The topic's setting, as far as this broker knows.
    pub(crate) is_direct: bool,
    /// Time of the next timer.
    pub(crate) wakes_at: Option<Duration>,
    /// When the process has started, or its last pause has ended. No batch can leave during a pause.
    pub(crate) runs_since: Instant,
    /// The batches that the sender has not released.
    pub(crate) tickets: BTreeMap<Ticket, Offered>,
    /// Number of the last batch that has left each connection's line for a partition.
    pub(crate) passed: BTreeMap<(usize, TopicPartition), u64>,
    /// Each parcel and broker for which the sender has got the answer `Loaded`.
    pub(crate) loaded: BTreeSet<(ParcelId, usize)>,
    /// The parcel, section, position and receiver of each reference that was sent.
    pub(crate) referred: BTreeSet<(ParcelId, u32, u32, usize)>,
}

/// A request with a batch, on its way through a connection's lines.
pub(crate) struct Write<R> {
    /// Grows with each arrival.
    pub(crate) number: u64,
    pub(crate) connection: usize,
    pub(crate) operation: u64,
    pub(crate) group: usize,
    pub(crate) request: R,
    pub(crate) arrived_at: Instant,
    /// The term in which the broker led the partition at the arrival.
    pub(crate) term: Option<Term>,
}

/// A batch that waits for its parcel.
#[derive(Clone, Copy)]
pub(crate) struct Offered {
    pub(crate) connection: usize,
    pub(crate) tp: TopicPartition,
    /// When its wait must be over.
    pub(crate) until: Instant,
}

impl<R> Default for Parcels<R> {
    fn default() -> Self {
        Self { carriers: BTreeMap::new(), bucket: Bucket::default(), is_direct: false, is_hostile: false }
    }
}

impl<R> Carrier<R> {
    pub(crate) fn new(settings: Settings, is_direct: bool, now: Instant) -> Self {
        Self {
            sender: Sender::new(settings),
            loader: Loader::new(&settings),
            connections: Default::default(),
            is_direct,
            wakes_at: None,
            runs_since: now,
            tickets: BTreeMap::new(),
            passed: BTreeMap::new(),
            loaded: BTreeSet::new(),
            referred: BTreeSet::new(),
        }
    }

    /// Returns when the sender or the loader has work.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.sender.due().into_iter().chain(self.loader.due()).min()
    }

    /// Returns the number of batches in the lines.
    pub(crate) fn waiting(&self) -> usize {
        self.connections.iter().map(Lines::len).sum()
    }

    /// Returns whether parcels hold no batch, no memory and no timer.
    pub(crate) fn is_idle(&self) -> bool {
        self.due().is_none()
            && self.tickets.is_empty()
            && self.waiting() == 0
            && self.sender.status().memory_bytes + self.loader.memory_bytes() == 0
    }
}
