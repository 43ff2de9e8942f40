//! The planner's picture of the cluster. Brokers and partitions are indexes into vectors, because a plan looks at
//! hundreds of thousands of replicas.

use std::ops::Range;

use flowstone_coordination::metadata::change::{PartitionEntry, Rule};
use flowstone_coordination::metadata::ranking::{BrokerCondition, Counts, Evenness, Prospect, Ranking};
use flowstone_coordination::metadata::table::{METADATA_PARTITION, Topic};
use flowstone_protocol::{BrokerId, TopicPartition};

use super::ids::Dimension::{self, Bytes, Load};
use super::ids::{ByDimension, ById, HostId, PartId};
use crate::action::{Action, ActionKind, brokers};

/// Share of a disk that a move must leave free below `autopilot.disk_max`, so that its target is not the next source.
pub(super) const DISK_MARGIN: f64 = 0.05;
/// Share of a disk up to which healing fills it if no disk has space below `autopilot.disk_max`.
pub(super) const DISK_SHARE_MAX: f64 = 0.95;

/// A broker.
#[derive(Debug)]
pub(super) struct Host {
    pub(super) id: BrokerId,
    pub(super) rack: usize,
    pub(super) condition: BrokerCondition,
    /// Whether it takes part in the balance. These are the brokers that [`Ranking::Heal`] admits.
    pub(super) is_member: bool,
    /// Whether it may become a preferred leader.
    pub(super) leads: bool,
    /// Whether [`Ranking::Improve`] admits it.
    pub(super) receives: bool,
    pub(super) disk: Disk,
    /// Sum of its replicas' weights in each dimension.
    pub(super) amount: ByDimension<f64>,
    /// Its cores and the size of its disk as multiples of the mean, and 1.
    pub(super) capacity: ByDimension<f64>,
    /// Its partitions, ascending. Those of one topic are neighbours.
    pub(super) held: Vec<PartId>,
}

impl Host {
    pub(super) fn level(&self, dimension: Dimension) -> f64 {
        self.amount[dimension] / self.capacity[dimension]
    }

    /// Adds a replica's `weight` to its amounts if `sign` is 1, and subtracts it if `sign` is -1.
    pub(super) fn add(&mut self, sign: f64, weight: ByDimension<f64>) {
        for dimension in Dimension::ALL {
            self.amount[dimension] += sign * weight[dimension];
        }
    }

    /// Returns its number of replicas of the topic of `part`.
    pub(super) fn siblings(&self, part: &Part<'_>) -> usize {
        let below = |end: PartId| self.held.partition_point(|index| *index < end);
        below(part.siblings.end) - below(part.siblings.start)
    }
}

/// A broker's disk, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Disk {
    /// 0 if the size is unknown.
    pub(super) total: f64,
    pub(super) used: f64,
    pub(super) is_full: bool,
    /// Whether the broker has sent no heartbeat yet, or a partition of unknown size is on its way to it.
    pub(super) is_uncertain: bool,
    /// What moves will still write, and what they will delete when they end.
    pub(super) incoming: f64,
    pub(super) leaving: f64,
    /// Growth of its partitions within the forecast.
    pub(super) growth: f64,
}

impl Disk {
    /// Returns whether `bytes` more stay within `share` of the disk. Leaving replicas count until they are gone.
    pub(super) fn fits(&self, bytes: f64, share: f64) -> bool {
        bytes <= self.space(share) && !self.is_full && !self.is_uncertain
    }

    /// Returns the most bytes that may fit within `share` of the disk.
    pub(super) fn space(&self, share: f64) -> f64 {
        if self.total == 0.0 { f64::INFINITY } else { share * self.total - self.used - self.incoming }
    }

    pub(super) fn share(&self) -> f64 {
        if self.total == 0.0 { 0.0 } else { self.used / self.total }
    }
}

/// A partition.
#[derive(Debug)]
pub(super) struct Part<'a> {
    pub(super) topic: &'a Topic,
    pub(super) tp: TopicPartition,
    pub(super) entry: &'a PartitionEntry,
    /// Its range of [`Model::places`].
    pub(super) places: Range<usize>,
    /// The partitions of its topic.
    pub(super) siblings: Range<PartId>,
    pub(super) bytes: f64,
    /// Growth within the forecast, in bytes.
    pub(super) growth: f64,
    /// Weights of its replicas, in units of a broker's mean. They are 0 if they are too small to matter.
    pub(super) leader_load: f64,
    pub(super) follower_load: f64,
    pub(super) size: f64,
    /// Its highest load as a leader in the last days, if that is large enough to matter, or else 0. Only a partition
    /// without one evens out counts: its next busy hours would undo that.
    pub(super) peak_load: f64,
    pub(super) is_measured: bool,
    /// Whether rules 2 to 5 may move its replicas. Only rule 2 does so while it rests.
    pub(super) may_move: bool,
    pub(super) rests: bool,
    /// Whether its preferred leader may change.
    pub(super) may_reorder: bool,
    /// Whether it stays on its leader, because it would overload any other broker too.
    pub(super) is_hot: bool,
    /// Its index in [`Model::drafts`].
    pub(super) draft: Option<usize>,
}

impl Part<'_> {
    /// Returns the weights of the replica at `position`. The first one is the leader's.
    pub(super) fn weight(&self, position: usize) -> ByDimension<f64> {
        ByDimension([if position == 0 { self.leader_load } else { self.follower_load }, self.size, 1.0])
    }

    pub(super) fn is_metadata(&self) -> bool {
        self.tp == METADATA_PARTITION
    }

    /// Returns whether `broker` has one of the replicas without this plan.
    pub(super) fn is_stored_on(&self, broker: BrokerId) -> bool {
        self.entry.replicas().iter().any(|place| place.broker == broker)
    }
}

/// A partition that the plan has changed, and why.
#[derive(Debug)]
pub(super) struct Draft {
    pub(super) part: PartId,
    pub(super) rule: Rule,
    reason: String,
}

#[derive(Debug)]
pub(super) struct Model<'a> {
    /// Sorted by id.
    pub(super) hosts: ById<HostId, Host>,
    pub(super) parts: ById<PartId, Part<'a>>,
    /// The hosts of all partitions, each partition's preferred leader first.
    pub(super) places: Vec<HostId>,
    pub(super) rack_names: Vec<&'a str>,
    /// Whether a person has asked for this plan.
    pub(super) is_manual: bool,
    /// Share of a disk up to which moves may fill it.
    pub(super) disk_limit: f64,
    /// Whether sizes have weight.
    pub(super) weighs_bytes: bool,
    /// Mean size of a partition in bytes.
    pub(super) mean_bytes: f64,
    /// In the order in which the rules have changed them.
    pub(super) drafts: Vec<Draft>,
    /// Number of replicas that the plan may still add.
    pub(super) copies_left: usize,
    pub(super) is_cut_short: bool,
}

impl Model<'_> {
    pub(super) fn host(&self, broker: BrokerId) -> Option<HostId> {
        self.hosts.find_sorted(&broker, |host| host.id)
    }

    pub(super) fn places_of(&self, part: &Part<'_>) -> &[HostId] {
        &self.places[part.places.clone()]
    }

    /// Returns the most space that any member has within `share` of its disk. It saves the search for a larger replica.
    pub(super) fn space_max(&self, share: f64) -> f64 {
        let open = self.hosts.iter().filter(|host| host.is_member && !host.disk.is_full);
        open.map(|host| host.disk.space(share)).fold(f64::NEG_INFINITY, f64::max)
    }

    /// Returns how many replicas of `part` are in `rack`, not counting the one at `position`.
    pub(super) fn others_in_rack(&self, part: &Part<'_>, position: usize, rack: usize) -> usize {
        let places = self.places_of(part).iter().enumerate();
        places.filter(|(other, host)| *other != position && self.hosts[**host].rack == rack).count()
    }

    /// Returns whether `host` stays within [`Self::disk_limit`] with a replica of `part`, also after the forecast.
    pub(super) fn has_space(&self, part: &Part<'_>, host: HostId) -> bool {
        let disk = &self.hosts[host].disk;
        part.is_metadata() || disk.fits(part.bytes + (disk.growth + part.growth).max(0.0), self.disk_limit)
    }

    /// Returns whether rules 2 to 5 may move the replica at `position` to `host`. No rack may get more of the
    /// partition's replicas than the one that it leaves has had.
    pub(super) fn may_receive(&self, part: &Part<'_>, position: usize, host: HostId) -> bool {
        let places = self.places_of(part);
        let (from, to) = (&self.hosts[places[position]], &self.hosts[host]);
        // A person may even out disks that are all above the limit, such as those of brokers that share one.
        let is_no_fuller = || {
            let half_of_the_rest = (1.0 + to.disk.share()) / 2.0;
            self.is_manual && to.disk.fits(part.bytes, half_of_the_rest.min(from.disk.share() + 0.01))
        };
        to.receives
            && !places.contains(&host)
            && (self.has_space(part, host) || is_no_fuller())
            && (from.rack == to.rack
                || self.others_in_rack(part, position, to.rack) <= self.others_in_rack(part, position, from.rack))
    }

    /// Returns the best host for the replica at `position`, of those that are `allowed` and that `ranking` admits.
    pub(super) fn best_target(
        &self,
        ranking: Ranking,
        index: PartId,
        position: usize,
        allowed: impl Fn(HostId) -> bool,
    ) -> Option<HostId> {
        let part = &self.parts[index];
        let weight = part.weight(position);
        let prospect = |at: HostId| {
            let host = &self.hosts[at];
            let cost = |dimension: Dimension| {
                weight[dimension] * (2.0 * host.level(dimension) + weight[dimension] / host.capacity[dimension])
            };
            let (of_topic, of_all_topics) = (host.siblings(part) as u32, host.held.len() as u32);
            let replicas = Counts { of_topic, of_all_topics, ..Counts::default() };
            let growth = if part.is_metadata() { 0.0 } else { (host.disk.growth + part.growth).max(0.0) };
            let filling = growth / (host.disk.space(DISK_SHARE_MAX) - part.bytes).max(1.0);
            Prospect {
                broker: host.id,
                condition: host.condition,
                // No rule allows a host that lacks space now, but healing allows one that will within the forecast.
                lacks_space: filling > 1.0,
                filling,
                passes_limit: !self.has_space(part, at),
                in_rack: self.others_in_rack(part, position, host.rack),
                evenness: Evenness { added_cost: cost(Load) + cost(Bytes), replicas, ..Evenness::default() },
            }
        };
        ranking.best(self.hosts.ids().filter(|host| allowed(*host)).map(|host| (host, prospect(host))))
    }

    /// Returns whether the plan may add `copies` more replicas. If not, notes that it is incomplete.
    pub(super) fn may_copy(&mut self, copies: usize) -> bool {
        self.is_cut_short |= self.copies_left < copies;
        self.copies_left >= copies
    }

    /// Moves the replica at `position` to the host `to`.
    pub(super) fn replace(&mut self, index: PartId, position: usize, to: HostId) {
        let part = &self.parts[index];
        let from = std::mem::replace(&mut self.places[part.places.start + position], to);
        for (at, sign) in [(from, -1.0), (to, 1.0)] {
            let host = &mut self.hosts[at];
            host.add(sign, part.weight(position));
            host.disk.growth += sign * part.growth;
            if part.is_stored_on(host.id) {
                host.disk.leaving -= sign * part.bytes;
            } else {
                host.disk.incoming += sign * part.bytes;
            }
            match host.held.binary_search(&index) {
                Ok(found) => _ = host.held.remove(found),
                Err(missing) => host.held.insert(missing, index),
            }
        }
        self.copies_left = self.copies_left.saturating_sub(1);
    }

    /// Makes the replica at `position` the preferred leader.
    pub(super) fn promote(&mut self, index: PartId, position: usize) {
        let part = &self.parts[index];
        let (places, extra) = (&mut self.places[part.places.clone()], part.leader_load - part.follower_load);
        self.hosts[places[0]].amount[Load] -= extra;
        self.hosts[places[position]].amount[Load] += extra;
        places.swap(0, position);
    }

    /// Notes why the partition has changed. Its first reason stays, unless that was only about its leader.
    pub(super) fn explain(&mut self, index: PartId, rule: Rule, reason: String) {
        let draft = Draft { part: index, rule, reason };
        match self.parts[index].draft {
            Some(at) if self.drafts[at].rule == Rule::Leaders && rule != Rule::Leaders => self.drafts[at] = draft,
            Some(_) => {}
            None => {
                self.parts[index].draft = Some(self.drafts.len());
                self.drafts.push(draft);
            }
        }
    }

    /// Returns the one action that has the effect of all changes of a partition; `None` if they cancel out.
    pub(super) fn action(&self, draft: &Draft) -> Option<Action> {
        let part = &self.parts[draft.part];
        let from = brokers(part.entry.replicas());
        let mut to: Vec<BrokerId> = self.places_of(part).iter().map(|host| self.hosts[*host].id).collect();
        let added = to.iter().filter(|broker| !from.contains(broker)).count();
        if added == 0 && from[0] == to[0] {
            return None;
        }
        if part.is_metadata() {
            // The controller stays, or else a broker that votes already. Another controller would have to wait again.
            let controller = part.entry.leader().map(|leader| leader.broker);
            to.sort_by_key(|broker| (Some(*broker) != controller, !from.contains(broker)));
        }
        let (kind, rule) = if added == 0 { (ActionKind::Lead, Rule::Leaders) } else { (ActionKind::Move, draft.rule) };
        let (topic, bytes) = (part.topic.name.clone(), (part.bytes * added as f64) as u64);
        Some(Action { kind, rule, topic, tp: part.tp, from, to, bytes, reason: draft.reason.clone() })
    }
}
