//! Rule 1: replaces the replicas of brokers that have been dead for `autopilot.dead_after`, or whose disk has failed or
//! hung for that long.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::change::Rule;
use flowstone_coordination::metadata::ranking::Ranking;
use flowstone_coordination::metadata::unfit::Unfit;
use flowstone_protocol::BrokerId;

use super::Facts;
use super::ids::{HostId, PartId};
use super::model::{DISK_SHARE_MAX, Model, Part};
use crate::action::{Obstacle, ObstacleKind};
use crate::times::roughly;
use crate::watch::is_up;

/// Why a dead broker's replica stays where it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stays {
    NoMajority,
    NoBroker,
    NoSpace,
    /// The whole rack is dead, and the other racks would pass `autopilot.disk_max`.
    NoSpaceForRack,
    /// Somebody else is moving the partition, and the dead broker is among its targets.
    ForeignMove,
    /// A move ends only when all its target replicas are in sync, so all dead ones are replaced together.
    OtherIsDown,
    /// This broker has another replica. The partition may well work, but a new replica may not reach that broker.
    Unreachable(BrokerId),
    Unreported,
}

impl Stays {
    fn explain(self, replicas: usize, is_of_disk: bool) -> (ObstacleKind, String) {
        let (kind, why) = match self {
            Self::NoMajority if is_of_disk => (
                ObstacleKind::CannotHeal,
                "their partitions have no majority: repair the disk, or stop the broker and see `flowstone partition recover`",
            ),
            Self::NoMajority => (
                ObstacleKind::CannotHeal,
                "their partitions have no majority: start the broker, or see `flowstone partition recover`",
            ),
            Self::NoBroker => (ObstacleKind::CannotHeal, "no other broker can take them: add one"),
            Self::NoSpace => (ObstacleKind::CannotHeal, "no other broker has disk space for them: add one"),
            Self::NoSpaceForRack => (
                ObstacleKind::CannotHeal,
                "its whole rack is dead, and the other disks would pass `autopilot.disk_max`: add a broker, or raise that",
            ),
            Self::ForeignMove => (
                ObstacleKind::CannotHeal,
                "somebody is moving their partitions: see `flowstone partition list --moving`, and cancel those moves",
            ),
            Self::OtherIsDown => (ObstacleKind::Waiting, "their partitions wait for another replica that is down"),
            Self::Unreachable(broker) => {
                let text = format!(
                    "{replicas} of its replicas stay, because most brokers cannot reach broker {broker}, which has \
                     another replica: check the network, the firewalls and `advertise.peer`"
                );
                return (ObstacleKind::CannotHeal, text);
            }
            Self::Unreported => {
                (ObstacleKind::Waiting, "the controller waits for leaders, sizes or disks to be reported")
            }
        };
        (kind, format!("{replicas} of its replicas stay, because {why}"))
    }
}

/// How far healing may fill disks, and what follows for all partitions alike.
#[derive(Clone, Copy, Debug)]
struct Limit {
    share: f64,
    space_max: f64,
    /// Why a replica stays if no disk takes it.
    lack: Stays,
}

pub(super) fn apply(
    model: &mut Model<'_>,
    facts: &Facts<'_>,
    until_overdue: &BTreeMap<BrokerId, Duration>,
) -> Vec<Obstacle> {
    let dead = |broker: BrokerId| facts.watch.describe_loss(broker, facts.now);
    let mut obstacles = Vec::new();
    let mut is_overdue = model.hosts.map(|_| false);
    let mut lost = Vec::new();
    for (broker, left) in until_overdue {
        let Some(host) = model.host(*broker).filter(|host| !model.hosts[*host].held.is_empty()) else { continue };
        if left.is_zero() {
            is_overdue[host] = true;
            lost.extend(model.hosts[host].held.iter().map(|index| (urgency(&model.parts[*index]), *index, *broker)));
        } else {
            let text = format!("{}; {}", dead(*broker), prospect(model, host, *left));
            obstacles.push(Obstacle { kind: ObstacleKind::Waiting, broker: Some(*broker), text });
        }
    }
    lost.sort_unstable();
    let mut rack_lives = vec![false; model.rack_names.len()];
    for (host, broker) in model.hosts.iter().zip(facts.table.brokers()) {
        rack_lives[host.rack] |= !broker.fenced;
    }

    let is_uncertain = model.hosts.iter().any(|host| host.is_member && host.disk.is_uncertain);
    let [of_broker, of_rack] = [(DISK_SHARE_MAX, Stays::NoSpace), (facts.settings.disk_max(), Stays::NoSpaceForRack)]
        .map(|(share, lack)| Limit {
            share,
            space_max: model.space_max(share),
            lack: if is_uncertain { Stays::Unreported } else { lack },
        });
    let mut staying: BTreeMap<(BrokerId, Stays), usize> = BTreeMap::new();
    for (_, index, broker) in lost {
        let part = &model.parts[index];
        // The autopilot cancels its own move first.
        if part.draft.is_some() || part.entry.autopilot_rule().is_some() {
            continue;
        }
        let places = model.places_of(part);
        let positions: Vec<usize> = (0..places.len()).filter(|position| is_overdue[places[*position]]).collect();
        let is_rack_dead = positions.iter().any(|position| !rack_lives[model.hosts[places[*position]].rack]);
        let limit = if is_rack_dead { of_rack } else { of_broker };
        if let Some(stays) = hindrance(model, facts, part, positions.len(), limit) {
            *staying.entry((broker, stays)).or_default() += 1;
        } else if model.may_copy(positions.len()) {
            for position in positions {
                let allowed = |host: HostId| takes(model, &model.parts[index], host, limit.share);
                let target = model.best_target(Ranking::Heal, index, position, allowed);
                model.replace(index, position, target.expect("`hindrance` has counted the targets"));
            }
            prefer_a_leader(model, index);
            model.explain(index, Rule::Heal, dead(broker));
        }
    }
    obstacles.extend(staying.into_iter().map(|((broker, stays), replicas)| {
        let (kind, why) = stays.explain(replicas, facts.watch.disk_fault(broker).is_some());
        Obstacle { kind, broker: Some(broker), text: format!("{}; {why}", dead(broker)) }
    }));
    obstacles
}

/// Says what becomes of the replicas of `host` if it is still dead after `left`.
fn prospect(model: &Model<'_>, host: HostId, left: Duration) -> String {
    let held = &model.hosts[host].held;
    let has_taker = |part: &Part<'_>| {
        let places = model.places_of(part);
        model.hosts.ids().any(|other| model.hosts[other].is_member && !places.contains(&other))
    };
    let (all, left) = (held.len(), roughly(left));
    match held.iter().filter(|index| has_taker(&model.parts[**index])).count() {
        0 => "no other broker can take its replicas: start it, or add a broker".to_owned(),
        taken if taken == all => format!("its replicas go to other brokers in {left}"),
        taken => {
            format!("{taken} of its {all} replicas go to other brokers in {left}, and no broker can take the rest")
        }
    }
}

/// Makes another replica the preferred leader if the first one should stay a follower.
fn prefer_a_leader(model: &mut Model<'_>, index: PartId) {
    let places = model.places_of(&model.parts[index]);
    if model.hosts[places[0]].condition.stays_follower()
        && let Some(position) = places.iter().position(|host| model.hosts[*host].leads)
    {
        model.promote(index, position);
    }
}

/// Returns the rank of a partition in the order of healing: the metadata, the coordinators, then all others.
fn urgency(part: &Part<'_>) -> u8 {
    match part.is_metadata() {
        true => 0,
        false if part.topic.internal && InternalTopic::named(&part.topic.name).is_some() => 1,
        false => 2,
    }
}

fn takes(model: &Model<'_>, part: &Part<'_>, at: HostId, share_max: f64) -> bool {
    let host = &model.hosts[at];
    let has_space = part.is_metadata() || host.disk.fits(part.bytes, share_max);
    host.is_member && has_space && !model.places_of(part).contains(&at)
}

/// Returns why the `overdue` replicas of `part` cannot be replaced now.
fn hindrance(model: &Model<'_>, facts: &Facts<'_>, part: &Part<'_>, overdue: usize, limit: Limit) -> Option<Stays> {
    let (table, replicas) = (facts.table, part.entry.replicas());
    let up = replicas.iter().filter(|place| is_up(table, &facts.usage.unfit, place)).count();
    // These replicas may be part of a working majority.
    let unreachable = || {
        replicas.iter().filter(|place| {
            facts.usage.unfit.outage(place.broker) == Some(Unfit::Unreachable)
                && table.broker(place.broker).is_some_and(|it| !it.fenced && it.directory == place.directory)
        })
    };
    let hosts = || model.hosts.ids();
    let others = || hosts().filter(|host| model.hosts[*host].is_member && !model.places_of(part).contains(host));
    // The metadata cannot tell learners from voters. A live leader shows that the voters have a majority.
    let is_led = part.entry.leader().is_none_or(|leader| table.broker(leader.broker).is_some_and(|it| !it.fenced));
    let may_fit = part.is_metadata() || part.bytes <= limit.space_max;
    Some(if part.entry.is_changing() {
        if part.entry.may_remove() { Stays::OtherIsDown } else { Stays::ForeignMove }
    } else if up + unreachable().count() <= replicas.len() / 2 {
        Stays::NoMajority
    } else if others().nth(overdue - 1).is_none() {
        Stays::NoBroker
    } else if let Some(place) = unreachable().next() {
        Stays::Unreachable(place.broker)
    } else if up + overdue < replicas.len() {
        Stays::OtherIsDown
    } else if !part.is_measured || !(is_led || part.is_metadata()) {
        Stays::Unreported
    } else if may_fit && hosts().filter(|host| takes(model, part, *host, limit.share)).nth(overdue - 1).is_some() {
        return None;
    } else {
        limit.lack
    })
}
