//! [`ReplicaHandle`]: the interface through which the rest of the broker sends requests to a replica.

mod archive;
mod keys;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use flowstone_protocol::murmur2::murmur2;
use flowstone_protocol::{BatchHeader, BrokerId, Error, ErrorCode, Marker, Offset, ReplicaId, TopicPartition, Writers};

use crate::effects::Event;
use crate::membership::MembershipChange;
use crate::opening::SurveyJob;
use crate::port::inbox::Refused;
use crate::port::{Message, Port, SlotKey};
use crate::reply::{Permit, Reply};
use crate::request::{
    Acks, BatchKeys, FoundOffset, GroupStatus, Health, OffsetQuery, Produce, Produced, ReadAnswer, ReadRequest,
    Reconfigure, ReplicaStatus, TrimTo,
};
use crate::state_machine::Machine;
use crate::status_cell::{Compared, LeaderOffsets, StatusCell, WaitingReader};
use crate::writers::{Copied, WritersAnswer, WritersRequest};

/// Handle for sending requests to a replica from any thread. Cheap to clone. Methods that take a [`Reply`] return
/// immediately and deliver their result through it later.
#[derive(Debug)]
pub struct ReplicaHandle<M: Machine> {
    pub(crate) port: Arc<Port<M>>,
    pub(crate) slot: SlotKey,
    pub(crate) tp: TopicPartition,
    pub(crate) status: Arc<StatusCell>,
}

impl<M: Machine> Clone for ReplicaHandle<M> {
    fn clone(&self) -> Self {
        Self { port: Arc::clone(&self.port), slot: self.slot, tp: self.tp, status: Arc::clone(&self.status) }
    }
}

impl<M: Machine> ReplicaHandle<M> {
    /// Returns the replica's partition.
    pub fn tp(&self) -> TopicPartition {
        self.tp
    }

    /// Returns the replica's last published status. Reads shared atomic variables, and sends no request to the replica.
    pub fn status(&self) -> ReplicaStatus {
        self.status.read()
    }

    /// Returns the log start of [`Self::status`], without its lock.
    pub fn log_start(&self) -> Offset {
        self.status.log_start()
    }

    /// Returns the replica's last published offsets if it is a leader that serves requests. Sends no request to the
    /// replica.
    pub fn leader_offsets(&self) -> Option<LeaderOffsets> {
        self.status.leader_offsets()
    }

    /// Returns the lowest and the highest offset at which a read or the scrubber has found damage that is not repaired.
    pub fn unreadable(&self) -> Option<RangeInclusive<Offset>> {
        self.status.unreadable()
    }

    /// Returns when the last complete scan for damage began; `None` if there was none since the replica was opened.
    pub fn checked_at(&self) -> Option<Instant> {
        self.status.checked_at()
    }

    /// Returns what the comparisons with the other replicas have found.
    pub fn compared(&self) -> Compared {
        self.status.compared()
    }

    /// Returns whether the log start is too high, because the first segments were missing when the log was opened.
    pub fn lacks_first_segments(&self) -> bool {
        self.status.lacks_first_segments()
    }

    /// Returns how many bytes of the log's segments lie below its start.
    pub fn trimmed_bytes(&self) -> u64 {
        self.status.trimmed_bytes()
    }

    /// Returns whether the disk is slow: a recent or ongoing flush, for any replica on the same shard thread, has taken
    /// about as long as an election. While the disk is slow, leadership should not be moved back to this replica.
    pub fn is_disk_slow(&self, now: Instant) -> bool {
        self.port.counters.is_disk_slow(now)
    }

    /// Returns when the Raft group became quiesced, or `None` if it is not quiesced now. The time is a tick count of
    /// the shard thread, and is never 0.
    ///
    /// A group is quiesced if it is idle, all members are alive, and every member has every entry.
    pub fn quiesced_since(&self) -> Option<u64> {
        self.status.quiesced_since()
    }

    /// Waits until the replica is the leader and ready to serve requests.
    ///
    /// # Errors
    /// `QUARANTINED` if the replica was taken out of service because its data is missing or damaged.
    pub async fn ready(&self) -> Result<(), Error> {
        loop {
            // Registered before the check, so that a change in between is not missed.
            let changed = self.status.next_change();
            let status = self.status.read();
            if status.is_ready() {
                return Ok(());
            }
            if let Health::Quarantined { message } | Health::Lost { message, .. } = status.health {
                return Err(Error::new(ErrorCode::Quarantined, message).with_partition(self.tp.partition));
            }
            changed.await;
        }
    }

    /// Returns a job that finds out what a forced recovery would keep of this replica. Fails with `LEADER_NOT_READY`
    /// unless the replica is out of service, or has [unreadable](Self::unreadable) records.
    pub fn survey_job(&self) -> impl Future<Output = Result<SurveyJob, Error>> + Send + use<M> {
        let (reply, answer) = archive::channel();
        self.request(Message::Survey { slot: self.slot, reply });
        answer
    }

    /// Waits until role, term, leader or health differ from `seen`, and returns the new status.
    pub async fn changed(&self, seen: &ReplicaStatus) -> ReplicaStatus {
        loop {
            // Registered before the check, as above.
            let changed = self.status.next_change();
            let status = self.status.read();
            if has_changed(&status, seen) {
                return status;
            }
            changed.await;
        }
    }

    /// Waits until role, term, leader, health, log start, last stable offset or high watermark differ from `seen`.
    /// Sends no message to the shard thread, so dropping the future needs no cleanup. The future holds only the status,
    /// and may outlive the replica.
    pub fn progressed(&self, seen: ReplicaStatus) -> impl Future<Output = ()> + Send + use<M> {
        let status = Arc::clone(&self.status);
        async move { progress(&status, &seen).await }
    }

    /// Waits like [`Self::progressed`], for a reader at the end of the log. If small new records end the wait, the
    /// replica puts them where [`Self::new_records`] finds them.
    pub fn awaits_records(&self, seen: ReplicaStatus) -> impl Future<Output = ()> + Send + use<M> {
        let waiting = WaitingReader::at(&self.status);
        async move { progress(waiting.status(), &seen).await }
    }

    /// Returns the answer to `request`, if it asks for just the records that have ended [`Self::awaits_records`]. Sends
    /// no request to the replica. After `None`, the caller must [read](Self::read).
    pub fn new_records(&self, request: &ReadRequest) -> Option<ReadAnswer> {
        self.status.new_records.take(request).filter(|_| self.check_undisputed().is_ok())
    }

    /// Waits until `bytes` of the shard thread's memory budget are free, and reserves them. Callers are served in
    /// order. A request for more than the whole budget reserves all of it.
    pub async fn reserve(&self, bytes: usize) -> Permit {
        self.port.budget.reserve(bytes).await
    }

    /// Reserves `bytes` of the shard thread's memory budget if they are free now; else returns `None`.
    pub fn try_reserve(&self, bytes: usize) -> Option<Permit> {
        self.port.budget.try_reserve(bytes)
    }

    /// Appends a client's batch, which the caller must have validated. One caller's batches are appended in call order.
    /// `permit` is the batch's share of the memory budget, from `reserve` or `try_reserve`.
    pub fn produce(
        &self,
        batch: Bytes,
        header: BatchHeader,
        acks: Acks,
        permit: Permit,
        reply: Reply<Result<Produced, Error>>,
    ) {
        self.append(Produce { batch, header, number: None, keys: None, passes_holds: false, acks, permit, reply });
    }

    /// Appends a client's validated batch. Unlike [`Self::produce`], this also accepts the number of the batch's
    /// transaction (`Produce::number`). The transaction coordinator uses that number to distinguish transactions with
    /// the same producer epoch.
    pub fn append(&self, produce: Produce) {
        self.send(Event::Produce(produce));
    }

    /// Appends a validated batch whose records all have `key`, unless that key has a record from the offset
    /// `indexed_to` on, committed or not. `reply` is called once the batch is committed.
    ///
    /// Errors: `INDEX_NOT_READY` if the key has such a record, or the leader cannot tell. Nothing was appended then, and
    /// the caller may try again once its index is beyond `indexed_to`. `INVALID_REQUEST` for a transactional batch, and
    /// in the relaxed flush mode.
    pub fn append_if_unchanged(
        &self,
        batch: Bytes,
        header: BatchHeader,
        key: &[u8],
        indexed_to: Offset,
        permit: Permit,
        reply: Reply<Result<Produced, Error>>,
    ) {
        let keys = Some(Box::new(BatchKeys { hashes: vec![murmur2(key)], unchanged_from: Some(indexed_to) }));
        self.append(Produce {
            batch,
            header,
            number: None,
            keys,
            passes_holds: false,
            acks: Acks::Quorum,
            permit,
            reply,
        });
    }

    /// Appends a copier's batches if the log ends at their expected offset. Leader only. Fails with `NOT_A_MIRROR` if
    /// the partition was promoted, or never was a mirror.
    pub fn append_copied(&self, copied: Copied, permit: Permit, reply: Reply<Result<WritersAnswer, Error>>) {
        self.send(Event::Writers { request: WritersRequest::Copy(copied), permit, reply });
    }

    /// Changes who may append, unless the log has `version` or a higher one. Leader only. `reply` is called once such a
    /// version is committed. No partition can become a mirror in this way.
    pub fn set_writers(&self, writers: Writers, version: u64, reply: Reply<Result<WritersAnswer, Error>>) {
        let request = WritersRequest::Set { writers, version, source_end: Offset::ZERO };
        self.send(Event::Writers { request, permit: Permit::unbounded(), reply });
    }

    /// Like [`Self::set_writers`], but a promotion also skips the offsets up to `source_end`.
    pub fn set_writers_with_end(
        &self,
        writers: Writers,
        version: u64,
        source_end: Offset,
        reply: Reply<Result<WritersAnswer, Error>>,
    ) {
        let request = WritersRequest::Set { writers, version, source_end };
        self.send(Event::Writers { request, permit: Permit::unbounded(), reply });
    }

    /// Runs `command` on the replica's state machine, such as a group coordinator. `reply` gets the result once the
    /// command's records are committed.
    pub fn command(&self, command: M::Command, reply: Reply<Result<M::Reply, Error>>) {
        self.send(Event::Command { command, reply });
    }

    /// Appends a transaction's commit or abort marker to this partition. Leader only. `reply` is called once the marker
    /// is committed. If the request is a retry and the marker is already committed, `reply` is called immediately.
    /// Errors: `PRODUCER_FENCED` if the producer has begun a later transaction, `NOT_COORDINATOR` if a newer
    /// coordinator has written a marker.
    pub fn marker(&self, marker: Marker, reply: Reply<Result<(), Error>>) {
        self.send(Event::Marker { marker, appended: None, reply });
    }

    /// Does what [`Self::marker`] does. Also calls `appended` as soon as this leader's log has the marker, which may be
    /// long before it is committed. `appended` is not called if the marker is refused.
    pub fn marker_then(&self, marker: Marker, appended: Reply<Result<(), Error>>, reply: Reply<Result<(), Error>>) {
        self.send(Event::Marker { marker, appended: Some(appended), reply });
    }

    /// Asks the replica to read committed record batches from its log. `reply` gets the result, which is
    /// `LEADER_NOT_READY` while the replica is [disputed](Compared::disputed).
    pub fn read(&self, request: ReadRequest, reply: Reply<Result<ReadAnswer, Error>>) {
        match self.check_undisputed() {
            Ok(()) => self.send(Event::Read { request, reply }),
            Err(refusal) => reply.send(Err(refusal)),
        }
    }

    /// Refuses readers while this replica may be the wrong one. Its later records are not compared either.
    fn check_undisputed(&self) -> Result<(), Error> {
        let Compared { disputed: Some(offset), serves_anyway: false, .. } = self.status.compared() else {
            return Ok(());
        };
        let text = format!(
            "the partition's replicas have different records at offset {offset}, and no majority says which are right; \
             see `flowstone cluster health`"
        );
        Err(Error::new(ErrorCode::LeaderNotReady, text).with_partition(self.tp.partition))
    }

    /// Reports that a read found damaged data at `offset`. The shard thread verifies the damage and repairs the log
    /// from another replica, if there is one.
    pub fn found_corrupt(&self, offset: Offset) {
        // A shard that has stopped repairs nothing.
        drop(self.port.inbox.report(Message::Corrupt { slot: self.slot, offset }));
    }

    /// Looks up an offset. `reply` gets `None` if no record or leader epoch matches `query`.
    pub fn list_offset(&self, query: OffsetQuery, reply: Reply<Result<Option<FoundOffset>, Error>>) {
        self.send(Event::ListOffset { query, reply });
    }

    /// Moves the log start forward, which deletes older records. `reply` gets the new log start once the move is
    /// committed. Does nothing if the log start is already at or beyond the target.
    pub fn trim(&self, to: TrimTo, reply: Reply<Result<Offset, Error>>) {
        self.send(Event::Trim { to, reply });
    }

    /// Tells this replica which broker hosts each of the other replicas of its Raft group. If a later message from one
    /// of those replicas arrives from a different broker, that broker overrides the entry in `peers`.
    pub fn set_peers(&self, peers: Arc<[(ReplicaId, BrokerId)]>) {
        // If the shard has stopped, the next start gets them from the metadata.
        drop(self.port.inbox.report(Message::SetPeers { slot: self.slot, peers }));
    }

    /// Changes the members of the Raft group. Leader only, one change at a time. `reply` is called when the change is
    /// applied. Errors: `NOT_LEADER` if another replica leads, `OVERLOADED` while another change is in progress,
    /// `INVALID_REQUEST` for a change that would leave the group without a leader.
    pub fn change_membership(&self, change: MembershipChange, reply: Reply<Result<(), Error>>) {
        self.send(Event::ChangeMembership { change, reply });
    }

    /// Transfers leadership to the voter `to`, or to the most suitable voter if `to` is `None`. Leader only. `reply` is
    /// called when another replica leads. If the voter does not take over in time, the request fails with `TIMED_OUT`
    /// and this replica continues to lead.
    pub fn transfer_leader(&self, to: Option<ReplicaId>, reply: Reply<Result<(), Error>>) {
        self.send(Event::TransferLeader { to, reply });
    }

    /// Returns the Raft group's status as this replica knows it.
    pub fn group(&self, reply: Reply<Result<GroupStatus, Error>>) {
        self.send(Event::Group { reply });
    }

    /// Returns the high watermark after a majority has confirmed that this replica still leads. Every record that was
    /// acknowledged before the call is below that offset. Leader only.
    pub fn read_index(&self, reply: Reply<Result<Offset, Error>>) {
        self.send(Event::ReadIndex { reply });
    }

    /// Changes settings of the replica. The new settings apply from the next `Replica::step`. If the replica is not
    /// open, they apply once it is opened. The change is accepted even if the shard thread's inbox is full.
    pub fn reconfigure(&self, change: Reconfigure) {
        // If the shard has stopped, the next start gets them from the metadata.
        drop(self.port.inbox.report(Message::Event { slot: self.slot, event: Event::Reconfigure(change) }));
    }

    fn send(&self, event: Event<M>) {
        self.request(Message::Event { slot: self.slot, event });
    }

    fn request(&self, message: Message<M>) {
        match self.port.inbox.request(message) {
            Ok(()) => {}
            Err(Refused::Full(message)) => message.refuse(&Error::new(
                ErrorCode::Overloaded,
                "too many requests wait for this shard; try again in a moment",
            )),
            Err(Refused::Closed(message)) => message.refuse(&Error::shutting_down()),
        }
    }
}

/// Waits until `status` [has progressed](has_progressed) from `seen`.
async fn progress(status: &StatusCell, seen: &ReplicaStatus) {
    loop {
        // Registered before the check, so that a change in between is not missed.
        let progressed = status.next_progress();
        if has_progressed(&status.read(), seen) {
            return;
        }
        progressed.await;
    }
}

/// Returns whether two statuses of a replica differ in role, term, leader or health.
fn has_changed(now: &ReplicaStatus, seen: &ReplicaStatus) -> bool {
    now.role != seen.role || now.term != seen.term || now.leader != seen.leader || now.health != seen.health
}

/// Like [`has_changed`], but also compares the offsets that readers see.
fn has_progressed(now: &ReplicaStatus, seen: &ReplicaStatus) -> bool {
    let offsets = |status: &ReplicaStatus| (status.log_start, status.last_stable_offset, status.high_watermark);
    has_changed(now, seen) || offsets(now) != offsets(seen)
}
