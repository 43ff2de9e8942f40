//! Chooses the standbys of each task: the members that keep a copy of its state in case its owner fails.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::member::Taker;
use super::owners::Place;

/// Returns the tasks for which each of `takers` is a standby. Each task gets `wanted` standbys, as far as there are
/// members besides its owner.
pub(super) fn place(places: &BTreeMap<i32, Place>, takers: &[Taker<'_>], wanted: usize) -> Vec<BTreeSet<i32>> {
    if wanted == 0 {
        return Vec::new();
    }
    let may_copy = |at: usize, task: i32| places.get(&task).is_some_and(|place| place.owner != at);
    let kept = takers.iter().enumerate().map(|(at, taker)| {
        let tasks = taker.copies.standbys.iter().copied();
        tasks.filter(|task| may_copy(at, *task)).collect()
    });
    let mut copies: Vec<BTreeSet<i32>> = kept.collect();
    // A member that has not reported yet may have the copies that seem to be missing.
    let knows_all = !takers.iter().any(Taker::is_awaited);
    for (&task, place) in places {
        let others = (0..takers.len()).filter(|at| *at != place.owner);
        let (mut holders, mut others): (Vec<usize>, Vec<usize>) = others.partition(|at| copies[*at].contains(&task));
        if holders.len() > wanted {
            holders.sort_by_key(|at| (place.next == Some(*at), takers[*at].lag(task), copies[*at].len()));
            for at in &holders[wanted..] {
                copies[*at].remove(&task);
            }
        } else if holders.len() < wanted && knows_all {
            others.sort_by_cached_key(|at| (takers[*at].lag(task), copies[*at].len()));
            for at in others.into_iter().take(wanted - holders.len()) {
                copies[at].insert(task);
            }
        }
    }
    while knows_all && let Some((task, from, to)) = evening_move(&copies, takers, may_copy) {
        copies[from].remove(&task);
        copies[to].insert(task);
    }
    copies
}

/// Returns a task, a standby of it, and a member with at least two copies fewer that can take that standby's place.
fn evening_move(
    copies: &[BTreeSet<i32>],
    takers: &[Taker<'_>],
    may_copy: impl Fn(usize, i32) -> bool,
) -> Option<(i32, usize, usize)> {
    let mut by_count: Vec<usize> = (0..takers.len()).collect();
    by_count.sort_by_key(|at| copies[*at].len());
    by_count.iter().rev().find_map(|&from| {
        by_count.iter().take_while(|to| copies[**to].len() + 2 <= copies[from].len()).find_map(|&to| {
            let tasks = copies[from].difference(&copies[to]).copied().filter(|task| may_copy(to, *task));
            let cheapest = tasks.min_by_key(|task| (takers[to].lag(*task), Reverse(takers[from].lag(*task))));
            cheapest.map(|task| (task, from, to))
        })
    })
}
