//! Sums up what one look at the cluster finds in its partitions.

use std::collections::{BTreeMap, HashSet};
use std::mem::take;

use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::change::{Assignment, PartitionEntry};
use flowstone_coordination::metadata::table::Topic;
use flowstone_protocol::peer::ReplicaReport;
use flowstone_protocol::{BrokerId, ErrorCode, TopicPartition, advice, pb};

use super::partitions::{Problem, Survey, is_moving};
use crate::admin::causes::{Cause, Causes};
use crate::cluster::report::Rows;
use crate::health_notes::{Concerned, note};
use crate::lag_trend::Lags;

/// Maximum number of unhealthy partitions that one response lists.
const UNHEALTHY_MAX: usize = 1000;

/// The age of the oldest among the replicas' latest scans for damage and comparisons.
#[derive(Default)]
pub(super) struct CheckedAge {
    oldest_ms: Option<i64>,
    is_unknown: bool,
}

impl CheckedAge {
    fn add(&mut self, age_ms: Option<i64>) {
        self.oldest_ms = self.oldest_ms.max(age_ms);
        self.is_unknown |= age_ms.is_none();
    }

    /// Returns `None` if the age is unknown for any replica.
    pub(super) fn millis(&self) -> Option<i64> {
        self.oldest_ms.filter(|_| !self.is_unknown)
    }
}

#[derive(Default)]
pub(super) struct Tally {
    pub(super) total: i32,
    pub(super) moving: i32,
    pub(super) leaderless: i32,
    pub(super) under_replicated: i32,
    pub(super) listed: Vec<pb::PartitionHealth>,
    pub(super) causes: Causes,
    pub(super) lags: Lags,
    pub(super) checked: CheckedAge,
    /// The partitions that count as unhealthy.
    troubled: HashSet<TopicPartition>,
    /// Whether one of them has a problem that no hand-over of a leadership explains.
    has_fault: bool,
    /// The partitions that only a second look has found unhealthy, and that may be changing their leaders.
    unconfirmed: Option<Concerned>,
    /// The moves that wait for a faulty broker, by that broker, its fault, and whether they can be cancelled.
    stalled: BTreeMap<(BrokerId, Cause, bool), (String, Concerned)>,
    is_registry_leaderless: bool,
}

impl Tally {
    /// Adds a partition. In a second look, `troubled_before` has the unhealthy partitions of the first.
    pub(super) fn add(
        &mut self,
        survey: &Survey<'_>,
        (topic, tp, entry): (&Topic, TopicPartition, &PartitionEntry),
        leader: Option<(BrokerId, &ReplicaReport)>,
        troubled_before: Option<&HashSet<TopicPartition>>,
    ) {
        self.total += 1;
        self.moving += i32::from(is_moving(entry, leader.map(|(_, report)| report)));
        add_damage(&mut self.causes, survey.rows, topic, tp, entry);
        for place in entry.places() {
            self.checked.add(survey.rows.of(tp, place).and_then(|row| row.checked_age_ms));
        }
        if let Some((broker, report)) = leader {
            if report.error.as_ref().is_some_and(|error| error.code() == ErrorCode::DiskFull) {
                // The partition has all its replicas, but cannot be written to.
                self.causes.concern([(Cause::DiskFull(broker), String::new())], false);
            }
            for (target, cause, why) in survey.stalled_targets((tp, entry), broker) {
                let key = (target, cause, Assignment::cancelled(entry).is_ok());
                let (_, concerned) = self.stalled.entry(key).or_insert((why, Concerned::default()));
                concerned.add(&topic.name, tp.partition);
            }
        }
        let Some(problem) = survey.problem(&topic.name, (tp, entry), leader) else { return };
        let leaderless = self.leaderless;
        self.add_problem(tp, problem, troubled_before.is_some_and(|before| !before.contains(&tp)));
        self.is_registry_leaderless |=
            self.leaderless > leaderless && topic.coordinated() == Some(InternalTopic::Schemas);
    }

    /// `is_new` says that the look before this one has found the partition healthy.
    fn add_problem(&mut self, tp: TopicPartition, problem: Problem, is_new: bool) {
        let may_pass = problem.causes.iter().all(|(cause, _)| matches!(cause, Cause::Behind(_)));
        if may_pass && is_new {
            self.unconfirmed.get_or_insert_default().add(&problem.health.topic, tp.partition);
            return;
        }
        self.troubled.insert(tp);
        self.has_fault |= !may_pass;
        self.lags.extend(problem.lags.iter().map(|(place, lag)| ((place.broker, place.replica), *lag)));
        if problem.needs_dead_brokers {
            self.causes.cost_majority(problem.causes.iter().map(|(cause, _)| *cause));
        }
        let is_leaderless = problem.health.problem() == pb::PartitionProblem::Leaderless;
        self.causes.concern(problem.causes, is_leaderless);
        self.leaderless += i32::from(is_leaderless);
        self.under_replicated += i32::from(!is_leaderless);
        if self.listed.len() < UNHEALTHY_MAX {
            self.listed.push(problem.health);
        }
    }

    /// Returns the unhealthy partitions, if hand-overs of leaderships could explain them all.
    pub(super) fn take_passing(&mut self) -> HashSet<TopicPartition> {
        if self.has_fault { HashSet::new() } else { take(&mut self.troubled) }
    }

    pub(super) fn take_notes(&mut self) -> Vec<pb::HealthNote> {
        let registry = self.is_registry_leaderless.then(|| {
            let what = "the schema registry does not answer, because `__schemas` has no leader";
            note(
                "schemas",
                what,
                advice!(
                    coordinators_start_empty_and_groups_come_first,
                    "start its brokers, or see `flowstone partition recover __schemas --dry-run`"
                ),
            )
        });
        let stalled = take(&mut self.stalled).into_iter();
        let stalled = stalled
            .map(|((target, _, can_cancel), (why, concerned))| stalled_note(target, &why, can_cancel, concerned));
        let unconfirmed = self.unconfirmed.take().map(|concerned| {
            let what = |named: &str| format!("{named} lost a leader or a replica in sync just now, as in a hand-over");
            concerned.note("unconfirmed", what, advice!(hand_overs_pass, "ask again: it counts as a fault if it lasts"))
        });
        registry.into_iter().chain(stalled).chain(unconfirmed).collect()
    }
}

/// Returns the note about moves that wait for the broker `target`, which has the fault `why`.
fn stalled_note(target: BrokerId, why: &str, can_cancel: bool, concerned: Concerned) -> pb::HealthNote {
    let remedy = if can_cancel {
        advice!(
            move_to_a_dead_broker_is_cancelled,
            "repair that, or give the moves up with `flowstone partition cancel-move --to {target}`"
        )
    } else {
        advice!(
            dead_broker_and_its_dead_successor_are_replaced,
            "repair that, since the moves can no longer be cancelled; if broker {target} cannot be repaired, stop it, \
             and give its replicas to another one: flowstone broker-admin replace {target} NEW"
        )
    };
    let note = concerned.note("moves", |named| format!("{named} cannot move to broker {target}: {why}"), remedy);
    pb::HealthNote { broker_id: target.get(), ..note }
}

/// Adds the causes for replicas of a partition that run, but cannot read all of its records or disagree on them.
fn add_damage(causes: &mut Causes, rows: &Rows<'_>, topic: &Topic, tp: TopicPartition, entry: &PartitionEntry) {
    let (name, number) = (&topic.name, tp.partition);
    if let Some(offset) = entry.places().filter_map(|place| rows.of(tp, place)?.disputed_offset).min() {
        causes.names(Cause::Disputed, &format!("{name}/{number} at offset {offset}"));
    }
    for place in entry.places() {
        let Some(row) = rows.of(tp, place) else { continue };
        if let Some(offset) = row.unreadable_offset {
            causes.names(Cause::Unreadable(place.broker), &format!("{name}/{number} at offset {offset}"));
        }
        if row.lacks_first_segments {
            let named = format!("{name}/{number} below offset {}", row.log_start);
            causes.names(Cause::FirstSegmentsMissing(place.broker), &named);
        }
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::{PartitionId, TopicId};

    use super::*;

    #[test]
    fn checked_age_is_the_oldest_and_unknown_if_one_is() {
        let mut checked = CheckedAge::default();
        for (age_ms, expected) in [(Some(9), Some(9)), (Some(5), Some(9)), (None, None), (Some(12), None)] {
            checked.add(age_ms);
            assert_eq!(checked.millis(), expected, "after {age_ms:?}");
        }
    }

    #[test]
    fn problem_of_the_second_look_alone_is_counted_or_noted() {
        let tp = TopicPartition { topic: TopicId::new(1), partition: PartitionId::new(3) };
        let (behind, down) = (Cause::Behind(BrokerId::new(2)), Cause::Down(BrokerId::new(2)));
        for (cause, is_new, expected) in [(behind, false, (1, 0)), (behind, true, (0, 1)), (down, true, (1, 0))] {
            let health = pb::PartitionHealth { topic: "t".to_owned(), ..Default::default() };
            let causes = vec![(cause, String::new())];
            let mut tally = Tally::default();
            tally.add_problem(tp, Problem { health, causes, lags: Vec::new(), needs_dead_brokers: false }, is_new);
            let noted = tally.take_notes().iter().filter(|note| note.what.contains("t/3")).count();
            assert_eq!((tally.under_replicated, noted), expected, "{cause:?}, {is_new}");
        }
    }
}
