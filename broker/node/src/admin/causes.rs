//! Causes of an unhealthy cluster. Each cause is reported once, even if it affects many partitions.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use flowstone_protocol::peer::DiskProbe;
use flowstone_protocol::{Advice, BrokerId, advice, pb};

use crate::cluster::doubt;
use crate::lag_trend::{SPAN_MIN, Trend};

/// Maximum number of partitions that the text of a cause names.
const NAMED_MAX: i32 = 20;

/// Returns the remedy for a link between brokers that is cut.
pub(super) fn check_network() -> Advice {
    advice!(
        cut_links_are_mended,
        "check the network, the firewalls and `advertise.peer`; `flowstone cluster health -o wide` shows the peer addresses"
    )
}

/// A cause of unhealthy partitions. The variants are ordered by severity, the most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    /// The broker has set aside this many replicas, because their leaders lack records that they had committed.
    Diverged(BrokerId, u32),
    /// The first segments of replicas were missing when the broker opened them.
    FirstSegmentsMissing(BrokerId),
    /// A partition cannot elect a leader, because the data of too many voters is gone.
    MajorityLost,
    /// Replicas of a partition have different records, and no majority says which are right.
    Disputed,
    /// Running replicas on the broker have damaged records that are not repaired.
    Unreadable(BrokerId),
    /// The broker `waiting` does not vote without `awaited`, because its own data directory is in doubt.
    Awaited { awaited: BrokerId, waiting: BrokerId, is_alive: bool },
    /// The broker is down, and replicas are still assigned to it.
    Down(BrokerId),
    /// The broker is down, and moves that replace its replicas are under way.
    Replaced(BrokerId),
    /// A write to the broker's disk has not ended for ten seconds.
    DiskHangs(BrokerId),
    /// The same, on a broker that holds no replicas.
    UnusedDiskHangs(BrokerId),
    /// A write to the broker's disk has failed.
    DiskFails(BrokerId),
    /// The broker's disk accepts no more writes.
    DiskFull(BrokerId),
    /// Neither of two live brokers reaches the other. The lower id comes first.
    CutBothWays(BrokerId, BrokerId),
    /// The first broker cannot reach the second, although both are alive.
    Cut(BrokerId, BrokerId),
    /// The broker sends heartbeats, but does not answer requests of the controller.
    Unanswering(BrokerId),
    /// The broker is among the first voters of a new cluster, and has not registered.
    Unregistered(BrokerId),
    /// The broker's data directory is an older copy, and its replicas have not all caught up.
    Outdated(BrokerId),
    /// Replicas on the broker have failed.
    Failed(BrokerId),
    /// Replicas on the broker are not in sync, and a write to its disk has not ended for a second.
    DiskStalls(BrokerId),
    /// A partition has no leader, although the brokers with its replicas are running.
    NoLeader,
    /// The broker was decommissioned, but a partition still has a replica there according to the metadata.
    Decommissioned(BrokerId),
    /// The broker came back with a new data directory, so its replicas must be rebuilt from other brokers.
    Emptied(BrokerId),
    /// Replicas on the broker are not in sync: they are still receiving a snapshot transfer, or lag behind their
    /// leaders.
    Behind(BrokerId),
    /// A replica on this broker was replaced by another replica, but has not been removed from its Raft group's voters
    /// yet.
    Leaving(BrokerId),
}

impl Cause {
    /// Returns the cause for a disk in the state `disk`; `None` if it is not known to be faulty.
    pub(super) fn of_disk(broker: BrokerId, disk: DiskProbe) -> Option<Self> {
        match disk {
            DiskProbe::Hangs => Some(Self::DiskHangs(broker)),
            DiskProbe::Fails => Some(Self::DiskFails(broker)),
            DiskProbe::Stalls => Some(Self::DiskStalls(broker)),
            DiskProbe::Works | DiskProbe::Unspecified => None,
        }
    }

    /// Returns whether this cause can leave a partition without a leader.
    fn silences(&self) -> bool {
        !matches!(self, Self::Behind(_) | Self::Leaving(_) | Self::NoLeader)
    }

    fn broker(&self) -> Option<BrokerId> {
        match self {
            Self::Diverged(broker, _)
            | Self::FirstSegmentsMissing(broker)
            | Self::Unreadable(broker)
            | Self::Down(broker)
            | Self::Replaced(broker)
            | Self::CutBothWays(_, broker)
            | Self::Cut(_, broker)
            | Self::Awaited { awaited: broker, .. }
            | Self::Outdated(broker)
            | Self::DiskHangs(broker)
            | Self::UnusedDiskHangs(broker)
            | Self::DiskFails(broker)
            | Self::DiskStalls(broker)
            | Self::DiskFull(broker)
            | Self::Unanswering(broker)
            | Self::Unregistered(broker)
            | Self::Failed(broker)
            | Self::Decommissioned(broker)
            | Self::Emptied(broker)
            | Self::Behind(broker)
            | Self::Leaving(broker) => Some(*broker),
            Self::NoLeader | Self::MajorityLost | Self::Disputed => None,
        }
    }

    /// Returns two texts for the operator: a description of the cause, and the action to take. `detail` describes the
    /// first affected partition, and `controller` is the controller's broker id; the description may quote them.
    /// `trend` is that of the lag of the cause's broker, and `costs_majority` says whether the cause is among those that
    /// leave a partition without a majority.
    fn explained(
        &self,
        detail: &str,
        controller: BrokerId,
        trend: Option<Trend>,
        costs_majority: bool,
    ) -> (String, Advice) {
        match self {
            Self::Diverged(broker, replicas) => (
                format!(
                    "acknowledged records are lost: {replicas} replica(s) of broker {broker} had records that their \
                     leaders lack, after a data directory was restored from an older copy"
                ),
                advice!(
                    diverged_replicas_are_saved_and_deleted,
                    "the log of broker {broker} names partitions and offsets; save the records that you need from \
                     `set-aside/*.diverged` in its data directory, then delete these folders"
                ),
            ),
            Self::FirstSegmentsMissing(broker) => (
                format!("broker {broker} has lost the files with the oldest records of {detail}"),
                advice!(
                    damaged_records_are_given_up,
                    "only a backup has the records (`flowstone topic restore --as`), and `flowstone topic trim` to that \
                     offset accepts the loss; until then, the partition cannot be moved"
                ),
            ),
            Self::Disputed => (
                format!(
                    "replicas have different records, and serve no reader, as no majority says which are right: {detail}"
                ),
                advice!(
                    replicas_without_a_majority_are_kept_until_one_is_chosen,
                    "start the brokers that are down; if that is not enough, copy the folders of the replicas, and \
                     keep only the right one with `flowstone partition move`; then add replicas again"
                ),
            ),
            Self::Unreadable(broker) => (
                format!("records on the disk of broker {broker} are damaged, and cannot be read or copied: {detail}"),
                advice!(
                    damaged_records_are_given_up,
                    "they are repaired from another replica that has them, so start its broker; otherwise `flowstone \
                 partition recover --all --dry-run` shows how to go on without them"
                ),
            ),
            Self::MajorityLost => (
                "partitions have lost the disks of too many replicas, and waiting does not help".to_owned(),
                advice!(
                    partition_without_any_disk_starts_empty,
                    "run `flowstone partition recover --all`, which shows first what is lost; for one partition, add its \
                 topic and number with `--from BROKER` or `--from-backup` instead, or with `--empty` if neither a \
                 replica nor a backup is left; stop brokers whose disks fail first"
                ),
            ),
            Self::Awaited { awaited, waiting, is_alive } => doubt::explain(*waiting, *awaited, *is_alive),
            Self::Outdated(broker) => (
                format!("the data directory of broker {broker} is an older copy"),
                advice!(
                    older_copy_of_a_data_directory_catches_up,
                    "start all brokers and wait: its replicas catch up by themselves; if a partition still has no \
                     leader, `flowstone partition recover --all` shows what is lost, and goes on"
                ),
            ),
            Self::Down(broker) if costs_majority => (
                format!("broker {broker} is down"),
                advice!(
                    partition_goes_on_without_its_dead_majority,
                    "start it; only if it is gone for good, go on without its records in the partitions that have no \
                     leader (`flowstone partition recover --all --dry-run`), and give its other replicas to another \
                     broker: flowstone broker-admin replace {broker} NEW"
                ),
            ),
            Self::Replaced(broker) => (
                format!("broker {broker} is down, and its replicas are being replaced"),
                advice!(
                    move_off_a_dead_broker_is_awaited,
                    "`flowstone partition list --moving` shows the progress; stop no other broker until then"
                ),
            ),
            Self::Cut(..) | Self::CutBothWays(..) => (detail.to_owned(), check_network()),
            Self::Down(broker) => (
                format!("broker {broker} is down"),
                advice!(
                    dead_broker_and_its_dead_successor_are_replaced,
                    "start it; if it is gone for good, give its replicas to another one: flowstone broker-admin \
                     replace {broker} NEW"
                ),
            ),
            Self::DiskHangs(broker) => (
                format!("the disk of broker {broker} hangs"),
                advice!(
                    frozen_volumes_are_thawed,
                    "check that its volume is attached and not frozen; the broker catches up by itself once the disk \
                 answers; stop no other broker until then"
                ),
            ),
            Self::UnusedDiskHangs(broker) => (
                format!("the disk of broker {broker} hangs"),
                advice!(
                    frozen_volumes_are_thawed,
                    "it holds no replicas, so it can be stopped and repaired: check that its volume is attached and not \
                 frozen"
                ),
            ),
            Self::DiskFails(broker) => (
                format!("writes to the disk of broker {broker} fail"),
                advice!(
                    failing_disk_is_repaired,
                    "see the log of broker {broker} and `dmesg` on its machine; if its data directory was moved or \
                     unmounted, put it back, and the broker goes on by itself; if the log says that files are not \
                     saved, do not stop the broker; otherwise repair or replace the disk, and restart the broker"
                ),
            ),
            Self::DiskStalls(broker) => (
                format!("the disk of broker {broker} is slow or hangs"),
                advice!(slow_disk_gets_its_speed_back, "check its volume, and what else writes to it"),
            ),
            Self::DiskFull(broker) => (
                format!("the disk of broker {broker} is full"),
                advice!(
                    full_disk_is_freed_by_lower_retention,
                    "free some space there, lower retention.ms or retention.bytes, or delete topics; until then, the \
                 partitions that it leads refuse writes; if `df` shows free space, see `df -i`"
                ),
            ),
            Self::Unanswering(broker) | Self::Unregistered(broker) => (
                match self {
                    Self::Unregistered(_) => {
                        format!("broker {broker} has not joined broker {controller}, the controller")
                    }
                    _ => format!("broker {broker} does not answer broker {controller}, the controller"),
                },
                advice!(
                    stuck_broker_is_restarted,
                    "check that it is running, and check the network between the two brokers"
                ),
            ),
            Self::Failed(broker) => (
                format!("replicas have failed: {detail}"),
                advice!(
                    damaged_records_are_given_up,
                    "see the log of broker {broker}, and `flowstone cluster health -o wide` for each partition; if \
                     damaged ones stay without a leader, `flowstone partition recover --all` continues with what is left"
                ),
            ),
            Self::NoLeader => (
                "some partitions have no leader, although their brokers are running".to_owned(),
                advice!(
                    slow_election_is_awaited,
                    "wait a few seconds for an election; if no leader is elected, see the logs of these brokers"
                ),
            ),
            Self::Decommissioned(broker) => (
                format!("broker {broker} is not part of the cluster any more"),
                advice!(not_tested, "move its partitions to other brokers: flowstone partition move"),
            ),
            Self::Emptied(broker) if costs_majority => (
                format!("broker {broker} came back with another data directory"),
                advice!(
                    broker_with_a_new_disk_catches_up,
                    "start the brokers that are down: its replicas can be copied only once their partitions have a leader"
                ),
            ),
            Self::Emptied(broker) => (
                format!("broker {broker} came back with another data directory"),
                advice!(
                    broker_with_a_new_disk_catches_up,
                    "wait: its replicas are copied again from the other brokers"
                ),
            ),
            Self::Behind(broker) => {
                let check = |trend: &str| {
                    advice!(
                        lost_replica_is_copied_again,
                        "their lag {trend}; check the network, the disk and the log of broker {broker}, and \
                         `limits.pull_bytes_per_second`"
                    )
                };
                let remedy = match trend {
                    Some(Trend::Shrinks) => advice!(lost_replica_is_copied_again, "wait: their lag shrinks"),
                    Some(Trend::Stands) => check("does not shrink"),
                    Some(Trend::Grows) => check("grows"),
                    None => {
                        advice!(
                            lost_replica_is_copied_again,
                            "it is not known yet whether their lag shrinks; ask again in {} s",
                            SPAN_MIN.as_secs()
                        )
                    }
                };
                (format!("replicas of broker {broker} are behind"), remedy)
            }
            Self::Leaving(broker) => (
                format!("replaced replicas of broker {broker} still count as voters"),
                advice!(
                    lost_replica_is_copied_again,
                    "wait: they are removed once the new replicas have caught up, which `flowstone partition list \
                     --moving` shows"
                ),
            ),
        }
    }
}

/// Causes of bad cluster health found so far. For each cause, stores the number of affected partitions and details
/// about the first one.
#[derive(Debug, Default)]
pub(super) struct Causes {
    found: BTreeMap<Cause, (i32, String)>,
    /// Causes of the partitions that cannot elect a leader while their dead brokers stay away.
    costly: BTreeSet<Cause>,
    /// Remedies that replace the usual ones.
    special: BTreeMap<Cause, Advice>,
}

impl Causes {
    /// Records a reason why the cluster is unhealthy, without adding to that reason's count of affected partitions.
    pub(super) fn holds(&mut self, cause: Cause) {
        self.found.entry(cause).or_default();
    }

    /// Records that `causes` together leave a partition without a majority.
    pub(super) fn cost_majority(&mut self, causes: impl Iterator<Item = Cause>) {
        self.costly.extend(causes);
    }

    /// Replaces the remedy of each full disk for which `special` has one.
    pub(super) fn advise_on_full_disks(&mut self, special: impl Fn(BrokerId) -> Option<Advice>) {
        for cause in self.found.keys() {
            if let Cause::DiskFull(broker) = cause {
                self.special.extend(special(*broker).map(|remedy| (*cause, remedy)));
            }
        }
    }

    /// Returns whether a cause says that the broker `from` cannot reach the broker `to`.
    pub(super) fn names_link(&self, (from, to): (BrokerId, BrokerId)) -> bool {
        [Cause::Cut(from, to), Cause::CutBothWays(from.min(to), from.max(to))]
            .iter()
            .any(|it| self.found.contains_key(it))
    }

    /// Counts one more partition for `cause`, and adds `name` to the list in the cause's description.
    pub(super) fn names(&mut self, cause: Cause, name: &str) {
        let (partitions, names) = self.found.entry(cause).or_default();
        match *partitions {
            0 => names.push_str(name),
            1..NAMED_MAX => names.extend([", ", name]),
            NAMED_MAX => names.push_str(", and more"),
            _ => {}
        }
        *partitions += 1;
    }

    /// Records why one partition is leaderless or under-replicated: adds 1 to the count of affected partitions for each
    /// cause. Each element of `causes` pairs a cause with a detail text for the operator. If `is_leaderless` is set,
    /// only causes that can explain a missing leader count; if there is none, `Cause::NoLeader` counts instead.
    pub(super) fn concern(&mut self, causes: impl IntoIterator<Item = (Cause, String)>, is_leaderless: bool) {
        // A map, because one cause may affect two replicas of the partition and must be counted only once.
        let mut causes: BTreeMap<Cause, String> = causes.into_iter().collect();
        if is_leaderless {
            causes.retain(|cause, _| cause.silences());
            if causes.is_empty() {
                causes.insert(Cause::NoLeader, String::new());
            }
        }
        for (cause, detail) in causes {
            self.found.entry(cause).or_insert((0, detail)).0 += 1;
        }
    }

    /// Converts the collected causes of bad cluster health to protobuf messages for clients. `controller` is the
    /// controller's broker id, for use in the descriptions. `trends` has the brokers of whose lag the trend is known.
    pub(super) fn told(mut self, controller: BrokerId, trends: &HashMap<BrokerId, Trend>) -> Vec<pb::HealthCause> {
        // A broker that starts on a full disk cannot store the metadata, and answers nothing until it can.
        let brokers: Vec<BrokerId> = self.found.keys().filter_map(Cause::broker).collect();
        for broker in brokers {
            if self.found.contains_key(&Cause::DiskFull(broker))
                && let Some((partitions, _)) = self.found.remove(&Cause::Unanswering(broker))
            {
                self.found.entry(Cause::DiskFull(broker)).or_default().0 += partitions;
            }
        }
        // An older copy that waits can neither catch up nor be recovered before that wait has ended.
        for cause in self.found.keys() {
            if let Cause::Awaited { awaited, waiting, is_alive } = *cause {
                self.special.insert(Cause::Outdated(waiting), doubt::explain(waiting, awaited, is_alive).1);
            }
        }
        let told = self.found.into_iter().map(|(cause, (partitions, detail))| {
            let trend = cause.broker().and_then(|broker| trends.get(&broker).copied());
            let (what, remedy) = cause.explained(&detail, controller, trend, self.costly.contains(&cause));
            let remedy = self.special.remove(&cause).unwrap_or(remedy).into();
            pb::HealthCause { what, remedy, broker_id: cause.broker().map_or(-1, BrokerId::get), partitions }
        });
        told.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_count_partitions_once_and_are_sorted_by_severity() {
        let broker = BrokerId::new;
        let mut causes = Causes::default();
        let mut concern = |of: &[Cause], is_leaderless| {
            causes.concern(of.iter().map(|cause| (*cause, "a detail".to_owned())), is_leaderless);
        };
        for _ in 0..57 {
            concern(&[Cause::Down(broker(3))], false);
        }
        concern(&[Cause::Behind(broker(1)), Cause::Down(broker(3)), Cause::Down(broker(3))], true);
        concern(&[Cause::Behind(broker(1)), Cause::Behind(broker(2))], true);
        concern(&[Cause::Behind(broker(2))], false);
        causes.holds(Cause::DiskFull(broker(2)));
        causes.holds(Cause::Unanswering(broker(2)));
        causes.names(Cause::Unreadable(broker(1)), "a/0");
        causes.names(Cause::Unreadable(broker(1)), "b/1");
        let told = causes.told(broker(1), &HashMap::new());
        let told: Vec<_> = told.iter().map(|cause| (cause.what.as_str(), cause.broker_id, cause.partitions)).collect();
        let expected = [
            ("records on the disk of broker 1 are damaged, and cannot be read or copied: a/0, b/1", 1, 2),
            ("broker 3 is down", 3, 58),
            ("the disk of broker 2 is full", 2, 0),
            ("some partitions have no leader, although their brokers are running", -1, 1),
            ("replicas of broker 2 are behind", 2, 1),
        ];
        assert_eq!(told, expected);
    }

    #[test]
    fn waiting_is_advised_only_for_a_shrinking_lag_and_recovery_only_without_a_majority() {
        let broker = BrokerId::new(2);
        let remedy =
            |cause: Cause, trend, costs_majority| cause.explained("", broker, trend, costs_majority).1.to_string();
        for trend in [None, Some(Trend::Shrinks), Some(Trend::Stands), Some(Trend::Grows)] {
            assert_eq!(remedy(Cause::Behind(broker), trend, false).contains("wait"), trend == Some(Trend::Shrinks));
        }
        for costs_majority in [false, true] {
            assert_eq!(remedy(Cause::Down(broker), None, costs_majority).contains("partition recover"), costs_majority);
            assert_eq!(remedy(Cause::Emptied(broker), None, costs_majority).contains("wait"), !costs_majority);
        }
    }
}
