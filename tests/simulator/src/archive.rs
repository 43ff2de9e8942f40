//! Runs the real procedures of the archive in the simulated cluster, and judges them.
//!
//! | module | job |
//! |---|---|
//! | `plan` | settings of a run with an archive |
//! | `cluster`, `store` | the surroundings of the procedures: calls between brokers, the object store |
//! | `archiver` | starts the procedures on a broker |
//! | `operator`, `writers` | what people and further clients do meanwhile |
//! | `needed` | invariant: every object of a catalog, a kept backup or a hold exists |
//! | `losses` | objects that vanish or are damaged, and the invariants that hold once a loss is known |
//! | `ledger`, `contents`, `judge` | what was committed, what a backup has, and the comparison of the two |
//! | `ending` | restores a backup into another cluster, deletes all topics, and expects an empty store |
//! | `scenario` | building blocks for tests that need their steps in one order |

mod archiver;
mod cluster;
mod contents;
mod ending;
pub(crate) mod judge;
mod ledger;
mod losses;
mod needed;
mod operator;
mod plan;
mod scenario;
mod store;
mod writers;

use bytes::Bytes;
use flowstone_archive::backup::Loaded;
use flowstone_archive::names;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_storage::ArchivedObject;

pub(crate) use self::archiver::Archiver;
use self::ledger::Ledger;
pub use self::losses::Loss;
use self::losses::Lost;
use self::needed::Needed;
pub use self::plan::ArchivePlan;
pub use self::scenario::Begun;
use self::scenario::Stalls;
use self::store::{Files, SimStore};
use self::writers::Aborter;
use crate::plan::Plan;

/// The state of a run's archive outside the brokers.
pub(crate) struct Archive {
    store: SimStore,
    needed: Needed,
    lost: Lost,
    pub(crate) ledger: Ledger,
    /// The newest committed metadata.
    pub(crate) table: Option<MetadataTable>,
    /// Every backup that was ever offered for a restore.
    offered: Vec<Loaded>,
    /// The store as it was when the faults ended, if the run restores from that state.
    at_disaster: Option<Files>,
    aborter: Aborter,
    stalls: Stalls,
}

impl Archive {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            store: SimStore::new(plan),
            needed: Needed::default(),
            lost: Lost::default(),
            ledger: Ledger::default(),
            table: None,
            offered: Vec::new(),
            at_disaster: None,
            aborter: Aborter::default(),
            stalls: Stalls::default(),
        }
    }

    /// Returns the file of an object, unless it is deleted.
    pub(crate) fn object(&self, object: &ArchivedObject) -> Option<Bytes> {
        self.store.files.read(&names::object(&object.name)).ok()
    }
}
