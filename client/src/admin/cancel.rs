//! Cancels many moves at once. Each is one `CancelMove` call, so this works with every controller.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use flowstone_protocol::pb;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use serde::Serialize;

use super::Admin;
use super::autopilot::AutopilotMode;
use super::operations::{MoveDescription, MovePhase};
use crate::error::{Error, ErrorCode, Result};

/// Number of calls in flight. They share the controller's flushes.
const CALLS_AT_ONCE: usize = 32;

/// The moves that [`Admin::cancel_moves`] cancels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WhichMoves {
    /// All moves.
    All,
    /// Those that give this broker a replica.
    To(i32),
    /// Those that take a replica from this broker.
    From(i32),
    /// Those to this broker, and those from it.
    ToOrFrom(i32),
}

impl WhichMoves {
    /// The way back of a cancelled move is no move to cancel.
    fn includes(self, moving: &MoveDescription) -> bool {
        moving.phase != MovePhase::Cancelled
            && match self {
                Self::All => true,
                Self::To(broker) => moving.adding.contains(&broker),
                Self::From(broker) => moving.removing.contains(&broker),
                Self::ToOrFrom(broker) => moving.adding.contains(&broker) || moving.removing.contains(&broker),
            }
    }
}

/// The result of [`Admin::cancel_moves`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct CancelledMoves {
    /// Every chosen move with its outcome, sorted by topic and partition.
    pub moves: Vec<CancelledMove>,
    /// For people: what may begin the cancelled moves again, and how to stop that.
    pub notes: Vec<String>,
    /// Whether nothing was changed.
    pub dry_run: bool,
}

/// One move that was to be cancelled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct CancelledMove {
    /// Topic of the partition.
    pub topic: String,
    /// Number of the partition.
    pub partition: i32,
    /// Ids of the brokers to which the move gives a replica.
    pub adding: Vec<i32>,
    /// Ids of the brokers from which the move takes a replica.
    pub removing: Vec<i32>,
    /// What has become of the move. In a dry run, what would.
    pub outcome: CancelOutcome,
    /// The reason for the outcome [`Failed`](CancelOutcome::Failed).
    pub error: Option<String>,
}

/// What has become of a move that was to be cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CancelOutcome {
    /// The partition stays on the brokers that had it.
    Cancelled,
    /// The move only goes forward, or has just arrived.
    PastReturn,
    /// The move only adds replicas, and goes on. Another move takes them away again.
    OnlyAdds,
    /// The call has failed. The move may still be under way.
    Failed,
}

impl CancelledMove {
    /// Returns the outcome that the list of moves lets expect.
    fn expected(moving: MoveDescription) -> Self {
        let outcome = match moving.phase {
            MovePhase::Adding => CancelOutcome::OnlyAdds,
            MovePhase::PastReturn => CancelOutcome::PastReturn,
            MovePhase::Copying | MovePhase::Cancelled | MovePhase::Unknown => CancelOutcome::Cancelled,
        };
        let MoveDescription { topic, partition, adding, removing, .. } = moving;
        Self { topic, partition, adding, removing, outcome, error: None }
    }

    /// Returns the outcome after a refusal, given the partition's `replicas` now. The move may have passed its point of
    /// return since it was listed. Or it is cancelled already: by somebody else, or by a call whose answer was lost.
    fn after_refusal(&self, replicas: &[i32]) -> CancelOutcome {
        let is_back = self.removing.iter().all(|broker| replicas.contains(broker))
            && !self.adding.iter().any(|broker| replicas.contains(broker));
        if is_back { CancelOutcome::Cancelled } else { CancelOutcome::PastReturn }
    }
}

impl Admin {
    /// Cancels the chosen moves that are under way. A move that cannot be cancelled does not stop the others, so look
    /// at each [`outcome`](CancelledMove::outcome). The call may be repeated.
    ///
    /// # Errors
    /// `INVALID_REQUEST` for an unknown broker; the errors of [`list_moves`](Self::list_moves).
    pub async fn cancel_moves(&self, which: WhichMoves) -> Result<CancelledMoves> {
        self.cancel_moves_boxed(which, false).await
    }

    /// Returns what [`cancel_moves`](Self::cancel_moves) would do. A move in a phase that only a later release knows
    /// counts as cancelled here, and a note says so.
    ///
    /// # Errors
    /// As [`cancel_moves`](Self::cancel_moves).
    pub async fn plan_cancel_moves(&self, which: WhichMoves) -> Result<CancelledMoves> {
        self.cancel_moves_boxed(which, true).await
    }

    /// Returns notes for people: what may begin cancelled moves again, and how to stop that. `kept` has the brokers
    /// from which these moves were to take replicas.
    pub async fn notes_after_cancel(&self, kept: &[i32]) -> Vec<String> {
        let autopilot = match self.describe_autopilot().await {
            Ok(autopilot) => autopilot,
            Err(error) => {
                return vec![format!("it is unknown whether the autopilot or a drain begins moves again: {error}")];
            }
        };
        let drained = autopilot.brokers.iter().filter(|broker| broker.draining && kept.contains(&broker.id));
        let drains = drained.map(|broker| {
            let id = broker.id;
            format!(
                "the drain of broker {id} begins its moves again; to stop that, run `flowstone broker-admin drain {id} \
                 --undo`, and cancel after that"
            )
        });
        let acts = (autopilot.mode == AutopilotMode::On && !autopilot.paused).then(|| {
            "the autopilot is on, and may begin moves again; to stop that, run `flowstone autopilot pause`, and cancel \
             after that"
                .to_owned()
        });
        drains.chain(acts).collect()
    }

    #[inline(never)]
    fn cancel_moves_boxed(&self, which: WhichMoves, dry_run: bool) -> BoxFuture<'_, Result<CancelledMoves>> {
        Box::pin(async move {
            let mut chosen = self.list_moves().await?;
            chosen.retain(|moving| which.includes(moving));
            if chosen.is_empty() {
                self.check_broker_of(which).await?;
            }
            let is_guess = dry_run && chosen.iter().any(|moving| moving.phase == MovePhase::Unknown);
            let mut moves: Vec<_> = chosen.into_iter().map(CancelledMove::expected).collect();
            if !dry_run {
                self.cancel_each(&mut moves).await;
            }
            let cancelled = moves.iter().filter(|it| it.outcome == CancelOutcome::Cancelled);
            let kept: Vec<i32> = cancelled.flat_map(|it| it.removing.iter().copied()).collect();
            let mut notes = if kept.is_empty() { Vec::new() } else { self.notes_after_cancel(&kept).await };
            if is_guess {
                notes.push("the broker runs another release, so some of these moves may be past return".to_owned());
            }
            Ok(CancelledMoves { moves, notes, dry_run })
        })
    }

    async fn check_broker_of(&self, which: WhichMoves) -> Result<()> {
        let (WhichMoves::To(id) | WhichMoves::From(id) | WhichMoves::ToOrFrom(id)) = which else { return Ok(()) };
        let brokers = self.describe_cluster().await?.brokers;
        if brokers.iter().any(|broker| broker.id == id) {
            return Ok(());
        }
        let known: Vec<String> = brokers.iter().map(|broker| broker.id.to_string()).collect();
        let text = format!("there is no broker {id} in the cluster; name one of {}", known.join(", "));
        Err(Error::new(ErrorCode::InvalidRequest, text))
    }

    /// Cancels the moves whose expected outcome is `Cancelled`, and corrects the outcomes.
    async fn cancel_each(&self, moves: &mut [CancelledMove]) {
        let due = moves.iter().enumerate().filter(|(_, it)| it.outcome == CancelOutcome::Cancelled);
        let requests: Vec<_> = due
            .map(|(at, it)| (at, pb::CancelMoveRequest { topic: it.topic.clone(), partition: it.partition }))
            .collect();
        let unanswered = &AtomicUsize::new(0);
        let calls =
            stream::iter(requests).map(|(at, request)| async move { (at, self.cancel_one(request, unanswered).await) });
        let results: Vec<(usize, Result<()>)> = calls.buffer_unordered(CALLS_AT_ONCE).collect().await;

        let mut refused: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (at, result) in results {
            let Err(error) = result else { continue };
            (moves[at].outcome, moves[at].error) = (CancelOutcome::Failed, Some(error.to_string()));
            if error.code() == ErrorCode::InvalidRequest {
                refused.entry(moves[at].topic.clone()).or_default().push(at);
            }
        }
        for (topic, positions) in refused {
            // Without a description, the refusal's own text says why.
            let Ok(described) = self.describe_topic(&topic).await else { continue };
            for at in positions {
                if let Some(now) = described.partitions.iter().find(|now| now.partition == moves[at].partition) {
                    (moves[at].outcome, moves[at].error) = (moves[at].after_refusal(&now.replicas), None);
                }
            }
        }
    }

    /// `unanswered` counts the calls in a row that have had no answer. Without a controller, each of thousands of calls
    /// would wait for the whole timeout.
    async fn cancel_one(&self, request: pb::CancelMoveRequest, unanswered: &AtomicUsize) -> Result<()> {
        if unanswered.load(Ordering::Relaxed) >= CALLS_AT_ONCE {
            return Err(Error::new(
                ErrorCode::TimedOut,
                "not tried, because the controller does not answer; try again",
            ));
        }
        let result = self.cluster.call_admin_once(&request, &mut false).await.map(drop);
        match &result {
            Err(error) if error.is_unreachable() || error.is_retriable() => {
                _ = unanswered.fetch_add(1, Ordering::Relaxed)
            }
            _ => unanswered.store(0, Ordering::Relaxed),
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moving(phase: &str, adding: &[i32], removing: &[i32]) -> MoveDescription {
        let (phase, adding, removing) = (phase.to_owned(), adding.to_vec(), removing.to_vec());
        MoveDescription::from_pb(pb::MoveDescription { phase, adding, removing, ..Default::default() })
    }

    #[test]
    fn moves_are_chosen_by_broker_and_direction() {
        use WhichMoves::{All, From, To, ToOrFrom};

        let chosen = |it: MoveDescription| {
            [All, To(4), To(1), From(1), From(4), ToOrFrom(1), ToOrFrom(2)].map(|which| which.includes(&it))
        };
        assert_eq!(chosen(moving("copying", &[4], &[1])), [true, true, false, true, false, true, false]);
        assert_eq!(chosen(moving("cancelled", &[], &[4])), [false; 7]);
    }

    #[test]
    fn move_in_an_unknown_phase_is_tried_unless_it_only_adds() {
        let expected = |phase, removing: &[i32]| CancelledMove::expected(moving(phase, &[4], removing)).outcome;
        assert_eq!((expected("", &[1]), expected("", &[])), (CancelOutcome::Cancelled, CancelOutcome::OnlyAdds));
        assert_eq!(expected("past_return", &[1]), CancelOutcome::PastReturn);
    }

    #[test]
    fn refused_move_counts_as_cancelled_only_if_it_is_back() {
        let after =
            |adding, replicas: &[i32]| CancelledMove::expected(moving("", &[adding], &[1])).after_refusal(replicas);
        assert_eq!(after(4, &[1, 2, 3]), CancelOutcome::Cancelled);
        assert_eq!(after(4, &[4, 2, 3]), CancelOutcome::PastReturn);
        assert_eq!(after(1, &[1, 2, 3]), CancelOutcome::PastReturn, "a lost replica is replaced on its own broker");
    }
}
