//! Rules 4 and 5: evens out the brokers by moving leaderships, and then replicas.
//!
//! The cost is the sum of amount² / capacity over the brokers, for load and for bytes. It is lowest when every broker has
//! the same amount for its capacity. Each step lowers it by a margin, so planning ends. Partitions without weight cannot
//! change the cost, and even out the counts afterwards.

use flowstone_coordination::metadata::change::Rule;

use super::ids::Dimension::{self, Bytes, Count, Load};
use super::ids::{ByDimension, HostId, PartId};
use super::leader_counts;
use super::model::{Model, Part};
use crate::BAND_START;
use crate::action::{Obstacle, ObstacleKind};

/// Factor by which a step's benefit must exceed its harm. Without it, noise would move a partition back and forth.
const MARGIN: f64 = 1.2;
/// The factor for the step that starts balancing. Noise must not tip a step that the last plans have just refused.
const START_MARGIN: f64 = 1.5;
/// Share of the mean below which a difference in load or bytes never causes a move.
const NOISE: f64 = 0.02;
/// Factor on the merit of a move that does not spread its topic.
const CROWDING: f64 = 0.9;
/// Number of brokers with which an uneven broker is tried: the most distant ones, and those of its own rack.
const PARTNERS_MAX: usize = 6;
const RACK_PARTNERS_MAX: usize = 2;
/// Number of partners whose best moves are compared.
const OFFERS_MAX: usize = 3;
/// Number of a broker's partitions that are compared. The next ones are examined only if none of these can move.
const CHUNK: usize = 512;
/// Number of partitions that each stage of a plan examines, which bounds its time.
const WORK_MAX: usize = 600_000;

/// The distances from the mean, as shares of it, at which balancing starts and stops.
#[derive(Clone, Copy, Debug)]
pub(super) struct Band {
    pub(super) start: f64,
    pub(super) stop: f64,
}

impl Band {
    pub(super) const NONE: Self = Self { start: 0.0, stop: 0.0 };

    fn width(self, has_begun: bool) -> f64 {
        if has_begun { self.stop } else { self.start }
    }
}

/// Returns whether a step from a broker at `high` to one at `low` is wanted. Both are multiples of the mean. The gap
/// counts too: if one broker cannot get its share, all others are off the mean, but may be equal.
fn too_far(high: f64, low: f64, width: f64) -> bool {
    (high > 1.0 + width || low < 1.0 - width) && high - low > width
}

#[derive(Debug)]
pub(super) struct Balanced {
    /// Whether the plan leaves load and bytes within the narrow band.
    pub(super) is_even: bool,
    pub(super) hot: Vec<Obstacle>,
    /// The broker that the plan leaves furthest above the wide band.
    pub(super) uneven: Option<Obstacle>,
}

/// Balances the model. Unless `copies` is set, only leaderships move.
pub(super) fn apply(model: &mut Model<'_>, band: Band, copies: bool) -> Balanced {
    let members: Vec<HostId> = model.hosts.ids().filter(|host| model.hosts[*host].is_member).collect();
    let means = Dimension::ALL.map(|dimension| {
        let hosts = || members.iter().map(|host| &model.hosts[*host]);
        let capacity: f64 = hosts().map(|host| host.capacity[dimension]).sum();
        if members.is_empty() { 0.0 } else { hosts().map(|host| host.amount[dimension]).sum::<f64>() / capacity }
    });
    let mut balancer = Balancer { model, members, means: ByDimension(means), band, copies: false, steps: 0, work: 0 };
    let hot = balancer.fix_hot();
    for (dimensions, copies) in [(&[Load][..], false), (&[Load, Bytes], copies), (&[Count], copies)] {
        (balancer.copies, balancer.work) = (copies, 0);
        while balancer.even(dimensions) {}
    }
    leader_counts::even(balancer.model, |high, low, has_begun| too_far(high, low, band.width(has_begun)));
    balancer.result(hot)
}

/// A possible move of the replica at `position` of partition `index` to the host `to`.
#[derive(Clone, Copy, Debug)]
struct Offer {
    /// Higher is better.
    merit: (isize, f64),
    index: PartId,
    position: usize,
    to: HostId,
}

impl Offer {
    fn keep_best(self, best: &mut Option<Self>) {
        if best.is_none_or(|best| self.merit > best.merit) {
            *best = Some(self);
        }
    }
}

#[derive(Debug)]
struct Balancer<'m, 'a> {
    model: &'m mut Model<'a>,
    members: Vec<HostId>,
    /// The members' mean level in each dimension. No step changes it.
    means: ByDimension<f64>,
    band: Band,
    /// Whether replicas may move.
    copies: bool,
    steps: usize,
    work: usize,
}

impl Balancer<'_, '_> {
    /// Returns the host's level as a multiple of the mean; 1 in a dimension that nothing has weight in.
    fn level(&self, host: HostId, dimension: Dimension) -> f64 {
        let mean = self.means[dimension];
        if mean > 1e-9 { self.model.hosts[host].level(dimension) / mean } else { 1.0 }
    }

    fn width(&self, dimension: Dimension) -> f64 {
        let width = self.band.width(!self.model.drafts.is_empty());
        if dimension == Count { width } else { width.max(NOISE) }
    }

    fn is_wanted(&self, dimension: Dimension, from: HostId, to: HostId) -> bool {
        let count = |host: HostId| self.model.hosts[host].held.len();
        too_far(self.level(from, dimension), self.level(to, dimension), self.width(dimension))
            && (dimension != Count || count(from) >= count(to) + 2)
    }

    /// Finds the partitions that would put any broker above the wide band, and keeps each broker's hottest one there.
    fn fix_hot(&mut self) -> Vec<Obstacle> {
        let model = &mut *self.model;
        let capacity = self.members.iter().map(|host| model.hosts[*host].capacity[Load]).fold(0.0, f64::max);
        let share = capacity * self.means[Load];
        let is_hot = |index: &PartId| share > 0.0 && model.parts[*index].leader_load > share * (1.0 + BAND_START);
        let mut hot: Vec<PartId> = model.parts.ids().filter(is_hot).collect();
        hot.sort_by(|a, b| model.parts[*b].leader_load.total_cmp(&model.parts[*a].leader_load));
        let (mut leaders, mut obstacles) = (Vec::new(), Vec::new());
        for index in hot {
            let leader = model.hosts[model.places_of(&model.parts[index])[0]].id;
            let part = &mut model.parts[index];
            part.is_hot = !leaders.contains(&leader);
            leaders.push(leader);
            let text = format!(
                "topic `{}` partition {} alone has {:.0}% of a broker's share of the load, so no move can even it out; \
                 spread its records over more partitions",
                part.topic.name,
                part.tp.partition,
                100.0 * part.leader_load / share
            );
            obstacles.push(Obstacle { kind: ObstacleKind::HotPartition, broker: Some(leader), text });
        }
        obstacles
    }

    /// Takes steps for the most uneven broker, until each is within the band or has no step. Returns whether it took any.
    fn even(&mut self, dimensions: &[Dimension]) -> bool {
        let before = self.steps;
        let mut is_stuck = self.model.hosts.map(|_| ByDimension([false; 3]));
        while self.work < WORK_MAX {
            let all = self.members.iter().flat_map(|host| dimensions.iter().map(move |dimension| (*host, *dimension)));
            let distance = |(host, dimension): (HostId, Dimension)| (self.level(host, dimension) - 1.0).abs();
            let uneven = all.filter(|it| !is_stuck[it.0][it.1] && distance(*it) > self.width(it.1));
            let Some((host, dimension)) = uneven.max_by(|a, b| distance(*a).total_cmp(&distance(*b))) else {
                return self.steps > before;
            };
            self.work += self.members.len() / 4;
            if (dimension == Load && self.shift_leader(host)) || (self.copies && self.move_replica(host, dimension)) {
                self.steps += 1;
            } else {
                is_stuck[host][dimension] = true;
            }
        }
        self.model.is_cut_short = true;
        false
    }

    /// Returns by how much the cost falls if `weight` goes from one host to another; `None` if that is not enough, or if
    /// `dimension` does not gain.
    fn gain(&self, weight: ByDimension<f64>, dimension: Dimension, from: HostId, to: HostId) -> Option<f64> {
        let (from, to) = (&self.model.hosts[from], &self.model.hosts[to]);
        let (mut benefit, mut harm) = (0.0, 0.0);
        for it in [Load, Bytes] {
            let downhill = 2.0 * weight[it] * (from.level(it) - to.level(it));
            let overshoot = weight[it] * weight[it] * (1.0 / from.capacity[it] + 1.0 / to.capacity[it]);
            if it == dimension && downhill <= overshoot {
                return None;
            }
            benefit += downhill.max(0.0);
            harm += overshoot + (-downhill).max(0.0);
        }
        let starts = self.model.drafts.is_empty() && self.band.start > self.band.stop;
        (benefit > harm * if starts { START_MARGIN } else { MARGIN }).then_some(benefit - harm)
    }

    /// Passes the partitions of `host` to `offer`, a chunk at a time, until one chunk has an offer. Returns the best
    /// one, and the number of examined partitions.
    fn scan(&self, host: HostId, mut offer: impl FnMut(PartId, &mut Option<Offer>)) -> (Option<Offer>, usize) {
        let chunks = self.model.hosts[host].held.chunks(CHUNK);
        let count = chunks.len();
        let (mut best, mut work) = (None, 1);
        for chunk in chunks.cycle().skip(self.steps % count.max(1)).take(count) {
            chunk.iter().for_each(|index| offer(*index, &mut best));
            work += chunk.len();
            if best.is_some() {
                break;
            }
        }
        (best, work)
    }

    /// Moves the best leadership to or from `host`. Returns whether there was one.
    fn shift_leader(&mut self, host: HostId) -> bool {
        let model = &*self.model;
        let (best, work) = self.scan(host, |index, best| {
            let part = &model.parts[index];
            let (places, extra) = (model.places_of(part), part.leader_load - part.follower_load);
            let from = places[0];
            if extra <= 0.0 || !part.may_reorder || part.is_hot || !model.hosts[from].is_member {
                return;
            }
            for (position, to) in places.iter().copied().enumerate().skip(1) {
                if (host == from || host == to)
                    && model.hosts[to].leads
                    && self.is_wanted(Load, from, to)
                    && let Some(gain) = self.gain(ByDimension([extra, 0.0, 0.0]), Load, from, to)
                {
                    Offer { merit: (0, gain), index, position, to }.keep_best(best);
                }
            }
        });
        self.work += work;
        let Some(Offer { index, position, to, .. }) = best else { return false };
        let reason = self.reason(Load, self.model.places_of(&self.model.parts[index])[0], to);
        self.model.promote(index, position);
        self.model.explain(index, Rule::Leaders, reason);
        true
    }

    /// Moves the best replica to or from `host`. Returns whether there was one.
    fn move_replica(&mut self, host: HostId, dimension: Dimension) -> bool {
        let (mut best, mut offers) = (None, 0);
        for (from, to) in self.pairs(host, dimension) {
            let (offer, work) = self.best_replica(dimension, from, to);
            self.work += work;
            let Some(offer) = offer else { continue };
            offer.keep_best(&mut best);
            offers += 1;
            if dimension == Count || offers == OFFERS_MAX {
                break;
            }
        }
        let Some(Offer { index, position, to, .. }) = best else { return false };
        if !self.model.may_copy(1) {
            self.copies = false;
            return false;
        }
        let reason = self.reason(dimension, self.model.places_of(&self.model.parts[index])[position], to);
        self.model.replace(index, position, to);
        self.model.explain(index, Rule::Replicas, reason);
        true
    }

    /// Returns the sources and targets to try for `host`, the most distant partner first.
    fn pairs(&self, host: HostId, dimension: Dimension) -> Vec<(HostId, HostId)> {
        let (hosts, gives) = (&self.model.hosts, self.level(host, dimension) > 1.0);
        let pairs = self.members.iter().map(|other| if gives { (host, *other) } else { (*other, host) });
        let mut pairs: Vec<_> =
            pairs.filter(|(from, to)| hosts[*to].receives && self.is_wanted(dimension, *from, *to)).collect();
        let gap = |(from, to): (HostId, HostId)| hosts[from].level(dimension) - hosts[to].level(dimension);
        pairs.sort_by(|a, b| gap(*b).total_cmp(&gap(*a)));
        let others = pairs.split_off(pairs.len().min(PARTNERS_MAX));
        pairs.extend(
            others.into_iter().filter(|(from, to)| hosts[*from].rack == hosts[*to].rack).take(RACK_PARTNERS_MAX),
        );
        pairs
    }

    /// Returns the best move of a replica between two hosts, and the work of finding it.
    fn best_replica(&self, dimension: Dimension, from: HostId, to: HostId) -> (Option<Offer>, usize) {
        let model = &*self.model;
        let spread =
            |part: &Part<'_>| model.hosts[from].siblings(part) as isize - model.hosts[to].siblings(part) as isize;
        self.scan(from, |index, best| {
            let part = &model.parts[index];
            let is_taken = part.draft.is_some_and(|draft| model.drafts[draft].rule < Rule::Leaders);
            let has_weight = part.leader_load > 0.0 || part.size > 0.0;
            let serves = if dimension == Count { !has_weight && part.peak_load == 0.0 } else { has_weight };
            if !part.may_move || part.rests || is_taken || part.is_metadata() || !serves {
                return;
            }
            let Some(position) = model.places_of(part).iter().position(|place| *place == from) else { return };
            if position == 0 && (part.is_hot || !part.may_reorder) {
                return;
            }
            let merit = if dimension == Count {
                (spread(part), -part.bytes)
            } else {
                let Some(gain) = self.gain(part.weight(position), dimension, from, to) else { return };
                // Each move counts as much as a mean partition on top of its bytes. Otherwise the small partitions would
                // be used up first, and only large ones be left for the last per cent.
                let per_byte = gain / (part.bytes + model.mean_bytes + 1.0);
                if best.is_some_and(|best| per_byte <= best.merit.1) {
                    return;
                }
                (0, if spread(part) > 0 { per_byte } else { per_byte * CROWDING })
            };
            if best.is_none_or(|best| merit > best.merit) && model.may_receive(part, position, to) {
                *best = Some(Offer { merit, index, position, to });
            }
        })
    }

    fn reason(&self, dimension: Dimension, from: HostId, to: HostId) -> String {
        let (many, few) = (&self.model.hosts[from], &self.model.hosts[to]);
        if dimension == Count {
            return format!(
                "broker {} has {} replicas, and broker {} has {}",
                many.id,
                many.held.len(),
                few.id,
                few.held.len()
            );
        }
        format!(
            "{}, and broker {} has {:.0}%",
            self.above(from, dimension),
            few.id,
            100.0 * self.level(to, dimension).max(0.0)
        )
    }

    fn above(&self, host: HostId, dimension: Dimension) -> String {
        let what = if dimension == Load { "load" } else { "stored bytes" };
        format!(
            "broker {} has {:.0}% of the mean {what}",
            self.model.hosts[host].id,
            100.0 * self.level(host, dimension)
        )
    }

    fn result(&self, hot: Vec<Obstacle>) -> Balanced {
        let all = || self.members.iter().flat_map(|host| [(*host, Load), (*host, Bytes)]);
        let level = |(host, dimension): (HostId, Dimension)| self.level(host, dimension);
        let is_named = |host: HostId| hot.iter().any(|obstacle| obstacle.broker == Some(self.model.hosts[host].id));
        let above = all().filter(|it| level(*it) > 1.0 + BAND_START && !is_named(it.0));
        let uneven = above.max_by(|a, b| level(*a).total_cmp(&level(*b))).map(|(host, dimension)| Obstacle {
            kind: ObstacleKind::Unbalanced,
            broker: Some(self.model.hosts[host].id),
            text: format!(
                "{}, and no move would help now: its partitions are pinned, resting or too large, or racks and disk \
                 space allow none",
                self.above(host, dimension)
            ),
        });
        Balanced { is_even: all().all(|it| (level(it) - 1.0).abs() <= self.band.stop), hot, uneven }
    }
}
