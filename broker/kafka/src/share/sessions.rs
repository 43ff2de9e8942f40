//! The share sessions of a broker. A session has a member's partitions and locks at one leader.
//!
//! A session ends with the connection that has opened it. Its requests may come on other connections too: franz-go
//! acknowledges on a second one. They are handled one at a time, and a request ends the wait of the one before it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use flowstone_coordination::limits::{Detail, Limit, LimitOverrides, LimitUse};
use flowstone_kafka::ErrorCode as Code;
use flowstone_protocol::TopicPartition;
use tokio::sync::{Mutex, Notify, OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};

use super::worker::Worker;

/// Session epoch of a request that opens a session.
pub(crate) const OPENS: i32 = 0;
/// Session epoch of a session's last request.
pub(crate) const CLOSES: i32 = -1;
/// Maximum number of share sessions of a broker, unless the cluster sets it.
const SESSIONS_MAX: usize = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionId(pub(super) u64);

/// Identifies a session. Only the principal that has opened it can use it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SessionKey {
    pub(crate) principal: String,
    pub(crate) group: String,
    pub(crate) member: String,
}

/// Why a request cannot use its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    Unknown,
    OtherEpoch {
        expected: i32,
    },
    /// The limit that is reached, and what to do.
    Limit(&'static str),
}

pub(crate) struct Session {
    /// Epoch that the next request must have.
    epoch: i32,
    /// The partitions to fetch from, each with its error code in the last response.
    pub(crate) partitions: BTreeMap<TopicPartition, Code>,
    /// One permit for each partition.
    space: OwnedSemaphorePermit,
    /// `None` until a fetch has found the queue.
    pub(crate) worker: Option<Worker>,
}

struct Slot {
    owner: ConnectionId,
    /// Locked for a whole request.
    session: Arc<Mutex<Session>>,
    /// Ends the wait of the request that has the session.
    interrupt: Notify,
    /// Number of the session's partitions after its last update. It can be read during a request.
    partitions: AtomicUsize,
}

pub(crate) struct Sessions {
    /// Locked only to look up, add or remove entries.
    slots: parking_lot::Mutex<HashMap<SessionKey, Arc<Slot>>>,
    /// Maximum number of partitions in one session.
    partitions_max: usize,
    /// Maximum number of partitions in all sessions, unless the cluster sets it.
    all_partitions_max: usize,
    overrides: LimitOverrides,
    /// Counts the partitions of all sessions: each holds one permit.
    space: Arc<Semaphore>,
}

/// A session while one of its requests is handled. The session ends unless [`Self::finish`] is called. So a cancelled
/// request leaves neither credit nor locks behind.
pub(crate) struct Resumed<'a> {
    sessions: &'a Sessions,
    key: &'a SessionKey,
    slot: Arc<Slot>,
    pub(crate) session: OwnedMutexGuard<Session>,
    goes_on: bool,
}

impl Sessions {
    pub(super) fn new(partitions_max: usize, all_partitions_max: usize, overrides: LimitOverrides) -> Self {
        let space = Arc::new(Semaphore::new(Semaphore::MAX_PERMITS));
        Self { slots: parking_lot::Mutex::default(), partitions_max, all_partitions_max, overrides, space }
    }

    pub(super) fn uses(&self, detail: Detail) -> [LimitUse; 2] {
        let slots = self.slots.lock();
        let sessions = slots.keys().map(|key| (key.group.as_str(), 1));
        let partitions = slots.iter().map(|(key, slot)| (key.group.as_str(), slot.partitions.load(Ordering::Relaxed)));
        [
            LimitUse::of_parts(Limit::ShareSessions, self.sessions_allowed(), detail, sessions),
            self.all_partitions().by(detail, partitions),
        ]
    }

    fn sessions_allowed(&self) -> usize {
        self.overrides.or(Limit::ShareSessions, SESSIONS_MAX)
    }

    fn all_partitions(&self) -> LimitUse {
        let used = Semaphore::MAX_PERMITS - self.space.available_permits();
        LimitUse::new(Limit::SharePartitions, used, self.overrides.or(Limit::SharePartitions, self.all_partitions_max))
    }

    /// Opens a session without partitions. It takes over the locks of the session that it replaces, if that has the
    /// same owner. Otherwise the client has lost its connection, and those locks end.
    pub(crate) async fn open<'a>(&'a self, key: &'a SessionKey, owner: ConnectionId) -> Result<Resumed<'a>, Refusal> {
        let no_space = || Arc::clone(&self.space).try_acquire_many_owned(0).expect("the semaphore is never closed");
        let slot = {
            let mut slots = self.slots.lock();
            match slots.get(key) {
                Some(slot) if slot.owner == owner => Arc::clone(slot),
                None if slots.len() >= self.sessions_allowed() => {
                    return Err(Refusal::Limit(
                        "the broker has too many share sessions; raise `limits.share_sessions`",
                    ));
                }
                _ => {
                    let session =
                        Session { epoch: OPENS, partitions: BTreeMap::new(), space: no_space(), worker: None };
                    let session = Arc::new(Mutex::new(session));
                    let slot = Arc::new(Slot { owner, session, interrupt: Notify::new(), partitions: 0.into() });
                    if let Some(replaced) = slots.insert(key.clone(), Arc::clone(&slot)) {
                        replaced.interrupt.notify_one();
                    }
                    slot
                }
            }
        };
        let mut resumed = self.enter(key, slot).await?;
        let session = &mut *resumed.session;
        (session.epoch, session.partitions, session.space) = (OPENS + 1, BTreeMap::new(), no_space());
        Ok(resumed)
    }

    /// Continues a session with a request of this epoch.
    pub(crate) async fn resume<'a>(&'a self, key: &'a SessionKey, epoch: i32) -> Result<Resumed<'a>, Refusal> {
        let slot = self.slots.lock().get(key).cloned().ok_or(Refusal::Unknown)?;
        let mut resumed = self.enter(key, slot).await?;
        let expected = resumed.session.epoch;
        if epoch != expected && epoch != CLOSES {
            resumed.suspend();
            return Err(Refusal::OtherEpoch { expected });
        }
        resumed.session.epoch = expected.checked_add(1).unwrap_or(OPENS + 1);
        Ok(resumed)
    }

    /// Ends the sessions that a connection has opened.
    pub(super) fn end_all_of(&self, owner: ConnectionId) {
        let ended: Vec<_> = self.slots.lock().extract_if(|_, slot| slot.owner == owner).collect();
        ended.iter().for_each(|(_, slot)| slot.interrupt.notify_one());
    }

    /// Waits until no other request has the session.
    async fn enter<'a>(&'a self, key: &'a SessionKey, slot: Arc<Slot>) -> Result<Resumed<'a>, Refusal> {
        let session = match Arc::clone(&slot.session).try_lock_owned() {
            Ok(session) => session,
            Err(_) => {
                slot.interrupt.notify_one();
                Arc::clone(&slot.session).lock_owned().await
            }
        };
        if !self.slots.lock().get(key).is_some_and(|current| Arc::ptr_eq(current, &slot)) {
            return Err(Refusal::Unknown);
        }
        Ok(Resumed { sessions: self, key, slot, session, goes_on: false })
    }
}

impl Resumed<'_> {
    /// Adds partitions to the session, and then removes others. The session must end after an error.
    pub(crate) fn update(
        &mut self,
        added: impl Iterator<Item = TopicPartition>,
        forgotten: impl Iterator<Item = TopicPartition>,
    ) -> Result<(), Refusal> {
        let Session { partitions, space, .. } = &mut *self.session;
        for tp in added {
            partitions.entry(tp).or_default();
        }
        for tp in forgotten {
            partitions.remove(&tp);
        }
        if partitions.len() > self.sessions.partitions_max {
            return Err(Refusal::Limit("the share session has too many partitions; raise `limits.fetch_partitions`"));
        }
        drop(space.split(space.num_permits().saturating_sub(partitions.len())));
        let missing = u32::try_from(partitions.len() - space.num_permits()).unwrap_or(u32::MAX);
        let why = "the share sessions have too many partitions; raise `limits.kafka_fetch_session_partitions`, or the \
                   cluster's `limits.share_session_partitions`";
        space.merge(Arc::clone(&self.sessions.space).try_acquire_many_owned(missing).or(Err(Refusal::Limit(why)))?);
        let all = self.sessions.all_partitions();
        if missing > 0 && all.used > all.max {
            return Err(Refusal::Limit(why));
        }
        self.slot.partitions.store(partitions.len(), Ordering::Relaxed);
        Ok(())
    }

    /// Returns a future that completes when another request waits for the session, or the session has ended.
    pub(crate) fn interrupted(&self) -> impl Future<Output = ()> + use<> {
        let slot = Arc::clone(&self.slot);
        async move { slot.interrupt.notified().await }
    }

    /// Ends a request of this epoch.
    pub(crate) fn finish(mut self, epoch: i32) {
        if epoch != CLOSES {
            self.suspend();
        } else if let Some(worker) = self.session.worker.take() {
            worker.close();
        }
    }

    /// Makes the session available to its next request.
    fn suspend(mut self) {
        self.goes_on = true;
    }
}

impl Drop for Resumed<'_> {
    fn drop(&mut self) {
        if self.goes_on {
            return;
        }
        let mut slots = self.sessions.slots.lock();
        if slots.get(self.key).is_some_and(|current| Arc::ptr_eq(current, &self.slot)) {
            slots.remove(self.key);
        }
    }
}
