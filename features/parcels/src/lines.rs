//! Keeps the batches of one connection and partition in the order of their arrival.

use std::collections::{BTreeMap, VecDeque};

use flowstone_protocol::TopicPartition;
use flowstone_storage::injected_bugs::{Bug, is_injected};

/// Names a batch that waits for its parcel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(u64);

impl Ticket {
    /// Creates the ticket with this number.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// Returns the ticket's number.
    pub const fn get(self) -> u64 {
        self.0
    }
}

/// The waiting batches of one connection, in one line for each partition. A batch waits behind an earlier one, even if
/// its own parcel is ready or it needs none.
///
/// The owner bounds [`Self::len`], by reading no more from the connection.
#[derive(Debug)]
pub struct Lines<T> {
    /// No line is empty. A batch has its ticket until it is released.
    lines: BTreeMap<TopicPartition, VecDeque<(Option<Ticket>, T)>>,
    /// The partitions whose first batch may go on, each once.
    ready: VecDeque<TopicPartition>,
    len: usize,
}

impl<T> Default for Lines<T> {
    fn default() -> Self {
        Self { lines: BTreeMap::new(), ready: VecDeque::new(), len: 0 }
    }
}

impl<T> Lines<T> {
    /// Takes the connection's next batch, with a ticket if it waits for a parcel. Returns the batch if it may go on now.
    #[inline]
    pub fn admit(&mut self, tp: TopicPartition, item: T, ticket: Option<Ticket>) -> Option<T> {
        if ticket.is_none() && (!self.lines.contains_key(&tp) || is_injected(Bug::OvertakeParcel)) {
            return Some(item);
        }
        self.lines.entry(tp).or_default().push_back((ticket, item));
        self.len += 1;
        None
    }

    /// Notes that a batch no longer waits for its parcel. Ignores an unknown ticket.
    pub fn release(&mut self, tp: TopicPartition, ticket: Ticket) {
        let Some(line) = self.lines.get_mut(&tp) else { return };
        let Some(at) = line.iter().position(|(held, _)| *held == Some(ticket)) else { return };
        line[at].0 = None;
        if at == 0 {
            self.ready.push_back(tp);
        }
    }

    /// Returns the next batch that may go on. The caller must pass it on before it admits another one.
    pub fn pop(&mut self) -> Option<T> {
        let tp = self.ready.pop_front()?;
        let line = self.lines.get_mut(&tp).expect("a ready partition has a line");
        let (_, item) = line.pop_front().expect("no line is empty");
        match line.front() {
            Some((None, _)) => self.ready.push_back(tp),
            Some((Some(_), _)) => {}
            None => drop(self.lines.remove(&tp)),
        }
        self.len -= 1;
        Some(item)
    }

    /// Removes all batches, released or not. Those of each partition are in order.
    pub fn drain(&mut self) -> Vec<T> {
        std::mem::take(self).lines.into_values().flatten().map(|(_, item)| item).collect()
    }

    /// Returns the number of batches.
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there is no batch.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
}
