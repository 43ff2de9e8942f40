//! The rule for commits: what a change needs of the table, and what it makes of the table's progress.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::injected_bugs::{Bug, is_injected};
use crate::manifest::DataFile;
use crate::progress::{ErasedTo, Jump, Position, Progress};
use crate::version::{Schema, Version};
use crate::{names, partition};

/// All that one commit does. It is checked against the newest version before every attempt.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Change {
    /// Id of the new snapshot. All attempts use it, so a later one finds an earlier one whose answer was lost.
    pub snapshot_id: i64,
    /// The purpose.
    pub edit: Edit,
    /// Files to add.
    pub added: Vec<DataFile>,
    /// Files to remove. All must still be in the table.
    pub removed: Vec<DataFile>,
    /// The schema that the added files need, if it is a new one.
    pub schema: Option<NewSchema>,
    /// Which snapshots expire in this commit.
    pub expiry: Expiry,
    /// New entries of [`Progress::missed_deletions`].
    pub missed_deletions: BTreeMap<i32, i64>,
    /// New entries of [`Progress::clean_to`].
    pub clean_to: BTreeMap<i32, i64>,
    /// New entries of [`Progress::erased_to`].
    pub erased_to: BTreeMap<i32, ErasedTo>,
}

/// The purpose of a [`Change`].
#[derive(Clone, Debug)]
pub enum Edit {
    /// Adds records.
    Append {
        /// The table's generation from before the records were fetched.
        generation: i64,
        /// The offsets that were read.
        advances: Vec<Advance>,
        /// Number of bad records among them.
        bad_records: u64,
    },
    /// Replaces files by others with the same rows.
    Merge,
    /// Replaces files by others with fewer rows.
    Erase,
    /// Removes files whose rows are all older than this time, in milliseconds since 1970.
    DropBefore(i64),
    /// Makes all writers drop what they have read.
    Fence,
    /// Moves positions without adding records, and also acts as [`Edit::Fence`].
    Resume {
        /// Name of the topic to go on with.
        topic: String,
        /// Its id.
        topic_id: String,
        /// The moves.
        advances: Vec<Advance>,
    },
}

/// The move of one partition's position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Advance {
    /// The partition.
    pub partition: i32,
    /// Where the table must be.
    pub from: Position,
    /// Where it is afterwards.
    pub to: Position,
}

/// A change of the table's columns.
#[derive(Clone, Debug)]
pub struct NewSchema {
    /// The table's schema from which the new one was derived.
    pub before: Schema,
    /// The schema that the files need.
    pub after: Schema,
}

/// Which snapshots a commit removes. Those of tags and of other branches always stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// No snapshot.
    Nothing,
    /// Those that were replaced at least this long ago, except the newest ten.
    After(Duration),
    /// The oldest, as far as there are more than this many.
    Beyond(usize),
    /// All earlier snapshots.
    All,
}

/// Why a change does not fit the table any more. Its author starts again from the newest version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages describe them")]
pub enum Refusal {
    #[error("another commit has moved the position of partition {0}")]
    Moved(i32),
    #[error("an erasure, `table erase` or `table resume` has changed the table")]
    Fenced,
    #[error("another commit has changed the columns")]
    SchemaChanged,
    #[error("another commit has removed the partition spec of a new file")]
    SpecGone,
    #[error("a new file has waited so long that it may have been swept")]
    BelowLimit,
    #[error("another commit has removed one of the files")]
    InputGone,
    #[error("the table has another engine's delete files; have that engine rewrite the data files and drop them")]
    DeleteFiles,
}

impl Change {
    /// Returns a change without files.
    pub fn new(edit: Edit, expiry: Expiry, random: u64) -> Self {
        let snapshot_id = (random >> 1).max(1) as i64;
        Self {
            snapshot_id,
            edit,
            added: Vec::new(),
            removed: Vec::new(),
            schema: None,
            expiry,
            missed_deletions: BTreeMap::new(),
            clean_to: BTreeMap::new(),
            erased_to: BTreeMap::new(),
        }
    }

    /// Checks all that the metadata shows. The files to remove are checked when the manifests are read.
    pub fn check(&self, base: &Version) -> Result<(), Refusal> {
        let table = &base.metadata;

        // Rows that were read before an erasure may have the erased key.
        let is_fenced = matches!(self.edit, Edit::Append { generation, .. } if generation != base.generation);
        if is_fenced && !is_injected(Bug::GenerationUnchecked) {
            return Err(Refusal::Fenced);
        }

        // New rows must begin where the table ends, or it would get a gap or rows twice.
        let has_moved = |advance: &&Advance| base.progress.position(advance.partition) != advance.from;
        if let Some(moved) = self.advances().iter().find(has_moved)
            && !is_injected(Bug::PositionsUnchecked)
        {
            return Err(Refusal::Moved(moved.partition));
        }

        // Two writers may have given one id to different columns.
        if let Some(new) = &self.schema {
            let present = base.schema();
            if present != new.before && present != new.after {
                return Err(Refusal::SchemaChanged);
            }
        }

        // No engine could read a manifest whose spec the table lacks.
        if self.added.iter().any(|file| partition::find(table, file.partition.layout.spec_id).is_none()) {
            return Err(Refusal::SpecGone);
        }

        let may_be_swept = |file: &DataFile| names::sequence_of(table, &file.path) < Some(base.sweep_limit);
        if self.added.iter().any(may_be_swept) && !is_injected(Bug::CommitIgnoresLimit) {
            return Err(Refusal::BelowLimit);
        }
        Ok(())
    }

    pub(crate) fn progress_after(&self, base: &Version, now_ms: i64) -> Progress {
        let mut next = Progress { sequence: base.metadata.last_sequence_number + 1, ..base.progress.clone() };
        next.positions.extend(self.advances().iter().map(|advance| (advance.partition, advance.to)));
        next.missed_deletions.extend(&self.missed_deletions);
        next.clean_to.extend(&self.clean_to);
        next.erased_to.extend(&self.erased_to);
        // An entry of `clean_to` is needed only until the position has passed it.
        let positions = &next.positions;
        next.clean_to.retain(|partition, end| positions.get(partition).is_some_and(|position| position.offset < *end));
        match &self.edit {
            Edit::Append { bad_records, .. } => next.bad_records += bad_records,
            Edit::DropBefore(time_ms) => next.dropped_before_ms = next.dropped_before_ms.max(Some(*time_ms)),
            Edit::Resume { topic, topic_id, advances } => {
                // Another topic has another list of erasures.
                next.erased_to.retain(|_, _| base.progress.topic_id == *topic_id);
                next.topic = topic.clone();
                next.topic_id = topic_id.clone();
                let jump = |advance: &Advance| Jump {
                    partition: advance.partition,
                    from: advance.from.offset,
                    to: advance.to.offset,
                    at_ms: now_ms,
                };
                next.jumps.extend(advances.iter().map(jump).filter(|jump| jump.from != jump.to));
            }
            Edit::Merge | Edit::Erase | Edit::Fence => {}
        }
        next
    }

    pub(crate) fn generation_after(&self, base: &Version) -> i64 {
        base.generation + i64::from(matches!(self.edit, Edit::Fence | Edit::Resume { .. }))
    }

    /// Returns Iceberg's summary of the snapshot. A total that the parent lacks is left out.
    pub(crate) fn summary(&self, base: &Version) -> BTreeMap<String, String> {
        let operation = match self.edit {
            Edit::Merge => "replace",
            _ if self.removed.is_empty() => "append",
            _ if self.added.is_empty() => "delete",
            _ => "overwrite",
        };
        let mut summary = BTreeMap::from([("operation".to_owned(), operation.to_owned())]);
        let sums =
            |of: fn(&DataFile) -> i64| [&self.added, &self.removed].map(|files| files.iter().map(of).sum::<i64>());
        for (what, verb, [added, removed]) in [
            ("data-files", "deleted", sums(|_| 1)),
            ("records", "deleted", sums(|file| file.rows)),
            ("files-size", "removed", sums(|file| file.bytes)),
            ("delete-files", "removed", [0, 0]),
            ("position-deletes", "removed", [0, 0]),
            ("equality-deletes", "removed", [0, 0]),
        ] {
            let total = format!("total-{what}");
            let before =
                base.metadata.current().map_or(Some(0), |parent| parent.summary.get(&total)?.parse::<i64>().ok());
            summary.extend(before.map(|before| (total, before.saturating_add(added - removed).to_string())));
            for (verb, count) in [("added", added), (verb, removed)].into_iter().filter(|(_, count)| *count > 0) {
                summary.insert(format!("{verb}-{what}"), count.to_string());
            }
        }
        summary
    }

    fn advances(&self) -> &[Advance] {
        match &self.edit {
            Edit::Append { advances, .. } | Edit::Resume { advances, .. } => advances,
            _ => &[],
        }
    }
}
