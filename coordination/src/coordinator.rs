//! Generic coordinator: runs a state machine whose changes are stored in one partition of an internal topic. The state
//! machine itself does no I/O.
//!
//! The state machine turns a command into records and a reply. The records are appended to the partition's log. The
//! leader applies them at once to its live state, so that the next command sees them. The reply is sent when these
//! records and all earlier ones are committed.
//!
//! ```text
//!   command --decide--> records --append--> live state (leader only, ahead)
//!                          |
//!                       commit ----------> committed state (every replica, published to readers)
//! ```
//!
//! The live and the committed state are separate, because readers must never see changes that may still be lost.
//! Checkpoints contain only committed state, and a leader that steps down just drops its live state.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::{
    BatchHeader, Compression, Error, ErrorCode, Offset, Record, RecordBatchBuilder, Term, Timestamp, record,
};
use flowstone_replication::{Admission, Commanded, MachineBody, MachineEntry};
use flowstone_storage::MachineState;
use parking_lot::RwLock;
use prost::Message;
use tokio::sync::watch;

/// Maximum size of one batch of a coordinator's records after decompression. Coordinators write small uncompressed
/// batches, so only a batch in a damaged log can exceed it.
const BATCH_BYTES_MAX: usize = 64 << 20;

/// Maximum size of the batch that one command appends, in bytes. It is far below the largest message between brokers. A
/// larger batch would be in the leader's log, but could never be sent to other replicas.
pub(crate) const COMMAND_BYTES_MAX: usize = 16 << 20;
/// Size limit in bytes for one piece of a large state change. A state machine stops adding log records for a command
/// once they reach this size, and leaves the rest of the change to the next command.
pub const PIECE_BYTES: usize = 4 << 20;

const _: () = assert!(PIECE_BYTES <= COMMAND_BYTES_MAX / 2 && COMMAND_BYTES_MAX <= BATCH_BYTES_MAX / 2);

/// One record in a coordinator's log. A record with a key sets the value of that key, or removes the key if the record
/// has no value. A topic whose records have keys can be compacted.
pub trait LoggedRecord: Sized {
    /// Encodes the record as a key and a value.
    fn to_log(&self) -> (Option<Bytes>, Option<Bytes>);

    /// Decodes a record of a coordinator's log from its key and value.
    ///
    /// # Errors
    /// If the record is malformed.
    fn from_log(key: Option<Bytes>, value: Option<Bytes>) -> Result<Self, prost::DecodeError>;
}

/// Lets any protobuf message be a record in a coordinator's log. Such records have no key, so their topic is never
/// compacted.
impl<M: Message + Default> LoggedRecord for M {
    fn to_log(&self) -> (Option<Bytes>, Option<Bytes>) {
        (None, Some(self.encode_to_vec().into()))
    }

    fn from_log(_key: Option<Bytes>, value: Option<Bytes>) -> Result<Self, prost::DecodeError> {
        M::decode(value.unwrap_or_default())
    }
}

/// Pure state machine of a coordinator. Replicas that apply the same records have the same state.
pub trait StateMachine: Clone + Debug + Send + Sync + 'static {
    /// Request to change the state machine's state.
    type Command: Debug + Send + 'static;
    /// Type of the result that the state machine returns to the sender of a command.
    type Reply: Debug + Send + 'static;
    /// Record that a command appends to the log.
    type Record: LoggedRecord;

    /// Turns a command into records to append (none if nothing changes) and a reply. The reply is sent once the records
    /// are committed. Implementations must be deterministic: they take the time from `now`, and any random values from
    /// the command.
    fn decide(&self, command: Self::Command, now: Timestamp) -> (Vec<Self::Record>, Result<Self::Reply, Error>);

    /// Applies the record at offset `at` to the state.
    ///
    /// All replicas apply the same records, so an assertion here stops all of them. Assert only that the state's indexes
    /// and counts agree with it. Never assert which record may follow which: compaction, restores and lost ranges leave
    /// records out, and earlier releases wrote by other rules.
    ///
    /// # Errors
    /// If the record contradicts this state, or was written by a newer release. The coordinator then stops.
    fn apply(&mut self, record: Self::Record, at: Offset) -> Result<(), Error>;

    /// Returns the offset of the last applied record, -1 if there is none.
    fn applied(&self) -> Offset;

    /// Returns the sequence number of the log's last forced recovery; 0 if there was none. A forced recovery restores
    /// the log from one replica after the majority was lost. It may discard records. Of two coordinator states, the one
    /// with the higher recovery number is newer, even if it has applied fewer records.
    fn recovery(&self) -> i64 {
        0
    }

    /// Encodes the whole state as a checkpoint.
    fn checkpoint(&self) -> Bytes;

    /// Replaces the state with the one from a checkpoint. Empty `bytes` give the empty state.
    ///
    /// # Errors
    /// If the bytes are not a valid checkpoint.
    fn restore(&mut self, bytes: &[u8]) -> Result<(), Error>;
}

/// View of a coordinator's committed state, for readers on any thread.
#[derive(Debug)]
pub struct Published<S> {
    /// The coordinator's committed state. Only the thread that runs the replica writes it, one record at a time.
    /// Readers copy what they need, and do not `await` while they hold the lock.
    state: Arc<RwLock<S>>,
    /// Offset after the last committed record that was applied to the coordinator's state.
    version: Arc<watch::Sender<Offset>>,
    /// Error that occurred while applying a committed record, if any. Once this error is set, the coordinator's state
    /// is no longer updated.
    broken: Arc<watch::Sender<Option<Error>>>,
}

impl<S> Clone for Published<S> {
    fn clone(&self) -> Self {
        Self { state: Arc::clone(&self.state), version: Arc::clone(&self.version), broken: Arc::clone(&self.broken) }
    }
}

impl<S> Published<S> {
    fn new(state: S) -> Self {
        Self {
            state: Arc::new(RwLock::new(state)),
            version: Arc::new(watch::Sender::new(Offset::ZERO)),
            broken: Arc::new(watch::Sender::new(None)),
        }
    }

    /// Calls `read` with the coordinator's state and returns the result. The state is locked during the call, so `read`
    /// must return quickly.
    pub fn with<R>(&self, read: impl FnOnce(&S) -> R) -> R {
        read(&self.state.read())
    }

    /// Waits until a committed record cannot be applied, and returns the error. Does not complete before that.
    pub async fn broken(&self) -> Error {
        let mut broken = self.broken.subscribe();
        loop {
            if let Some(error) = broken.borrow_and_update().clone() {
                return error;
            }
            if broken.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Returns a receiver that is notified whenever a committed record was applied. Its value is the offset after that
    /// record.
    pub fn changes(&self) -> watch::Receiver<Offset> {
        self.version.subscribe()
    }
}

/// Runs a coordinator's state machine on one replica of an internal topic's partition. Commands become records in the
/// partition's log, and the records are applied to the state.
#[derive(Debug)]
pub struct Coordinator<S: StateMachine> {
    committed: Published<S>,
    /// The leader's copy of the state, which also reflects appended entries that are not committed yet. `None` on other
    /// replicas.
    live: Option<S>,
    /// Committed state that is being rebuilt from the log after the replica was reopened. Readers see the old state
    /// until the rebuilt state has caught up, or includes a newer forced recovery.
    ///
    /// A forced recovery restores the log from one replica, and may discard records. Only after such a recovery can
    /// readers see the state go backwards.
    replayed: Option<S>,
    /// Error of a committed record that could not be applied. Every later command fails with it.
    broken: Option<Error>,
}

impl<S: StateMachine> Coordinator<S> {
    /// Returns a coordinator that starts from the state `empty`, and a view of the coordinator's committed state.
    pub fn new(empty: S) -> (Self, Published<S>) {
        let committed = Published::new(empty);
        (Self { committed: committed.clone(), live: None, replayed: None, broken: None }, committed)
    }

    /// Creates a coordinator that publishes its committed state through the existing handle `view`. Used when a replica
    /// is replaced without a restart of the process.
    ///
    /// While the new coordinator replays the log, `view` keeps the state that was last published. Readers therefore see
    /// the state go backwards only after a forced recovery, which restores the log from one replica and may lose
    /// records.
    pub fn behind(view: &Published<S>) -> Self {
        Self { committed: view.clone(), live: None, replayed: None, broken: None }
    }

    /// Rejects every batch that a client tries to produce, because only the coordinator may write to its log.
    pub fn admit(&self, _batch: &BatchHeader) -> Admission {
        Admission::Refuse(Error::new(
            ErrorCode::InternalTopic,
            "this topic is the cluster's own and is never written by clients; use a topic whose name does not begin \
             with `__`",
        ))
    }

    pub fn appended(&mut self, entry: &MachineEntry<'_>) {
        if let (Some(live), None) = (&mut self.live, &self.broken)
            && let Err(error) = apply_entry(live, entry)
        {
            // This leader created the record from the same state, so `decide` and `apply` contradict each other.
            unreachable!("a coordinator cannot apply its own record at offset {}: {error}", entry.base_offset);
        }
    }

    pub fn committed(&mut self, entry: &MachineEntry<'_>) {
        if self.broken.is_none() {
            let applied = match &mut self.replayed {
                Some(replayed) => apply_entry(replayed, entry),
                None => apply_entry(&mut *self.committed.state.write(), entry),
            };
            if let Err(error) = applied {
                tracing::error!(offset = entry.base_offset.get(), %error, "cannot apply a committed record");
                self.committed.broken.send_replace(Some(error.clone()));
                self.broken = Some(error);
            }
        }
        let published = self.committed.with(reach);
        if self.replayed.as_ref().is_some_and(|replayed| reach(replayed) >= published) {
            self.publish();
        }
        if self.replayed.is_none() {
            self.committed.version.send_replace(entry.header.next_offset().max(entry.base_offset));
        }
    }

    /// Makes the state that was rebuilt by replaying the log visible to readers, in place of the previous state. Such a
    /// replay follows the reopening of a replica.
    fn publish(&mut self) {
        let Some(replayed) = self.replayed.take() else { return };
        let (recovery, end) = (replayed.recovery(), replayed.applied().next());
        let before = {
            let mut state = self.committed.state.write();
            std::mem::replace(&mut *state, replayed).recovery()
        };
        // A recovery abandons the end of the log. The version then goes back, so that readers wait for the new records
        // at these offsets.
        self.committed
            .version
            .send_modify(|version| *version = if recovery == before { end.max(*version) } else { end });
    }

    pub fn command(&mut self, command: S::Command, now: Timestamp) -> Commanded<Result<S::Reply, Error>> {
        if let Some(error) = &self.broken {
            return Commanded { batch: None, reply: Err(error.clone()) };
        }
        let Some(live) = &self.live else {
            let reply = Err(Error::new(ErrorCode::LeaderNotReady, "this coordinator is not the leader yet; try again"));
            return Commanded { batch: None, reply };
        };
        let (records, reply) = live.decide(command, now);
        if records.is_empty() || reply.is_err() {
            return Commanded { batch: None, reply };
        }
        // An error here leaves the state unchanged, since records are applied only after they are appended.
        match to_batch(&records, now) {
            Ok(batch) => Commanded { batch: Some(batch), reply },
            Err(error) => Commanded { batch: None, reply: Err(error) },
        }
    }

    pub fn lead(&mut self, _term: Term) {
        // Everything before this term is committed and applied.
        self.publish();
        self.live = Some(self.committed.with(S::clone));
    }

    /// Returns the error of a committed record that could not be applied.
    pub fn failure(&self) -> Option<Error> {
        self.broken.clone()
    }

    pub fn step_down(&mut self) {
        self.live = None;
    }

    /// Returns a checkpoint of the state including entries that are not committed yet; `None` if this replica does not
    /// lead.
    pub fn live_checkpoint(&self) -> Option<Bytes> {
        self.live.as_ref().map(S::checkpoint)
    }

    pub fn checkpoint(&self) -> Bytes {
        match &self.replayed {
            Some(replayed) => replayed.checkpoint(),
            None => self.committed.with(S::checkpoint),
        }
    }

    /// Returns a copy of the state that [`Self::checkpoint`] would encode now.
    pub fn capture(&self) -> MachineState {
        let state = self.replayed.clone().unwrap_or_else(|| self.committed.with(S::clone));
        MachineState::encoded_later(move || state.checkpoint())
    }

    pub fn restore(&mut self, checkpoint: &[u8]) -> Result<(), Error> {
        self.live = None;
        self.broken = None;
        let mut restored = self.committed.with(S::clone);
        restored.restore(checkpoint)?;
        let behind = reach(&restored) < self.committed.with(reach);
        self.replayed = Some(restored);
        if !behind {
            self.publish();
        }
        Ok(())
    }
}

/// Builds the batch with the records of one command.
///
/// # Errors
/// `INVALID_REQUEST` if the records exceed the maximum size for one command.
fn to_batch<R: LoggedRecord>(records: &[R], now: Timestamp) -> Result<Bytes, Error> {
    let too_large = |how: String| {
        let what = format!("the change is too large for one step, {how}; split it into smaller requests");
        Error::new(ErrorCode::InvalidRequest, what)
    };
    let mut batch = RecordBatchBuilder::new(Compression::None);
    let mut bytes = 0;
    for record in records {
        let (key, value) = record.to_log();
        bytes += key.as_ref().map_or(0, Bytes::len) + value.as_ref().map_or(0, Bytes::len);
        if bytes > COMMAND_BYTES_MAX {
            return Err(too_large(format!("above {COMMAND_BYTES_MAX} bytes")));
        }
        batch.append(now, key.as_deref(), value.as_deref(), []).map_err(|error| too_large(error.to_string()))?;
    }
    Ok(batch.build())
}

/// Returns a sort key that tells which of two states of the same coordinator log is newer. The key's first part is the
/// sequence number of the last forced recovery, because such a recovery may discard records. The second part is the
/// last applied offset.
fn reach<S: StateMachine>(state: &S) -> (i64, Offset) {
    (state.recovery(), state.applied())
}

fn apply_entry<S: StateMachine>(state: &mut S, entry: &MachineEntry<'_>) -> Result<(), Error> {
    match entry.body {
        MachineBody::Records(batch) => {
            // Adds the record's distance from the start of the batch, because the batch may not have its final offset
            // yet. The distance is not the record's index: in a compacted log, offsets have gaps.
            let unstamped = BatchHeader::parse(batch)?.base_offset.get();
            for record in record::records(batch.clone(), BATCH_BYTES_MAX)? {
                let Record { offset, key, value, .. } = record?;
                let at = entry.base_offset.plus(offset.get() - unstamped);
                let record = S::Record::from_log(key, value).map_err(|error| {
                    Error::new(ErrorCode::CorruptLog, format!("the record at offset {at} is malformed: {error}"))
                })?;
                state.apply(record, at)?;
            }
            Ok(())
        }
        // Control batches contain no records for coordinators.
        MachineBody::Control { .. } => Ok(()),
        MachineBody::Header => unreachable!("a coordinator needs records, but received only a batch header"),
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::RaftIndex;
    use flowstone_protocol::internal::PartitionLeadership;

    use super::*;

    /// Test state machine that keeps only the value of the last record. Tests simulate a forced recovery (restoring the
    /// log from one replica) by raising a record's `leader_epoch`, which `recovery` then returns.
    #[derive(Clone, Debug, Default)]
    struct Last {
        value: i32,
        applied: i64,
        recovery: i64,
    }

    impl StateMachine for Last {
        type Command = ();
        type Reply = ();
        type Record = PartitionLeadership;

        fn decide(&self, (): (), _now: Timestamp) -> (Vec<PartitionLeadership>, Result<(), Error>) {
            (Vec::new(), Ok(()))
        }

        fn apply(&mut self, record: PartitionLeadership, at: Offset) -> Result<(), Error> {
            (self.value, self.applied) = (record.broker_id, at.get());
            self.recovery = self.recovery.max(record.leader_epoch.into());
            Ok(())
        }

        fn applied(&self) -> Offset {
            Offset::new(self.applied)
        }

        fn recovery(&self) -> i64 {
            self.recovery
        }

        fn checkpoint(&self) -> Bytes {
            [self.value.into(), self.applied, self.recovery].iter().flat_map(|field| field.to_be_bytes()).collect()
        }

        fn restore(&mut self, bytes: &[u8]) -> Result<(), Error> {
            let field = |number: usize| {
                let bytes = bytes.get(number * 8..number * 8 + 8).and_then(|bytes| bytes.try_into().ok());
                bytes.map_or(0, i64::from_be_bytes)
            };
            *self = Self { value: field(0) as i32, applied: field(1), recovery: field(2) };
            Ok(())
        }
    }

    fn commit(coordinator: &mut Coordinator<Last>, at: i64, broker_id: i32, leader_epoch: i32) {
        let mut batch = RecordBatchBuilder::new(Compression::None);
        let record = PartitionLeadership { broker_id, leader_epoch };
        batch.append(Timestamp::new(1), None, Some(&record.encode_to_vec()), []).expect("fits");
        let bytes = batch.build();
        let header = BatchHeader { base_offset: Offset::new(at), ..BatchHeader::parse(&bytes).expect("built here") };
        coordinator.committed(&MachineEntry {
            index: RaftIndex::new(at as u64 + 2),
            term: Term::new(1),
            base_offset: Offset::new(at),
            header: &header,
            body: MachineBody::Records(&bytes),
        });
    }

    fn seen(view: &Published<Last>) -> (i32, i64, i64) {
        let end = view.changes().borrow().get();
        view.with(|state| (state.value, state.recovery, end))
    }

    #[test]
    fn replay_never_moves_published_state_back() {
        let (mut first, view) = Coordinator::new(Last::default());
        for at in 0..6 {
            commit(&mut first, at, at as i32, 0);
        }
        let mut again = Coordinator::behind(&view);
        again.restore(&[]).expect("from nothing");
        for at in 0..6 {
            commit(&mut again, at, at as i32, 0);
            assert_eq!(seen(&view), (5, 0, 6), "at {at}");
        }
        commit(&mut again, 6, 60, 0);
        assert_eq!(seen(&view), (60, 0, 7));
    }

    #[test]
    fn recovery_replaces_longer_history_at_once() {
        let (mut first, view) = Coordinator::new(Last::default());
        for at in 0..6 {
            commit(&mut first, at, at as i32, 0);
        }
        // The surviving replica had three of the six records; the fourth is its recovery.
        let mut again = Coordinator::behind(&view);
        again.restore(&[]).expect("from nothing");
        for at in 0..3 {
            commit(&mut again, at, at as i32, 0);
        }
        assert_eq!(seen(&view), (5, 0, 6));
        commit(&mut again, 3, 30, 9);
        assert_eq!(seen(&view), (30, 9, 4), "the published offset is that of the recovered log");
        // The same with a checkpoint. The published state never returns to the abandoned records.
        let (mut longer, view) = Coordinator::new(Last::default());
        for at in 0..6 {
            commit(&mut longer, at, at as i32, 0);
        }
        let mut installed = Coordinator::behind(&view);
        installed.restore(&again.checkpoint()).expect("its own");
        assert_eq!(seen(&view), (30, 9, 4));
        let mut stale = Coordinator::behind(&view);
        stale.restore(&[]).expect("from nothing");
        for at in 0..9 {
            commit(&mut stale, at, at as i32, 0);
        }
        assert_eq!(seen(&view), (30, 9, 4));
    }

    /// State machine for tests of large commands. Each command specifies how many bytes it writes to the log.
    #[derive(Clone, Debug, Default)]
    struct Large(i64);

    struct OfBytes(Bytes);

    impl LoggedRecord for OfBytes {
        fn to_log(&self) -> (Option<Bytes>, Option<Bytes>) {
            (Some(Bytes::from_static(b"key")), Some(self.0.clone()))
        }

        fn from_log(_key: Option<Bytes>, value: Option<Bytes>) -> Result<Self, prost::DecodeError> {
            Ok(Self(value.unwrap_or_default()))
        }
    }

    impl StateMachine for Large {
        type Command = usize;
        type Reply = ();
        type Record = OfBytes;

        fn decide(&self, bytes: usize, _now: Timestamp) -> (Vec<OfBytes>, Result<(), Error>) {
            let pieces = bytes.div_ceil(1 << 20);
            ((0..pieces).map(|_| OfBytes(vec![0; bytes / pieces].into())).collect(), Ok(()))
        }

        fn apply(&mut self, _record: OfBytes, at: Offset) -> Result<(), Error> {
            self.0 = at.get();
            Ok(())
        }

        fn applied(&self) -> Offset {
            Offset::new(self.0)
        }

        fn checkpoint(&self) -> Bytes {
            Bytes::new()
        }

        fn restore(&mut self, _bytes: &[u8]) -> Result<(), Error> {
            Ok(())
        }
    }

    #[test]
    fn too_large_change_is_refused_before_append() {
        let (mut coordinator, _) = Coordinator::new(Large::default());
        coordinator.lead(Term::new(1));
        for (bytes, is_taken) in [(1 << 10, true), (15 << 20, true), (17 << 20, false), (70 << 20, false), (9, true)] {
            let Commanded { batch, reply } = coordinator.command(bytes, Timestamp::new(1));
            assert_eq!(batch.is_some(), is_taken, "{bytes}");
            assert_eq!(reply.map_err(|error| error.code).err(), (!is_taken).then_some(ErrorCode::InvalidRequest));
            assert!(batch.is_none_or(|batch| batch.len() <= COMMAND_BYTES_MAX + (1 << 20)));
        }
    }
}
