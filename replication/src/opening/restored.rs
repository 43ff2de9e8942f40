//! Builds the first checkpoint of a Raft group that continues a backup.
//!
//! ```text
//!   index     .. 41      42        43      44
//!   term      .. 7       7 + 2^20  + 1     + 1
//!                cut     skipped   no-op   abort markers, then new records
//! ```
//!
//! No log stores the skipped entry. It exists only as the checkpoint's last entry, and makes the raised term durable
//! together with the replica's files. A reader of the old history that is beyond the cut gets `LOG_DIVERGED`.

use bytes::Bytes;
use flowstone_protocol::{LeaderEpoch, Term};
use flowstone_storage::{CatalogChange, Checkpoint, EpochStart};

use crate::state_machine::Machine;

/// Amount by which the term is raised when a partition continues from one surviving replica or from a backup.
///
/// The step is so large that the lost replicas cannot have reached the new term: they would need about twelve days at
/// one election per second. Records of the lost replicas may turn up later, at a consumer or on a disk that comes back.
/// Their lower term then identifies these records as a diverged history. Terms must fit into an `i32`, which allows
/// about two thousand recoveries.
pub const RECOVERED_TERMS: u64 = 1 << 20;

/// Returns the checkpoint with which a group of the members `membership` continues `cut`. The result depends only on
/// the arguments, so all voters store the same. `machine` is overwritten.
///
/// # Errors
/// Why `cut` cannot be continued.
pub(crate) fn first_checkpoint<M: Machine>(
    cut: &Checkpoint,
    after_term: Term,
    membership: Bytes,
    machine: &mut M,
) -> Result<Checkpoint, String> {
    let (log_start, end) = (cut.log_start, cut.end_offset_at_applied);
    let mut catalog = cut.catalog.clone();
    catalog.trim(log_start);
    let archived_to = catalog.end().unwrap_or(log_start);
    if archived_to != end {
        return Err(format!("its objects end at offset {archived_to}, but its log at offset {end}"));
    }
    if !catalog.is_empty() {
        catalog.apply(&CatalogChange::Needed, log_start);
    }
    let term = Term::new(cut.term.max(after_term).get().saturating_add(RECOVERED_TERMS));
    let epoch = LeaderEpoch::from_term(term).ok_or_else(|| format!("term {term} is more than a log can store"))?;
    let applied = cut.applied.next();
    let epochs = cut.epochs.iter().copied().chain([EpochStart { epoch, index: applied, offset: end }]).collect();
    machine.restore(&cut.machine).map_err(|error| error.to_string())?;
    machine.continue_restored(log_start, end);
    // The erasures that came after the backup have the index of the cut.
    if !cut.erasures.is_empty() && cut.erasures.last_index() >= cut.applied {
        machine.forget_erasable_text();
    }
    let machine = machine.checkpoint();
    // A restore may have replaced lost objects by those of earlier backups.
    let erasures = cut.erasures.for_other_objects();
    Ok(Checkpoint {
        applied,
        term,
        log_start,
        end_offset_at_applied: end,
        membership,
        machine,
        epochs,
        catalog,
        erasures,
        arrivals: cut.arrivals.clone(),
    })
}
