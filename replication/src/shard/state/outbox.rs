//! [`Outbox`]: collects a shard's messages to other brokers, and decides when they are sent.
//!
//! Raft follows each commit with an empty append to every follower, and each follower answers it. No write waits for
//! these messages, but sent alone each one wakes threads on two brokers. So they wait a moment for another message to
//! the same broker. The order of the messages to a broker never changes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flowstone_protocol::BrokerId;

use crate::peer::PeerBody;
use crate::transport::GroupMessage;

/// Maximum time for which a message waits for another one. Readers of a follower get records that much later.
const DELAY_MAX: Duration = Duration::from_millis(5);
/// Number of waiting messages to one broker at which they are sent without further delay.
const WAITING_MAX: usize = 64;

/// Messages that a shard has not passed to the transport yet, by receiving broker.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    queues: BTreeMap<BrokerId, Queue>,
}

#[derive(Debug)]
struct Queue {
    messages: Vec<GroupMessage>,
    /// When to send `messages`; `None` for the end of the current event-loop iteration.
    due: Option<Instant>,
}

impl Outbox {
    /// Queues a message that is sent at the end of the current event-loop iteration.
    pub(crate) fn push(&mut self, to: BrokerId, message: GroupMessage) {
        let queue = self.queues.entry(to).or_insert(Queue { messages: Vec::new(), due: None });
        queue.messages.push(message);
        queue.due = None;
    }

    /// Queues a message like [`Self::push`], but lets it wait if no commit depends on it.
    pub(crate) fn push_or_delay(&mut self, to: BrokerId, message: GroupMessage, now: Instant) {
        let may_wait = may_wait(&message.message.body);
        let begun = || Queue { messages: Vec::new(), due: may_wait.then(|| now + DELAY_MAX) };
        let queue = self.queues.entry(to).or_insert_with(begun);
        if !may_wait || queue.messages.len() + 1 >= WAITING_MAX {
            queue.due = None;
        }
        queue.messages.push(message);
    }

    /// Makes all queued messages due at the end of the current event-loop iteration.
    pub(crate) fn end_delays(&mut self) {
        self.queues.values_mut().for_each(|queue| queue.due = None);
    }

    /// Removes and returns the messages that must be sent now.
    pub(crate) fn take_due(&mut self, now: Instant) -> impl Iterator<Item = (BrokerId, Vec<GroupMessage>)> {
        let due = self.queues.extract_if(.., move |_, queue| queue.due.is_none_or(|due| due <= now));
        due.map(|(to, queue)| (to, queue.messages))
    }

    /// Returns when the first delayed message must be sent.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.queues.values().filter_map(|queue| queue.due).min()
    }
}

/// Returns whether a message carries no entries, or acknowledges only entries that are committed already.
fn may_wait(body: &PeerBody) -> bool {
    match body {
        PeerBody::Append { entries, .. } => entries.is_empty(),
        PeerBody::AppendResponse { index, commit, reject, .. } => !reject && index <= commit,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use flowstone_protocol::{PartitionId, RaftIndex, ReplicaId, Term, TopicId, TopicPartition};
    use flowstone_storage::{EntryBody, LogEntry};

    use super::*;
    use crate::peer::PeerMessage;

    const TO: BrokerId = BrokerId::new(2);

    fn message(partition: i32, body: PeerBody) -> GroupMessage {
        GroupMessage {
            tp: TopicPartition::new(TopicId::new(1), PartitionId::new(partition)),
            message: PeerMessage { from: ReplicaId::new(1), to: ReplicaId::new(2), term: Term::new(2), body },
        }
    }

    fn append(entries: usize) -> PeerBody {
        let (index, term) = (RaftIndex::new(5), Term::new(2));
        let entries = vec![LogEntry { index: index.next(), term, body: EntryBody::Batch(Bytes::new()) }; entries];
        PeerBody::Append { previous_index: index, previous_term: term, commit: index, flush_first: true, entries }
    }

    fn response(index: u64, commit: u64, reject: bool) -> PeerBody {
        PeerBody::AppendResponse {
            index: RaftIndex::new(index),
            commit: RaftIndex::new(commit),
            reject,
            reject_hint: RaftIndex::new(0),
            hint_term: Term::new(0),
            request_snapshot: RaftIndex::new(0),
        }
    }

    /// Returns the partitions of the messages that are due.
    fn sent(outbox: &mut Outbox, now: Instant) -> Vec<i32> {
        outbox.take_due(now).flat_map(|(_, messages)| messages).map(|message| message.tp.partition.get()).collect()
    }

    #[test]
    fn only_messages_that_no_commit_needs_are_delayed() {
        for (body, waits) in [
            (append(0), true),
            (append(1), false),
            (response(5, 5, false), true),
            (response(6, 5, false), false),
            (response(5, 5, true), false),
            (PeerBody::Heartbeat { commit: RaftIndex::new(5) }, false),
        ] {
            let (mut outbox, now) = (Outbox::default(), Instant::now());
            outbox.push_or_delay(TO, message(0, body.clone()), now);
            assert_eq!(sent(&mut outbox, now).is_empty(), waits, "{body:?}");
        }
    }

    #[test]
    fn delayed_messages_leave_in_order_with_next_message_to_their_broker() {
        let (mut outbox, now) = (Outbox::default(), Instant::now());
        outbox.push_or_delay(TO, message(0, append(0)), now);
        outbox.push_or_delay(BrokerId::new(3), message(1, append(1)), now);
        assert_eq!(sent(&mut outbox, now), [1]);
        outbox.push(TO, message(2, PeerBody::Ended));
        outbox.push_or_delay(TO, message(3, append(0)), now);
        assert_eq!(sent(&mut outbox, now), [0, 2, 3]);
        assert_eq!(outbox.due(), None);
    }

    #[test]
    fn delay_ends_with_first_message_full_queue_or_request() {
        let (mut outbox, now) = (Outbox::default(), Instant::now());
        outbox.push_or_delay(TO, message(0, append(0)), now);
        outbox.push_or_delay(TO, message(1, append(0)), now + DELAY_MAX / 2);
        assert_eq!(outbox.due(), Some(now + DELAY_MAX));
        assert_eq!(sent(&mut outbox, now + DELAY_MAX), [0, 1]);
        for _ in 0..WAITING_MAX {
            assert!(sent(&mut outbox, now).is_empty());
            outbox.push_or_delay(TO, message(0, append(0)), now);
        }
        assert_eq!(sent(&mut outbox, now).len(), WAITING_MAX);
        outbox.push_or_delay(TO, message(7, append(0)), now);
        outbox.end_delays();
        assert_eq!(sent(&mut outbox, now), [7]);
    }
}
