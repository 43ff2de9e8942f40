//! Messages and answers that a simulated broker sends. They are kept until the end of a round of the broker's shards.
//! If the broker crashes in that round, they are dropped.

use std::sync::{Arc, Mutex, PoisonError};

use crate::sim::coordination::{Answer as CoordinatorAnswer, Answered, MemberView};
use flowstone_coordination::transactions::commands::Added;
use flowstone_protocol::{BrokerId, Error, Marker, Offset, ProducerId, Term, TopicPartition};
use flowstone_replication::{
    GroupMessage, GroupStatus, PeerTransport, Produced, PullAnswer, PullRequest, ReadAnswer, ReplicaHandle, Reply,
};

use super::machine::SimMachine;

/// Result of a command that was submitted to a coordinator. The outer error means that the coordinator did not process
/// the command.
pub(crate) type Commanded = Result<Result<CoordinatorAnswer, Error>, Error>;

/// A message or answer that a broker sends, or a result that it handles itself.
pub(crate) enum Out {
    /// Result of opening a replica on this broker.
    Opened { tp: TopicPartition, handle: Result<ReplicaHandle<SimMachine>, Error> },
    /// A replica on this broker was closed.
    Closed { tp: TopicPartition },
    /// Raft messages to another broker.
    Sent { to: BrokerId, messages: Vec<GroupMessage> },
    /// Request for a range of a log that another broker has.
    Pull { from: BrokerId, request: PullRequest, reply: Reply<Result<PullAnswer, Error>> },
    /// Answer to the request of another broker for a range of a log.
    Pulled { question: u64, answer: Result<PullAnswer, Error> },
    /// Answer to a client.
    Answered { operation: u64, answer: Answer },
    /// Result of appending a transactional batch of this producer to this partition.
    Transacted { operation: u64, of: (TopicPartition, ProducerId), result: Result<Produced, Error> },
    /// Result of a command that the broker has submitted itself.
    Commanded { result: Commanded },
    /// Answer to a call of another broker for a transaction.
    ErrandDone { to: usize, life: u64, number: u64, result: Added },
    /// Result of one step in which a coordinator applies a transaction's marker to pending offsets. Another broker has
    /// sent the marker.
    EndPending { to: usize, life: u64, number: u64, marker: Marker, result: Commanded },
    /// Whether the coordinator has recorded that all markers of a transaction were written.
    Written { turn: u64, is_written: bool },
    /// Answer to the heartbeat of a group member.
    Reported { operation: u64, member: String, result: Commanded },
    /// Result of asking a majority whether this broker still coordinates consumer groups.
    Confirmed { operation: u64, of: TopicPartition, result: Result<Offset, Error> },
    /// Answer of a coordinator to a client.
    Asked { operation: u64, result: Commanded },
    /// Status of a Raft group that this broker leads. It determines the next step of a membership change.
    Status { group: usize, status: Result<GroupStatus, Error> },
    /// Result of a membership change or a leadership transfer in a Raft group.
    Changed { group: usize, what: &'static str, result: Result<(), Error> },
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
    /// Committed offset of a consumer group, and whether no transaction has a pending offset for it.
    Offset(Result<(Option<Offset>, bool), Error>),
    /// No broker has processed the request, so it had no effect.
    NotTaken,
    /// No answer has arrived. The request may have had an effect.
    Lost,
}

/// Queue of the messages and answers that a broker sends in one round.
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

    /// Returns a reply handle for a request. `out` converts the reply, which is then added to this queue.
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
