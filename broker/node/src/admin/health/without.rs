//! Decides whether a broker can be stopped now without stopping writes.
//!
//! Each partition with a replica on that broker needs a majority of other voters that are known to work: in sync by
//! their leader's report, on a broker that has just flushed to its disk and has disk space.

use std::collections::{BTreeMap, HashMap};

use flowstone_coordination::metadata::change::{PartitionEntry, ReplicaLocation};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::peer::{DiskProbe, ReplicaReport};
use flowstone_protocol::{BrokerId, ErrorCode, TopicPartition, advice, pb};

use crate::cluster::report::{Reports, Rows};
use crate::health_notes::Concerned;

/// Why a partition needs the broker. The variants are ordered by how much they tell the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    /// Another broker has this fault.
    Fault(Fault, BrokerId),
    /// No leader has reported on the voters.
    NoLeader,
    /// A move makes the broker's vote necessary for a while.
    Move,
    /// Every majority of one or two replicas includes the broker.
    FewReplicas,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    DiskHangs,
    DiskFails,
    DiskStalls,
    DiskFull,
    /// The broker is down, or does not answer the controller.
    Absent,
    NotInSync,
}

/// What the brokers have reported.
pub(super) struct Evidence<'a> {
    pub(super) reports: &'a Reports,
    pub(super) rows: &'a Rows<'a>,
    pub(super) leaders: &'a HashMap<TopicPartition, (BrokerId, &'a ReplicaReport)>,
    /// Brokers whose disks are full.
    pub(super) full: &'a [BrokerId],
}

impl Evidence<'_> {
    /// Returns whether `stopped` can be stopped now, and the reasons if not.
    pub(super) fn check(&self, table: &MetadataTable, stopped: BrokerId) -> pb::StopCheck {
        let mut needs: BTreeMap<Need, Concerned> = BTreeMap::new();
        for (topic, tp, entry) in table.entries() {
            if let Some(need) = self.need(tp, entry, stopped) {
                needs.entry(need).or_default().add(&topic.name, tp.partition);
            }
        }
        pb::StopCheck {
            broker_id: stopped.get(),
            can_stop: needs.is_empty(),
            can_stop_with_downtime: needs.keys().all(|need| *need == Need::FewReplicas),
            reasons: needs.into_iter().map(|(need, concerned)| need.told(concerned)).collect(),
        }
    }

    /// Returns why the partition needs the broker `stopped`; `None` if it does not.
    fn need(&self, tp: TopicPartition, entry: &PartitionEntry, stopped: BrokerId) -> Option<Need> {
        if entry.places().all(|place| place.broker != stopped) {
            return None;
        }
        if entry.replicas().len() < 3 && entry.replicas().iter().any(|place| place.broker == stopped) {
            return Some(Need::FewReplicas);
        }
        let Some((_, leader)) = self.leaders.get(&tp).filter(|(_, leader)| !leader.members.is_empty()) else {
            let others = entry.places().filter(|place| place.broker != stopped);
            let fault = others.filter_map(|place| Some(Need::Fault(self.fault(tp, place)?, place.broker))).min();
            return Some(fault.unwrap_or(Need::NoLeader));
        };
        let member = |place: &ReplicaLocation| leader.members.iter().find(|it| it.replica_id == place.replica.get());
        let votes = |place: &ReplicaLocation| member(place).is_some_and(|member| !member.is_learner);
        let doubt = |place: &ReplicaLocation| {
            // A learner gets a vote only once it is in sync. So a move that still copies cannot need a faulty target.
            let keeps_up = member(place).is_some_and(|member| member.in_sync);
            if !votes(place) && !keeps_up && !entry.may_remove() && entry.joining().any(|new| new == place) {
                return None;
            }
            let is_behind = votes(place) && !keeps_up;
            let fault = self.fault(tp, place).or(is_behind.then_some(Fault::NotInSync));
            fault.map(|fault| Need::Fault(fault, place.broker))
        };
        let lacks = |voters: &[ReplicaLocation], count: usize| {
            let others = || voters.iter().filter(|place| place.broker != stopped);
            let working = others().filter(|place| doubt(place).is_none()).count();
            (working <= count / 2).then(|| others().filter_map(doubt).min().unwrap_or(Need::Move))
        };
        let voters: Vec<ReplicaLocation> = entry.places().copied().filter(votes).collect();
        // A voter that the metadata does not list raises the majority too.
        let count = leader.members.iter().filter(|member| !member.is_learner).count();
        let mut needs = vec![lacks(&voters, count), lacks(entry.replicas(), entry.replicas().len())];
        // A move may go on between this answer and the stop.
        if entry.is_changing() {
            // A move that began with single changes has more voters, and may still be cancelled.
            let old = entry.voters();
            if old.iter().all(votes) {
                needs.push(lacks(&old, old.len()));
            }
        } else {
            // A partition that only gains replicas may add one voter after another.
            let grown =
                entry.replicas().iter().filter(|place| !votes(place)).map(|new| [&voters[..], &[*new]].concat());
            needs.extend(grown.map(|grown| lacks(&grown, count + 1)));
        }
        needs.into_iter().flatten().min()
    }

    /// Returns what keeps a replica from acknowledging records, by the report of its own broker.
    fn fault(&self, tp: TopicPartition, place: &ReplicaLocation) -> Option<Fault> {
        let error = self.rows.of(tp, place).and_then(|row| row.error.as_ref()).map(pb::ErrorDetail::code);
        match self.reports.disk(place.broker) {
            DiskProbe::Hangs => Some(Fault::DiskHangs),
            DiskProbe::Fails => Some(Fault::DiskFails),
            DiskProbe::Stalls => Some(Fault::DiskStalls),
            DiskProbe::Unspecified => Some(Fault::Absent),
            _ if self.reports.by_broker.get(&place.broker).is_some_and(|it| it.is_disk_full) => Some(Fault::DiskFull),
            _ if self.full.contains(&place.broker) || error == Some(ErrorCode::DiskFull) => Some(Fault::DiskFull),
            _ => (error.is_some() || self.rows.is_away(tp, place)).then_some(Fault::NotInSync),
        }
    }
}

impl Need {
    fn told(self, concerned: Concerned) -> pb::HealthNote {
        let (kind, why, remedy) = match self {
            Self::Fault(fault, broker) => {
                let (why, remedy) = match fault {
                    Fault::DiskHangs => (
                        format!("the disk of broker {broker} hangs"),
                        advice!(frozen_volumes_are_thawed, "repair that disk first"),
                    ),
                    Fault::DiskFails => (
                        format!("the disk of broker {broker} fails"),
                        advice!(frozen_volumes_are_thawed, "repair that disk first"),
                    ),
                    Fault::DiskStalls => (
                        format!("the disk of broker {broker} is slow or hangs"),
                        advice!(slow_disk_gets_its_speed_back, "check that disk"),
                    ),
                    Fault::DiskFull => (
                        format!("the disk of broker {broker} is full"),
                        advice!(full_disk_is_freed_by_lower_retention, "free some space there first"),
                    ),
                    Fault::Absent => (
                        format!("broker {broker} is down or does not answer"),
                        advice!(stopped_broker_is_started, "start it first"),
                    ),
                    Fault::NotInSync => (
                        format!("replicas of broker {broker} are not in sync"),
                        advice!(
                            broker_with_a_new_disk_catches_up,
                            "`flowstone cluster health` names the cause, and says whether waiting helps"
                        ),
                    ),
                };
                ("majority", why, remedy)
            }
            Self::NoLeader => (
                "majority",
                "no leader has confirmed the other replicas".to_owned(),
                advice!(slow_election_is_awaited, "wait for one"),
            ),
            Self::Move => (
                "majority",
                "a move of replicas needs this broker".to_owned(),
                advice!(broker_can_stop_once_its_move_is_done, "wait until it is done"),
            ),
            Self::FewReplicas => (
                "few_replicas",
                "a majority of one or two replicas is all of them".to_owned(),
                advice!(
                    racks_listeners_and_replicas_are_evened_out,
                    "use three replicas (`flowstone topic alter TOPIC -r 3`), or accept the pause with `--allow-downtime`"
                ),
            ),
        };
        let verb = if self == Self::NoLeader { "might" } else { "would" };
        let broker_id = match self {
            Self::Fault(_, broker) => broker.get(),
            Self::NoLeader | Self::Move | Self::FewReplicas => -1,
        };
        pb::HealthNote { broker_id, ..concerned.note(kind, |named| format!("{named} {verb} stop: {why}"), remedy) }
    }
}

#[cfg(test)]
mod tests {
    use flowstone_coordination::metadata::change::Assignment;
    use flowstone_protocol::peer::{MemberReport, ReportResponse};
    use flowstone_protocol::{PartitionId, TopicId};

    use super::*;
    use crate::cluster::report::tests::place;

    type Spoil = fn(&mut Reports);

    /// Returns why a partition needs the broker `stopped`. Its `voters` are to become `wanted`, and the first one leads.
    /// `spoil` changes the reports of brokers that all work.
    fn need(voters: &[i32], wanted: &[i32], stopped: i32, spoil: impl FnOnce(&mut Reports)) -> Option<Need> {
        let tp = TopicPartition { topic: TopicId::from_bytes([7; 16]), partition: PartitionId::new(0) };
        let places = |brokers: &[i32]| brokers.iter().map(|id| place(*id, *id as u64)).collect::<Vec<_>>();
        let before = PartitionEntry::new(Assignment::new(places(voters)));
        let entry = PartitionEntry::new(Assignment::moved(&before, places(wanted)));
        let member = |place: &ReplicaLocation| {
            let votes = voters.contains(&place.broker.get());
            MemberReport { replica_id: place.replica.get(), in_sync: votes, is_learner: !votes, ..Default::default() }
        };
        let mut reports = Reports::default();
        for place in entry.places() {
            let leads = place.broker.get() == voters[0];
            let row = ReplicaReport {
                topic_id: tp.topic.to_bytes().to_vec().into(),
                replica_id: place.replica.get(),
                role: if leads { "leader" } else { "follower" }.to_owned(),
                members: entry.places().filter(|_| leads).map(member).collect(),
                ..ReplicaReport::default()
            };
            let answer = ReportResponse { replicas: vec![row], disk: DiskProbe::Works.into(), ..Default::default() };
            reports.by_broker.insert(place.broker, answer);
        }
        spoil(&mut reports);
        let (rows, leaders) = (reports.rows(), reports.working_leaders());
        let evidence = Evidence { reports: &reports, rows: &rows, leaders: &leaders, full: &[BrokerId::new(9)] };
        evidence.need(tp, &entry, BrokerId::new(stopped))
    }

    fn of(reports: &mut Reports, broker: i32) -> &mut ReportResponse {
        reports.by_broker.get_mut(&BrokerId::new(broker)).expect("it has answered")
    }

    #[test]
    fn broker_is_needed_while_another_voter_is_not_known_to_work() {
        let third = BrokerId::new(3);
        let spoilers: [(Spoil, Need); 7] = [
            (|it| it.hung.push(BrokerId::new(3)), Need::Fault(Fault::DiskHangs, third)),
            (|it| of(it, 3).set_disk(DiskProbe::Stalls), Need::Fault(Fault::DiskStalls, third)),
            (|it| of(it, 3).set_disk(DiskProbe::Fails), Need::Fault(Fault::DiskFails, third)),
            (|it| of(it, 3).set_disk(DiskProbe::Unspecified), Need::Fault(Fault::Absent, third)),
            (|it| drop(it.by_broker.remove(&BrokerId::new(3))), Need::Fault(Fault::Absent, third)),
            (|it| of(it, 3).replicas.clear(), Need::Fault(Fault::NotInSync, third)),
            (|it| of(it, 1).replicas[0].members[2].in_sync = false, Need::Fault(Fault::NotInSync, third)),
        ];
        let (three, five) = ([1, 2, 3], [1, 2, 3, 4, 5]);
        for (spoil, expected) in spoilers {
            assert_eq!(need(&three, &three, 2, spoil), Some(expected));
            assert_eq!(need(&three, &three, 3, spoil), None, "the faulty broker itself: {expected:?}");
            assert_eq!(need(&three, &three, 4, spoil), None, "a broker without a replica: {expected:?}");
            assert_eq!(need(&five, &five, 2, spoil), None, "five replicas: {expected:?}");
        }
        assert_eq!(need(&three, &three, 1, |_| {}), None);
        assert_eq!(need(&[1, 2, 9], &[1, 2, 9], 1, |_| {}), Some(Need::Fault(Fault::DiskFull, BrokerId::new(9))));
        assert_eq!(need(&three, &three, 2, |it| of(it, 1).replicas[0].members.clear()), Some(Need::NoLeader));
    }

    #[test]
    fn target_that_still_copies_keeps_no_broker_from_stopping() {
        let copying: Spoil = |it| "pulling".clone_into(&mut of(it, 4).replicas[0].role);
        let dead: Spoil = |it| drop(it.by_broker.remove(&BrokerId::new(4)));
        for (spoil, stopped) in [(copying, 1), (copying, 3), (copying, 4), (dead, 2)] {
            assert_eq!(need(&[1, 2, 3], &[1, 2, 4], stopped, spoil), None);
        }
    }

    #[test]
    fn joint_group_needs_a_majority_of_its_old_and_of_its_new_voters() {
        for (faulty, stopped, is_needed) in [(2, 3, true), (4, 5, true), (2, 4, false)] {
            let found = need(&[1, 2, 3], &[1, 4, 5], stopped, |it| {
                for member in &mut of(it, 1).replicas[0].members {
                    (member.is_learner, member.in_sync) = (false, member.replica_id != faulty);
                }
            });
            assert_eq!(found.is_some(), is_needed, "broker {faulty} is behind, and {stopped} is to stop");
        }
    }

    #[test]
    fn few_replicas_and_moves_need_their_brokers() {
        let check = |voters: &[i32], wanted: &[i32], stopped| need(voters, wanted, stopped, |_| {});
        assert_eq!(check(&[1], &[1], 1), Some(Need::FewReplicas));
        assert_eq!(check(&[1, 2], &[1, 2], 2), Some(Need::FewReplicas));
        assert_eq!(check(&[1, 2, 3], &[1, 2], 2), Some(Need::FewReplicas));
        assert_eq!(check(&[1, 2, 3], &[1, 2], 3), None);
        assert_eq!(check(&[1], &[2], 1), Some(Need::Move));
        assert_eq!(check(&[1], &[1, 2, 3], 1), Some(Need::Move));
        assert_eq!(check(&[1], &[1, 2, 3], 2), Some(Need::Move), "it may be one of two voters next");
        assert_eq!(check(&[1, 2, 3], &[1, 2, 4], 1), None);
        assert_eq!(check(&[1, 2, 3], &[1, 2, 4], 4), None);
    }
}
