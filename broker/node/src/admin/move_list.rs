//! Lists the moves in progress, each with its state, its rate, the time left, and who has ordered it.

use std::collections::HashMap;
use std::time::Duration;

use flowstone_coordination::metadata::change::{Assignment, PartitionEntry, ReplicaLocation, ids};
use flowstone_coordination::metadata::commands::waits_for_archive;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::peer::ReplicaReport;
use flowstone_protocol::{BrokerId, Error, ErrorCode, ReplicaId, TopicPartition, pb};
use futures::future::BoxFuture;

use super::copy_pace::Pace;
use super::copy_watch::paces;
use crate::access::{Caller, Operation, Resource};
use crate::cluster::report::{Reports, Rows};
use crate::node::Node;

/// Maximum time for which the list waits for the newest metadata.
const CATCH_UP_MAX: Duration = Duration::from_secs(2);
/// Bytes per second below which a copy only waits for its turn, so that its rate says nothing about the time left.
const RATE_MIN: u64 = 100;

#[inline(never)]
pub fn list_moves<'a>(
    node: &'a Node,
    caller: &'a Caller,
    _request: pb::ListMovesRequest,
) -> BoxFuture<'a, Result<pb::ListMovesResponse, Error>> {
    Box::pin(async move {
        caller.check(Operation::Describe, Resource::Cluster)?;
        // Waits for the newest metadata, because a move may have been started a moment ago through another broker.
        drop(tokio::time::timeout(node.control.prolonged(CATCH_UP_MAX), node.control.caught_up()).await);
        // Copies the table, so that the loop over all partitions does not hold the table's lock, which every reader
        // needs.
        let table = node.table.with(MetadataTable::clone);
        let candidates: Vec<_> =
            table.entries().filter(|(_, _, entry)| entry.is_changing() || may_grow(entry)).collect();
        if candidates.is_empty() {
            return Ok(pb::ListMovesResponse { moves: Vec::new() });
        }
        let mut topics: Vec<_> = candidates.iter().map(|(_, tp, _)| tp.topic).collect();
        topics.dedup();
        let alive: Vec<BrokerId> = table.brokers().filter(|broker| !broker.fenced).map(|broker| broker.id).collect();
        let (reports, paces) =
            tokio::join!(Reports::of(node, alive.clone(), &topics), paces(node, alive.iter().copied().collect()));
        let (leaders, rows) = (reports.leaders(), reports.rows());
        let seen = Seen { table: &table, rows: &rows, paces: &paces };
        let moves = candidates.into_iter().filter_map(|(topic, tp, entry)| {
            let leader = leaders.get(&tp).map(|(_, report)| *report);
            let adding = match entry.is_changing() {
                true => entry.joining().copied().collect(),
                false => learning(entry, leader?),
            };
            (entry.is_changing() || !adding.is_empty())
                .then(|| seen.describe(&topic.name, (tp, entry), &adding, leader))
        });
        Ok(pb::ListMovesResponse { moves: moves.collect() })
    })
}

/// Returns the replicas that a partition gains without losing any. The metadata does not show these, so its leader is
/// asked. The list is empty if no leader answers.
pub(super) async fn added_replicas(node: &Node, topic: &str, partition: i32) -> Vec<ReplicaId> {
    let found = node.table.with(|table| {
        let tp = TopicPartition { topic: table.topic_named(topic)?.id, partition: partition.into() };
        Some((tp, table.partition(tp).filter(|entry| !entry.is_changing() && may_grow(entry))?.clone()))
    });
    let Some((tp, entry)) = found else { return Vec::new() };
    // The other brokers are not asked, because a target that hangs would delay the answer.
    let reports = Reports::of_partition(node, Vec::from_iter(node.leader(tp).by), tp).await;
    reports.leaders().get(&tp).map(|(_, leader)| ids(&learning(&entry, leader))).unwrap_or_default()
}

/// Returns whether a move that gives the partition the replicas `adding` can be cancelled.
fn may_cancel(entry: &PartitionEntry, adding: &[ReplicaLocation]) -> bool {
    if entry.is_changing() { !entry.may_remove() } else { Assignment::without_added(entry, &ids(adding)).is_some() }
}

/// Returns whether an increase of the partition's replication factor may still be in progress. Can also return true
/// after the increase has finished, because the metadata does not show when the new replicas become voters.
fn may_grow(entry: &PartitionEntry) -> bool {
    entry.replicas().iter().any(|place| !entry.is_initial_voter(place.replica))
}

/// Returns the partition's replicas that are not voters yet. `leader` is the status that the partition's leader has
/// reported. Returns an empty list if that status does not list the members of the Raft group.
fn learning(entry: &PartitionEntry, leader: &ReplicaReport) -> Vec<ReplicaLocation> {
    if leader.members.is_empty() {
        return Vec::new();
    }
    let votes = |place: &&ReplicaLocation| {
        let is_it = |replica_id: u64| replica_id == place.replica.get();
        is_it(leader.replica_id) || leader.members.iter().any(|member| is_it(member.replica_id) && !member.is_learner)
    };
    entry.replicas().iter().filter(|place| !votes(place)).copied().collect()
}

/// What the brokers have said about their replicas.
struct Seen<'a> {
    table: &'a MetadataTable,
    rows: &'a Rows<'a>,
    paces: &'a HashMap<ReplicaId, Pace>,
}

impl Seen<'_> {
    fn describe(
        &self,
        topic: &str,
        (tp, entry): (TopicPartition, &PartitionEntry),
        adding: &[ReplicaLocation],
        leader: Option<&ReplicaReport>,
    ) -> pb::MoveDescription {
        let total = leader.map_or(0, |leader| leader.log_bytes);
        let done = |place: &ReplicaLocation| self.rows.of(tp, place).map_or(0, |row| row.log_bytes.min(total));
        let informed = leader.filter(|leader| !leader.members.is_empty());
        let mut learners = informed.map_or_else(|| adding.to_vec(), |leader| learning(entry, leader));
        learners.retain(|place| adding.contains(place));
        // A learner that has caught up waits for the others, and receives nothing meanwhile.
        let is_copying = |place: &&ReplicaLocation| {
            let member = leader.and_then(|it| it.members.iter().find(|it| it.replica_id == place.replica.get()));
            !member.is_some_and(|member| member.is_active && member.lag_entries == 0)
        };
        let copies = learners.iter().filter(is_copying);
        let copies: Vec<_> =
            copies.map(|it| (total.saturating_sub(done(it)), self.paces.get(&it.replica).copied())).collect();
        let hindrance = match leader {
            None => Some("waits for a leader".to_owned()),
            Some(_) => self.hindrance((tp, entry), adding, !copies.is_empty()),
        };
        let stalled = hindrance.is_some() || copies.iter().any(|(_, pace)| pace.is_some_and(|pace| pace.is_stalled));
        let unheard = learners.iter().find(|place| leader.is_some_and(|it| is_unheard(self.rows.of(tp, place), it)));
        let hindrance = hindrance.or_else(|| {
            let broker = unheard?.broker;
            Some(format!(
                "the leader does not hear from broker {broker}: if that lasts, see `flowstone cluster health`"
            ))
        });
        let (bytes_per_second, left_ms) = forecast(&copies);
        let (phase, state) = phase(entry, !copies.is_empty(), !learners.is_empty());
        let (rule, order) = (entry.autopilot_rule(), entry.order());
        pb::MoveDescription {
            topic: topic.to_owned(),
            partition: tp.partition.get(),
            adding: adding.iter().map(|place| place.broker.get()).collect(),
            removing: removing(entry),
            bytes_done: adding.iter().map(done).min().unwrap_or(total),
            bytes_total: total,
            state: hindrance.unwrap_or_else(|| state.to_owned()),
            autopilot_rule: rule.map(|rule| rule.as_str().to_owned()).unwrap_or_default(),
            phase: if may_cancel(entry, adding) { "copying" } else { phase }.to_owned(),
            bytes_per_second,
            left_ms: left_ms.filter(|_| !stalled && unheard.is_none()),
            stalled,
            order: rule.map(|_| "autopilot").or(order.map(|order| order.kind.as_str())).unwrap_or_default().to_owned(),
            user: order.map(|order| order.user.clone()).unwrap_or_default(),
        }
    }

    /// Returns what keeps a move with a leader from going on, if that is known.
    fn hindrance(
        &self,
        (tp, entry): (TopicPartition, &PartitionEntry),
        adding: &[ReplicaLocation],
        is_copying: bool,
    ) -> Option<String> {
        let is_down = |place: &&ReplicaLocation| self.table.broker(place.broker).is_none_or(|known| known.fenced);
        let may_cancel = may_cancel(entry, adding);
        if let Some(place) = adding.iter().find(is_down) {
            let or_else = if may_cancel { ", or cancel the move and begin another" } else { "" };
            return Some(format!("waits for broker {}, which is down: start it{or_else}", place.broker));
        }
        let failure = adding.iter().find_map(|place| {
            let error = self.rows.of(tp, place)?.error.as_ref();
            let error = error.filter(|error| matches!(error.code(), ErrorCode::DiskFull | ErrorCode::StorageFailed))?;
            Some(format!("waits for broker {}: {}", place.broker, error.message))
        });
        let archive = (may_cancel && !is_copying && waits_for_archive(self.table, tp, entry))
            .then(|| "waits until the archive has its lost objects again: see `flowstone archive status`".to_owned());
        failure.or(archive)
    }
}

/// Returns whether the replica that has reported `row` runs as a learner, but its `leader` does not hear from it.
fn is_unheard(row: Option<&ReplicaReport>, leader: &ReplicaReport) -> bool {
    row.is_some_and(|row| {
        row.role == "learner" && leader.members.iter().any(|it| it.replica_id == row.replica_id && !it.is_active)
    })
}

/// Returns the brokers that a move takes the partition from. A new replica that was lost and replaced leaves too, but
/// the partition never had it.
fn removing(entry: &PartitionEntry) -> Vec<i32> {
    let shows_all = entry.is_cancelled() || entry.before().is_empty();
    let shown = entry.leaving().iter().filter(|place| shows_all || entry.before().contains(&place.replica));
    shown.map(|place| place.broker.get()).collect()
}

/// Returns the phase of a move that nothing hinders, and its state for people. New replicas stay learners until all
/// of them have caught up.
fn phase(entry: &PartitionEntry, is_copying: bool, has_learners: bool) -> (&'static str, &'static str) {
    const CATCHING_UP: &str = "new replicas are catching up";
    match (entry.is_changing(), entry.may_remove()) {
        (false, _) => ("adding", CATCHING_UP),
        (true, false) if is_copying => ("copying", CATCHING_UP),
        (true, false) => ("copying", "waits until all replicas that stay are in sync"),
        _ if entry.is_cancelled() => ("cancelled", "cancelled: its new replicas are being removed"),
        _ if is_copying => ("past_return", CATCHING_UP),
        _ if has_learners => ("past_return", "new replicas are becoming voters"),
        _ => ("past_return", "old replicas are being removed"),
    }
}

/// Returns the rate of the slowest copy, and the milliseconds until the last one ends. Each of `copies` has its missing
/// bytes, and its pace if that is known.
fn forecast(copies: &[(u64, Option<Pace>)]) -> (Option<u64>, Option<i64>) {
    let known: Option<Vec<(u64, u64)>> =
        copies.iter().map(|(missing, pace)| Some((*missing, pace.as_ref()?.bytes_per_second))).collect();
    let Some(known) = known else { return (None, None) };
    let left = |(missing, rate): &(u64, u64)| {
        if *rate < RATE_MIN { None } else { i64::try_from(missing.saturating_mul(1_000) / *rate).ok() }
    };
    let left: Option<Vec<i64>> = known.iter().map(left).collect();
    (known.iter().map(|(_, rate)| *rate).min(), left.and_then(|all| all.into_iter().max()))
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::peer::MemberReport;

    use super::*;
    use crate::cluster::report::tests::place;

    #[test]
    fn time_left_is_that_of_the_last_copy_and_unknown_without_a_rate() {
        let at = |bytes_per_second| Some(Pace { bytes_per_second, ..Pace::default() });
        assert_eq!(forecast(&[(1_000, at(100)), (9_000, at(300))]), (Some(100), Some(30_000)));
        assert_eq!(forecast(&[(1_000, at(100)), (9_000, at(0))]), (Some(0), None));
        assert_eq!(forecast(&[(1_000, at(100)), (9_000, None)]), (None, None));
        assert_eq!(forecast(&[]), (None, None));
        assert_eq!(forecast(&[(2_500_000, at(3))]), (Some(3), None), "it waits for its turn");
    }

    #[test]
    fn only_a_running_learner_counts_as_unheard() {
        for (role, is_active, expected) in
            [("learner", false, true), ("learner", true, false), ("pulling", false, false)]
        {
            let row = ReplicaReport { replica_id: 13, role: role.to_owned(), ..ReplicaReport::default() };
            let members = vec![MemberReport { replica_id: 13, is_active, ..MemberReport::default() }];
            let leader = ReplicaReport { members, ..ReplicaReport::default() };
            assert_eq!(is_unheard(Some(&row), &leader), expected, "{role}, {is_active}");
        }
    }

    #[test]
    fn lost_target_is_not_listed_as_a_source() {
        let before = PartitionEntry::new(Assignment::new(vec![place(1, 11), place(4, 14)]));
        let moving = PartitionEntry::new(Assignment::moved(&before, vec![place(1, 11), place(5, 15)]));
        let again = PartitionEntry::new(Assignment::replaced(&moving, place(5, 15), place(5, 25)));
        assert_eq!(removing(&again), [4]);
        let back = PartitionEntry::new(Assignment::cancelled(&moving).expect("in time"));
        assert_eq!(removing(&back), [5]);
    }

    #[test]
    fn old_replicas_are_said_to_be_removed_only_once_the_new_ones_vote() {
        let before = PartitionEntry::new(Assignment::new(vec![place(1, 11), place(2, 12)]));
        let moving = PartitionEntry::new(Assignment::moved(&before, vec![place(1, 11), place(3, 13)]));
        assert_eq!(phase(&moving, true, true), ("copying", "new replicas are catching up"));
        let caught_up = PartitionEntry::new(Assignment::progressed(&moving, true, &[]).expect("news"));
        assert_eq!(phase(&caught_up, false, true), ("past_return", "new replicas are becoming voters"));
        assert_eq!(phase(&caught_up, false, false), ("past_return", "old replicas are being removed"));
        let replaced = PartitionEntry::new(Assignment::replaced(&before, place(2, 12), place(3, 13)));
        assert_eq!(phase(&replaced, true, true), ("past_return", "new replicas are catching up"));
        let back = PartitionEntry::new(Assignment::cancelled(&moving).expect("in time"));
        assert_eq!(phase(&back, false, false).0, "cancelled");
    }
}
