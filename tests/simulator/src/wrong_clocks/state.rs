//! What the plan, the brokers and the world hold for a run with wrong clocks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flowstone_coordination::clocks::Clocks;
use flowstone_protocol::Offset;
use flowstone_replication::AgreedClock;

/// Which clocks are wrong in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WrongClocks {
    /// All but one are a month ahead from the start.
    Ahead,
    /// All but one have an error of their own from the start, in either direction. Some are corrected during the run.
    Mixed,
    /// All leap a month ahead at once, on running brokers and on stopped ones.
    AllLeap,
}

/// One broker's comparison of clocks.
#[derive(Debug, Default)]
pub(crate) struct Comparing {
    /// The state machine, with the life of its process. That of an ended process stands for the file `last-run`.
    pub(super) machine: Option<(u64, Clocks)>,
    pub(super) agreed: Arc<AgreedClock>,
}

impl Comparing {
    /// Returns the clock for the shards of a starting process.
    pub(crate) fn restart(&mut self, compares: bool) -> Arc<AgreedClock> {
        if compares {
            self.agreed = Arc::new(AgreedClock::undecided());
        }
        Arc::clone(&self.agreed)
    }
}

/// The true ages of the records.
#[derive(Debug, Default)]
pub(crate) struct Ages {
    /// True time of each batch, by its group and its first offset.
    pub(super) written_at: BTreeMap<(usize, Offset), Duration>,
    /// Whether a broker has started while the only right clock's broker was dead. Nothing is promised then.
    pub(super) is_right_clock_lost: bool,
}
