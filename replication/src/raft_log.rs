//! [`RaftLog`]: the Raft crate's view of a partition's log. The partition's log *is* the Raft log of its group.
//!
//! When Raft requests entries to send to a follower, it gets them with their payload. When Raft requests committed
//! entries to apply, it gets only index, term and type, because the replica reads the payload from the log itself.
//!
//! Index 1, with term 1, stands for the creation of the log, so the first stored entry has index 2. Raft treats index 1
//! as already covered by a snapshot.

use std::cell::{RefCell, RefMut};

use flowstone_protocol::{ControlType, RaftIndex, ReplicaId, Term};
use flowstone_storage::{EntryBody, HardState, Log, LogEntry, ReadError};
use raft::eraftpb::{self, Entry, EntryType, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::effects::{FetchContext, FetchOrder};
use crate::membership::{Membership, MembershipChange};

/// Maximum number of committed entries that Raft gets in one call when it requests entries to apply. These entries have
/// no payload. Raft needs several calls to replay more entries.
const HEADER_ONLY_ENTRIES_MAX: u64 = 1_024;
/// Maximum number of concurrent disk reads that load the same log entries, each for a different follower.
const SAME_READS_MAX: usize = 4;
/// Factor by which a learner's threshold for a snapshot transfer lies below that of a voter.
const LEARNER_THRESHOLD_DIVISOR: u64 = 1_024;
/// Maximum number of learners whose last lag a leader remembers. No Raft group has that many at a time.
const LEARNER_LAGS_MAX: usize = 16;

/// Storage backend for the Raft crate: a partition's log, plus the initial hard state and membership.
#[derive(Debug)]
pub(crate) struct RaftLog {
    // The crate reads through `&self`, but a log stores what it reads in a bounded cache. The borrow lasts for one
    // call, and the crate never makes a call from within another. Boxed, because the allocator rounds two small
    // blocks up by less than one large one.
    pub(crate) log: Box<RefCell<Log>>,
    // Why an entry could not be read. The crate cannot handle such an error and panics next.
    pub(crate) unreadable: RefCell<Option<Box<flowstone_storage::StorageError>>>,
    // Set if a follower needs an entry that is damaged and not known to be committed. This may be its only copy.
    pub(crate) damaged_tail: RefCell<Option<Box<flowstone_storage::StorageError>>>,
    // State at the opening, which the crate reads once.
    initial: RefCell<Option<Box<(HardState, Membership)>>>,
    snapshot_after_bytes: u64,
    // `None` in an idle group.
    reads: RefCell<Option<Box<FollowerReads>>>,
}

/// State of the background disk reads that load entries for followers.
#[derive(Debug, Default)]
struct FollowerReads {
    /// Disk reads that Raft has requested and that have not started yet.
    orders: Vec<FetchOrder>,
    /// Raft index at which each running disk read starts. These reads load log entries to send to followers.
    under_way: Vec<RaftIndex>,
    /// Entries that were read from disk for a follower, with the index of the first one. They are held here until Raft
    /// repeats its request for them.
    fetched: Option<(RaftIndex, Vec<Entry>)>,
    /// Id of each learner that was told to copy, and the bytes that it lacked then; the latest one last.
    learner_lags: Vec<(u64, u64)>,
}

impl RaftLog {
    pub(crate) fn new(log: Log, hard_state: HardState, membership: Membership, snapshot_after_bytes: u64) -> Self {
        Self {
            log: Box::new(RefCell::new(log)),
            unreadable: RefCell::new(None),
            damaged_tail: RefCell::new(None),
            initial: RefCell::new(Some(Box::new((hard_state, membership)))),
            snapshot_after_bytes,
            reads: RefCell::default(),
        }
    }

    /// Frees memory that only a busy Raft group needs.
    pub(crate) fn shrink_memory(&self) {
        self.reads.borrow_mut().take_if(|reads| reads.under_way.is_empty() && reads.fetched.is_none());
    }

    fn reads(&self) -> RefMut<'_, FollowerReads> {
        RefMut::map(self.reads.borrow_mut(), |reads| &mut **reads.get_or_insert_default())
    }

    /// Removes and returns the queued disk reads, which load log entries for followers. The caller must start the
    /// reads.
    pub(crate) fn fetches(&self) -> Vec<FetchOrder> {
        self.reads.borrow_mut().as_mut().map(|reads| std::mem::take(&mut reads.orders)).unwrap_or_default()
    }

    /// Stores the entries that a disk read has loaded for a follower, so that Raft finds them when it repeats its
    /// request for them. `first` is the index at which the read started. Returns false if the read failed.
    pub(crate) fn take_fetched(&self, first: RaftIndex, entries: Result<Vec<LogEntry>, ReadError>) -> bool {
        let mut reads = self.reads();
        if let Some(at) = reads.under_way.iter().position(|&other| other == first) {
            reads.under_way.swap_remove(at);
        }
        match entries {
            Ok(entries) => {
                reads.fetched = Some((first, entries.into_iter().map(to_raft).collect()));
                true
            }
            Err(error) => {
                tracing::warn!(%first, %error, "cannot read entries for a follower");
                false
            }
        }
    }

    /// Drops the entries of a completed disk read if Raft did not use them.
    pub(crate) fn drop_fetched(&self) {
        self.reads().fetched = None;
    }

    /// Returns whether a follower lags so far that it should copy a snapshot instead of receiving appends. `low` is the
    /// index of the next entry that the follower needs.
    fn is_far_behind(&self, low: u64) -> bool {
        let mut log = self.log.borrow_mut();
        let checkpoint = log.checkpoint().applied;
        let low = RaftIndex::new(low);
        low <= checkpoint && log.bytes_between(low, checkpoint) > self.snapshot_after_bytes
    }

    /// Decides whether the learner `id` copies the committed entries from `next` on in a snapshot transfer, which obeys
    /// the limit on copying. If so, returns the index up to which it copies. `matched` is its last acknowledged index.
    ///
    /// Clients write meanwhile, so the learner copies in rounds. It gets appends once a round has not shortened its lag
    /// by a quarter: it would otherwise never catch up.
    pub(crate) fn learner_copies_to(&self, id: u64, matched: u64, next: u64) -> Option<RaftIndex> {
        let mut log = self.log.borrow_mut();
        let committed = log.committed_index();
        if log.bytes_between(RaftIndex::new(next), committed) <= self.snapshot_after_bytes / LEARNER_THRESHOLD_DIVISOR {
            return None;
        }
        let lag = log.bytes_between(RaftIndex::new(matched + 1), committed);
        let mut reads = self.reads();
        let lags = &mut reads.learner_lags;
        if lags.iter().any(|&(other, before)| other == id && lag > before / 4 * 3) {
            return None;
        }
        lags.retain(|&(other, _)| other != id);
        if lags.len() == LEARNER_LAGS_MAX {
            lags.remove(0);
        }
        lags.push((id, lag));
        Some(committed)
    }

    /// Returns entries to send to a follower. Uncommitted entries come from memory, and committed entries from a
    /// completed background disk read.
    fn for_follower(
        &self,
        low: u64,
        high: u64,
        bytes_max: u64,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if self.is_far_behind(low) {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        let first = RaftIndex::new(low);
        let mut entries = Vec::new();
        if first <= self.log.borrow().committed_index() {
            let mut reads = self.reads();
            match reads.fetched.take() {
                Some((at, fetched)) if at == first => entries = fetched,
                _ => {
                    // Only a few parallel reads of the same entries. Other followers ask again with their next answer.
                    if reads.under_way.iter().filter(|&&other| other == first).count() < SAME_READS_MAX {
                        reads.under_way.push(first);
                        reads.orders.push(FetchOrder {
                            first,
                            last: RaftIndex::new(high - 1),
                            max_bytes: u32::try_from(bytes_max).unwrap_or(u32::MAX),
                            context: FetchContext(context),
                        });
                    }
                    return Err(raft::Error::Store(StorageError::LogTemporarilyUnavailable));
                }
            }
            entries.truncate(usize::try_from(high - low).unwrap_or(usize::MAX));
            return Ok(entries);
        }
        let mut bytes = 0;
        for index in low..high {
            let entry = match self.log.borrow_mut().entry(RaftIndex::new(index)) {
                Ok(entry) => to_raft(entry),
                // The follower's next answer asks for the entry again. The follower stays behind as long as the entry
                // is unreadable.
                Err(error) if entries.is_empty() => {
                    tracing::warn!(index, %error, "cannot read an entry for a follower");
                    if matches!(error, flowstone_storage::StorageError::Corrupt { .. }) {
                        *self.damaged_tail.borrow_mut() = Some(Box::new(error));
                    }
                    return Err(raft::Error::Store(StorageError::LogTemporarilyUnavailable));
                }
                Err(_) => break,
            };
            bytes += entry.data.len() as u64;
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    fn hollow(&self, index: u64) -> raft::Result<Entry> {
        let (term, control) = self.log.borrow_mut().term_and_control(RaftIndex::new(index)).map_err(|error| {
            let told = raft::Error::Store(StorageError::Other(error.to_string().into()));
            *self.unreadable.borrow_mut() = Some(Box::new(error));
            told
        })?;
        let mut entry = Entry { index, term: term.get(), ..Entry::default() };
        // Membership changes are the only type that the crate counts.
        if control == Some(ControlType::Membership) {
            entry.set_entry_type(EntryType::EntryConfChangeV2);
        }
        Ok(entry)
    }
}

impl Storage for RaftLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        // Only the entries below the checkpoint are known to be committed. The leader tells the replica about later
        // ones.
        let (stored, membership) = *self.initial.take().ok_or(raft::Error::Store(StorageError::Unavailable))?;
        let hard_state = eraftpb::HardState {
            term: stored.term.get(),
            vote: stored.vote.map_or(raft::INVALID_ID, ReplicaId::get),
            commit: self.log.borrow().checkpoint().applied.get(),
            ..Default::default()
        };
        Ok(RaftState::new(hard_state, membership.to_raft()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low < self.log.borrow().first_index().get() {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        // Only entries for followers may be delivered later, and only these need their bytes.
        if !context.can_async() {
            // A caller with a limit asks again for the rest. A caller without one needs all entries at once.
            let limit = max_size.into().map_or(u64::MAX, |_| HEADER_ONLY_ENTRIES_MAX);
            let high = high.min(low.saturating_add(limit));
            return (low..high).map(|index| self.hollow(index)).collect();
        }
        self.for_follower(low, high, max_size.into().unwrap_or(u64::MAX), context)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let log = self.log.borrow();
        match log.term_at(RaftIndex::new(index)) {
            Some(term) => Ok(term.get()),
            None if index < log.first_index().get() => Err(raft::Error::Store(StorageError::Compacted)),
            None => Err(raft::Error::Store(StorageError::Unavailable)),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.log.borrow().first_index().get())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.log.borrow().last_index().get())
    }

    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        // This becomes only an offer of the newest checkpoint. The follower then copies what it needs.
        let log = self.log.borrow();
        let checkpoint = log.checkpoint();
        let (index, members) = (checkpoint.applied, Membership::decode(&checkpoint.membership));
        let (Some(term), Ok(members)) = (log.term_at(index), members) else {
            return Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        };
        if index.get() < request_index {
            return Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = index.get();
        metadata.term = term.get();
        metadata.set_conf_state(members.to_raft());
        Ok(snapshot)
    }
}

/// Converts an entry of the Raft crate to a log entry. The Raft entry's type and its two byte fields, `data` and
/// `context`, decide the result. Returns `None` if the entry matches no row of this table:
///
/// | Raft entry | log entry |
/// |---|---|
/// | normal, no data, no context | control batch `NoOp` |
/// | normal, data, no context | record batch |
/// | normal, context = control type | control batch, payload = data |
/// | membership change, context = our encoding | control batch `Membership`, payload = context |
pub(crate) fn from_raft(entry: Entry) -> Option<LogEntry> {
    let body = match (entry.get_entry_type(), entry.context.is_empty()) {
        (EntryType::EntryNormal, true) if entry.data.is_empty() => {
            EntryBody::Control { ctype: ControlType::NoOp, payload: entry.data }
        }
        (EntryType::EntryNormal, true) => EntryBody::Batch(entry.data),
        (EntryType::EntryNormal, false) => {
            let ctype = i16::from_be_bytes(entry.context[..].try_into().ok()?);
            EntryBody::Control { ctype: ControlType::from_id(ctype)?, payload: entry.data }
        }
        (EntryType::EntryConfChangeV2, false) => {
            EntryBody::Control { ctype: ControlType::Membership, payload: entry.context }
        }
        (EntryType::EntryConfChangeV2, true) | (EntryType::EntryConfChange, _) => return None,
    };
    Some(LogEntry { index: RaftIndex::new(entry.index), term: Term::new(entry.term), body })
}

/// Converts a log entry to the Raft library's entry type. This is the inverse of `from_raft`. It decodes each
/// membership change and encodes it again, so that the library never decodes bytes from another broker.
pub(crate) fn to_raft(entry: LogEntry) -> Entry {
    let mut raft_entry = body_to_raft(entry.body);
    raft_entry.index = entry.index.get();
    raft_entry.term = entry.term.get();
    raft_entry
}

pub(crate) fn body_to_raft(body: EntryBody) -> Entry {
    let mut entry = Entry::default();
    match body {
        EntryBody::Batch(batch) => entry.data = batch,
        EntryBody::Control { ctype: ControlType::NoOp, .. } => {}
        EntryBody::Control { ctype: ControlType::Membership, payload } => {
            entry.set_entry_type(EntryType::EntryConfChangeV2);
            // A change that cannot be decoded changes nothing, on any replica.
            if let Ok(change) = MembershipChange::decode(&payload) {
                entry.data = encode_change(&change);
            }
            entry.context = payload;
        }
        EntryBody::Control { ctype, payload } => {
            entry.data = payload;
            entry.context = bytes::Bytes::copy_from_slice(&ctype.id().to_be_bytes());
        }
    }
    entry
}

fn encode_change(change: &MembershipChange) -> bytes::Bytes {
    use protobuf::Message as _;
    // Writing to memory cannot fail. The crate reads empty bytes as an empty change.
    change.to_raft().write_to_bytes().unwrap_or_default().into()
}
