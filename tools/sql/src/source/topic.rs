//! A topic with the columns in which a query sees it.

use std::collections::BTreeSet;

use flowstone_schemas::Schema;

use crate::error::{Refusal, refuse};
use crate::syntax::Declaration;
use crate::value::types::{self, Column, Type, position, quoted};

/// The columns that each record has besides its fields.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fixed {
    Key,
    Time,
    Partition,
    Offset,
    /// The `op` of an envelope.
    Operation,
}

pub(super) const FIXED: [(Fixed, &str, Type); 5] = [
    (Fixed::Key, "_key", Type::Text),
    (Fixed::Time, "_time", Type::Timestamp),
    (Fixed::Partition, "_partition_id", Type::Integer),
    (Fixed::Offset, "_offset", Type::BigInt),
    (Fixed::Operation, "_op", Type::Text),
];

#[derive(Clone)]
pub(crate) struct Source {
    pub(crate) name: String,
    pub(crate) topic: String,
    /// The fields, and then the [`FIXED`] columns.
    pub(crate) columns: Vec<Column>,
    /// The positions of the primary key. A stream has none.
    pub(super) key: Vec<usize>,
    pub(crate) is_envelope: Option<bool>,
    /// The latest schema of the values. It tells the earlier names of fields, and their defaults.
    pub(super) latest: Option<Schema>,
    /// Whether the text itself has the columns.
    pub(crate) is_declared: bool,
    /// The positions of the columns that the query reads.
    pub(crate) used: BTreeSet<usize>,
    /// The position of the event time.
    pub(crate) time: Option<usize>,
}

impl Source {
    /// Takes a declaration whose columns are known.
    pub(crate) fn new(declaration: Declaration) -> Result<Self, Refusal> {
        let Declaration { name, topic, columns, key: names, is_envelope, is_bare: _, span } = declaration;
        let mut columns = columns.unwrap_or_default();
        let (field_count, mut key) = (columns.len(), Vec::new());
        columns.extend(FIXED.map(|(_, name, kind)| Column::new(name, kind)));
        for part in &names {
            let is_allowed = |at: &usize| *at < field_count || (*at == field_count && names.len() == 1);
            match position(&columns, &part.value).filter(is_allowed) {
                Some(at) if columns[at].kind.is_ordered() && !key.contains(&at) => key.push(at),
                _ => {
                    let rule = "a primary key is `_key` alone, or different columns that are no list, struct or JSON";
                    let message = format!("`{}` cannot be in the key of `{name}`; {rule}", part.value);
                    return refuse(part.span, message).map_err(|refusal| refusal.within(span));
                }
            }
        }
        Ok(Self {
            name,
            topic,
            columns,
            key,
            is_envelope,
            latest: None,
            is_declared: true,
            used: BTreeSet::new(),
            time: None,
        })
    }

    pub(crate) fn is_table(&self) -> bool {
        !self.key.is_empty()
    }

    pub(crate) fn has_fields(&self) -> bool {
        !self.fields().is_empty()
    }

    pub(super) fn fields(&self) -> &[Column] {
        &self.columns[..self.columns.len() - FIXED.len()]
    }

    pub(super) fn fixed(&self, at: usize) -> Option<Fixed> {
        Some(FIXED[at.checked_sub(self.fields().len())?].0)
    }

    /// Returns whether `*` leaves a column out.
    pub(crate) fn is_hidden(&self, at: usize) -> bool {
        self.fixed(at).is_some() && !self.key.contains(&at)
    }

    /// Returns whether a query can name a column. A field hides the fixed column of its name.
    pub(crate) fn has_name_for(&self, at: usize) -> bool {
        match self.fixed(at) {
            Some(Fixed::Operation) if self.is_envelope != Some(true) => false,
            Some(_) => position(self.fields(), &self.columns[at].name).is_none(),
            None => true,
        }
    }

    /// Returns the positions of the columns that tell each row from all others.
    pub(crate) fn identity(&self) -> Vec<usize> {
        let is_place = |at: &usize| matches!(self.fixed(*at), Some(Fixed::Partition | Fixed::Offset));
        if self.is_table() { self.key.clone() } else { (0..self.columns.len()).filter(is_place).collect() }
    }

    /// Returns the positions of the columns that a row has, in their order.
    pub(crate) fn decoded(&self) -> Vec<usize> {
        let is_needed = |at: &usize| self.used.contains(at) || self.key.contains(at) || self.time == Some(*at);
        // Without a field whose name differs only in case, the needed one would get that field's value.
        let folded = |at: usize| self.fields().get(at).map(|field| field.name.to_ascii_lowercase());
        let names: BTreeSet<_> = (0..self.columns.len()).filter(is_needed).filter_map(folded).collect();
        (0..self.columns.len())
            .filter(|at| is_needed(at) || folded(*at).is_some_and(|it| names.contains(&it)))
            .collect()
    }

    pub(super) fn columns_at(&self, positions: &[usize]) -> Vec<Column> {
        positions.iter().map(|at| self.columns[*at].clone()).collect()
    }

    pub(crate) fn described(&self) -> String {
        let (kind, columns) = (if self.is_table() { "table" } else { "stream" }, self.columns_at(&self.decoded()));
        let columns: Vec<_> = columns.iter().map(|Column { name, kind }| format!("{name} {kind}")).collect();
        let time = self.time.map(|at| format!(", by the time `{}`", self.columns[at].name)).unwrap_or_default();
        format!("`{}` as a {kind} ({}){time}", self.topic, columns.join(", "))
    }

    /// Returns the `CREATE TABLE` that gives these columns.
    pub(crate) fn declaration(&self) -> String {
        self.declaration_of(self.fields())
    }

    /// Returns all that decides what the rows are. It is part of a query's fingerprint, so its form must stay.
    pub(crate) fn identified(&self) -> String {
        self.declaration_of(&self.columns_at(&self.decoded()))
    }

    fn declaration_of(&self, columns: &[Column]) -> String {
        let key: Vec<_> = self.key.iter().map(|at| quoted(&self.columns[*at].name)).collect();
        let key = if key.is_empty() { String::new() } else { format!(", PRIMARY KEY ({})", key.join(", ")) };
        let format = if self.is_envelope == Some(true) { ", format = 'debezium'" } else { "" };
        let (name, columns) = (quoted(&self.name), types::declared(columns));
        format!("CREATE TABLE {name} ({columns}{key}) WITH (topic = '{}'{format});", self.topic)
    }
}
