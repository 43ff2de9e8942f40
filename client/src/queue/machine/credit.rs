//! Divides a worker's demand for records among the leaders.
//!
//! The worker cannot know which leader has records. Full credit at each would lock several times too many records, and
//! credit at only some would leave the others' records waiting. So there are two kinds of leaders:
//!
//! - A *busy* leader uses its credit. The busy leaders share the demand exactly, and take turns if it is small.
//! - A *dry* leader has left credit unused for a while. It keeps a share that is not counted against the demand, so
//!   that its next record comes at once. It is busy again when it has used that credit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flowstone_protocol::pb;

/// Time after which unused credit makes a leader dry. With many leaders it is shorter, so that one credit reaches all
/// of them within [`SWEEP_MAX`].
const DRY_AFTER: Duration = Duration::from_millis(20);
const SWEEP_MAX: Duration = Duration::from_millis(200);
/// Time for which a leader may keep more credit than the worker has demand. Short jobs need no revocation in between.
const EXCESS_MAX: Duration = Duration::from_millis(20);
/// Time for which the stream to a former leader stays open, for the deliveries and answers that are under way.
const FAREWELL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Credits {
    leaders: BTreeMap<i32, Leader>,
    /// Number of jobs that were started.
    turns: u64,
}

#[derive(Debug, Default)]
struct Leader {
    stream: Stream,
    /// Records that the leader may still send. Before the stream has joined, it only keeps the leader's turn.
    credit: usize,
    /// The credit that the leader must use to be busy, and the time until which it must do so.
    trial: Option<(usize, Duration)>,
    is_dry: bool,
    is_revoking: bool,
    excess_since: Option<Duration>,
    /// When the last job from this leader was started. The lowest number has the next turn.
    turn: u64,
    /// Set once the broker leads no partition of the queue.
    leaves_at: Option<Duration>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stream {
    #[default]
    Opening,
    Joined,
    Failed,
}

impl Leader {
    fn takes_credit(&self) -> bool {
        self.stream != Stream::Failed && !self.is_revoking && self.leaves_at.is_none()
    }

    fn restart(&mut self, stream: Stream) {
        *self = Self { stream, turn: self.turn, leaves_at: self.leaves_at, ..Self::default() };
    }
}

impl Credits {
    /// Sets the brokers that need a stream. `seed` chooses who has the first turn, so that short sessions do not all
    /// prefer one leader.
    pub(super) fn set_leaders(&mut self, brokers: &BTreeSet<i32>, seed: u64, now: Duration) {
        let count = brokers.len() as u64;
        for (broker, index) in brokers.iter().zip(0..) {
            let turn = (seed % count + index) % count;
            self.leaders.entry(*broker).or_insert(Leader { turn, ..Leader::default() }).leaves_at = None;
        }
        self.turns = self.turns.max(count);
        for (_, leader) in self.leaders.iter_mut().filter(|(broker, _)| !brokers.contains(broker)) {
            leader.leaves_at.get_or_insert(now + FAREWELL);
        }
    }

    pub(super) fn brokers(&self) -> impl Iterator<Item = i32> {
        self.leaders.keys().copied()
    }

    /// Removes and returns the former leaders whose streams are no longer needed.
    pub(super) fn remove_former(&mut self, now: Duration) -> Vec<i32> {
        let is_over = |it: &Leader| it.leaves_at.is_some_and(|at| at <= now || it.stream != Stream::Joined);
        self.leaders.extract_if(.., |_, leader| is_over(leader)).map(|(broker, _)| broker).collect()
    }

    pub(super) fn joined(&mut self, broker: i32) {
        self.leaders.entry(broker).and_modify(|leader| leader.restart(Stream::Joined));
    }

    pub(super) fn failed(&mut self, broker: i32) {
        self.leaders.entry(broker).and_modify(|leader| leader.restart(Stream::Failed));
    }

    pub(super) fn delivered(&mut self, broker: i32, records: usize, now: Duration) {
        let dry_at = now + self.dry_after();
        let Some(leader) = self.leaders.get_mut(&broker) else { return };
        leader.credit = leader.credit.saturating_sub(records);
        match &mut leader.trial {
            Some((left, _)) if *left > records => *left -= records,
            _ => (leader.is_dry, leader.trial) = (false, (leader.credit > 0).then_some((leader.credit, dry_at))),
        }
    }

    pub(super) fn revoked(&mut self, broker: i32) {
        if let Some(leader) = self.leaders.get_mut(&broker) {
            (leader.credit, leader.trial, leader.is_revoking) = (0, None, false);
        }
    }

    /// Notes that a job from `broker` has started. A delivery that is given back does not end its leader's turn.
    pub(super) fn started(&mut self, broker: i32) {
        self.turns += 1;
        if let Some(leader) = self.leaders.get_mut(&broker) {
            leader.turn = self.turns;
        }
    }

    /// Adds the revocations and the credit for a demand of `demand` records to `requests`. With `is_urgent`, credit
    /// above the demand is revoked without a wait.
    pub(super) fn deal(
        &mut self,
        demand: usize,
        is_urgent: bool,
        now: Duration,
        requests: &mut BTreeMap<i32, pb::WorkRequest>,
    ) {
        let dry_at = now + self.dry_after();
        let mut spare = demand;
        for (broker, leader) in &mut self.leaders {
            leader.is_dry |= leader.trial.is_some_and(|(_, until)| until <= now);
            let allowed = if leader.leaves_at.is_some() { 0 } else { demand };
            let has_excess = leader.credit > allowed && !leader.is_revoking;
            leader.excess_since = has_excess.then(|| leader.excess_since.unwrap_or(now));
            if leader.excess_since.take_if(|since| is_urgent || *since + EXCESS_MAX <= now).is_some() {
                if leader.stream == Stream::Joined {
                    (leader.is_revoking, requests.entry(*broker).or_default().revoke) = (true, true);
                } else {
                    (leader.credit, leader.trial) = (0, None);
                }
            }
            spare = spare.saturating_sub(if leader.is_dry { 0 } else { leader.credit });
        }
        let mut takers: Vec<_> = self.leaders.iter_mut().filter(|(_, leader)| leader.takes_credit()).collect();
        takers.sort_by_key(|(_, leader)| leader.turn);
        let (all, busy) = (takers.len(), takers.iter().filter(|(_, leader)| !leader.is_dry).count());
        for (broker, leader) in takers {
            let mut added = demand.div_ceil(if leader.is_dry { all } else { busy }).saturating_sub(leader.credit);
            if !leader.is_dry {
                added = added.min(spare);
                spare -= added;
            }
            if added > 0 {
                leader.credit += added;
                leader.trial.get_or_insert((leader.credit, dry_at));
                if leader.stream == Stream::Joined {
                    requests.entry(*broker).or_default().credit = added as u32;
                }
            }
        }
    }

    pub(super) fn wake_at(&self) -> Option<Duration> {
        let times = |leader: &Leader| {
            let dry_at = leader.trial.filter(|_| !leader.is_dry).map(|(_, until)| until);
            [dry_at, leader.excess_since.map(|since| since + EXCESS_MAX), leader.leaves_at]
        };
        self.leaders.values().flat_map(times).flatten().min()
    }

    pub(super) fn is_joined(&self, broker: i32) -> bool {
        self.leaders.get(&broker).is_some_and(|leader| leader.stream == Stream::Joined)
    }

    /// Returns whether each stream has joined or has failed.
    pub(super) fn has_tried_all(&self) -> bool {
        self.leaders.values().all(|leader| leader.stream != Stream::Opening)
    }

    /// Returns whether each leader that can be reached has left credit unused.
    pub(super) fn are_all_dry(&self) -> bool {
        self.has_tried_all() && self.leaders.values().filter(|it| it.takes_credit()).all(|it| it.is_dry)
    }

    /// Returns whether no delivery can be under way.
    pub(super) fn is_quiet(&self) -> bool {
        self.leaders.values().all(|leader| leader.credit == 0)
    }

    fn dry_after(&self) -> Duration {
        DRY_AFTER.min(SWEEP_MAX / self.leaders.len().max(1) as u32)
    }
}
