//! Tells the log of records that have had no effect, at a bounded rate.

use std::collections::BTreeMap;

use crate::plan::ids::StepId;

/// Time between two lines of one kind, for one step of one task, in milliseconds.
const LINE_EVERY: i64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Notice {
    Late,
    Tombstone,
    DeadLetter,
    /// A result could not be corrected.
    Uncorrected,
    /// A lookup has asked for a time long before its table had the key.
    BeforeTable,
    /// A sampled key is not in the partition in which a query looks for it.
    Misplaced,
}

impl Notice {
    fn plural(self) -> &'static str {
        match self {
            Self::Late => "late records",
            Self::Tombstone => "skipped tombstones",
            Self::DeadLetter => "dead letters",
            Self::Uncorrected => "results that could not be corrected",
            Self::Misplaced => "sampled keys in other partitions than their partitioner says",
            Self::BeforeTable => "records from before the values of their table",
        }
    }
}

struct Kind {
    /// The step and the task, in words.
    place: String,
    told_at: i64,
    /// How many have had no line yet.
    more: u64,
}

/// The first notice of a kind is a line of its own. Those of the next minute are counted, and give one line together.
#[derive(Default)]
pub(super) struct Notices(BTreeMap<(StepId, Notice), Kind>);

impl Notices {
    /// Counts a notice, and returns true, unless it is the first of its kind.
    pub(super) fn count(&mut self, step: StepId, notice: Notice) -> bool {
        self.0.get_mut(&(step, notice)).map(|kind| kind.more += 1).is_some()
    }

    pub(super) fn tell(&mut self, (step, notice): (StepId, Notice), now: i64, place: String, text: &str) {
        tracing::warn!("{place}: {text}");
        self.0.insert((step, notice), Kind { place, told_at: now, more: 0 });
    }

    /// Tells the counts whose minute is over.
    pub(super) fn sum_up(&mut self, now: i64) {
        self.0.retain(|(_, notice), kind| {
            if now.saturating_sub(kind.told_at) < LINE_EVERY {
                return true;
            }
            let more = std::mem::take(&mut kind.more);
            if more > 0 {
                tracing::warn!("{}: {more} more {}", kind.place, notice.plural());
            }
            kind.told_at = now;
            more > 0
        });
    }
}

impl Drop for Notices {
    fn drop(&mut self) {
        self.sum_up(i64::MAX);
    }
}
