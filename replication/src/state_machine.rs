//! [`Machine`]: the state machine that a replica's log feeds, such as a coordinator.

use std::fmt::Debug;

use bytes::Bytes;
use flowstone_protocol::{
    BatchHeader, ControlType, Error, ErrorCode, Marker, Offset, ProducerId, RaftIndex, Term, Timestamp,
    TransactionNumber, WritersState,
};
use flowstone_storage::{AbortedTransaction, MachineState, QueueHold};

/// A deterministic state machine that is fed with the entries of one log.
///
/// The machine runs on its shard thread and is pure: it uses no files, no sockets, and no clock except the `now`
/// argument. Its state is a function of the log's entries, so a restart (checkpoint, then replay) leads to the same
/// state.
///
/// A machine has two separate parts of state. [`Machine::committed`] changes the committed state, on every replica.
/// [`Machine::appended`] changes what the machine knows about entries that are not committed yet, on the leader only.
/// So a checkpoint can be taken at any time, and a leader that steps down only has to discard the uncommitted part.
///
/// There are two kinds of machines:
///
/// - Machines of user topics, which track producers and need only the batches' headers.
/// - Coordinators, which execute commands. A command sees the effect of earlier commands that are not committed yet.
pub trait Machine: Debug + Send + 'static {
    /// Type of the commands that the machine executes, such as a coordinator's offset commit. An empty type if the
    /// machine has no commands.
    type Command: Debug + Send + 'static;
    /// Answer to a command.
    type Reply: Debug + Send + 'static;

    /// Leader only: decides whether a client's batch may be appended to the log, taking uncommitted entries into
    /// account. Must not change the machine's state, as the batch may still be refused for another reason. If the batch
    /// is appended, [`Machine::appended`] is called next. `number` is the serial number of the batch's transaction, if
    /// it has one: see [`Produce::number`](crate::Produce::number).
    fn admit(&mut self, batch: &BatchHeader, number: Option<TransactionNumber>, now: Timestamp) -> Admission;

    /// Decides whether a transaction's commit or abort marker may be proposed. Only the leader calls this. If the
    /// leader appends the marker, it calls [`Machine::appended`] next.
    fn admit_marker(&mut self, marker: &Marker, now: Timestamp) -> Admission {
        let _ = (marker, now);
        Admission::Refuse(Error::new(ErrorCode::InternalTopic, "transactions cannot write to this log"))
    }

    /// Leader only: returns who may append, taking uncommitted entries into account. Returns `None` if the log can be
    /// neither mirrored nor frozen.
    fn writers(&self) -> Option<WritersState> {
        None
    }

    /// Leader only: called when the leader proposes a [`ControlType::Writers`] entry with this state.
    fn set_writers(&mut self, state: WritersState) {
        let _ = state;
    }

    /// Leader only: called periodically to find producers that have been idle for too long, according to the leader's
    /// clock. If there are any, returns the payload for a [`ControlType::ProducerExpiry`] control batch, which the
    /// leader appends. The producers' state is deleted only when that batch is committed.
    fn expired(&mut self, now: Timestamp) -> Option<Bytes> {
        let _ = now;
        None
    }

    /// Returns whether the state machine may hold state of idle producers that can be deleted. If not, there is no need
    /// to call [`Machine::expired`].
    fn may_expire(&self) -> bool {
        false
    }

    /// Returns the first offset of the oldest open transaction, or `high_watermark` if none is open. Based on committed
    /// entries only.
    fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        high_watermark
    }

    /// Returns the offset after the last data record that was deleted from the start of the log. Returns `log_start` if
    /// that offset is unknown. Considers only committed entries.
    ///
    /// The offsets from the result up to `log_start` held only control batches. A reader at one of those offsets has
    /// therefore missed no records.
    fn records_end(&self, log_start: Offset) -> Offset {
        log_start
    }

    /// Returns the offset of the next record of a log that ends at `end`. It is higher if the offsets in between
    /// belong to lost records.
    fn continues_at(&self, end: Offset) -> Offset {
        end
    }

    /// Returns the offset below which the queue of `hold` has finished all records, by committed entries. Returns `None`
    /// if the queue has stored no state since it got the hold's start.
    fn lowest_unfinished(&self, hold: &QueueHold) -> Option<Offset> {
        let _ = hold;
        None
    }

    /// Returns the log start that the committed entries are known to have set, and that all replicas therefore have.
    /// Returns `None` if the machine does not track it.
    fn logged_start(&self) -> Option<Offset> {
        None
    }

    /// Returns the producer id and first offset of each aborted transaction that has batches between `from` and `to`.
    fn aborted_between(&self, from: Offset, to: Offset) -> Vec<(ProducerId, Offset)> {
        let _ = (from, to);
        Vec::new()
    }

    /// Returns the aborted transactions that have a batch or an abort marker between the offsets `from` and `to`. If
    /// there are more than `count_max` such transactions, returns only the `count_max` most recently aborted ones.
    ///
    /// Consumers must filter out the records of aborted transactions. Compaction may drop these records, but must keep
    /// the abort markers.
    fn aborted_transactions(&self, from: Offset, to: Offset, count_max: usize) -> Vec<AbortedTransaction> {
        let _ = (from, to, count_max);
        Vec::new()
    }

    /// Forgets the aborted transactions that end below `clean_to`. No batch that this replica reads, from its
    /// disk or from the archive, has their records. This is the only change of a running state that does not come from
    /// the log's entries.
    fn forget_aborts(&mut self, clean_to: Offset) {
        let _ = clean_to;
    }

    /// Returns the offset after the last transaction that [`Machine::forget_aborts`] has forgotten. Records may be
    /// copied to this state only from a log that is compacted up to that offset.
    fn aborts_forgotten_to(&self) -> Offset {
        Offset::ZERO
    }

    /// Returns an offset if the machine remembers so many aborted transactions that the log should be compacted up to
    /// there now.
    fn wants_clean_to(&self) -> Option<Offset> {
        None
    }

    /// Prepares a state from a backup for a new log that has the offsets from `log_start` to before `end`. The log
    /// skips one Raft index.
    fn continue_restored(&mut self, log_start: Offset, end: Offset) {
        let _ = (log_start, end);
    }

    /// Drops the text of users that an erasure may concern. It is called when a restore has added erasures to a backup,
    /// since the machine never gets their entries.
    fn forget_erasable_text(&mut self) {}

    /// Returns whether the machine can apply entries although earlier ones are lost. If not, a forced recovery ends a
    /// damaged log at its first gap after the checkpoint.
    fn tolerates_gaps(&self) -> bool {
        true
    }

    /// Adds the open transactions that begin below `offset` to [`Machine::orphan_aborts`], because a damaged log may
    /// have lost their markers.
    fn orphan_transactions(&mut self, offset: Offset) {
        let _ = offset;
    }

    /// Returns the error of a committed entry that could not be applied. The state then lacks all later entries too.
    fn failure(&self) -> Option<Error> {
        None
    }

    /// Returns an abort marker for each transaction that was open in the backup from which the log was restored, or at
    /// the lost end of a damaged log, and is still open. The leader appends them before any other batch.
    fn orphan_aborts(&self) -> Vec<Marker> {
        Vec::new()
    }

    /// Returns the payload of a [`ControlType::ProducerExpiry`] entry that a new leader appends before any other batch.
    fn outdated_producers(&self) -> Option<Bytes> {
        None
    }

    /// Leader only: called for each entry when the leader proposes and appends it, before it is committed. The calls
    /// come in log order.
    fn appended(&mut self, entry: &MachineEntry<'_>);

    /// Handles a committed entry. Called on all replicas, in log order. A machine that was opened from a checkpoint
    /// receives each later entry exactly once.
    fn committed(&mut self, entry: &MachineEntry<'_>);

    /// Leader only: executes a coordinator's command and returns the records to append. `now` comes from the leader's
    /// clock, which other replicas and a later replay do not see. So every decision that depends on `now` must be
    /// stored in the returned records.
    ///
    /// Must not change the state. [`Machine::appended`] is called with the records before the next command, unless the
    /// disk has no space for them.
    fn command(&mut self, command: Self::Command, now: Timestamp) -> Commanded<Self::Reply>;

    /// Leader only: returns the type and payload of a control entry that `command` appends. Called just before
    /// [`Machine::command`], which must then return no batch. The entry may not use the emergency disk reserve.
    fn control_entry(&self, command: &Self::Command) -> Option<(ControlType, Bytes)> {
        let _ = command;
        None
    }

    /// Leader only: called before the next command, if the entry of [`Machine::control_entry`] was appended.
    fn control_appended(&mut self, ctype: ControlType, payload: &Bytes) {
        let _ = (ctype, payload);
    }

    /// Called when the replica starts serving as leader in `term`. All entries of earlier terms are committed and
    /// applied.
    fn lead(&mut self, term: Term);

    /// Called when the replica stops being the leader. Must discard the effects of uncommitted entries.
    fn step_down(&mut self);

    /// Returns true if the state machine needs whole record batches, as coordinators do. Returns false if it needs only
    /// the batch headers.
    fn reads_records(&self) -> bool;

    /// Returns the committed state as bytes, in a form that [`Machine::restore`] of every later release can read.
    fn checkpoint(&self) -> Bytes;

    /// Returns the state that [`Machine::checkpoint`] would encode now. A machine with a large state returns a copy, so
    /// that the other partitions of its thread do not wait for the encoding.
    fn capture(&self) -> MachineState {
        self.checkpoint().into()
    }

    /// Replaces the state with that of `checkpoint`. An empty checkpoint resets the machine.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid checkpoint. The replica is then taken out of service (quarantined).
    fn restore(&mut self, checkpoint: &[u8]) -> Result<(), Error>;
}

/// Decision of [`Machine::admit`] about a client's batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Admission {
    /// The batch may be appended to the log.
    Append,
    /// The batch is a duplicate of one that is already in the log, at Raft index `index`. The client is answered once
    /// that entry is committed.
    Duplicate {
        /// Offset of the first record of the batch in the log.
        base_offset: Offset,
        /// Raft index of the log entry that already holds the batch.
        index: RaftIndex,
        /// Highest record timestamp in the batch, as stored in the log.
        timestamp: Timestamp,
    },
    /// The batch must not be appended. The client gets this error.
    Refuse(Error),
}

/// Result of [`Machine::command`].
#[derive(Debug)]
pub struct Commanded<R> {
    /// Record batch to append. `None` if the command changes nothing.
    pub batch: Option<Bytes>,
    /// Reply to the command. It is sent once the command's records (`batch`) and all earlier log entries are committed.
    pub reply: R,
}

/// One log entry, in the form in which it is passed to a state machine.
#[derive(Debug, Clone, Copy)]
pub struct MachineEntry<'a> {
    /// Raft index of the entry.
    pub index: RaftIndex,
    /// Raft term of the entry.
    pub term: Term,
    /// Offset of the entry's first record.
    pub base_offset: Offset,
    /// Header of the entry's record batch, with the base offset and leader epoch that the batch has in the log.
    pub header: &'a BatchHeader,
    /// Content of the entry.
    pub body: MachineBody<'a>,
}

/// Content of a log entry as a machine receives it.
#[derive(Debug, Clone, Copy)]
pub enum MachineBody<'a> {
    /// A record batch whose records are left out, because the state machine needs only the batch's header.
    Header,
    /// The bytes of a whole batch, which holds either data records or a transaction marker. Markers always come in this
    /// variant, even for a state machine that asks only for batch headers. The base offset and leader epoch in these
    /// bytes may differ from those that the batch has in the log.
    Records(&'a Bytes),
    /// An internal control batch, such as a Raft no-op or a membership change.
    Control {
        /// Type of the control batch.
        ctype: ControlType,
        /// Payload of the control batch, which follows the fixed fields of its control record.
        payload: &'a Bytes,
    },
}
