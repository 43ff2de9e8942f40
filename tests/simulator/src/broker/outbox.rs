//! Buffers the Raft messages and responses that a simulated broker sends, until the broker has finished its current
//! simulation step. They are dropped if the broker crashes during that step.

use std::sync::{Arc, Mutex, PoisonError};

use crate::coordination::{Answer as CoordinatorAnswer, Answered, MemberView};
use flowstone_coordination::transactions::commands::Added;
use flowstone_protocol::{BrokerId, Error, Marker, Offset, ProducerId, Term, TopicPartition};
use flowstone_replication::{
    GroupMessage, GroupStatus, PeerTransport, Produced, PullAnswer, PullRequest, ReadAnswer, ReplicaHandle, Reply,
};

use crate::World;
use crate::machine::SimMachine;

/// Result of a command that was submitted to a coordinator. The outer error means that the coordinator did not process
/// the command. The inner result is the coordinator's answer.
pub(crate) type Commanded = Result<Result<CoordinatorAnswer, Error>, Error>;

/// An output of a simulated broker: something to send over the network, or the result of a local operation.
pub(crate) enum Out {
    /// Result of opening a replica on this broker.
    Opened { tp: TopicPartition, handle: Result<ReplicaHandle<SimMachine>, Error> },
    /// A replica on this broker was closed.
    Closed { tp: TopicPartition },
    /// Raft messages that this broker sends to another broker.
    Sent { to: BrokerId, messages: Vec<GroupMessage> },
    /// Request for a range of a log that another broker has.
    Pull { from: BrokerId, request: PullRequest, reply: Reply<Result<PullAnswer, Error>> },
    /// Response to another broker that requested a checkpoint or a log range. `question` identifies that request.
    Pulled { question: u64, answer: Result<PullAnswer, Error> },
    /// Answer to a client.
    Answered { operation: u64, answer: Answer },
    /// Result of appending a transactional batch. The field `of` holds the batch's partition and producer id.
    Transacted { operation: u64, of: (TopicPartition, ProducerId), result: Result<Produced, Error> },
    /// The leader of `tp` has appended a marker that begins the producer's next transaction.
    NextBegun { tp: TopicPartition, marker: Marker },
    /// Result of a coordinator or controller command that the broker has submitted for its own work, not for a client.
    Commanded { result: Commanded },
    /// Response to the broker `to`, which asked to add a partition to a transaction or to write a transaction marker.
    /// `life` identifies the process of that broker, and `number` its request.
    ErrandDone { to: usize, life: u64, number: u64, result: Added },
    /// A group coordinator's reply to the command that commits or aborts the pending offsets of a transaction. `to` is
    /// the broker that sent the transaction marker and waits for the result. `life` identifies the process of that
    /// broker, and `number` its request.
    EndPending { to: usize, life: u64, number: u64, marker: Marker, result: Commanded },
    /// Result of telling the transaction coordinator that all markers of a transaction were written. `is_written` is
    /// true if the coordinator has recorded this. `turn` identifies the attempt that wrote the markers.
    Written { turn: u64, is_written: bool },
    /// Answer to the heartbeat of a group member.
    Reported { operation: u64, member: String, result: Commanded },
    /// Result of the Raft leadership check that the group coordinator makes before it returns the committed offset for
    /// the partition `of`.
    Confirmed { operation: u64, of: TopicPartition, result: Result<Offset, Error> },
    /// Response of a group or transaction coordinator to a client's request.
    Asked { operation: u64, result: Commanded },
    /// Status of a Raft group that this broker leads. The simulator uses the status to choose the next step of a
    /// membership change.
    Status { group: usize, status: Result<GroupStatus, Error> },
    /// Result of a membership change or a leadership transfer in a Raft group.
    Changed { group: usize, what: &'static str, result: Result<(), Error> },
    /// Something that a task of the broker does to the world, such as a request to the object store.
    Act(Box<dyn FnOnce(&mut World) + Send>),
}

/// Answer of a broker to a client's request.
#[derive(Debug)]
pub(crate) enum Answer {
    Produced(Result<Produced, Error>),
    Read(Result<ReadAnswer, Error>),
    HighWatermark(Result<Offset, Error>),
    Trimmed(Result<Offset, Error>),
    /// Answer of a coordinator to a command.
    Asked(Result<Answered, Error>),
    /// Assignment of a group member, and the coordinator's term. `None` if the member is no longer in the group.
    Member(Result<Option<(Term, MemberView)>, Error>),
    /// A consumer group's committed offset, and whether it is stable (no open transaction is about to change it).
    Offset(Result<(Option<Offset>, bool), Error>),
    /// No broker has processed the request, so it had no effect.
    NotTaken,
    /// No answer has arrived. The request may have had an effect.
    Lost,
}

/// Queue of a broker's outgoing Raft messages, responses and results. The simulator drains it after each step.
#[derive(Default)]
pub(crate) struct Outbox(Mutex<Vec<Out>>);

impl std::fmt::Debug for Outbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Outbox").finish_non_exhaustive()
    }
}

impl Outbox {
    pub(crate) fn put(&self, out: Out) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(out);
    }

    pub(crate) fn take(&self) -> Vec<Out> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns a callback for the result of a request. The callback converts the result with the closure `out`, and
    /// adds the converted value to this outbox.
    pub(crate) fn reply<T: 'static>(self: &Arc<Self>, out: impl FnOnce(T) -> Out + Send + 'static) -> Reply<T> {
        let outbox = Arc::clone(self);
        Reply::new(move |answer| outbox.put(out(answer)))
    }
}

/// Transport of Raft messages for a simulated broker. It adds the messages to the broker's [`Outbox`].
#[derive(Debug)]
pub(crate) struct SimTransport(pub(crate) Arc<Outbox>);

impl PeerTransport for SimTransport {
    fn send(&self, to: BrokerId, messages: Vec<GroupMessage>) {
        self.0.put(Out::Sent { to, messages });
    }

    fn pull(&self, from: BrokerId, request: PullRequest, reply: Reply<Result<PullAnswer, Error>>) {
        self.0.put(Out::Pull { from, request, reply });
    }
}
