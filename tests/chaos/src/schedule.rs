//! Computes a schedule of faults from a random seed.

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::failure::Failure;

/// Kind of a fault in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FaultKind {
    /// Kills a broker with SIGKILL, and starts it again later.
    Kill,
    /// Pauses a broker with SIGSTOP, and resumes it later with SIGCONT.
    Pause,
    /// Cuts a broker off from all other brokers. Clients still reach the broker.
    Isolate,
    /// Blocks a broker's outgoing traffic to other brokers. Incoming traffic still arrives.
    Mute,
    /// Blocks a broker's incoming traffic from other brokers. Outgoing traffic still arrives.
    Deaf,
    /// Cuts all links between brokers, except the links of one chosen broker. That broker is then the only one that can
    /// reach all others.
    Bridge,
    /// Cuts a broker off from all clients. Other brokers still reach the broker.
    Clients,
    /// Delays everything that a broker sends and receives.
    Delay,
    /// Loses a tenth of the packets between a broker and all other nodes. Lost packets are sent again.
    Loss,
    /// Stops a broker with SIGTERM, and starts it again at once.
    Restart,
    /// Kills all brokers with SIGKILL and starts them again.
    KillAll,
    /// Kills a broker with SIGKILL, deletes its data directory, and starts it again.
    Wipe,
    /// Changes one byte in a sealed segment of a broker.
    Rot,
}

impl FaultKind {
    /// All kinds of faults.
    pub const ALL: [FaultKind; 13] = [
        FaultKind::Kill,
        FaultKind::Pause,
        FaultKind::Isolate,
        FaultKind::Mute,
        FaultKind::Deaf,
        FaultKind::Bridge,
        FaultKind::Clients,
        FaultKind::Delay,
        FaultKind::Loss,
        FaultKind::Restart,
        FaultKind::KillAll,
        FaultKind::Wipe,
        FaultKind::Rot,
    ];

    /// Returns the name of this kind on the command line.
    pub const fn as_str(self) -> &'static str {
        match self {
            FaultKind::Kill => "kill",
            FaultKind::Pause => "pause",
            FaultKind::Isolate => "isolate",
            FaultKind::Mute => "mute",
            FaultKind::Deaf => "deaf",
            FaultKind::Bridge => "bridge",
            FaultKind::Clients => "clients",
            FaultKind::Delay => "delay",
            FaultKind::Loss => "loss",
            FaultKind::Restart => "restart",
            FaultKind::KillAll => "kill-all",
            FaultKind::Wipe => "wipe",
            FaultKind::Rot => "rot",
        }
    }

    /// Returns whether this fault destroys a replica's data. Inject such a fault only into a healthy cluster. Otherwise
    /// two replicas could be damaged at once, and even bug-free brokers could lose acknowledged records.
    pub const fn destroys_replica(self) -> bool {
        matches!(self, FaultKind::Wipe | FaultKind::Rot)
    }

    /// Returns the minimum and maximum duration of this kind of fault. The durations are long enough to cause
    /// elections, but short enough to allow many faults per minute.
    fn lasts(self) -> (Duration, Duration) {
        let (least, most) = match self {
            FaultKind::Restart | FaultKind::Wipe | FaultKind::Rot => (0, 0),
            FaultKind::Kill | FaultKind::KillAll => (0, 4_000),
            _ => (2_000, 6_000),
        };
        (Duration::from_millis(least), Duration::from_millis(most))
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for FaultKind {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        FaultKind::ALL.into_iter().find(|kind| kind.as_str() == text).ok_or_else(|| {
            let names = FaultKind::ALL.map(FaultKind::as_str).join(", ");
            Failure::new(format!("unknown fault `{text}`; use one of {names}"))
        })
    }
}

/// A fault that affects one broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// What happens to the broker.
    pub kind: FaultKind,
    /// Id of the affected broker. For [`FaultKind::Bridge`], this is the broker that still reaches all others.
    pub broker: i32,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            FaultKind::KillAll => self.kind.fmt(f),
            kind => write!(f, "{kind} broker {}", self.broker),
        }
    }
}

/// A fault with the time at which it happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// Time from the beginning of the run to the beginning of the fault.
    pub at: Duration,
    /// The fault and the broker that it affects.
    pub fault: Fault,
    /// Duration of the fault.
    pub lasts: Duration,
}

/// Faults that are caused one after the other. They do not overlap, and the cluster has time to heal between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// The faults, in the order in which they begin.
    pub steps: Vec<Step>,
}

/// Time without faults at the beginning and at the end of a run.
const CALM: Duration = Duration::from_secs(3);

impl Schedule {
    /// Creates a fault schedule for a run of duration `length`. Each fault takes the next kind from `kinds` and the
    /// next broker from `brokers`. Each list is shuffled, and is used up before any item repeats. The same seed always
    /// gives the same schedule.
    pub fn new(seed: u64, length: Duration, brokers: &[i32], kinds: &[FaultKind]) -> Schedule {
        let mut random = StdRng::seed_from_u64(seed);
        let mut steps = Vec::new();
        let mut at = CALM;
        let (mut left, mut turns): (Vec<FaultKind>, Vec<i32>) = (Vec::new(), Vec::new());
        while !kinds.is_empty() && !brokers.is_empty() {
            if left.is_empty() {
                left = kinds.to_vec();
                left.shuffle(&mut random);
            }
            let Some(kind) = left.pop() else { break };
            let (least, most) = kind.lasts();
            let lasts = random.random_range(least..=most);
            if at + lasts + CALM > length {
                break;
            }
            if turns.is_empty() {
                turns = brokers.to_vec();
                turns.shuffle(&mut random);
            }
            let Some(broker) = turns.pop() else { break };
            steps.push(Step { at, fault: Fault { kind, broker }, lasts });
            at += lasts + random.random_range(Duration::from_millis(2_000)..Duration::from_millis(5_000));
        }
        Schedule { steps }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_gives_same_schedule() {
        let schedule = |seed| Schedule::new(seed, Duration::from_secs(300), &[1, 2, 3], &FaultKind::ALL);
        assert_eq!(schedule(7), schedule(7));
        assert_ne!(schedule(7), schedule(8));
    }

    #[test]
    fn faults_do_not_overlap_and_include_every_kind() {
        let length = Duration::from_secs(300);
        for seed in 0..50 {
            let steps = Schedule::new(seed, length, &[1, 2, 3], &FaultKind::ALL).steps;
            for pair in steps.windows(2) {
                assert!(pair[0].at + pair[0].lasts < pair[1].at);
            }
            assert!(steps.iter().all(|step| step.at + step.lasts + CALM <= length));
            for kind in FaultKind::ALL {
                assert!(steps.iter().any(|step| step.fault.kind == kind), "seed {seed}: no {kind}");
            }
            for round in steps.as_chunks::<3>().0 {
                let hit: std::collections::BTreeSet<i32> = round.iter().map(|step| step.fault.broker).collect();
                assert_eq!(hit.len(), 3, "seed {seed}: {round:?}");
            }
        }
    }

    #[test]
    fn names_of_kinds_are_parsed() {
        for kind in FaultKind::ALL {
            assert_eq!(kind.as_str().parse(), Ok(kind));
        }
        let told = "flood".parse::<FaultKind>().expect_err("there is none").to_string();
        assert!(told.contains("flood") && told.contains("kill-all"), "{told}");
    }
}
