//! Shows the plan and progress of partition moves (replica reassignments), and waits for them to finish.

use crate::failure::{Exit, Failure, Outcome};
use crate::output::status::LongWait;
use crate::output::stdio::say;
use crate::output::{self, Format, List, Row};
use crate::values::moment;
use flowstone_client::{Admin, MoveDescription, PartitionDescription, PlannedMove};
use std::collections::BTreeMap;
use std::time::Duration;

/// Interval at which the progress of partition moves is polled.
const LOOK_EVERY: Duration = Duration::from_millis(300);
/// Number of polls in a row that the cluster may leave unanswered. After that, a command stops waiting for its moves.
const UNANSWERED_MAX: u32 = 3;

impl Row for PlannedMove {
    const HEADINGS: &'static [&'static str] = &["TOPIC", "PARTITION", "FROM", "TO", "SIZE", "BYTES"];
    const NARROW: usize = 5;

    fn cells(&self) -> Vec<String> {
        vec![
            self.topic.clone(),
            self.partition.to_string(),
            output::numbers(&self.from),
            output::numbers(&self.to),
            output::bytes(self.bytes),
            self.bytes.to_string(),
        ]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

impl Row for MoveDescription {
    const HEADINGS: &'static [&'static str] =
        &["TOPIC", "PARTITION", "ADDING", "REMOVING", "DONE", "OF", "RATE", "LEFT", "ORDERED-BY", "STATE", "AUTOPILOT"];
    const NARROW: usize = 10;

    fn cells(&self) -> Vec<String> {
        vec![
            self.topic.clone(),
            self.partition.to_string(),
            output::numbers(&self.adding),
            output::numbers(&self.removing),
            output::bytes(self.bytes_done),
            output::bytes(self.bytes_total),
            self.bytes_per_second.map_or_else(|| "-".to_owned(), |rate| format!("{}/s", output::bytes(rate))),
            time_left(self.stalled, self.left_ms),
            ordered_by(self.order.as_deref(), self.autopilot_rule.as_deref().or(self.user.as_deref())),
            self.state.clone(),
            self.autopilot_rule.clone().unwrap_or_else(|| "-".to_owned()),
        ]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

fn time_left(is_stalled: bool, left_ms: Option<i64>) -> String {
    match left_ms {
        _ if is_stalled => "stalled".to_owned(),
        Some(left) => moment::span(left.max(1_000)),
        None => "unknown".to_owned(),
    }
}

/// `detail` is the autopilot's rule, or the user.
fn ordered_by(order: Option<&str>, detail: Option<&str>) -> String {
    match (order, detail) {
        (Some(order), Some(detail)) => format!("{order} ({})", detail.escape_debug()),
        (order, _) => order.unwrap_or("unknown").to_owned(),
    }
}

/// Returns the state of a partition for a table. It agrees with the cluster's health.
pub(crate) fn partition_state(partition: &PartitionDescription) -> String {
    let is_moving = !partition.leaving.is_empty() || partition.in_sync.len() < partition.replicas.len();
    match &partition.error {
        Some(error) => error.as_str(),
        None if partition.leader.is_none() => "no leader",
        None if partition.under_replicated => "under-replicated",
        None if is_moving => "ok (moving)",
        None => "ok",
    }
    .to_owned()
}

/// Formats planned moves, with the reason for each as the last column.
pub(crate) fn table_with_reasons(moves: &[PlannedMove], wide: bool) -> String {
    let columns = if wide { PlannedMove::HEADINGS.len() } else { PlannedMove::NARROW };
    let headings = PlannedMove::HEADINGS[..columns].iter().chain(&["REASON"]).map(|heading| (*heading).to_owned());
    let mut rows: Vec<Vec<String>> = vec![headings.collect()];
    for planned in moves {
        let reason = planned.reason.clone().unwrap_or_else(|| "-".to_owned());
        rows.push(planned.cells().into_iter().take(columns).chain([reason]).collect());
    }
    output::aligned(&rows)
}

/// Returns the number of bytes that these moves copy.
pub(crate) fn bytes_to_copy(moves: &[PlannedMove]) -> u64 {
    moves.iter().map(|planned| planned.bytes).sum()
}

/// Condition that a command waits for after it has started moving replicas between brokers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Awaited<'a> {
    /// Wait until these partitions have the planned replicas.
    Moved(&'a [PlannedMove]),
    /// Wait until these partitions have the planned number of replicas. The autopilot may choose other brokers meanwhile.
    Resized(&'a [PlannedMove]),
    /// Wait until the broker with this id, which is being drained, has no replicas.
    Emptied(i32),
}

impl Awaited<'_> {
    fn concerns(&self, moving: &MoveDescription) -> bool {
        let is_it = |planned: &PlannedMove| planned.topic == moving.topic && planned.partition == moving.partition;
        match self {
            Awaited::Moved(moves) | Awaited::Resized(moves) => moves.iter().any(is_it),
            // A replica that is still arriving moves on afterwards.
            Awaited::Emptied(broker) => moving.removing.contains(broker) || moving.adding.contains(broker),
        }
    }

    /// Returns whether a partition with `replicas` is where a move to `planned` should have brought it.
    fn accepts(&self, replicas: &[i32], planned: &[i32]) -> bool {
        if matches!(self, Awaited::Resized(_)) { replicas.len() == planned.len() } else { replicas == planned }
    }
}

/// Converts the error of a call that starts moves. The cluster may have carried out a call that it did not answer.
pub(crate) fn not_confirmed(error: flowstone_client::Error) -> Failure {
    with_remark_if_unanswered(
        error.into(),
        "moves may have begun, and those continue: `flowstone partition list --moving` shows them; repeat the command \
         with a longer --timeout",
    )
}

fn with_remark_if_unanswered(failure: Failure, remark: &str) -> Failure {
    match failure {
        Failure::Error { exit: Exit::Unreachable, message } => {
            let stop = if message.ends_with('?') { "" } else { ";" };
            Failure::new(Exit::Unreachable, format!("{message}{stop} {remark}"))
        }
        other => other,
    }
}

/// Waits until the moves are done, without a time limit, and shows their progress. If the wait is interrupted, the
/// moves continue.
///
/// # Errors
/// Fails if a move was cancelled, or if the cluster stops answering.
pub(crate) async fn wait(admin: &Admin, wanted: Awaited<'_>) -> Outcome {
    tokio::select! {
        waited = until_done(|| look(admin, wanted)) => waited,
        _ = tokio::signal::ctrl_c() => Err(Failure::failed(
            "stopped waiting; the moves continue: `flowstone partition list --moving` shows them, and `flowstone \
             cluster health` shows replicas that are not voters yet",
        )),
    }
}

/// Calls `look` until it returns `None`, and shows the texts that it returns before that.
async fn until_done<L: Future<Output = Outcome<Option<String>>>>(mut look: impl FnMut() -> L) -> Outcome {
    let mut waiting = LongWait::new();
    let mut unanswered = 0;
    loop {
        match look().await {
            Ok(None) => return Ok(()),
            Ok(Some(awaited)) => {
                unanswered = 0;
                waiting.show(&awaited);
            }
            // Moves make a cluster busy.
            Err(Failure::Error { exit: Exit::Unreachable, .. }) if unanswered + 1 < UNANSWERED_MAX => unanswered += 1,
            Err(failure) => {
                let remark = "the moves have begun and continue: `flowstone partition list --moving` shows them";
                return Err(with_remark_if_unanswered(failure, remark));
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Asks the cluster for the progress of the moves. Returns what is still awaited; `None` if they are done.
async fn look(admin: &Admin, wanted: Awaited<'_>) -> Outcome<Option<String>> {
    // Ask for this number before the list of moves. If a replica's move begins in between, the replica is still counted
    // here.
    let left = match wanted {
        Awaited::Moved(_) | Awaited::Resized(_) => 0,
        Awaited::Emptied(broker) => left_on(admin, broker).await?,
    };
    let moving: Vec<MoveDescription> =
        admin.list_moves().await?.into_iter().filter(|moving| wanted.concerns(moving)).collect();
    if moving.is_empty() && left == 0 {
        let behind = match wanted {
            Awaited::Moved(moves) | Awaited::Resized(moves) => behind(admin, wanted, moves).await?,
            Awaited::Emptied(_) => 0,
        };
        return Ok((behind > 0).then(|| format!("new replicas of {} to catch up", counted(behind))));
    }
    let done = moving.iter().map(|moving| moving.bytes_done).sum();
    let total = moving.iter().map(|moving| moving.bytes_total).sum();
    Ok(Some(progress(moving.len(), (done, total), left)))
}

/// Formats the progress line for partition moves: `partitions` partitions are moving, and `done` of their `total` bytes
/// are copied. `left` is the number of replicas still on a broker that is being drained, or else 0.
fn progress(partitions: usize, (done, total): (u64, u64), left: i32) -> String {
    let rest = if left > 0 { format!(", {left} replicas left on the broker") } else { String::new() };
    format!("{} on the move, {} of {}{rest}", counted(partitions), output::bytes(done), output::bytes(total))
}

/// Returns the number followed by the word "partition" or "partitions".
pub(crate) fn counted(partitions: usize) -> String {
    output::counted(partitions as u64, "partition")
}

/// Returns the number of replicas that are still on a broker that is being drained.
async fn left_on(admin: &Admin, id: i32) -> Outcome<i32> {
    let brokers = admin.cluster_health().await?.brokers;
    // A broker that was removed from the cluster has no replicas.
    let Some(broker) = brokers.into_iter().find(|broker| broker.id == id) else { return Ok(0) };
    if broker.draining {
        return Ok(broker.replicas);
    }
    Err(Failure::failed(format!(
        "the drain of broker {id} was undone, and {} replicas are still on it; moves that had begun continue: `flowstone partition list --moving` shows them",
        broker.replicas
    )))
}

/// Counts the reassigned partitions whose new replicas are not in sync yet. The reassignment status is not enough for
/// that: a reassignment that only adds replicas is reported as finished before the new replicas have caught up.
///
/// # Errors
/// Fails if a partition is not on the planned brokers.
async fn behind(admin: &Admin, wanted: Awaited<'_>, moves: &[PlannedMove]) -> Outcome<usize> {
    let mut by_topic: BTreeMap<&str, Vec<&PlannedMove>> = BTreeMap::new();
    for planned in moves {
        by_topic.entry(&planned.topic).or_default().push(planned);
    }
    let (mut elsewhere, mut behind) = (Vec::new(), 0);
    for (topic, moves) in by_topic {
        let partitions = match admin.describe_topic(topic).await {
            Ok(topic) => topic.partitions,
            Err(error) if error.is_not_found() => Vec::new(),
            Err(error) => return Err(error.into()),
        };
        for planned in moves {
            let (name, to) = (planned.name(), output::numbers(&planned.to));
            match partitions.iter().find(|known| known.partition == planned.partition) {
                Some(known) if wanted.accepts(&known.replicas, &planned.to) => {
                    let counts = |id: &i32| planned.from.contains(id) || known.in_sync.contains(id);
                    behind += usize::from(!known.replicas.iter().all(counts));
                }
                Some(known) => elsewhere.push(format!(
                    "{name} is on brokers {} and not on {to}: its move was cancelled, or a later move replaced it",
                    output::numbers(&known.replicas)
                )),
                None => elsewhere.push(format!("{name} is on no broker: its topic was deleted")),
            }
        }
    }
    let Some(first) = elsewhere.first() else { return Ok(behind) };
    let others = match elsewhere.len() - 1 {
        0 => String::new(),
        others => format!(" ({others} more partitions are not on their planned brokers)"),
    };
    Err(Failure::failed(format!("{first}{others}; `flowstone partition list` shows the replicas of all partitions")))
}

/// Prints a note if moves for which `matters` holds are under way, or if that is not known. `remark` says what follows
/// from them. Returns whether it has printed one.
pub(crate) async fn tell_under_way(admin: &Admin, matters: impl Fn(&MoveDescription) -> bool, remark: &str) -> bool {
    match admin.list_moves().await.map(|moves| moves.into_iter().filter(matters).count()) {
        Ok(0) => return false,
        Ok(count) => say(format_args!(
            "note: {} under way {remark}; see `flowstone partition list --moving`",
            output::counted(count as u64, "move")
        )),
        Err(error) => say(format_args!("warning: the moves under way are not known: {error}")),
    }
    true
}

/// Prints the planned moves of a dry run.
pub(crate) fn show_plan(planned: Vec<PlannedMove>, format: Format) -> Outcome {
    tell_plan(&planned);
    output::print(format, &List(planned))
}

/// Prints the summary of a dry run: how many partitions and bytes would move.
pub(crate) fn tell_plan(moves: &[PlannedMove]) {
    let bytes = bytes_to_copy(moves);
    say(format_args!("dry run: {} would move, {} each way at most", counted(moves.len()), output::bytes(bytes)));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Waits for moves whose polls have these results: `?` is no answer, `.` is progress, `!` is a cancelled move.
    async fn waited(polls: &str) -> Option<(Exit, String)> {
        let mut polls = polls.chars();
        let look = || {
            std::future::ready(match polls.next() {
                Some('?') => Err(Failure::new(Exit::Unreachable, "no answer")),
                Some('!') => Err(Failure::failed("cancelled")),
                other => Ok(other.map(String::from)),
            })
        };
        match until_done(look).await {
            Err(Failure::Error { exit, message }) => Some((exit, message)),
            _ => None,
        }
    }

    #[tokio::test]
    async fn wait_survives_unanswered_polls_and_says_that_moves_continue() {
        assert_eq!(waited("??.??").await, None);
        assert_eq!(waited("!").await, Some((Exit::Failed, "cancelled".to_owned())));
        let (exit, message) = waited("???").await.expect("it gives up");
        assert!(exit == Exit::Unreachable && message.starts_with("no answer; the moves have begun"), "{message}");
    }

    #[test]
    fn progress_names_partitions_bytes_and_replicas() {
        assert_eq!(progress(2, (1 << 20, 5 << 20), 0), "2 partitions on the move, 1.0 MiB of 5.0 MiB");
        assert_eq!(progress(1, (0, 1024), 0), "1 partition on the move, 0 B of 1.0 KiB");
        assert_eq!(progress(0, (0, 0), 7), "0 partitions on the move, 0 B of 0 B, 7 replicas left on the broker");
    }

    #[test]
    fn unknown_time_and_order_are_shown_as_unknown() {
        let left = [(false, Some(185_000)), (false, None), (true, None)].map(|(stalled, ms)| time_left(stalled, ms));
        assert_eq!(left, ["3m05s", "unknown", "stalled"]);
        assert_eq!(ordered_by(Some("drain"), Some("User:ada")), "drain (User:ada)");
        assert_eq!([ordered_by(Some("lost_replica"), None), ordered_by(None, None)], ["lost_replica", "unknown"]);
    }

    #[test]
    fn new_replication_factor_is_reached_on_any_brokers() {
        let (moved, resized) = (Awaited::Moved(&[]), Awaited::Resized(&[]));
        assert!(resized.accepts(&[1, 3], &[1, 2]) && !resized.accepts(&[1], &[1, 2]));
        assert!(moved.accepts(&[1, 2], &[1, 2]) && !moved.accepts(&[1, 3], &[1, 2]));
    }
}
