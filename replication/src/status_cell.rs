//! [`StatusCell`]: a replica's status, readable without sending a message to the shard thread that runs the replica.

mod leader_offsets;
mod new_records;

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use flowstone_protocol::{BrokerId, Offset, RaftIndex, ReplicaId, Term};
use flowstone_storage::Erasures;
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, watch};

pub use self::leader_offsets::LeaderOffsets;
use self::new_records::{NewRecords, Round};
use crate::archive::ArchiveStatus;
use crate::request::{Health, ReplicaStatus, Role};

/// Status of a replica, stored in atomics. The shard thread that runs the replica writes it; any thread may read it.
#[derive(Debug)]
pub(crate) struct StatusCell {
    role: AtomicU8,
    term: AtomicU64,
    log_start: AtomicI64,
    last_stable_offset: AtomicI64,
    high_watermark: AtomicI64,
    end_offset: AtomicI64,
    size_bytes: AtomicU64,
    records: AtomicU64,
    // 0 if no leader is known.
    leader: AtomicU64,
    // Negative if the broker is unknown.
    leader_broker: AtomicI64,
    is_voter: AtomicBool,
    // 0 if the Raft group is not quiesced.
    quiesced_since: AtomicU64,
    // Locked for a clone, and while the atomics above are stored. So its offsets never differ from theirs.
    locked: Mutex<Locked>,
    // Notified at every change of role, term, leader or health.
    changed: Notify,
    // Number of such changes in all replicas of the broker.
    all: Arc<watch::Sender<u64>>,
    // Notified together with `changed`, and when the log start, the last stable offset or the high watermark moves.
    progressed: Notify,
    // Locked only for a clone.
    erasures: Mutex<Erasures>,
    // Notified at every change of `erasures`.
    erased: Notify,
    trimmed_bytes: AtomicU64,
    // `Log::reads_erased_to`.
    reads_erased_to: AtomicU64,
    // Lowest and highest offset at which damage was found and not repaired. Locked only for a copy.
    damage: Mutex<Option<(Offset, Offset)>>,
    // Start of the last complete scan for damage since the replica was opened. Locked only for a copy.
    checked_at: Mutex<Option<Instant>>,
    // Locked only for a copy.
    compared: Mutex<Compared>,
    lacks_first_segments: AtomicBool,
    pub(crate) new_records: NewRecords,
}

/// What a replica's comparisons with the other replicas have found since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compared {
    /// A majority of the voters has confirmed all records that the replica had at this time.
    pub at: Option<Instant>,
    /// An offset at which another voter has other records, while no majority says which are right.
    pub disputed: Option<Offset>,
    /// Whether the replica serves readers although it is disputed. The brokers need an internal topic to end the dispute.
    pub serves_anyway: bool,
}

/// Counts a reader as waiting for a replica's [new records](NewRecords), until it is woken or dropped.
pub(crate) struct WaitingReader(Arc<StatusCell>, Round);

impl WaitingReader {
    pub(crate) fn at(status: &Arc<StatusCell>) -> Self {
        Self(Arc::clone(status), status.new_records.begin_wait())
    }

    pub(crate) fn status(&self) -> &StatusCell {
        &self.0
    }
}

impl Drop for WaitingReader {
    fn drop(&mut self) {
        self.0.new_records.end_wait(self.1);
    }
}

/// The parts of a replica's status that do not fit into atomics.
#[derive(Debug)]
struct Locked {
    health: Health,
    archive: Option<ArchiveStatus>,
    /// `None` unless the replica is a leader that serves requests.
    offsets: Option<LeaderOffsets>,
}

impl StatusCell {
    pub(crate) fn new(all: Arc<watch::Sender<u64>>) -> Self {
        Self {
            role: AtomicU8::new(role_to_u8(Role::Opening)),
            term: AtomicU64::new(0),
            log_start: AtomicI64::new(0),
            last_stable_offset: AtomicI64::new(0),
            high_watermark: AtomicI64::new(0),
            end_offset: AtomicI64::new(0),
            size_bytes: AtomicU64::new(0),
            records: AtomicU64::new(0),
            leader: AtomicU64::new(0),
            leader_broker: AtomicI64::new(-1),
            is_voter: AtomicBool::new(false),
            quiesced_since: AtomicU64::new(0),
            locked: Mutex::new(Locked { health: Health::Ok, archive: None, offsets: None }),
            changed: Notify::new(),
            all,
            progressed: Notify::new(),
            erasures: Mutex::default(),
            erased: Notify::new(),
            trimmed_bytes: AtomicU64::new(0),
            reads_erased_to: AtomicU64::new(0),
            damage: Mutex::new(None),
            checked_at: Mutex::new(None),
            compared: Mutex::default(),
            lacks_first_segments: AtomicBool::new(false),
            new_records: NewRecords::default(),
        }
    }

    pub(crate) fn read(&self) -> ReplicaStatus {
        // Loaded in the reverse order of the stores in `publish`, so that log start <= last stable offset <= high
        // watermark <= end.
        let role = role_from_u8(self.role.load(Ordering::Acquire));
        let log_start = Offset::new(self.log_start.load(Ordering::Acquire));
        let last_stable_offset = Offset::new(self.last_stable_offset.load(Ordering::Acquire));
        let high_watermark = Offset::new(self.high_watermark.load(Ordering::Acquire));
        let end_offset = Offset::new(self.end_offset.load(Ordering::Acquire));
        let (health, archive) = {
            let locked = self.locked.lock().unwrap_or_else(PoisonError::into_inner);
            (locked.health.clone(), locked.archive)
        };
        ReplicaStatus {
            role,
            term: Term::new(self.term.load(Ordering::Relaxed)),
            log_start,
            high_watermark,
            last_stable_offset,
            end_offset,
            size_bytes: self.size_bytes.load(Ordering::Relaxed),
            records: self.records.load(Ordering::Relaxed),
            health,
            leader: Some(self.leader.load(Ordering::Relaxed)).filter(|&id| id != 0).map(ReplicaId::new),
            leader_broker: i32::try_from(self.leader_broker.load(Ordering::Relaxed))
                .ok()
                .filter(|&id| id >= 0)
                .map(BrokerId::new),
            is_voter: self.is_voter.load(Ordering::Relaxed),
            archive,
        }
    }

    pub(crate) fn log_start(&self) -> Offset {
        Offset::new(self.log_start.load(Ordering::Acquire))
    }

    pub(crate) fn leader_offsets(&self) -> Option<LeaderOffsets> {
        self.locked.lock().unwrap_or_else(PoisonError::into_inner).offsets
    }

    /// Returns a future that completes at the next change of role, term, leader or health after this call.
    pub(crate) fn next_change(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Like [`Self::next_change`], but also completes when the log start, the last stable offset or the high watermark
    /// moves.
    pub(crate) fn next_progress(&self) -> Notified<'_> {
        self.progressed.notified()
    }

    pub(crate) fn erasures(&self) -> Erasures {
        self.erasures.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn reads_erased_to(&self) -> RaftIndex {
        RaftIndex::new(self.reads_erased_to.load(Ordering::Acquire))
    }

    pub(crate) fn set_reads_erased_to(&self, index: RaftIndex) {
        self.reads_erased_to.store(index.get(), Ordering::Release);
    }

    /// Returns a future that completes at the next change of the erased keys after this call.
    pub(crate) fn next_erasure(&self) -> Notified<'_> {
        self.erased.notified()
    }

    /// Publishes the erased keys if they are newer, and returns whether they are. A replica that was opened again is
    /// behind until it has applied its entries again.
    pub(crate) fn publish_erasures(&self, now: &Erasures) -> bool {
        if now.is_empty() {
            return false;
        }
        let mut shown = self.erasures.lock().unwrap_or_else(PoisonError::into_inner);
        let is_newer = now.changed_at() > shown.changed_at();
        if is_newer {
            shown.clone_from(now);
            self.erased.notify_waiters();
        }
        is_newer
    }

    /// Returns the lowest and the highest offset of known damage; `None` if all of it is repaired or deleted.
    pub(crate) fn unreadable(&self) -> Option<RangeInclusive<Offset>> {
        let (first, last) = (*self.damage.lock().unwrap_or_else(PoisonError::into_inner))?;
        let start = self.read().local_start();
        let first = if first < start { last } else { first };
        (last >= start).then_some(first..=last)
    }

    pub(crate) fn note_damage(&self, offset: Offset) {
        let mut known = self.damage.lock().unwrap_or_else(PoisonError::into_inner);
        let (first, last) = known.unwrap_or((offset, offset));
        *known = Some((first.min(offset), last.max(offset)));
    }

    pub(crate) fn forget_damage(&self) {
        *self.damage.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    pub(crate) fn checked_at(&self) -> Option<Instant> {
        *self.checked_at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_checked_at(&self, at: Option<Instant>) {
        *self.checked_at.lock().unwrap_or_else(PoisonError::into_inner) = at;
    }

    pub(crate) fn compared(&self) -> Compared {
        *self.compared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_compared(&self, compared: Compared) {
        *self.compared.lock().unwrap_or_else(PoisonError::into_inner) = compared;
    }

    pub(crate) fn lacks_first_segments(&self) -> bool {
        self.lacks_first_segments.load(Ordering::Relaxed)
    }

    pub(crate) fn set_lacks_first_segments(&self, lacks: bool) {
        self.lacks_first_segments.store(lacks, Ordering::Relaxed);
    }

    pub(crate) fn trimmed_bytes(&self) -> u64 {
        self.trimmed_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn set_trimmed_bytes(&self, bytes: u64) {
        self.trimmed_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns the clock tick since which the replica's Raft group has been quiesced (idle, without heartbeats of its
    /// own); `None` if the group is active.
    pub(crate) fn quiesced_since(&self) -> Option<u64> {
        Some(self.quiesced_since.load(Ordering::Acquire)).filter(|&since| since != 0)
    }

    /// Records that the Raft group has been quiesced (idle, without heartbeats of its own) since the clock tick
    /// `since`. `None` marks the group as active. A group that is already quiesced keeps its earlier tick. Only the
    /// thread that runs the replica calls this.
    pub(crate) fn rests(&self, since: Option<u64>) {
        match since {
            None => self.quiesced_since.store(0, Ordering::Release),
            Some(tick) if self.quiesced_since.load(Ordering::Relaxed) == 0 => {
                self.quiesced_since.store(tick.max(1), Ordering::Release);
            }
            Some(_) => {}
        }
    }

    /// Publishes the status. Called only by the shard thread.
    pub(crate) fn publish(&self, now: &ReplicaStatus, offsets: Option<LeaderOffsets>) {
        let mut locked = self.locked.lock().unwrap_or_else(PoisonError::into_inner);
        let moved = self.high_watermark.load(Ordering::Relaxed) != now.high_watermark.get()
            || self.last_stable_offset.load(Ordering::Relaxed) != now.last_stable_offset.get()
            || self.log_start.load(Ordering::Relaxed) != now.log_start.get();
        if moved {
            // Before the offsets, so that a reader that has seen them waits in the next round.
            self.new_records.end_round();
        }
        self.size_bytes.store(now.size_bytes, Ordering::Relaxed);
        self.records.store(now.records, Ordering::Relaxed);
        self.end_offset.store(now.end_offset.get(), Ordering::Release);
        self.high_watermark.store(now.high_watermark.get(), Ordering::Release);
        self.last_stable_offset.store(now.last_stable_offset.get(), Ordering::Release);
        self.log_start.store(now.log_start.get(), Ordering::Release);
        let (term, role, leader) = (now.term.get(), role_to_u8(now.role), now.leader.map_or(0, ReplicaId::get));
        let broker = now.leader_broker.map_or(-1, |broker| i64::from(broker.get()));
        let mut changed = self.term.load(Ordering::Relaxed) != term
            || self.role.load(Ordering::Relaxed) != role
            || self.leader.load(Ordering::Relaxed) != leader
            || self.leader_broker.load(Ordering::Relaxed) != broker;
        self.term.store(term, Ordering::Relaxed);
        self.role.store(role, Ordering::Release);
        self.leader.store(leader, Ordering::Relaxed);
        self.leader_broker.store(broker, Ordering::Relaxed);
        self.is_voter.store(now.is_voter, Ordering::Relaxed);
        (locked.archive, locked.offsets) = (now.archive, offsets);
        if locked.health != now.health {
            locked.health.clone_from(&now.health);
            changed = true;
        }
        drop(locked);
        if changed || moved {
            self.progressed.notify_waiters();
        }
        if changed {
            self.changed.notify_waiters();
            self.all.send_modify(|count| *count = count.wrapping_add(1));
        }
    }
}

const fn role_to_u8(role: Role) -> u8 {
    match role {
        Role::Opening => 0,
        Role::Follower => 1,
        Role::Candidate => 2,
        Role::Elected => 3,
        Role::Leader => 4,
        Role::Learner => 5,
        Role::Pulling => 6,
    }
}

const fn role_from_u8(role: u8) -> Role {
    match role {
        1 => Role::Follower,
        2 => Role::Candidate,
        3 => Role::Elected,
        4 => Role::Leader,
        5 => Role::Learner,
        6 => Role::Pulling,
        _ => Role::Opening,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_is_known_until_it_is_repaired_or_trimmed() {
        let cell = StatusCell::new(Arc::default());
        let known = || cell.unreadable().map(|offsets| (offsets.start().get(), offsets.end().get()));
        cell.note_damage(Offset::new(7));
        cell.note_damage(Offset::new(3));
        for (log_start, expected) in [(0, Some((3, 7))), (4, Some((7, 7))), (8, None)] {
            cell.publish(&ReplicaStatus { log_start: Offset::new(log_start), ..cell.read() }, None);
            assert_eq!(known(), expected, "log start {log_start}");
        }
        cell.note_damage(Offset::new(9));
        assert_eq!(known(), Some((9, 9)));
        cell.forget_damage();
        assert_eq!(known(), None);
    }
}
