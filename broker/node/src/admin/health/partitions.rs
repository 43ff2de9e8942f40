//! Finds out whether one partition is unhealthy, and why.

use std::collections::HashMap;

use flowstone_coordination::metadata::change::{PartitionEntry, ReplicaLocation};
use flowstone_coordination::metadata::table::METADATA_TOPIC_ID;
use flowstone_protocol::peer::{DiskProbe, ReplicaReport};
use flowstone_protocol::{BrokerId, DirectoryId, ErrorCode, TopicPartition, pb};

use super::majority::{has_lost_majority, voter_sets};
use crate::admin::causes::Cause;
use crate::cluster::report::{PULLING, Reports, Rows};
use crate::lag_trend::Lag;

/// What the controller knows about the brokers and their replicas.
pub(super) struct Survey<'a> {
    /// Data directory of each broker, and whether the broker is fenced.
    pub(super) brokers: HashMap<BrokerId, (DirectoryId, bool)>,
    pub(super) reports: &'a Reports,
    pub(super) rows: &'a Rows<'a>,
    /// Sorted pairs of live brokers of which the first cannot reach the second.
    pub(super) cut: &'a [(BrokerId, BrokerId)],
}

/// What is wrong with a partition.
pub(super) struct Problem {
    pub(super) health: pb::PartitionHealth,
    /// Each cause with its detail for the operator.
    pub(super) causes: Vec<(Cause, String)>,
    /// The replicas that it lacks, each with its lag if that is known.
    pub(super) lags: Vec<(ReplicaLocation, Option<Lag>)>,
    /// Whether it cannot elect a leader as long as its dead brokers stay away.
    pub(super) needs_dead_brokers: bool,
}

impl Survey<'_> {
    /// Returns the problem of a partition; `None` if it is healthy.
    pub(super) fn problem(
        &self,
        topic: &str,
        (tp, entry): (TopicPartition, &PartitionEntry),
        leader: Option<(BrokerId, &ReplicaReport)>,
    ) -> Option<Problem> {
        // A leader whose disk blocks its thread has not reported its followers, and they get no messages from it.
        let is_blocked = |(broker, report): &(BrokerId, &ReplicaReport)| {
            entry.places().count() > 1 && report.members.is_empty() && self.reports.disk(*broker) == DiskProbe::Stalls
        };
        let health = |problem: pb::PartitionProblem, leader_id, in_sync, causes: &[(Cause, String)]| {
            let details = causes.iter().map(|(_, detail)| detail.as_str()).filter(|detail| !detail.is_empty());
            pb::PartitionHealth {
                topic: topic.to_owned(),
                partition: tp.partition.get(),
                problem: problem.into(),
                leader_id,
                replicas: entry.replicas().iter().map(|place| place.broker.get()).collect(),
                detail: details.collect::<Vec<_>>().join("; "),
                in_sync,
            }
        };
        let Some((leader, report)) = leader.filter(|leader| !is_blocked(leader)) else {
            let mut sets = voter_sets(entry);
            // The metadata does not show that a group which only gains replicas still needs its old voters.
            for row in entry.places().filter_map(|place| self.rows.of(tp, place)) {
                let old = entry.places().filter(|place| row.outgoing_replica_ids.contains(&place.replica.get()));
                sets.extend(Some(old.copied().collect::<Vec<_>>()).filter(|old| !old.is_empty()));
            }
            let voters: Vec<_> = entry.places().filter(|place| sets.iter().any(|set| set.contains(place))).collect();
            let peers: Vec<BrokerId> = voters.iter().map(|place| place.broker).collect();
            let mut causes: Vec<_> = voters.iter().map(|place| self.cause(tp, place, &peers)).collect();
            let can_return = |place: &ReplicaLocation| {
                let error = self.rows.of(tp, place).and_then(|row| row.error.as_ref());
                error.is_some_and(|error| flowstone_storage::vanished::advice::keeps_records(&error.message))
            };
            if has_lost_majority(&sets, |place| self.is_gone(place) && !can_return(place)) {
                // No copy and no move can mend these any more.
                let emptied =
                    causes.iter_mut().filter(|it| matches!(it.0, Cause::Emptied(_) | Cause::Decommissioned(_)));
                emptied.for_each(|it| it.0 = Cause::MajorityLost);
                causes.push((Cause::MajorityLost, String::new()));
            }
            return Some(Problem {
                health: health(pb::PartitionProblem::Leaderless, -1, Vec::new(), &causes),
                causes,
                lags: voters.into_iter().map(|place| (*place, None)).collect(),
                needs_dead_brokers: has_lost_majority(&sets, |place| self.is_gone(place) || self.is_down(place)),
            });
        };
        let is_in_sync = |place: &ReplicaLocation| self.rows.is_in_sync(tp, place, report);
        let mut lacking = self.rows.lacking((tp, entry), report);
        // The first voters of the metadata follow its leader before they have registered, and so before topics can use them.
        let unregistered = entry.places().filter(|place| !self.brokers.contains_key(&place.broker));
        lacking.extend(unregistered.filter(|place| !lacking.contains(place)).copied().collect::<Vec<_>>());
        let mut burdens = dead_leavers((tp, entry), report, self.rows);
        burdens.retain(|place| !lacking.contains(place));
        if lacking.is_empty() && burdens.is_empty() {
            return None;
        }
        let (mut causes, mut lags) = (Vec::new(), Vec::new());
        for place in lacking {
            let (cause, detail) = self.cause(tp, &place, &[leader]);
            lags.push((place, self.lag(tp, &place, report).filter(|_| matches!(cause, Cause::Behind(_)))));
            let is_replaced = self.is_down(&place) && entry.leaving().contains(&place);
            causes.push((if is_replaced { Cause::Replaced(place.broker) } else { cause }, detail));
        }
        causes.extend(burdens.into_iter().map(|ReplicaLocation { broker, replica, .. }| {
            let text = format!(
                "replica {replica} of broker {broker} is being removed and is gone, but still counts as a voter"
            );
            (Cause::Leaving(broker), text)
        }));
        let in_sync = entry.places().filter(|place| is_in_sync(place)).map(|place| place.broker.get()).collect();
        let health = health(pb::PartitionProblem::UnderReplicated, leader.get(), in_sync, &causes);
        Some(Problem { health, causes, lags, needs_dead_brokers: false })
    }

    /// Returns the brokers to which a partition moves although a fault keeps them from copying it, each with that fault.
    pub(super) fn stalled_targets(
        &self,
        (tp, entry): (TopicPartition, &PartitionEntry),
        leader: BrokerId,
    ) -> Vec<(BrokerId, Cause, String)> {
        let targets = entry.joining().map(|place| (place.broker, self.cause(tp, place, &[leader])));
        let stalled = targets.filter(|(_, (cause, _))| !matches!(cause, Cause::Behind(_) | Cause::DiskStalls(_)));
        stalled.map(|(broker, (cause, detail))| (broker, cause, detail)).collect()
    }

    /// Returns why a replica is not in sync. It must exchange messages with the brokers `peers`.
    fn cause(&self, tp: TopicPartition, place: &ReplicaLocation, peers: &[BrokerId]) -> (Cause, String) {
        let broker = place.broker;
        let disk = self.reports.disk(broker);
        let row = self.rows.of(tp, place);
        match self.brokers.get(&broker) {
            None if tp.topic == METADATA_TOPIC_ID => {
                (Cause::Unregistered(broker), format!("broker {broker} has not joined the cluster yet"))
            }
            None => (Cause::Decommissioned(broker), format!("broker {broker} is not part of the cluster any more")),
            Some((_, true)) => (Cause::Down(broker), format!("broker {broker} is down")),
            Some((directory, _)) if *directory != place.directory => {
                (Cause::Emptied(broker), format!("broker {broker} came back with another data directory"))
            }
            Some(_) if disk == DiskProbe::Hangs => {
                (Cause::DiskHangs(broker), format!("the disk of broker {broker} hangs"))
            }
            Some(_) => {
                if let Some(error) = row.and_then(|row| row.error.as_ref()) {
                    let is_full = error.code() == ErrorCode::DiskFull;
                    let cause = if is_full { Cause::DiskFull(broker) } else { Cause::Failed(broker) };
                    return (cause, format!("broker {broker}: {}", error.message));
                }
                let disk_cause = Cause::of_disk(broker, disk);
                if let Some(cut) =
                    peers.iter().find_map(|peer| self.cut(broker, *peer)).filter(|_| disk_cause.is_none())
                {
                    return cut;
                }
                let behind = disk_cause.unwrap_or(Cause::Behind(broker));
                match row {
                    Some(row) => (behind, format!("broker {broker} is {}", row.role)),
                    None => {
                        let is_silent = self.reports.silent.contains(&broker);
                        let cause = if is_silent { Cause::Unanswering(broker) } else { behind };
                        (cause, format!("broker {broker} does not report its replica"))
                    }
                }
            }
        }
    }

    /// Returns the cause for a link between two brokers that is cut in at least one direction.
    fn cut(&self, one: BrokerId, other: BrokerId) -> Option<(Cause, String)> {
        let (low, high) = (one.min(other), one.max(other));
        let is_cut = |from, to| self.cut.binary_search(&(from, to)).is_ok();
        let one_way = |from, to| (Cause::Cut(from, to), format!("broker {from} cannot reach broker {to}"));
        match (is_cut(low, high), is_cut(high, low)) {
            (true, true) => {
                Some((Cause::CutBothWays(low, high), format!("brokers {low} and {high} cannot reach each other")))
            }
            (true, false) => Some(one_way(low, high)),
            (false, true) => Some(one_way(high, low)),
            (false, false) => None,
        }
    }

    fn lag(&self, tp: TopicPartition, place: &ReplicaLocation, leader: &ReplicaReport) -> Option<Lag> {
        let member = leader.members.iter().find(|member| member.replica_id == place.replica.get())?;
        let copying = self.rows.of(tp, place).filter(|row| row.role == PULLING);
        Some(Lag { entries: member.lag_entries, copy: copying.map(|row| (row.pulled_bytes, row.pull_bytes_total)) })
    }

    /// Returns whether a replica's disk has failed, was replaced, or has left the cluster.
    fn is_gone(&self, place: &ReplicaLocation) -> bool {
        self.brokers.get(&place.broker).is_none_or(|(directory, _)| *directory != place.directory)
            || self.reports.disk(place.broker) == DiskProbe::Fails
    }

    fn is_down(&self, place: &ReplicaLocation) -> bool {
        self.brokers.get(&place.broker).is_some_and(|(_, is_fenced)| *is_fenced)
    }
}

/// Returns whether a partition is being moved. Only its `leader` knows of a change that removes no replica.
pub(super) fn is_moving(entry: &PartitionEntry, leader: Option<&ReplicaReport>) -> bool {
    let awaits_voter = |leader: &ReplicaReport| {
        let votes = |id: u64| leader.members.iter().any(|member| member.replica_id == id && !member.is_learner);
        !leader.members.is_empty() && entry.replicas().iter().any(|place| !votes(place.replica.get()))
    };
    entry.is_changing() || leader.is_some_and(awaits_voter)
}

/// Returns the voters that are being removed from the partition and are out of sync or not running. They still count
/// when the size of a majority is computed, so they reduce the number of broker failures that the partition tolerates.
fn dead_leavers(
    (tp, entry): (TopicPartition, &PartitionEntry),
    report: &ReplicaReport,
    rows: &Rows<'_>,
) -> Vec<ReplicaLocation> {
    let is_dead = |place: &&ReplicaLocation| {
        let member = report.members.iter().find(|member| member.replica_id == place.replica.get());
        member.is_some_and(|member| !member.is_learner && (!member.in_sync || rows.is_away(tp, place)))
    };
    entry.leaving().iter().filter(is_dead).copied().collect()
}

#[cfg(test)]
mod tests {
    use flowstone_coordination::metadata::change::Assignment;
    use flowstone_protocol::peer::{MemberReport, ReportResponse};
    use flowstone_protocol::{PartitionId, TopicId};

    use super::*;
    use crate::cluster::report::tests::place;

    #[test]
    fn dead_leaving_replica_makes_partition_unhealthy_while_it_votes() {
        let tp = TopicPartition { topic: TopicId::from_bytes([7; 16]), partition: PartitionId::new(0) };
        let lost = place(2, 12);
        let before = PartitionEntry::new(Assignment::new(vec![place(1, 11), lost, place(3, 13)]));
        let entry = PartitionEntry::new(Assignment::replaced(&before, lost, place(2, 22)));
        // The new replica has caught up and votes before the old one is removed.
        let burdens = |old: MemberReport, of_broker_2: &[u64]| {
            let member = |replica_id: u64| MemberReport { replica_id, in_sync: true, ..MemberReport::default() };
            let members = vec![member(11), member(22), member(13), old];
            let report = ReplicaReport { replica_id: 11, members, ..ReplicaReport::default() };
            let row = |&replica_id: &u64| ReplicaReport {
                topic_id: tp.topic.to_bytes().to_vec().into(),
                replica_id,
                role: "follower".to_owned(),
                ..ReplicaReport::default()
            };
            let mut reports = Reports::default();
            let answer =
                ReportResponse { replicas: of_broker_2.iter().map(row).collect(), ..ReportResponse::default() };
            reports.by_broker.insert(BrokerId::new(2), answer);
            dead_leavers((tp, &entry), &report, &reports.rows())
        };
        let old = |in_sync: bool, is_learner: bool| MemberReport {
            replica_id: 12,
            in_sync,
            is_learner,
            ..MemberReport::default()
        };
        assert_eq!(burdens(old(false, false), &[12, 22]), [lost], "its leader does not hear of it");
        assert_eq!(burdens(old(true, false), &[22]), [lost], "the broker reports a lost replica");
        assert_eq!(burdens(old(true, false), &[12, 22]), [], "it lives");
        assert_eq!(burdens(old(false, true), &[22]), [], "it does not vote");
    }

    /// Returns the causes for a partition that moves from brokers 1, 2 and 3 to 1, 2 and 4, and is led by broker 1.
    fn causes_while_moving(in_sync: &[u64], cut: &[(i32, i32)]) -> Vec<Cause> {
        let tp = TopicPartition { topic: TopicId::from_bytes([7; 16]), partition: PartitionId::new(0) };
        let places = |brokers: [i32; 3]| brokers.map(|id| place(id, id as u64)).to_vec();
        let before = PartitionEntry::new(Assignment::new(places([1, 2, 3])));
        let entry = PartitionEntry::new(Assignment::moved(&before, places([1, 2, 4])));
        let member = |replica_id: u64| MemberReport {
            replica_id,
            in_sync: in_sync.contains(&replica_id),
            is_learner: replica_id == 4,
            ..MemberReport::default()
        };
        let mut reports = Reports::default();
        for place in entry.places() {
            let row = ReplicaReport {
                topic_id: tp.topic.to_bytes().to_vec().into(),
                replica_id: place.replica.get(),
                role: if place.broker.get() == 1 { "leader" } else { "follower" }.to_owned(),
                members: (1..=4).map(member).collect(),
                ..ReplicaReport::default()
            };
            reports.by_broker.insert(place.broker, ReportResponse { replicas: vec![row], ..ReportResponse::default() });
        }
        let cut: Vec<_> = cut.iter().map(|(from, to)| (BrokerId::new(*from), BrokerId::new(*to))).collect();
        let brokers = entry.places().map(|place| (place.broker, (place.directory, false))).collect();
        let (rows, leaders) = (reports.rows(), reports.working_leaders());
        let survey = Survey { brokers, reports: &reports, rows: &rows, cut: &cut };
        let found = survey.problem("t", (tp, &entry), leaders.get(&tp).copied());
        found.into_iter().flat_map(|found| found.causes).map(|(cause, _)| cause).collect()
    }

    #[test]
    fn voter_that_follows_the_metadata_but_has_not_registered_is_a_cause() {
        let tp = TopicPartition { topic: METADATA_TOPIC_ID, partition: PartitionId::new(0) };
        let entry = PartitionEntry::new(Assignment::new(vec![place(1, 1), place(2, 2), place(3, 3)]));
        let member = |replica_id: u64| MemberReport { replica_id, in_sync: true, ..MemberReport::default() };
        let leader =
            ReplicaReport { replica_id: 1, members: (1..=3).map(member).collect(), ..ReplicaReport::default() };
        let reports = Reports::default();
        let brokers = entry.places().take(2).map(|place| (place.broker, (place.directory, false))).collect();
        let survey = Survey { brokers, reports: &reports, rows: &reports.rows(), cut: &[] };
        let problem = survey.problem("metadata", (tp, &entry), Some((BrokerId::new(1), &leader))).expect("a problem");
        assert!(matches!(problem.causes[..], [(Cause::Unregistered(broker), _)] if broker.get() == 3));
    }

    #[test]
    fn moving_partition_is_unhealthy_only_for_old_replicas_and_names_cut_links() {
        let broker = BrokerId::new;
        assert_eq!(causes_while_moving(&[1, 2, 3], &[(1, 4)]), []);
        assert_eq!(causes_while_moving(&[1, 2], &[(2, 3)]), [Cause::Behind(broker(3))]);
        assert_eq!(causes_while_moving(&[1, 2], &[(3, 1)]), [Cause::Cut(broker(3), broker(1))]);
        assert_eq!(causes_while_moving(&[1, 2], &[(1, 3), (3, 1)]), [Cause::CutBothWays(broker(1), broker(3))]);
    }
}
