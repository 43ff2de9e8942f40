//! Decides the transaction coordinator's background work, such as writing markers and aborting timed-out transactions.
//! Does no I/O, so that the broker and the simulator can both use it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use flowstone_protocol::{Error, ErrorCode, LeaderEpoch, Marker, ProducerId, Timestamp, TopicPartition};

use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::commands::TransactionCommand;
use super::endings::{Ending, Endings, Turn};
use super::open_times::OpenTimes;
use super::pause::Pause;
use super::state::{Decision, TransactionTable};

/// Limit on the coordinator's background work in one call of [`due_of`]. A call aborts at most this many timed-out
/// transactions, and removes at most this many expired transactional ids.
const AT_ONCE: usize = 1_000;

/// Returns commands that abort timed-out transactions. `times` tracks how long each transaction has been open; `wall`
/// and `now` are the current wall-clock and monotonic time. If `forget_by` holds a time, also returns a command that
/// removes transactional ids that had expired by then.
///
/// The closure `fresh` generates a random producer id. A producer gets such an id if its epoch cannot be bumped any
/// further.
pub fn due_of(
    table: &TransactionTable,
    times: &mut OpenTimes,
    (wall, now): (Timestamp, Instant),
    forget_by: Option<Timestamp>,
    mut fresh: impl FnMut() -> ProducerId,
) -> Vec<TransactionCommand> {
    times.look(table, wall, now);
    let overdue = times.overdue(now).take(AT_ONCE);
    let mut due: Vec<TransactionCommand> =
        overdue.map(|(id, owner)| TransactionCommand::TimeOut { id: Arc::clone(id), owner, fresh: fresh() }).collect();
    if !due.is_empty() {
        tracing::info!(count = due.len(), "transactions were open for too long; they are aborted");
    }
    if let Some(by) = forget_by {
        let mut ids: Vec<Arc<str>> = table.unused(by).take(AT_ONCE).cloned().collect();
        ids.sort_unstable();
        if !ids.is_empty() {
            due.push(TransactionCommand::Forget { ids, by });
        }
    }
    due
}

/// Starts the first attempt to write markers for each transaction in `table` whose commit or abort was newly decided.
/// `endings` tracks the transactions whose markers are being written, and limits their number. `tp` is the
/// coordinator's partition of `__transaction_state`, and `epoch` is that partition's leader epoch. Commits wait while
/// a backup's `pause` lasts.
///
/// Returns the started attempts, which the caller must carry out. Also returns whether the limit makes any transaction
/// wait.
pub fn begin_decided(
    endings: &mut Endings,
    (tp, epoch): (TopicPartition, LeaderEpoch),
    table: &TransactionTable,
    (pause, now): (&Pause, Instant),
) -> (Vec<Turn>, bool) {
    let free_places = endings.free_places();
    let preparing = table.preparing().filter_map(|(id, transaction)| {
        let key: Ending = (tp, epoch, Arc::clone(id), transaction.decision()?);
        (!endings.is_known(&key) && pause.admits(&key, now)).then(|| (key, transaction.partitions.clone()))
    });
    let decided: Vec<(Ending, BTreeSet<TopicPartition>)> = preparing.take(free_places + 1).collect();
    let is_short = decided.len() > free_places;
    (decided.into_iter().filter_map(|(key, partitions)| endings.begin(key, partitions)).collect(), is_short)
}

/// Builds the commit or abort marker that ends a transaction in a partition of a non-internal topic. `coordinator` is
/// the leader epoch of the transaction coordinator that writes the marker.
pub fn marker_of(decision: Decision, coordinator: LeaderEpoch) -> Marker {
    Marker {
        producer_id: decision.producer,
        producer_epoch: decision.epoch,
        number: decision.number,
        commit: decision.commit,
        coordinator_epoch: coordinator,
    }
}

/// Whether the transaction coordinator retries a commit or abort marker that a partition has refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum After {
    /// Do not retry the commit or abort marker. The transaction has already ended in the partition that refused the
    /// marker.
    Over,
    Again,
}

pub const fn after(refusal: &Error) -> After {
    match refusal.code {
        // A later transaction began there, so this one has ended.
        ErrorCode::ProducerFenced => After::Over,
        // The transaction has ended there differently, and a second end is never accepted. This can happen after the
        // coordinator's log was recovered with data loss: the transaction may have been decided a second time.
        ErrorCode::InvalidTransactionState => After::Over,
        _ => After::Again,
    }
}

impl Turn {
    /// Handles the result of writing a transaction's commit or abort marker to partition `tp`. If the write needs no
    /// retry, removes `tp` from the partitions that still need the marker, and returns true.
    pub fn take(&mut self, tp: TopicPartition, written: &Result<(), Error>) -> bool {
        let is_over = written.as_ref().err().is_none_or(|refusal| after(refusal) == After::Over);
        if is_over || is_injected(Bug::LoseMarkers) {
            self.left.remove(&tp);
        }
        is_over
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permanent_refusal_is_not_retried() {
        for (code, wanted) in [
            (ErrorCode::ProducerFenced, After::Over),
            (ErrorCode::InvalidTransactionState, After::Over),
            (ErrorCode::NotCoordinator, After::Again),
            (ErrorCode::NotLeader, After::Again),
            (ErrorCode::NoLeader, After::Again),
            (ErrorCode::TimedOut, After::Again),
            (ErrorCode::Overloaded, After::Again),
            (ErrorCode::Internal, After::Again),
        ] {
            assert_eq!(after(&Error::new(code, "")), wanted, "{code}");
        }
    }
}
