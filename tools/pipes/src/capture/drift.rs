//! Compares a table with what it was, to find the changes of rows that PostgreSQL does not send.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::catalog::{Column, Facts};
use super::pgoutput::Attribute;
use super::types::{TIME, TIMESTAMP, TIMESTAMPTZ};

/// What is remembered of a table's definition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Shape {
    pub(super) oid: u32,
    /// [`Facts::membership`]. It changes if the table leaves the publication and comes back.
    membership: Option<u32>,
    /// [`Facts::publication_version`]. Options that were changed and set back may have left out changes meanwhile.
    publication_version: Option<(u32, u32)>,
    /// Each column's last name in a record, by its number. Empty if it has never been in one.
    columns: Vec<String>,
    /// Checksum of the columns' [versions](Column::version).
    versions: u64,
    pub(super) key: Vec<String>,
    pub(super) key_versions: u64,
    /// Types and precisions of the key's times. Those can change a key's bytes without a rewrite.
    key_times: Vec<(u32, i32)>,
    /// For each column with an enum: its index, the highest id of a label, and the checksum of the labels.
    labels: Vec<(usize, u32, u64)>,
    /// The file of each part, by the part's id.
    files: BTreeMap<u32, u32>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The topic still tells the table's rows.
    Same,
    /// Rows have changed in a way that a copy mends. With `empties`, it must begin with a truncation.
    CopyAgain { why: &'static str, empties: bool },
    /// A person must decide what the topic's readers get.
    Lost(&'static str),
}

impl Shape {
    pub(super) fn of(facts: &Facts) -> Self {
        let name = |column: &Column| if column.is_captured() { column.attribute.name.clone() } else { String::new() };
        let types = facts.key_columns().map(|column| (column.attribute.type_oid, column.attribute.modifier));
        let labels = facts.columns.iter().enumerate().filter(|(_, column)| column.is_captured());
        let labels = labels.filter_map(|(at, column)| {
            let (last, _) = *column.labels.last()?;
            Some((at, last, labels_checksum(column, last)))
        });
        Self {
            oid: facts.root.oid,
            membership: facts.membership,
            publication_version: facts.publication_version,
            columns: facts.columns.iter().map(name).collect(),
            versions: checksum(facts.columns.iter()),
            key: facts.key_columns().map(|column| column.attribute.name.clone()).collect(),
            key_versions: checksum(facts.key_columns()),
            key_times: types.filter(|(oid, _)| [TIME, TIMESTAMP, TIMESTAMPTZ].contains(oid)).collect(),
            labels: labels.collect(),
            files: facts.parts.iter().map(|part| (part.oid, part.file)).collect(),
        }
    }

    /// Returns the shape that follows this one. It keeps the names of dropped columns.
    pub(super) fn followed_by(&self, facts: &Facts) -> Self {
        let mut next = Self::of(facts);
        for (name, before) in next.columns.iter_mut().zip(&self.columns).filter(|(name, _)| name.is_empty()) {
            name.clone_from(before);
        }
        next
    }

    /// Returns why changes are missing, if that is sure wherever the stream is.
    pub(super) fn loss(&self, facts: &Facts) -> Option<&'static str> {
        let versions = self.publication_version.zip(facts.publication_version);
        if facts.root.oid != self.oid {
            Some("was replaced by another table with its name")
        } else if facts.membership != self.membership {
            Some("was taken out of the publication")
        } else if versions.is_some_and(|((owner, version), now)| owner == now.0 && version != now.1) {
            Some("may lack changes, because the publication's options were altered")
        } else if self.files.keys().any(|oid| facts.parts.binary_search_by_key(oid, |part| part.oid).is_err()) {
            Some("has lost a partition, and PostgreSQL sends no deletions for its rows")
        } else {
            None
        }
    }

    /// Judges the way from this shape to `facts`. `was_truncated` says whether the stream had a truncation meanwhile.
    /// If `facts` is ahead of the stream, `announced` has the stream's columns, and later ones do not count.
    pub(super) fn compare(&self, facts: &Facts, was_truncated: bool, announced: Option<&[Attribute]>) -> Verdict {
        if let Some(why) = self.loss(facts) {
            return Verdict::Lost(why);
        }
        let now = Self::of(facts);
        let new_files = self.files.iter().filter(|(oid, file)| now.files.get(oid) != Some(file)).count();
        // `VACUUM FULL` and `TRUNCATE` give new files too, but leave the columns alone.
        let is_rewritten = new_files > 0 && new_files == self.files.len() && now.versions != self.versions;
        if facts.is_partitioned() && new_files > 0 && !is_rewritten && !was_truncated {
            return Verdict::Lost("has a partition that was truncated or rewritten, which PostgreSQL does not send");
        }
        let is_key_rewritten = is_rewritten && now.key_versions != self.key_versions;
        // A new label has a higher id, and changes no row.
        let relabeled = self.labels.iter().filter(|(at, last, checksum)| {
            facts.columns.get(*at).is_some_and(|it| it.is_captured() && labels_checksum(it, *last) != *checksum)
        });
        let relabeled = Vec::from_iter(relabeled.map(|(at, _, _)| *at));
        let is_key_relabeled = facts.key.iter().any(|at| relabeled.contains(at));
        if now.key != self.key || now.key_times != self.key_times || is_key_rewritten || is_key_relabeled {
            return Verdict::CopyAgain { why: "its key has changed", empties: true };
        }
        let has_come = |name: &str| announced.is_none_or(|columns| columns.iter().any(|it| it.name == name));
        let changed = facts.columns.iter().enumerate().filter(|(_, column)| column.is_captured());
        let mut changed = changed.filter(|(at, column)| self.columns.get(*at) != Some(&column.attribute.name));
        let column_cause = changed.find_map(|(at, column)| match self.columns.get(at) {
            _ if self.columns.contains(&column.attribute.name) => Some("a column has taken the name of another"),
            None if column.has_missing_value && has_come(&column.attribute.name) => {
                Some("it has a new column with a default")
            }
            Some(before) if before.is_empty() => Some("a column is no longer generated"),
            _ => None,
        });
        let is_unknown = |it: &Attribute| !self.columns.contains(&it.name) && facts.column(&it.name).is_none();
        let has_unknown = announced.is_some_and(|columns| columns.iter().any(is_unknown));
        let column_cause = column_cause.or(has_unknown.then_some("a column that is gone may have had a default"));
        let label_cause = (!relabeled.is_empty()).then_some("a label of an enum was renamed");
        match column_cause.or(is_rewritten.then_some("ALTER TABLE has rewritten its rows")).or(label_cause) {
            Some(why) => Verdict::CopyAgain { why, empties: false },
            None => Verdict::Same,
        }
    }

    /// Returns the ids of the partitions that `facts` has anew.
    pub(super) fn new_parts(&self, facts: &Facts) -> Vec<u32> {
        facts.parts.iter().map(|part| part.oid).filter(|oid| !self.files.contains_key(oid)).collect()
    }
}

/// Returns the checksum of the column's labels up to the one with the id `last`.
fn labels_checksum(column: &Column, last: u32) -> u64 {
    let labels = column.labels.iter().filter(|(oid, _)| *oid <= last);
    labels.fold(0, |sum, (_, hash)| flowstone_basics::random::mix(sum ^ u64::from(*hash)))
}

fn checksum<'a>(columns: impl Iterator<Item = &'a Column>) -> u64 {
    columns.fold(0, |sum, column| flowstone_basics::random::mix(sum ^ u64::from(column.version)))
}
