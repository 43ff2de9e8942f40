//! Rule 3: moves one replica of each partition that would lose its majority with one rack, although it need not.
//!
//! A plan that a person has asked for separates any replicas that share a rack, such as the two of a partition.

use flowstone_coordination::metadata::change::Rule;
use flowstone_coordination::metadata::racks::Racks;
use flowstone_coordination::metadata::ranking::Ranking;

use super::Facts;
use super::ids::{HostId, PartId};
use super::model::{Host, Model, Part};
use crate::action::{Obstacle, ObstacleKind, brokers};

pub(super) fn apply(model: &mut Model<'_>, facts: &Facts<'_>) -> Option<Obstacle> {
    if model.rack_names.len() < 2 {
        return None;
    }
    let racks = Racks::of(facts.table);
    let has_space = |host: &&Host| host.receives && (model.is_manual || host.disk.fits(0.0, model.disk_limit));
    let mut open: Vec<usize> = model.hosts.iter().filter(has_space).map(|host| host.rack).collect();
    open.sort_unstable();
    open.dedup();
    let (mut pinned, mut stuck) = (0, 0);
    let mut first_pinned = None;
    // The internal topics come first, because the metadata's vote matters most.
    let (mut order, others): (Vec<PartId>, Vec<PartId>) =
        model.parts.ids().partition(|it| model.parts[*it].topic.internal);
    order.extend(others);
    for index in order {
        let part = &model.parts[index];
        let Some((position, company)) = crowded(model, part) else { continue };
        let is_due = || model.is_manual || racks.avoidable_majority(&brokers(part.entry.replicas())).is_some();
        if part.draft.is_some() || !is_due() {
            continue;
        }
        if part.entry.is_pinned() {
            pinned += 1;
            first_pinned.get_or_insert_with(|| format!("{} {}", part.topic.name, part.tp.partition));
        }
        if !part.may_move || part.rests {
            continue;
        }
        let is_better = |rack: usize| model.others_in_rack(part, position, rack) < company;
        let allowed = |host: HostId| is_better(model.hosts[host].rack) && model.may_receive(part, position, host);
        let may_exist = part.is_metadata() || open.iter().any(|rack| is_better(*rack));
        let Some(target) = may_exist.then(|| model.best_target(Ranking::Improve, index, position, allowed)).flatten()
        else {
            stuck += 1;
            continue;
        };
        let (rack, replicas) = (model.rack_names[model.hosts[model.places_of(part)[position]].rack], part.places.len());
        let reason = format!("{} of its {replicas} replicas are in rack `{}`", company + 1, rack.escape_debug());
        if !model.may_copy(1) {
            break;
        }
        model.replace(index, position, target);
        model.explain(index, Rule::Racks, reason);
    }
    let unpin = format!("as with `flowstone partition move {} --unpin`", first_pinned.unwrap_or_default());
    let text = match (pinned, stuck) {
        (0, 0) => return None,
        (_, 0) => format!("they are pinned: move them, or unpin them, {unpin}"),
        (0, _) => "no broker in another rack can take a replica: start or add one".to_owned(),
        _ => format!(
            "{pinned} are pinned, and no broker in another rack can take a replica of the others; unpin them, {unpin}"
        ),
    };
    let text = format!("{} partition(s) would lose their majority with one rack; {text}", pinned + stuck);
    Some(Obstacle { kind: ObstacleKind::Racks, broker: None, text })
}

/// Returns a replica in the partition's fullest rack, and the number of others there; `None` if no two share a rack. It
/// is the last follower there, so that the leader stays.
fn crowded(model: &Model<'_>, part: &Part<'_>) -> Option<(usize, usize)> {
    let leader = part.entry.leader().map(|leader| leader.broker);
    let ranked = model.places_of(part).iter().enumerate().map(|(position, host)| {
        let host = &model.hosts[*host];
        (model.others_in_rack(part, position, host.rack), Some(host.id) != leader, position)
    });
    ranked.max().map(|(company, _, position)| (position, company)).filter(|(_, company)| *company > 0)
}
