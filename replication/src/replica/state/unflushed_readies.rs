//! [`UnflushedReadies`]: queue of Raft `Ready`s that wait for a flush. It releases them in order, so that nothing is
//! acknowledged too early.

use std::collections::VecDeque;

use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::hard_states::HardStates;
use super::log_flushes::WriteNumber;
use crate::effects::HardStateNumber;
use crate::peer::PeerMessage;

/// A Raft `Ready` that waits until its log write and its hard state are flushed.
#[derive(Debug)]
pub(crate) struct UnflushedReady {
    pub(crate) number: u64,
    pub(crate) write: Option<WriteNumber>,
    pub(crate) hard_state: Option<HardStateNumber>,
    /// Messages that may be sent only after the log write and the hard state are flushed.
    pub(crate) messages: Vec<PeerMessage>,
}

/// Raft `Ready`s that are not durable yet, oldest first.
#[derive(Debug, Default)]
pub(crate) struct UnflushedReadies(VecDeque<UnflushedReady>);

impl UnflushedReadies {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn push(&mut self, ready: UnflushedReady) {
        self.0.push_back(ready);
    }

    /// Frees unused memory of the queue.
    pub(crate) fn shrink_memory(&mut self) {
        self.0.shrink_to_fit();
    }

    /// Returns whether any queued Raft `Ready` waits for a log write that is not flushed yet. `flushed` is the sequence
    /// number of the last flushed write.
    pub(crate) fn wait_for_more_than(&self, flushed: WriteNumber) -> bool {
        self.0.iter().any(|ready| ready.write.is_some_and(|write| write > flushed))
    }

    /// Removes the Raft `Ready`s whose writes are durable, strictly in order, and adds their messages to `send`.
    /// Returns the number of the last removed `Ready`.
    ///
    /// A `Ready` without writes also waits for the earlier `Ready`s. Otherwise a follower could acknowledge a resent
    /// append while it is still flushing the entries of the original append.
    pub(crate) fn release(
        &mut self,
        flushed: WriteNumber,
        hard_states: &HardStates,
        send: &mut Vec<PeerMessage>,
    ) -> Option<u64> {
        let mut released = None;
        while let Some(front) = self.0.front() {
            let is_written = front.write.is_none_or(|write| write <= flushed) || is_injected(Bug::AckBeforeFlush);
            let has_voted = front.hard_state.is_none_or(|number| hard_states.is_flushed(number))
                || is_injected(Bug::VoteBeforeFlush);
            if !(is_written && has_voted) {
                if is_injected(Bug::ReleaseOutOfOrder) {
                    let free = self.0.iter_mut().filter(|it| it.write.is_none() && it.hard_state.is_none());
                    send.extend(free.flat_map(|it| std::mem::take(&mut it.messages)));
                }
                break;
            }
            let front = self.0.pop_front().expect("the queue is not empty");
            released = Some(front.number);
            send.extend(front.messages);
        }
        released
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::{RaftIndex, ReplicaId, Term};
    use flowstone_storage::HardState;

    use super::super::log_flushes::LogFlushes;
    use super::*;
    use crate::peer::PeerBody;
    use crate::request::FlushMode;

    #[test]
    fn ready_without_writes_waits_for_those_before_it() {
        let mut hard_states = HardStates::new(HardState { term: Term::new(1), vote: None, flushed: RaftIndex::new(1) });
        let mut flushes = LogFlushes::new(FlushMode::Quorum);
        flushes.wrote();
        let message = PeerMessage {
            from: ReplicaId::new(1),
            to: ReplicaId::new(2),
            term: Term::new(1),
            body: PeerBody::HeartbeatResponse { commit: RaftIndex::new(1), lane: 0 },
        };
        let vote = hard_states.put(hard_states.last());
        let mut readies = UnflushedReadies::default();
        let ready =
            |number, write, hard_state| UnflushedReady { number, write, hard_state, messages: vec![message.clone()] };
        readies.push(ready(1, Some(flushes.written()), None));
        readies.push(ready(2, None, None));
        readies.push(ready(3, None, Some(vote)));

        let mut sent = Vec::new();
        assert_eq!(readies.release(flushes.flushed(), &hard_states, &mut sent), None);
        assert!(sent.is_empty() && readies.wait_for_more_than(flushes.flushed()));
        flushes.begin(0);
        flushes.end(0, true);
        assert_eq!(readies.release(flushes.flushed(), &hard_states, &mut sent), Some(2));
        assert_eq!(sent.len(), 2);
        hard_states.flushed_to(vote);
        assert_eq!(readies.release(flushes.flushed(), &hard_states, &mut sent), Some(3));
        assert!(readies.is_empty());
    }
}
