//! Wraps the broker's real state machines, and records the entries that they apply for the invariant checks.

use std::sync::{Arc, Mutex, PoisonError};

use crate::coordination::{Answer, Command, LogMachine};
use bytes::Bytes;
use flowstone_protocol::{
    BatchHeader, ControlType, Error, Marker, Offset, ProducerId, RaftIndex, ReplicaId, Term, Timestamp, TopicPartition,
    TransactionNumber, WritersState,
};
use flowstone_replication::{Admission, Commanded, Machine, MachineBody, MachineEntry};
use flowstone_storage::AbortedTransaction;
use flowstone_storage::injected_bugs::{Bug, is_injected};

/// Number of applied entries between two comparisons of a replica's state machine with the state that replaying the log
/// produces.
const COMPARED_EVERY: u64 = 16;

/// An observation of a replica's state machine, recorded for the invariant checks.
#[derive(Debug, Clone)]
pub(crate) enum Heard {
    /// An entry was committed and applied.
    Committed(CommittedEntry),
    /// The serialized content of the state machine (`state`), right after it has applied the entry at `index`.
    State { index: RaftIndex, state: Bytes },
    /// The replica has become the leader and serves requests.
    Leads,
}

/// Owned copy of a committed log entry, as it was passed to a state machine.
#[derive(Debug, Clone)]
pub(crate) struct CommittedEntry {
    pub(crate) index: RaftIndex,
    pub(crate) term: Term,
    pub(crate) base_offset: Offset,
    pub(crate) header: BatchHeader,
    pub(crate) body: CommittedBody,
}

/// Content of an entry. This is an owned copy of a [`MachineBody`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CommittedBody {
    Header,
    Records(Bytes),
    Control(ControlType, Bytes),
}

impl CommittedEntry {
    fn of(entry: &MachineEntry<'_>) -> Self {
        let body = match entry.body {
            MachineBody::Header => CommittedBody::Header,
            MachineBody::Records(batch) => CommittedBody::Records(batch.clone()),
            MachineBody::Control { ctype, payload } => CommittedBody::Control(ctype, payload.clone()),
        };
        let MachineEntry { index, term, base_offset, header, .. } = *entry;
        Self { index, term, base_offset, header: *header, body }
    }

    pub(crate) fn next_offset(&self) -> Offset {
        self.header.next_offset()
    }

    /// Applies this committed entry to a second state machine, which replays the same log for comparison.
    pub(crate) fn give(&self, machine: &mut LogMachine) {
        let body = match &self.body {
            CommittedBody::Header => MachineBody::Header,
            CommittedBody::Records(batch) => MachineBody::Records(batch),
            CommittedBody::Control(ctype, payload) => MachineBody::Control { ctype: *ctype, payload },
        };
        let Self { index, term, base_offset, ref header, .. } = *self;
        machine.committed(&MachineEntry { index, term, base_offset, header, body });
    }
}

/// Identifies a replica whose state machine is observed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Listener {
    pub(crate) tp: TopicPartition,
    pub(crate) replica: ReplicaId,
}

/// Queue of events recorded from a broker's state machines, such as applied entries. The simulator's invariant checks
/// consume the events.
#[derive(Debug, Default)]
pub(crate) struct Ears(Mutex<Vec<(Listener, Heard)>>);

impl Ears {
    pub(crate) fn hear(&self, who: Listener, what: Heard) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push((who, what));
    }

    pub(crate) fn take(&self) -> Vec<(Listener, Heard)> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// State machine of a simulated replica. It wraps a real state machine, and records the applied entries for the
/// invariant checks.
#[derive(Debug)]
pub(crate) struct SimMachine {
    inner: LogMachine,
    who: Listener,
    ears: Arc<Ears>,
}

impl SimMachine {
    pub(crate) fn new(inner: LogMachine, who: Listener, ears: Arc<Ears>) -> Self {
        Self { inner, who, ears }
    }

    pub(crate) fn inner(&self) -> &LogMachine {
        &self.inner
    }

    /// Returns false once the machine has forgotten aborted transactions. Each replica does that when its own
    /// compaction has removed their records.
    pub(crate) fn depends_only_on_log(&self) -> bool {
        self.inner.aborts_forgotten_to() <= Offset::ZERO
    }
}

impl Machine for SimMachine {
    type Command = Command;
    type Reply = Result<Answer, Error>;

    fn admit(&mut self, batch: &BatchHeader, number: Option<TransactionNumber>, now: Timestamp) -> Admission {
        if is_injected(Bug::NoDeduplication) {
            return Admission::Append;
        }
        self.inner.admit(batch, number, now)
    }

    fn admit_marker(&mut self, marker: &Marker, now: Timestamp) -> Admission {
        self.inner.admit_marker(marker, now)
    }

    fn writers(&self) -> Option<WritersState> {
        self.inner.writers()
    }

    fn set_writers(&mut self, state: WritersState) {
        self.inner.set_writers(state);
    }

    fn expired(&mut self, now: Timestamp) -> Option<Bytes> {
        self.inner.expired(now)
    }

    fn may_expire(&self) -> bool {
        self.inner.may_expire()
    }

    fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        self.inner.last_stable_offset(high_watermark)
    }

    fn records_end(&self, log_start: Offset) -> Offset {
        self.inner.records_end(log_start)
    }

    fn aborted_between(&self, from: Offset, to: Offset) -> Vec<(ProducerId, Offset)> {
        self.inner.aborted_between(from, to)
    }

    fn aborted_transactions(&self, from: Offset, to: Offset, count_max: usize) -> Vec<AbortedTransaction> {
        self.inner.aborted_transactions(from, to, count_max)
    }

    fn forget_aborts(&mut self, clean_to: Offset) {
        self.inner.forget_aborts(clean_to);
    }

    fn aborts_forgotten_to(&self) -> Offset {
        self.inner.aborts_forgotten_to()
    }

    fn wants_clean_to(&self) -> Option<Offset> {
        self.inner.wants_clean_to()
    }

    fn logged_start(&self) -> Option<Offset> {
        self.inner.logged_start()
    }

    fn continue_restored(&mut self, log_start: Offset, end: Offset) {
        self.inner.continue_restored(log_start, end);
    }

    fn tolerates_gaps(&self) -> bool {
        self.inner.tolerates_gaps()
    }

    fn orphan_transactions(&mut self, offset: Offset) {
        self.inner.orphan_transactions(offset);
    }

    fn failure(&self) -> Option<Error> {
        self.inner.failure()
    }

    fn orphan_aborts(&self) -> Vec<Marker> {
        self.inner.orphan_aborts()
    }

    fn appended(&mut self, entry: &MachineEntry<'_>) {
        self.inner.appended(entry);
    }

    fn committed(&mut self, entry: &MachineEntry<'_>) {
        self.inner.committed(entry);
        self.ears.hear(self.who, Heard::Committed(CommittedEntry::of(entry)));
        if entry.index.get().is_multiple_of(COMPARED_EVERY) && self.depends_only_on_log() {
            self.ears.hear(self.who, Heard::State { index: entry.index, state: self.inner.checkpoint() });
        }
    }

    fn command(&mut self, command: Command, now: Timestamp) -> Commanded<Self::Reply> {
        self.inner.command(command, now)
    }

    fn control_entry(&self, command: &Command) -> Option<(ControlType, Bytes)> {
        self.inner.control_entry(command)
    }

    fn control_appended(&mut self, ctype: ControlType, payload: &Bytes) {
        self.inner.control_appended(ctype, payload);
    }

    fn lead(&mut self, term: Term) {
        self.inner.lead(term);
        self.ears.hear(self.who, Heard::Leads);
    }

    fn step_down(&mut self) {
        self.inner.step_down();
    }

    fn reads_records(&self) -> bool {
        self.inner.reads_records()
    }

    fn checkpoint(&self) -> Bytes {
        self.inner.checkpoint()
    }

    fn capture(&self) -> flowstone_storage::MachineState {
        self.inner.capture()
    }

    fn restore(&mut self, checkpoint: &[u8]) -> Result<(), Error> {
        self.inner.restore(checkpoint)
    }
}
