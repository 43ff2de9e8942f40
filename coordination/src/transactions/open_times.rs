//! Measures how long the transactions of one coordinator have been open, in a way that tolerates jumps of the wall
//! clock.
//!
//! The log stores a transaction's start as a wall-clock time. The wall clock may be changed while the transaction is
//! open. A coordinator therefore uses the monotonic clock from the moment when it first sees the transaction. It uses
//! the wall clock only for the time between the start and that moment. That first interval is zero if the transaction
//! began under the same coordinator:
//! ```text
//!   began (log) ---- wall clock, never less than zero ---- first seen here ---- monotonic clock ---- now
//! ```
//!
//! After a failover, the new coordinator starts measuring again. Whatever the clocks show, it aborts an open
//! transaction at most one transaction timeout after the failover.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_protocol::{Offset, Timestamp};

use super::state::{Owner, Stage, Transaction, TransactionTable};

/// Timing of one unfinished transaction, which is either open or having its commit or abort markers written.
#[derive(Clone, Copy, Debug)]
struct Open {
    owner: Owner,
    first_seen: Instant,
    /// How long the transaction had already been open when this coordinator first saw it, according to the wall clock.
    before: Duration,
    /// Time at which the transaction times out and must be aborted; `None` once its commit or abort is decided.
    due: Option<Instant>,
}

/// Start times of the open transactions in one partition of `__transaction_state`. Valid for one leader epoch.
#[derive(Debug)]
pub struct OpenTimes {
    /// Offset in the `__transaction_state` partition up to which transaction changes have been processed.
    seen: Offset,
    open: HashMap<Arc<str>, Open>,
    /// Transactions that are neither committed nor aborted yet, ordered by the time at which they time out.
    due: BTreeSet<(Instant, Arc<str>)>,
}

impl Default for OpenTimes {
    fn default() -> Self {
        Self { seen: Offset::new(i64::MIN), open: HashMap::new(), due: BTreeSet::new() }
    }
}

impl OpenTimes {
    /// Updates the tracked transactions with the changes in `table` since the last call. `wall` and `now` are the
    /// current time on the wall clock and on the monotonic clock.
    pub fn look(&mut self, table: &TransactionTable, wall: Timestamp, now: Instant) {
        for (id, transaction) in table.changed_since(self.seen) {
            let known = self.open.remove(id);
            if let Some(due) = known.and_then(|known| known.due) {
                self.due.remove(&(due, Arc::clone(id)));
            }
            let Some(owner) = transaction.open_owner() else { continue };
            let known = known.filter(|known| known.owner == owner);
            let (first_seen, before) = match known {
                Some(known) => (known.first_seen, known.before),
                None => (now, elapsed(transaction.started_at, wall)),
            };
            let is_ongoing = transaction.stage == Stage::Ongoing;
            let due = is_ongoing.then(|| first_seen + transaction.timeout.saturating_sub(before));
            if let Some(due) = due {
                self.due.insert((due, Arc::clone(id)));
            }
            self.open.insert(Arc::clone(id), Open { owner, first_seen, before, due });
        }
        self.seen = table.applied_up_to();
    }

    /// Returns whether no transaction was unfinished at the last [look](Self::look).
    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Returns the transactions that have timed out at `now`, earliest timeout first. Each item holds the transactional
    /// id, and the producer id, epoch and serial number that identify the transaction.
    pub fn overdue(&self, now: Instant) -> impl Iterator<Item = (&Arc<str>, Owner)> {
        let due = self.due.iter().take_while(move |(due, _)| *due <= now);
        due.filter_map(|(_, id)| Some((id, self.open.get(id)?.owner)))
    }

    /// Returns how long the transactional id's current transaction has been open, including the time spent writing
    /// markers; `None` if none is open.
    pub fn open_for(&self, id: &str, now: Instant) -> Option<Duration> {
        let open = self.open.get(id)?;
        Some(open.before + now.saturating_duration_since(open.first_seen))
    }

    /// Returns the wall-clock time at which a transaction began. Normally returns the start time stored in the
    /// coordinator's log. If the wall clock has been changed since the start, subtracts the transaction's age from the
    /// current time instead.
    pub fn started_at(&self, id: &str, it: &Transaction, wall: Timestamp, now: Instant) -> Timestamp {
        /// Threshold for detecting a change of the wall clock. A transaction's age is measured with both the wall clock
        /// and the monotonic clock. If the two ages differ by more than this value, the wall clock counts as changed.
        const TOLERANCE: Duration = Duration::from_secs(1);
        match self.open_for(id, now) {
            Some(open_for) if open_for.abs_diff(elapsed(it.started_at, wall)) > TOLERANCE || it.started_at > wall => {
                wall.before(open_for)
            }
            _ => it.started_at,
        }
    }
}

/// Returns the time between the wall-clock readings `since` and `wall`; zero if `wall` is the earlier one.
fn elapsed(since: Timestamp, wall: Timestamp) -> Duration {
    Duration::from_millis(u64::try_from(wall.get().saturating_sub(since.get())).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::{ProducerEpoch, ProducerId};

    use super::super::commands::{Addition, AdditionKind, TransactionCommand};
    use super::super::state::TransactionVersion;
    use super::super::table_tests::{apply, table, tp};
    use super::*;
    use crate::coordinator::StateMachine;

    const TIMEOUT: Duration = Duration::from_secs(3);
    const SECOND: Duration = Duration::from_secs(1);
    const HOUR: Duration = Duration::from_secs(3600);

    fn wall() -> Timestamp {
        Timestamp::new(1_800_000_000_000)
    }

    /// Returns a coordinator's state with one open transaction, which began at the time `at`. Its transactional id is
    /// `"t"`.
    fn begun(at: Timestamp) -> TransactionTable {
        let mut table = table();
        let id = || "t".to_owned();
        let init = TransactionCommand::Init { id: id(), timeout: TIMEOUT, fresh: ProducerId::new(7) };
        let add = TransactionCommand::Add(vec![Addition {
            id: id().into(),
            producer: ProducerId::new(7),
            epoch: ProducerEpoch::new(0),
            partition: Some(tp(0)),
            group: None,
            kind: AdditionKind::Implicit,
        }]);
        for command in [init, add] {
            let (records, reply) = table.decide(command, at);
            reply.expect("taken");
            apply(&mut table, records);
        }
        table
    }

    fn overdue(times: &OpenTimes, now: Instant) -> usize {
        times.overdue(now).count()
    }

    #[test]
    fn clock_set_while_transaction_is_open_changes_nothing() {
        let began = Instant::now();
        for set_to in [wall().before(HOUR), wall(), wall().after(HOUR)] {
            let table = begun(wall());
            let mut times = OpenTimes::default();
            times.look(&table, wall(), began);
            times.look(&table, set_to, began + SECOND);
            assert_eq!(times.open_for("t", began + SECOND), Some(SECOND));
            assert_eq!(overdue(&times, began + TIMEOUT - Duration::from_millis(1)), 0, "{set_to}");
            assert_eq!(overdue(&times, began + TIMEOUT), 1, "{set_to}");
        }
    }

    #[test]
    fn next_coordinator_uses_wall_clock_but_no_negative_time() {
        let took_over = Instant::now();
        for (clock, left) in [
            (wall().after(2 * SECOND), SECOND),
            // The clock was set back since: the transaction has its whole timeout again, and no more.
            (wall().before(HOUR), TIMEOUT),
            (wall().after(HOUR), Duration::ZERO),
        ] {
            let mut times = OpenTimes::default();
            times.look(&begun(wall()), clock, took_over);
            assert_eq!(overdue(&times, took_over + left), 1, "{clock}");
            assert_eq!(left > Duration::ZERO, overdue(&times, took_over) == 0, "{clock}");
        }
    }

    #[test]
    fn start_is_shown_by_current_wall_clock() {
        let began = Instant::now();
        let table = begun(wall());
        let it = table.get("t").expect("known");
        let mut times = OpenTimes::default();
        times.look(&table, wall(), began);
        let later = began + 10 * SECOND;
        assert_eq!(times.started_at("t", it, wall().after(10 * SECOND), later), wall(), "the logged start time");
        let set_back = wall().before(HOUR);
        assert_eq!(times.started_at("t", it, set_back, later), set_back.before(10 * SECOND));
    }

    #[test]
    fn next_transaction_is_measured_from_its_own_start() {
        let began = Instant::now();
        let mut table = begun(wall());
        let mut times = OpenTimes::default();
        times.look(&table, wall(), began);
        let (producer, fresh) = (ProducerId::new(7), ProducerId::new(8));
        let end = |epoch| TransactionCommand::End {
            id: "t".to_owned(),
            producer,
            epoch,
            commit: true,
            begins_next: false,
            version: TransactionVersion::V2,
            fresh,
        };
        let (records, _) = table.decide(end(ProducerEpoch::new(0)), wall());
        apply(&mut table, records);
        let later = began + 10 * SECOND;
        times.look(&table, wall(), later);
        assert_eq!(overdue(&times, later), 0, "decided");
        assert_eq!(times.open_for("t", later), Some(10 * SECOND), "readers wait for its markers");
        let decision = table.get("t").and_then(|it| it.decision()).expect("decided");
        let (records, _) =
            table.decide(TransactionCommand::Written { id: "t".into(), decision, next: Vec::new() }, wall());
        apply(&mut table, records);
        let add = TransactionCommand::Add(vec![Addition {
            id: "t".into(),
            producer,
            epoch: ProducerEpoch::new(1),
            partition: Some(tp(0)),
            group: None,
            kind: AdditionKind::Implicit,
        }]);
        times.look(&table, wall(), later);
        assert_eq!(times.open_for("t", later), None);
        let (records, _) = table.decide(add, wall());
        apply(&mut table, records);
        times.look(&table, wall(), later);
        assert_eq!(times.open_for("t", later), Some(Duration::ZERO));
        assert_eq!((overdue(&times, later), overdue(&times, later + TIMEOUT)), (0, 1));
    }
}
