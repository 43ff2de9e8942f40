//! Hashes of a row's contents, with which a whole table is compared with its topic in little memory.

use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;

use crate::columns::{Columns, fixed_position};
use crate::error::Error;
use crate::layout::{HEADER_KEY, HEADER_VALUE, KEY, Layout, RAW, SCHEMA_ID, TIME, TOMBSTONE};
use crate::leaf::{Cell, Leaf};
use crate::origins::{Note, Source};
use crate::reading::{RowHead, scan_whole};

/// The contents of a row. It does not change when the table gets further columns at its top level, or wider ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest {
    /// By [`Group`]; 0 if all its columns are null.
    hashes: [u32; GROUPS],
    schema_id: Option<i32>,
    is_bad: bool,
}

/// How a row compares with the one that its record would give now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Likeness {
    /// It has all of the record.
    Same,
    /// It is right, but was written without `_type`, the key's columns or, by release 0.4.0, `_raw`.
    Incomplete,
    /// It has something else than the record.
    Different,
}

/// Columns that are compared together.
#[derive(Clone, Copy)]
enum Group {
    Head,
    Value,
    Raw,
    ValueType,
    Key,
    KeyType,
}

const GROUPS: usize = 6;

impl Digest {
    /// Returns the row's `_schema_id`.
    pub fn schema_id(&self) -> Option<i32> {
        self.schema_id
    }

    /// Returns whether the row has an `_error`.
    pub fn is_bad(&self) -> bool {
        self.is_bad
    }

    /// Returns whether the time, the key and the headers of two rows are equal.
    pub fn has_head_of(&self, other: &Self) -> bool {
        self.hashes[Group::Head as usize] == other.hashes[Group::Head as usize]
    }

    /// Compares this row with the `expected` one of a table with these `columns`.
    pub fn compare(&self, expected: &Self, columns: &Columns) -> Likeness {
        if self == expected {
            return Likeness::Same;
        }
        let pair = |group: Group| (self.hashes[group as usize], expected.hashes[group as usize]);
        let (value, expected_value) = pair(Group::Value);
        let is_read_alike = self.schema_id == expected.schema_id && self.is_bad == expected.is_bad;
        if !self.has_head_of(expected) || !is_read_alike || value != expected_value {
            return Likeness::Different;
        }

        let mut likeness = match pair(Group::Raw) {
            (found, wanted) if found == wanted => Likeness::Same,
            // STORED(0.4.0): That release gave `_raw` to fewer rows.
            (0, _) if columns.has_old_rows() => Likeness::Incomplete,
            // What `_raw` has depends on the columns that were dropped when the row was written.
            (1.., _) if !columns.dropped_ids().is_empty() => Likeness::Same,
            _ => return Likeness::Different,
        };
        for group in [Group::ValueType, Group::Key, Group::KeyType] {
            match (pair(group), group) {
                // The schema of the key is gone, or the key has the first type.
                ((_, 0), Group::Key | Group::KeyType) | ((0, _), Group::KeyType) => {}
                ((0, 1..), _) => likeness = Likeness::Incomplete,
                ((found, wanted), _) if found != wanted => return Likeness::Different,
                _ => {}
            }
        }
        likeness
    }
}

/// Calls `each` for every row of a file. Columns that another engine has added are left out.
///
/// # Errors
/// As [`scan`](crate::scan).
pub fn digests(columns: &Columns, file: Bytes, each: &mut dyn FnMut(&RowHead<'_>, Digest)) -> Result<(), Error> {
    let layout = Layout::new(columns);
    let groups = groups(columns, &layout);
    scan_whole(&layout, file, &mut |heads, leaves| {
        let mut hashes = vec![[0_u32; GROUPS]; heads.len()];
        for &(leaf, group) in &groups {
            let id = layout.leaves[leaf].0;
            hash_rows(id, &leaves[leaf], |row, hash| {
                let sum = &mut hashes[row][group as usize];
                *sum = sum.wrapping_add(hash).max(1);
            });
        }

        let ids = leaves[SCHEMA_ID].entries().map(|(_, _, cell)| match cell {
            Some(Cell::Integer(id)) => Some(id as i32),
            _ => None,
        });
        for ((head, hashes), schema_id) in heads.iter().zip(hashes).zip(ids) {
            each(head, Digest { hashes, schema_id, is_bad: head.is_bad });
        }
        Ok(())
    })
}

/// Returns the index and the group of each leaf that is compared.
fn groups(columns: &Columns, layout: &Layout) -> Vec<(usize, Group)> {
    let origins = &columns.origins;
    let mut groups = Vec::from([TIME, KEY, HEADER_KEY, HEADER_VALUE, TOMBSTONE].map(|leaf| (leaf, Group::Head)));
    groups.push((RAW, Group::Raw));

    for field in columns.fields.iter().filter(|field| fixed_position(field).is_none()) {
        let sources = [
            (Source::Value, Group::Value),
            (Source::ValueType, Group::ValueType),
            (Source::Key, Group::Key),
            (Source::KeyType, Group::KeyType),
        ];
        let Some((_, group)) = sources.into_iter().find(|(source, _)| origins.is_from(field.id, *source)) else {
            continue;
        };
        let is_own = |leaf: &usize| {
            let mut path = std::iter::successors(Some(layout.leaves[*leaf].0), |id| layout.places[id].parent);
            path.all(|id| origins.note(id, Note::Foreign).is_none())
        };
        groups.extend(layout.places[&field.id].leaves.clone().filter(is_own).map(|leaf| (leaf, group)));
    }
    groups
}

/// Calls `each` with the index of a row and a hash, for each entry of the column `id` that is not null at the top.
fn hash_rows(id: i32, leaf: &Leaf, mut each: impl FnMut(usize, u32)) {
    let mut rows_begun = 0;
    let mut position = 0_u32;
    for (definition, repetition, cell) in leaf.entries() {
        position = if repetition == 0 { 0 } else { position + 1 };
        rows_begun += usize::from(repetition == 0);
        if definition == 0 {
            continue;
        }

        let mut hasher = DefaultHasher::new();
        (id, position, definition, repetition).hash(&mut hasher);
        match cell {
            Some(Cell::Integer(number)) => number.hash(&mut hasher),
            Some(Cell::Decimal(digits)) => digits.hash(&mut hasher),
            // Engines that rewrite a file do not keep the bits of NaN.
            Some(Cell::Fraction(number)) if !number.is_nan() => number.to_bits().hash(&mut hasher),
            Some(Cell::Bytes(bytes)) => bytes.hash(&mut hasher),
            _ => {}
        }
        each(rows_begun - 1, hasher.finish() as u32);
    }
}
