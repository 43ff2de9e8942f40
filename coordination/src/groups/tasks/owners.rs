//! Chooses the owner of each task, and the member that warms up to take it over.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::member::{NO_STATE, READY_BELOW, Taker};

/// Owner of a task. Members are indexes into the list of takers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub(super) owner: usize,
    /// Member that gets the task once it is ready.
    pub(super) next: Option<usize>,
}

/// Places `tasks` on `takers`, each of which can read all of them. There must be at least one taker.
pub(super) fn place(tasks: Range<i32>, takers: &[Taker<'_>]) -> BTreeMap<i32, Place> {
    let mut places = kept(&tasks, takers);
    let mut counts = vec![0; takers.len()];
    places.values().for_each(|place| counts[place.owner] += 1);

    let unowned: BTreeSet<i32> = tasks.clone().filter(|task| !places.contains_key(task)).collect();
    let mut readiest_first: Vec<i32> = unowned.iter().copied().collect();
    // Tasks without state come last, because they can go to any member that has too few.
    readiest_first.sort_by_cached_key(|task| takers.iter().map(|taker| taker.lag(*task)).min());
    for task in readiest_first {
        let rank = |at: &usize| {
            let taker = &takers[*at];
            (!taker.is_present(), taker.state.is_away, taker.lag(task), counts[*at])
        };
        let Some(owner) = (0..takers.len()).min_by_key(rank) else { break };
        counts[owner] += 1;
        places.insert(task, Place { owner, next: None });
    }

    let mut shares = Shares::new(counts);
    for Move { fitness, task, to, .. } in preferred_moves(&tasks, takers, &unowned) {
        let Some(place) = places.get_mut(&task).filter(|place| place.next.is_none()) else { continue };
        if shares.gives(place.owner) && shares.takes(to) {
            shares.shift(place.owner, to);
            match fitness {
                Fitness::Ready => place.owner = to,
                Fitness::Behind | Fitness::NoState => place.next = Some(to),
            }
        }
    }
    for place in places.values_mut().rev().filter(|place| place.next.is_none()) {
        if shares.gives(place.owner)
            && let Some(to) = shares.neediest()
        {
            shares.shift(place.owner, to);
            place.next = Some(to);
        }
    }
    places
}

/// Returns the tasks that have an owner. After another assignor, several members can have partitions of one task. The
/// readiest of them keeps the task.
fn kept(tasks: &Range<i32>, takers: &[Taker<'_>]) -> BTreeMap<i32, Place> {
    let mut places = BTreeMap::new();
    for (owner, taker) in takers.iter().enumerate() {
        for task in taker.owned.range(tasks.clone()) {
            let place = places.entry(*task).or_insert(Place { owner, next: None });
            if taker.lag(*task) < takers[place.owner].lag(*task) {
                place.owner = owner;
            }
        }
    }
    places
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    Ready,
    Behind,
    NoState,
}

/// A possible move of a task to the member `to`. Better moves sort first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Move {
    fitness: Fitness,
    /// False if the member is warming up for the task, or is ready for a task that has no owner yet. This ranks before
    /// `lag`, so that changing lags do not change the choice.
    disturbs: bool,
    lag: u64,
    task: i32,
    to: usize,
}

/// Returns the moves to members that have state of a task or are warming up for it, the best first. `unowned` has the
/// tasks that have no owner yet.
fn preferred_moves(tasks: &Range<i32>, takers: &[Taker<'_>], unowned: &BTreeSet<i32>) -> Vec<Move> {
    let mut moves = Vec::new();
    for (to, taker) in takers.iter().enumerate() {
        let warming = &taker.copies.warming;
        let unreported = warming.iter().map(|task| (*task, taker.lag(*task))).filter(|(_, lag)| *lag == NO_STATE);
        for (task, lag) in taker.lags().chain(unreported).filter(|(task, _)| tasks.contains(task)) {
            let fitness = match lag {
                ..READY_BELOW if taker.is_present() => Fitness::Ready,
                NO_STATE => Fitness::NoState,
                _ => Fitness::Behind,
            };
            let is_expected = warming.contains(&task) || (fitness == Fitness::Ready && unowned.contains(&task));
            moves.push(Move { fitness, disturbs: !is_expected, lag, task, to });
        }
    }
    moves.sort_unstable();
    moves
}

/// Number of tasks that each member has after the moves chosen so far.
///
/// In a balanced group, `extra` members have `even + 1` tasks and the others have `even`. Any members can be the former.
/// No member both gives and takes, so the group gets there with the fewest moves, in whichever order they are chosen.
struct Shares {
    counts: Vec<usize>,
    even: usize,
    extra: usize,
    /// Number of members with more than `even` tasks.
    above: usize,
}

impl Shares {
    fn new(counts: Vec<usize>) -> Self {
        let total: usize = counts.iter().sum();
        let (even, extra) = (total / counts.len(), total % counts.len());
        let above = counts.iter().filter(|count| **count > even).count();
        Self { counts, even, extra, above }
    }

    fn gives(&self, member: usize) -> bool {
        self.counts[member] > self.even + usize::from(self.above <= self.extra)
    }

    fn takes(&self, member: usize) -> bool {
        self.counts[member] < self.even + usize::from(self.above < self.extra)
    }

    /// Returns the member with the fewest tasks, if it should get another one.
    fn neediest(&self) -> Option<usize> {
        (0..self.counts.len()).min_by_key(|member| self.counts[*member]).filter(|member| self.takes(*member))
    }

    fn shift(&mut self, from: usize, to: usize) {
        self.counts[from] -= 1;
        self.above -= usize::from(self.counts[from] == self.even);
        self.above += usize::from(self.counts[to] == self.even);
        self.counts[to] += 1;
    }
}
