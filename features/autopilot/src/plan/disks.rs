//! Rule 2: moves replicas off disks that are above `autopilot.disk_max`, or will be within the forecast.

use flowstone_coordination::metadata::change::Rule;
use flowstone_coordination::metadata::ranking::Ranking;

use super::Facts;
use super::ids::{HostId, PartId};
use super::model::{Disk, Model, Part};
use crate::action::{Obstacle, ObstacleKind};
use crate::times::roughly;

/// Share of its size that a disk sheds at a time if its broker calls it full although it is below the limit.
const FULL_DISK_STEP: f64 = 0.01;
/// Number of partitions of one broker for which a target is sought in vain, before the search ends.
const MISSES_MAX: usize = 50;

pub(super) fn apply(model: &mut Model<'_>, facts: &Facts<'_>) -> Vec<Obstacle> {
    let disk_max = facts.settings.disk_max();
    let is_over = |host: &HostId| model.hosts[*host].is_member && excess(&model.hosts[*host].disk, disk_max) > 0.0;
    let mut over: Vec<HostId> = model.hosts.ids().filter(is_over).collect();
    over.sort_by(|a, b| model.hosts[*b].disk.share().total_cmp(&model.hosts[*a].disk.share()));
    let mut obstacles = Vec::new();
    for host in over {
        let reason = reason(model, facts, host);
        shed(model, host, disk_max, &reason);
        let host = &model.hosts[host];
        if host.disk.leaving > 0.0 || host.held.is_empty() || model.is_cut_short {
            continue;
        }
        let is_unreported =
            host.held.iter().all(|index| !model.parts[*index].is_measured || model.parts[*index].is_metadata());
        let (kind, why) = match is_unreported && facts.loads.silent(facts.table, &facts.times, facts.now).is_some() {
            true => (ObstacleKind::Waiting, "the controller waits for the sizes of its partitions"),
            false => (
                ObstacleKind::DiskFull,
                "its partitions are pinned or cannot move, or no other broker has space: add a broker, or lower retention",
            ),
        };
        obstacles.push(Obstacle { kind, broker: Some(host.id), text: format!("{reason}; {why}") });
    }
    obstacles
}

/// Returns the bytes that must still leave the disk.
fn excess(disk: &Disk, disk_max: f64) -> f64 {
    let above = disk.used - disk.leaving + disk.growth.max(0.0) - disk_max * disk.total;
    match disk.is_full {
        _ if disk.total == 0.0 => 0.0,
        true => above.max(FULL_DISK_STEP * disk.total - disk.leaving),
        false => above,
    }
}

fn reason(model: &Model<'_>, facts: &Facts<'_>, host: HostId) -> String {
    let (broker, disk) = (model.hosts[host].id, &model.hosts[host].disk);
    let (percent, limit) = ((disk.share() * 100.0).round(), facts.settings.disk_max_percent);
    if disk.is_full {
        format!("the disk of broker {broker} is full")
    } else if disk.share() > facts.settings.disk_max() {
        format!("the disk of broker {broker} is {percent}% full, which is above {limit}%")
    } else {
        format!(
            "the disk of broker {broker} is {percent}% full, and will pass {limit}% within {}",
            roughly(facts.times.forecast)
        )
    }
}

/// Moves the smallest partition that is enough, or else the largest ones, until the disk is below the limit.
fn shed(model: &mut Model<'_>, host: HostId, disk_max: f64, reason: &str) {
    let relief = |part: &Part<'_>| part.bytes + part.growth.max(0.0);
    let space_max = model.space_max(model.disk_limit);
    let helps = |index: &PartId| {
        let part = &model.parts[*index];
        part.may_move && part.draft.is_none() && part.bytes > 0.0 && part.bytes <= space_max
    };
    let mut candidates: Vec<PartId> = model.hosts[host].held.iter().copied().filter(helps).collect();
    candidates.sort_by(|a, b| relief(&model.parts[*a]).total_cmp(&relief(&model.parts[*b])));
    let mut misses = 0;
    while !candidates.is_empty() && misses < MISSES_MAX {
        let excess = excess(&model.hosts[host].disk, disk_max);
        if excess <= 0.0 {
            return;
        }
        let enough = candidates.partition_point(|index| relief(&model.parts[*index]) < excess);
        let index = candidates.remove(enough.min(candidates.len() - 1));
        let part = &model.parts[index];
        let Some(position) = model.places_of(part).iter().position(|place| *place == host) else { continue };
        let allowed = |other: HostId| model.has_space(part, other) && model.may_receive(part, position, other);
        let Some(target) = model.best_target(Ranking::Improve, index, position, allowed) else {
            misses += 1;
            continue;
        };
        if !model.may_copy(1) {
            return;
        }
        model.replace(index, position, target);
        model.explain(index, Rule::Disks, reason.to_owned());
    }
}
