//! Runs the real key index on every replica of an indexed topic, and judges its answers.
//!
//! | module | job |
//! |---|---|
//! | `plan` | the settings of a run |
//! | `indexes` | starts and stops a broker's indexes, connects them to their peers, and causes their faults |
//! | `batches` | builds the topic's batches, and remembers their records |
//! | `clients` | readers and conditional writers |
//! | `producers` | plain and transactional producers, and trims |
//! | `judge` | compares answers and appends with the log |

mod batches;
mod clients;
pub(crate) mod indexes;
mod judge;
pub(crate) mod plan;
mod producers;

use std::time::Duration;

use flowstone_basics::random::Random;
use flowstone_keys::Settings;

pub(crate) use self::batches::{KeyLog, written};
use self::plan::{Cleanup, IndexPlan};
use crate::broker::HEADROOM_BYTES;

impl IndexPlan {
    pub(crate) fn drawn(random: &mut Random) -> Self {
        let millis = Duration::from_millis;
        Self {
            cleanup: match random.below(6) {
                0 | 1 => Cleanup::None,
                2 => Cleanup::Delete { after: millis([500, 1_500][random.index(2)]) },
                _ => Cleanup::Compact { tombstones_kept: millis([100, 700, 1_500, 5_000][random.index(4)]) },
            },
            has_transactions: random.one_in(2),
            settings: Settings {
                table_log_bytes: [300, 1_000, 4_000][random.index(3)],
                table_age_max: millis([1_000, 60_000][random.index(2)]),
                block_entries: [2, 4, 170][random.index(3)],
                read_bytes_max: [300, 4 << 10][random.index(2)],
                copy_lag_min: [20, 1_000_000][random.index(2)],
                wait_max: millis(500),
                headroom_bytes: HEADROOM_BYTES,
            },
            memory_bytes: [4 << 10, 1 << 20, 1 << 20][random.index(3)],
            slow_reads_permille: [0, 10, 30][random.index(3)],
            begins_at: if random.one_in(8) { random.millis(2_000, 3_900) } else { Duration::ZERO },
        }
    }

    pub(crate) fn without_retention(self) -> Self {
        Self { cleanup: if self.tombstones_kept().is_some() { self.cleanup } else { Cleanup::None }, ..self }
    }

    /// Returns how long the topic keeps tombstones; `None` if it is not compacted.
    pub(crate) fn tombstones_kept(&self) -> Option<Duration> {
        if let Cleanup::Compact { tombstones_kept } = self.cleanup { Some(tombstones_kept) } else { None }
    }
}
