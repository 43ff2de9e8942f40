//! Tracks which partitions of a fetch session the next poll has to visit.
//!
//! Between two polls, each partition is either *due* or *idle*. An idle partition had nothing for the client at its
//! last visit, and has a waiter on its replica's status. The waiter outlives the request, and fires at most once. So
//! neither an idle partition nor an abandoned session costs processor time.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::{Arc, Weak};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use flowstone_coordination::access::AccessRules;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Interval at which a session's poll visits all partitions. Only a visit counts as a use of the topic, so without them
/// the reader of an idle topic would seem to be gone.
const REVISIT_EVERY: Duration = Duration::from_secs(60);

/// Identifies a partition in a [`PartitionWatch`], and is never used again. Earlier turns are served first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Turn(u64);

/// The due and the idle partitions of one fetch session.
#[derive(Default)]
pub struct PartitionWatch {
    next: Turn,
    due: BTreeSet<Turn>,
    /// Waiter of each idle partition. It was polled once, with a [`Signal`] as its waker. Dropping it unregisters it.
    idle: BTreeMap<Turn, BoxFuture<'static, ()>>,
    woken: Arc<Woken>,
    /// The access rules of the last poll.
    rules: Weak<AccessRules>,
    /// The settings `committed` and `any_replica` of the last poll.
    visibility: (bool, bool),
    /// When all partitions were last made due for [`REVISIT_EVERY`]; at first, the time of the first poll.
    revisited: Option<Instant>,
}

/// Partitions whose waiters have fired since the last [`PartitionWatch::take_due`].
#[derive(Default)]
struct Woken {
    /// At most one element for each waiter. Shard threads add to it. Locked only to add one element or to take all.
    turns: Mutex<Vec<Turn>>,
    added: Notify,
}

/// Waker of one idle partition.
struct Signal {
    turn: Turn,
    woken: Arc<Woken>,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.woken.turns.lock().push(self.turn);
        self.woken.added.notify_one();
    }
}

impl PartitionWatch {
    /// Adds a due partition behind all others.
    pub fn add(&mut self) -> Turn {
        let turn = self.next;
        self.next = Turn(turn.0 + 1);
        self.due.insert(turn);
        turn
    }

    pub fn remove(&mut self, turn: Turn) {
        self.idle.remove(&turn);
        self.due.remove(&turn);
    }

    /// Makes the next poll visit a partition.
    pub fn set_due(&mut self, turn: Turn) {
        self.idle.remove(&turn);
        self.due.insert(turn);
    }

    /// Makes the next poll visit all partitions.
    pub(super) fn set_all_due(&mut self) {
        self.due.extend(take(&mut self.idle).into_keys());
    }

    /// Makes all partitions due if they were found idle under other access rules or settings.
    pub(super) fn set_conditions(&mut self, rules: &Arc<AccessRules>, committed: bool, any_replica: bool) {
        if !std::ptr::eq(self.rules.as_ptr(), Arc::as_ptr(rules)) || self.visibility != (committed, any_replica) {
            (self.rules, self.visibility) = (Arc::downgrade(rules), (committed, any_replica));
            self.set_all_due();
        }
    }

    /// Makes all partitions due once in every [`REVISIT_EVERY`].
    pub(super) fn revisit_if_due(&mut self, now: Instant) {
        if now.saturating_duration_since(*self.revisited.get_or_insert(now)) >= REVISIT_EVERY {
            self.revisited = Some(now);
            self.set_all_due();
        }
    }

    /// Leaves a visited partition out of all polls until `progressed` wakes its task.
    pub(super) fn set_idle(&mut self, turn: Turn, mut progressed: BoxFuture<'static, ()>) {
        let waker = Waker::from(Arc::new(Signal { turn, woken: Arc::clone(&self.woken) }));
        if progressed.poll_unpin(&mut Context::from_waker(&waker)).is_ready() {
            self.due.insert(turn);
        } else {
            self.idle.insert(turn, progressed);
        }
    }

    /// Returns the partitions to visit. Each is returned only once, until the caller makes it due or idle again.
    pub(super) fn take_due(&mut self) -> BTreeSet<Turn> {
        let woken = take(&mut *self.woken.turns.lock());
        // A signal may arrive after its waiter was dropped. That partition is removed, due, or being visited.
        self.due.extend(woken.into_iter().filter(|turn| self.idle.remove(turn).is_some()));
        take(&mut self.due)
    }

    /// Waits until an idle partition may have become due. Cancel-safe.
    pub(super) fn woken(&self) -> impl Future<Output = ()> + Send + '_ {
        self.woken.added.notified()
    }
}
