//! Evens out the numbers of preferred leaders, with the partitions whose load does not matter.

use std::collections::VecDeque;

use flowstone_coordination::metadata::change::Rule;

use super::ids::{ById, HostId, PartId};
use super::model::Model;

/// Number of partitions that one plan examines, which bounds its time.
const WORK_MAX: usize = 1_000_000;

/// One change of a chain: the leadership of `led[from][at]` goes to the replica at `position`.
#[derive(Clone, Copy, Debug)]
struct Link {
    from: HostId,
    at: usize,
    position: usize,
}

/// Changes preferred leaders until no two counts differ by two or more and are also `too_far` apart. That function gets
/// the two counts as multiples of the mean, and whether the plan has changed anything yet.
pub(super) fn even(model: &mut Model<'_>, too_far: impl Fn(f64, f64, bool) -> bool) {
    let (mut counts, mut led) = (model.hosts.map(|_| 0usize), model.hosts.map(|_| Vec::<PartId>::new()));
    for (index, part) in model.parts.ids().zip(model.parts.iter()).filter(|(_, part)| !part.is_metadata()) {
        let leader = model.places_of(part)[0];
        counts[leader] += 1;
        if part.may_reorder && part.leader_load == 0.0 && part.peak_load == 0.0 {
            led[leader].push(index);
        }
    }
    let members: Vec<HostId> = model.hosts.ids().filter(|host| model.hosts[*host].is_member).collect();
    let mean = (members.iter().map(|host| counts[*host]).sum::<usize>() as f64 / members.len().max(1) as f64).max(1.0);
    // A host is stuck if no chain from it ends at a host with few enough. That stays true, because only hosts that are
    // not stuck change, and the highest count among them falls.
    let mut is_stuck = model.hosts.map(|_| false);
    let mut work = 0;
    while work < WORK_MAX {
        let open = || model.hosts.ids().filter(|host| !is_stuck[*host]);
        let Some(start) = open().max_by_key(|host| counts[*host]) else { return };
        let has_begun = !model.drafts.is_empty();
        let is_end = |host: HostId| {
            let (most, few) = (counts[start], counts[host]);
            model.hosts[host].leads && few + 2 <= most && too_far(most as f64 / mean, few as f64 / mean, has_begun)
        };
        if !open().any(is_end) {
            return;
        }
        work += model.hosts.len();
        let (came, end) = search(model, &led, &is_stuck, start, is_end, &mut work);
        let Some(end) = end else {
            is_stuck[start] = true;
            came.ids().for_each(|host| is_stuck[host] |= came[host].is_some());
            continue;
        };
        let (many, few) = (model.hosts[start].id, model.hosts[end].id);
        let reason =
            format!("broker {many} leads {} partitions, and broker {few} leads {}", counts[start], counts[end]);
        let mut to = end;
        while let Some(Link { from, at, position }) = came[to] {
            let index = led[from].swap_remove(at);
            led[to].push(index);
            model.promote(index, position);
            model.explain(index, Rule::Leaders, reason.clone());
            to = from;
        }
        counts[start] -= 1;
        counts[end] += 1;
    }
    model.is_cut_short = true;
}

/// Finds the shortest chain of changes that takes one leadership from `start` to a host that `is_end`. A chain is needed
/// if the two share no partition. Returns the link by which each host was reached, and the end if there is one.
fn search(
    model: &Model<'_>,
    led: &ById<HostId, Vec<PartId>>,
    is_stuck: &ById<HostId, bool>,
    start: HostId,
    is_end: impl Fn(HostId) -> bool,
    work: &mut usize,
) -> (ById<HostId, Option<Link>>, Option<HostId>) {
    let mut came: ById<HostId, Option<Link>> = led.map(|_| None);
    let mut queue = VecDeque::from([start]);
    while let Some(from) = queue.pop_front() {
        for (at, index) in led[from].iter().enumerate() {
            *work += 1;
            for (position, to) in model.places_of(&model.parts[*index]).iter().copied().enumerate().skip(1) {
                if to == start || came[to].is_some() || is_stuck[to] || !model.hosts[to].leads {
                    continue;
                }
                came[to] = Some(Link { from, at, position });
                if is_end(to) {
                    return (came, Some(to));
                }
                queue.push_back(to);
            }
        }
    }
    (came, None)
}
