//! [`ReplicaHandle`]: the interface through which services call a replica.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use flowstone_protocol::{BatchHeader, BrokerId, Error, ErrorCode, Marker, Offset, ReplicaId, TopicPartition};

use crate::effects::Event;
use crate::inbox::Refused;
use crate::membership::MembershipChange;
use crate::port::{Message, Port, SlotKey, shutting_down};
use crate::reply::{Permit, Reply};
use crate::request::{
    Acks, FoundOffset, GroupStatus, Health, OffsetQuery, Produce, Produced, ReadAnswer, ReadRequest, Reconfigure,
    ReplicaStatus, TrimTo,
};
use crate::state_machine::Machine;
use crate::status_cell::StatusCell;

/// Handle to call a replica from any thread. Cheap to clone. Calls with a [`Reply`] return at once, and the answer goes
/// to that reply.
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

    /// Returns the replica's status, read from atomics.
    pub fn status(&self) -> ReplicaStatus {
        self.status.read()
    }

    /// Returns whether a flush of the replica's shard recently took, or still takes, about as long as an election.
    /// Leadership that was transferred away for this reason should not return yet.
    pub fn is_disk_slow(&self, now: Instant) -> bool {
        self.port.counters.is_disk_slow(now)
    }

    /// Returns the tick of the shard at which the Raft group was quiesced. The tick is never 0. `None` if the group is
    /// not quiesced. In a quiesced group all members are alive and have every entry. The tick changes whenever the
    /// group is quiesced again.
    pub fn quiesced_since(&self) -> Option<u64> {
        self.status.quiesced_since()
    }

    /// Waits until the replica leads and serves.
    ///
    /// # Errors
    /// `QUARANTINED` if the replica is quarantined, so that it will never serve.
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

    /// Like [`Self::changed`], but also returns when the high watermark or the last stable offset differs from `seen`.
    /// Unlike a parked read, this sends no message to the shard, and dropping the future leaves nothing behind.
    pub async fn progressed(&self, seen: &ReplicaStatus) -> ReplicaStatus {
        loop {
            // Registered before the check, as above.
            let progressed = self.status.next_progress();
            let status = self.status.read();
            if has_changed(&status, seen)
                || status.high_watermark != seen.high_watermark
                || status.last_stable_offset != seen.last_stable_offset
            {
                return status;
            }
            progressed.await;
        }
    }

    /// Waits until `bytes` of the shard's memory budget are free, and reserves them. Callers are served in order. A
    /// request for more than the whole budget reserves all of it.
    pub async fn reserve(&self, bytes: usize) -> Permit {
        self.port.budget.reserve(bytes).await
    }

    /// Reserves `bytes` of the shard's memory budget if they are free now; else returns `None`.
    pub fn try_reserve(&self, bytes: usize) -> Option<Permit> {
        self.port.budget.try_reserve(bytes)
    }

    /// Appends a client's batch, which must be validated. Batches of one caller are appended in the order of the calls.
    pub fn produce(
        &self,
        batch: Bytes,
        header: BatchHeader,
        acks: Acks,
        permit: Permit,
        reply: Reply<Result<Produced, Error>>,
    ) {
        self.append(Produce { batch, header, number: None, acks, permit, reply });
    }

    /// Like [`Self::produce`], for a batch that may belong to a numbered transaction.
    pub fn append(&self, produce: Produce) {
        self.send(Event::Produce(produce));
    }

    /// Executes a command of a coordinator. The answer is sent once the command's result is committed.
    pub fn command(&self, command: M::Command, reply: Reply<Result<M::Reply, Error>>) {
        self.send(Event::Command { command, reply });
    }

    /// Appends a transaction's commit or abort marker to this partition. Leader only. The answer is sent once the
    /// marker is committed, or at once if it already was. Errors: `PRODUCER_FENCED` if the producer has begun a later
    /// transaction, `NOT_COORDINATOR` if a newer coordinator has written a marker.
    pub fn marker(&self, marker: Marker, reply: Reply<Result<(), Error>>) {
        self.send(Event::Marker { marker, reply });
    }

    /// Reads committed batches.
    pub fn read(&self, request: ReadRequest, reply: Reply<Result<ReadAnswer, Error>>) {
        self.send(Event::Read { request, reply });
    }

    /// Reports that a read found damaged data at `offset`. The shard checks it, and repairs it if there are other
    /// replicas.
    pub fn found_corrupt(&self, offset: Offset) {
        // A shard that has stopped repairs nothing.
        drop(self.port.inbox.report(Message::Corrupt { slot: self.slot, offset }));
    }

    /// Looks up an offset. The answer is `None` if the log has no such record or epoch.
    pub fn list_offset(&self, query: OffsetQuery, reply: Reply<Result<Option<FoundOffset>, Error>>) {
        self.send(Event::ListOffset { query, reply });
    }

    /// Moves the log start forward, which deletes older records. The answer is the new log start, sent once the move is
    /// committed. Does nothing if the log start is already at or beyond the target.
    pub fn trim(&self, to: TrimTo, reply: Reply<Result<Offset, Error>>) {
        self.send(Event::Trim { to, reply });
    }

    /// Sets the brokers of the Raft group's other replicas. A broker that has sent a message for a replica takes
    /// precedence.
    pub fn set_peers(&self, peers: Arc<[(ReplicaId, BrokerId)]>) {
        // If the shard has stopped, the next start gets them from the metadata.
        drop(self.port.inbox.report(Message::SetPeers { slot: self.slot, peers }));
    }

    /// Changes the members of the Raft group. Leader only, one change at a time. The answer is sent when the change is
    /// applied. Errors: `NOT_LEADER` if another replica leads, `OVERLOADED` while another change is in progress,
    /// `INVALID_REQUEST` for a change that would leave the group without a leader.
    pub fn change_membership(&self, change: MembershipChange, reply: Reply<Result<(), Error>>) {
        self.send(Event::ChangeMembership { change, reply });
    }

    /// Transfers leadership to another voter; to the most suitable one if `to` is `None`. Leader only. The answer is
    /// sent when another replica leads. Error: `TIMED_OUT` if the voter did not take over in time; then this replica
    /// continues to lead.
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

    /// Changes settings of the replica. They apply from its next step, or from its next opening if it is not open. The
    /// change is accepted even if the shard's inbox is full.
    pub fn reconfigure(&self, change: Reconfigure) {
        // If the shard has stopped, the next start gets them from the metadata.
        drop(self.port.inbox.report(Message::Event { slot: self.slot, event: Event::Reconfigure(change) }));
    }

    fn send(&self, event: Event<M>) {
        match self.port.inbox.request(Message::Event { slot: self.slot, event }) {
            Ok(()) => {}
            Err(Refused::Full(message)) => message.refuse(&Error::new(
                ErrorCode::Overloaded,
                "too many requests wait for this shard; try again in a moment",
            )),
            Err(Refused::Closed(message)) => message.refuse(&shutting_down()),
        }
    }
}

/// Returns whether role, term, leader or health differ.
fn has_changed(now: &ReplicaStatus, seen: &ReplicaStatus) -> bool {
    now.role != seen.role || now.term != seen.term || now.leader != seen.leader || now.health != seen.health
}
