//! [`LinearizableReads`]: holds back responses until a majority confirms that this replica is still the leader. Only
//! the current leader may send these responses, and a deposed leader may not know that it was replaced.

use flowstone_protocol::{Error, Offset, RaftIndex};

use crate::effects::Answer;
use crate::reply::{Permit, Reply};
use crate::request::Produced;
use crate::state_machine::Machine;

/// Responses held back until a majority confirms that this replica is still the leader. One ReadIndex round runs at a
/// time. Each response waits for a round that starts after the response was queued.
#[derive(Debug, Default)]
pub(crate) struct LinearizableReads {
    /// Sequence number of the last ReadIndex round.
    number: u64,
    /// `None` in an idle replica.
    queues: Option<Box<Queues>>,
}

#[derive(Debug, Default)]
struct Queues {
    to_ask: Vec<Linearizable>,
    asked: Vec<Linearizable>,
    /// Responses whose ReadIndex round has succeeded, each with the index that must be applied before it is sent.
    confirmed: Vec<(RaftIndex, Linearizable)>,
}

/// A response that is held back until a majority confirms that this replica is still the leader.
#[derive(Debug)]
pub(crate) enum Linearizable {
    /// The answer to a linearizable read: the high watermark.
    Read { reply: Reply<Result<Offset, Error>> },
    /// Error response for a produced batch whose sequence number shows that earlier batches are missing. It is sent
    /// only once this replica's leadership is confirmed, since a newer leader may have those batches.
    Missing { reply: Reply<Result<Produced, Error>>, error: Error, permit: Permit },
}

impl Linearizable {
    pub(crate) fn confirmed<M: Machine>(self, high_watermark: Offset) -> Answer<M> {
        match self {
            Self::Read { reply } => Answer::ReadIndex { reply, result: Ok(high_watermark) },
            Self::Missing { reply, error, permit } => Answer::Produce { reply, result: Err(error), permit },
        }
    }

    pub(crate) fn failed<M: Machine>(self, error: Error) -> Answer<M> {
        match self {
            Self::Read { reply } => Answer::ReadIndex { reply, result: Err(error) },
            Self::Missing { reply, permit, .. } => Answer::Produce { reply, result: Err(error), permit },
        }
    }
}

impl LinearizableReads {
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn len(&self) -> usize {
        self.queues.as_ref().map_or(0, |queues| queues.to_ask.len() + queues.asked.len() + queues.confirmed.len())
    }

    pub(crate) fn shrink_memory(&mut self) {
        if self.is_empty() {
            self.queues = None;
        }
    }

    /// Queues a response until the next ReadIndex round confirms the leadership.
    pub(crate) fn push(&mut self, waiting: Linearizable) {
        self.queues.get_or_insert_default().to_ask.push(waiting);
    }

    /// Starts a Raft ReadIndex round for the queued responses, and returns the round's sequence number. Returns `None`
    /// if no response is queued, or if a round is already in progress.
    pub(crate) fn next_request(&mut self) -> Option<u64> {
        let queues = self.queues.as_mut().filter(|queues| queues.asked.is_empty() && !queues.to_ask.is_empty())?;
        queues.asked = std::mem::take(&mut queues.to_ask);
        self.number += 1;
        Some(self.number)
    }

    /// Records that ReadIndex round `request` has succeeded with commit index `index`. The responses that waited for
    /// the round are sent once `index` is applied.
    pub(crate) fn confirm(&mut self, request: u64, index: RaftIndex) {
        if request == self.number
            && let Some(queues) = &mut self.queues
        {
            let asked = std::mem::take(&mut queues.asked);
            queues.confirmed.extend(asked.into_iter().map(|waiting| (index, waiting)));
        }
    }

    /// Adds to `answers` the held-back responses that may now be sent: a majority has confirmed the leadership, and the
    /// commit index of that confirmation is at most `applied`. Reads are answered with `high_watermark`.
    pub(crate) fn answer<M: Machine>(
        &mut self,
        applied: RaftIndex,
        high_watermark: Offset,
        answers: &mut Vec<Answer<M>>,
    ) {
        let Some(queues) = &mut self.queues else { return };
        let known = queues.confirmed.extract_if(.., |(index, _)| *index <= applied);
        answers.extend(known.map(|(_, waiting)| waiting.confirmed(high_watermark)));
    }

    pub(crate) fn fail_all<M: Machine>(&mut self, error: &Error, answers: &mut Vec<Answer<M>>) {
        let Some(Queues { to_ask, asked, confirmed }) = self.queues.take().map(|queues| *queues) else { return };
        let waiting = to_ask.into_iter().chain(asked).chain(confirmed.into_iter().map(|(_, waiting)| waiting));
        answers.extend(waiting.map(|waiting| waiting.failed(error.clone())));
    }
}
