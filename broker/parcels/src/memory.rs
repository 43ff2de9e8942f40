//! [`Memory`]: the parcels in a broker's memory, which its writers, its links and its task share.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use flowstone_broker_net::peer::ParcelMemory;
use flowstone_parcels::{Effect, Loader, Offer, Reason, Reference, Sender, Settings, Status, Ticket};
use flowstone_protocol::{BrokerId, TopicId};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// It must not hold the node, because the links and the metrics hold it. Nothing seals, opens or awaits under its locks.
pub(crate) struct Memory {
    own: Mutex<Own>,
    /// A copy of [`Sender::has_places`], so that the batches of other topics pass a link without a lock.
    has_places: AtomicBool,
    /// Notified when [`Sender::due`] has become earlier.
    pub(crate) due_earlier: Notify,
    pub(crate) loaded: Mutex<Loader>,
    /// Size of the batches that have gone directly since the present outage of the bucket or of a loader began.
    pub(crate) outage_bytes: AtomicU64,
}

/// This broker's own parcels.
struct Own {
    sender: Sender,
    /// The batches that wait. Dropping an entry releases its batch.
    waiting: HashMap<Ticket, (TopicId, oneshot::Sender<()>)>,
}

impl Memory {
    pub(crate) fn new(settings: Settings) -> Self {
        Self {
            loaded: Mutex::new(Loader::new(&settings)),
            own: Mutex::new(Own { sender: Sender::new(settings), waiting: HashMap::new() }),
            has_places: AtomicBool::new(false),
            due_earlier: Notify::new(),
            outage_bytes: AtomicU64::new(0),
        }
    }

    /// Adds a batch to the open parcel. The receiver ends at the batch's release.
    ///
    /// # Errors
    /// Why the batch goes directly.
    pub(crate) fn offer(&self, offer: Offer<'_>) -> Result<oneshot::Receiver<()>, Reason> {
        self.change(|own| {
            let topic = offer.topic;
            let ticket = own.sender.offer(offer, Instant::now())?;
            let (release, released) = oneshot::channel();
            own.waiting.insert(ticket, (topic, release));
            Ok(released)
        })
    }

    /// Gives the sender an event, with the present time.
    pub(crate) fn tell(&self, event: impl FnOnce(&mut Sender, Instant)) {
        self.change(|own| event(&mut own.sender, Instant::now()));
    }

    /// Releases the batches whose time has come. Returns all effects, and the time of the next call.
    pub(crate) fn poll(&self) -> (Vec<Effect>, Option<Instant>) {
        let (effects, released, due) = self.change(|own| {
            let effects = own.sender.poll(Instant::now(), &mut |bytes| rand::fill(bytes));
            let released = effects.iter().filter_map(|effect| match effect {
                Effect::Release(released) => own.waiting.remove(&released.ticket),
                _ => None,
            });
            let released: Vec<_> = released.collect();
            (effects, released, own.sender.due())
        });
        // The writers wake only now, when the links can find their batches' places.
        drop(released);
        (effects, due)
    }

    pub(crate) fn waiting_topics(&self) -> HashSet<TopicId> {
        self.own.lock().waiting.values().map(|(topic, _)| *topic).collect()
    }

    pub(crate) fn status(&self) -> Status {
        self.own.lock().sender.status()
    }

    /// Releases all batches for good. It is for a task that ends without having polled again.
    pub(crate) fn abandon(&self) {
        self.change(|own| {
            own.sender.stop(Instant::now());
            own.waiting.clear();
        });
    }

    fn change<R>(&self, change: impl FnOnce(&mut Own) -> R) -> R {
        let mut own = self.own.lock();
        let before = own.sender.due();
        let result = change(&mut own);
        self.has_places.store(own.sender.has_places(), Ordering::Release);
        if own.sender.due().is_some_and(|due| before.is_none_or(|before| due < before)) {
            self.due_earlier.notify_one();
        }
        result
    }
}

impl ParcelMemory for Memory {
    fn reference(&self, to: BrokerId, batch: &Bytes) -> Option<Reference> {
        if !self.has_places.load(Ordering::Acquire) {
            return None;
        }
        self.change(|own| own.sender.reference(to, batch))
    }

    fn resolve(&self, reference: &Reference) -> Option<Bytes> {
        self.loaded.lock().resolve(reference)
    }
}
