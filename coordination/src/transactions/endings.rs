//! Queue of transactions whose commit or abort is decided, but whose markers must still be written.
//!
//! Only a limited number of transactions write their markers at a time. Each of them occupies one slot, called a
//! "place". A transaction with an unreachable partition gives up its place after each attempt, and gets one again after
//! a pause. One unreachable partition therefore delays no other transaction. The diagram shows the states of a
//! transaction in the queue; the arrows are methods of `Endings`:
//!
//! ```text
//!   decided --begin--> has a place --ended--> gone
//!                        |     ^
//!                      again   | begin_due, for at most half of the places
//!                        v     |
//!                        waits
//! ```

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_basics::backoff::Backoff;
use flowstone_protocol::{LeaderEpoch, TopicPartition};

use super::state::Decision;

/// Backoff before the first retry of writing a transaction's markers. It doubles with each further retry, up to
/// [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_secs(1);

/// Identifies a transaction whose markers must be written. Consists of the coordinator's partition of
/// `__transaction_state`, that partition's leader epoch, the transactional id, and the decision to commit or abort.
pub type Ending = (TopicPartition, LeaderEpoch, Arc<str>, Decision);

/// One attempt to write the markers of a decided transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Turn {
    pub ending: Ending,
    /// Partitions to which the transaction's commit or abort marker has yet to be written.
    pub left: BTreeSet<TopicPartition>,
    /// Failures of the earlier attempts to write the transaction's markers.
    backoff: Backoff,
}

/// Queue of the decided transactions whose markers are being written. Kept only in memory.
#[derive(Debug)]
pub struct Endings {
    places: usize,
    /// Transactions whose commit or abort markers are being written right now. If the write is a retry, the transaction
    /// is also in the field `again`.
    working: HashSet<Ending>,
    again: HashSet<Ending>,
    /// Transactions that wait for another attempt to write their markers. The key is the due time, plus a counter that
    /// breaks ties.
    waiting: BTreeMap<(Instant, u64), Turn>,
    waiting_of: HashSet<Ending>,
    next: u64,
}

impl Endings {
    pub fn new(places: usize) -> Self {
        Self {
            places,
            working: HashSet::new(),
            again: HashSet::new(),
            waiting: BTreeMap::new(),
            waiting_of: HashSet::new(),
            next: 0,
        }
    }

    /// Returns whether the transaction's markers are being written or are waiting for a retry.
    pub fn is_known(&self, ending: &Ending) -> bool {
        self.working.contains(ending) || self.waiting_of.contains(ending)
    }

    /// Returns how many more transactions may start writing markers now.
    pub fn free_places(&self) -> usize {
        self.places.saturating_sub(self.working.len())
    }

    /// Starts the first attempt to write a transaction's markers. `left` lists the partitions that still need a marker.
    /// Returns `None` if the transaction is already queued, or if too many attempts are in progress.
    pub fn begin(&mut self, ending: Ending, left: BTreeSet<TopicPartition>) -> Option<Turn> {
        if self.free_places() == 0 || self.is_known(&ending) {
            return None;
        }
        self.working.insert(ending.clone());
        Some(Turn { ending, left, backoff: Backoff::default() })
    }

    /// Starts the next retry of writing a transaction's markers, if the retry's backoff has elapsed. The number of
    /// concurrent attempts to write markers is limited, and retries may use at most half of that limit.
    pub fn begin_due(&mut self, now: Instant) -> Option<Turn> {
        if self.next_due()? > now {
            return None;
        }
        let (_, turn) = self.waiting.pop_first()?;
        self.waiting_of.remove(&turn.ending);
        self.working.insert(turn.ending.clone());
        self.again.insert(turn.ending.clone());
        Some(turn)
    }

    /// Returns when the next retry of writing a transaction's markers is due. Returns `None` if no retry is waiting, or
    /// if too many attempts are in progress to start one.
    pub fn next_due(&self) -> Option<Instant> {
        let (due, _) = *self.waiting.first_key_value()?.0;
        (self.free_places() > 0 && self.again.len() < self.places.div_ceil(2)).then_some(due)
    }

    /// Removes a transaction from the queue, because all its markers were written or another coordinator has taken it
    /// over.
    pub fn ended(&mut self, ending: &Ending) {
        self.working.remove(ending);
        self.again.remove(ending);
    }

    /// Ends an attempt that left some markers unwritten, and schedules a retry with backoff.
    pub fn again(&mut self, mut turn: Turn, now: Instant) {
        self.ended(&turn.ending);
        if self.waiting_of.insert(turn.ending.clone()) {
            let due = now + turn.backoff.failed(RETRY_MIN..=RETRY_MAX);
            self.waiting.insert((due, self.next), turn);
            self.next += 1;
        }
    }

    /// Removes all transactions from the queue.
    pub fn clear(&mut self) {
        *self = Self { next: self.next, ..Self::new(self.places) };
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::{ProducerEpoch, ProducerId};

    use super::super::table_tests::tp;
    use super::*;

    fn ending(id: i64) -> Ending {
        let decision = Decision {
            producer: ProducerId::new(id),
            epoch: ProducerEpoch::new(1),
            number: None,
            commit: true,
            begins_next: false,
        };
        (tp(0), LeaderEpoch::new(1), id.to_string().into(), decision)
    }

    fn left() -> BTreeSet<TopicPartition> {
        BTreeSet::from([tp(1)])
    }

    /// Starts attempts to write transaction markers, and returns the attempts. Retries that are due start first. Then
    /// one new transaction of each producer id in `fresh` gets its first attempt.
    fn begun(endings: &mut Endings, fresh: impl IntoIterator<Item = i64>, now: Instant) -> Vec<Turn> {
        let mut begun = Vec::new();
        while let Some(turn) = endings.begin_due(now) {
            begun.push(turn);
        }
        begun.extend(fresh.into_iter().filter_map(|id| endings.begin(ending(id), left())));
        begun
    }

    #[test]
    fn unreachable_partition_delays_no_other_transaction() {
        let mut endings = Endings::new(2);
        let mut now = Instant::now();
        // The partition of the first two has no leader. The third and fourth are decided while the first two are tried.
        let stuck = begun(&mut endings, [1, 2, 3], now);
        assert_eq!(stuck.len(), 2);
        for turn in stuck {
            endings.again(turn, now);
        }
        let third = begun(&mut endings, [1, 2, 3, 4], now);
        let ids: Vec<_> = third.iter().map(|turn| turn.ending.3.producer.get()).collect();
        assert_eq!(ids, [3, 4], "those that wait are not begun a second time, and have no place");
        for turn in third {
            endings.ended(&turn.ending);
        }
        // This holds for ever: half of the places are never used for repeated attempts.
        for fresh in 5..200 {
            now += RETRY_MAX;
            let turns = begun(&mut endings, [fresh], now);
            let ids: BTreeSet<_> = turns.iter().map(|turn| turn.ending.3.producer.get()).collect();
            assert!(ids.contains(&fresh) && ids.len() == 2, "{ids:?}");
            for turn in turns {
                match turn.ending.3.producer.get() {
                    1 | 2 => endings.again(turn, now),
                    _ => endings.ended(&turn.ending),
                }
            }
        }
    }

    #[test]
    fn unfinished_decision_is_retried_with_growing_pauses() {
        let mut endings = Endings::new(4);
        let mut now = Instant::now();
        let mut turn = endings.begin(ending(1), left()).expect("a place");
        assert_eq!(endings.begin(ending(1), left()), None);
        let mut pauses = Vec::new();
        for round in 0..10 {
            turn.left = BTreeSet::from([tp(round)]);
            endings.again(turn, now);
            let due = endings.next_due().expect("it waits");
            assert_eq!(endings.begin_due(due - Duration::from_nanos(1)), None, "before its time");
            pauses.push(due - now);
            now = due;
            turn = endings.begin_due(now).expect("due");
            assert_eq!(turn.left, BTreeSet::from([tp(round)]));
        }
        assert!(pauses.is_sorted() && pauses[0] == RETRY_MIN && pauses[9] == RETRY_MAX, "{pauses:?}");
        endings.ended(&turn.ending);
        assert!(!endings.is_known(&turn.ending) && endings.next_due().is_none());
        assert!(endings.begin(ending(1), left()).is_some(), "it may be begun anew");
    }
}
