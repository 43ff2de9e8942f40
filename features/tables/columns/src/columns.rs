//! A table's schema, and which fields of records each column takes.

use std::collections::BTreeSet;

use flowstone_schemas::typed::Scalar;
use serde_json::Value;

use crate::error::Error;
use crate::origins::{Note, Origins, Source};
use crate::types::{Field, Kind};

/// The columns that every table has, in the order of their leaves in a file.
pub(crate) const FIXED: [(&str, Kind); 9] = [
    ("_partition_id", Kind::Scalar(Scalar::Int)),
    ("_offset", Kind::Scalar(Scalar::Long)),
    ("_time", Kind::Scalar(Scalar::Timestamp)),
    ("_key", Kind::Scalar(Scalar::Bytes)),
    ("_headers", Kind::List),
    ("_schema_id", Kind::Scalar(Scalar::Int)),
    ("_tombstone", Kind::Scalar(Scalar::Boolean)),
    ("_raw", Kind::Scalar(Scalar::Bytes)),
    ("_error", Kind::Scalar(Scalar::String)),
];

/// The columns of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Columns {
    pub(crate) fields: Vec<Field>,
    pub(crate) last_id: i32,
    pub(crate) origins: Origins,
}

impl Default for Columns {
    fn default() -> Self {
        Self::new()
    }
}

impl Columns {
    /// Returns the columns of a new table: those that every row has.
    pub fn new() -> Self {
        let part = |id, name, scalar| Field::new(id, name, Kind::Scalar(scalar), Vec::new());
        let header = || vec![part(11, "key", Scalar::String), part(12, "value", Scalar::Bytes)];
        let fields = FIXED.into_iter().zip(1..).map(|((name, kind), id)| {
            let element = (kind == Kind::List).then(|| Field::new(10, "element", Kind::Struct, header()));
            Field::new(id, name, kind, element.into_iter().collect())
        });
        Self { fields: fields.collect(), last_id: 12, origins: Origins::default() }
    }

    /// Reads the `fields` of a table's schema, its `last-column-id` and its stored [`Self::origins`].
    ///
    /// # Errors
    /// If these are malformed, a column is required, or a column that every row has was dropped or changed.
    pub fn parse(fields: &Value, last_id: i32, origins: Option<&str>) -> Result<Self, Error> {
        let fields = Field::parse_all(fields)?;
        for own in Self::new().fields {
            let found = fields.iter().find(|field| field.name == own.name);
            // Types are compared as text, because a catalog may have chosen other ids.
            if found.is_none_or(|field| field.to_string() != own.to_string()) {
                return Err(Error::Schema(format!("it lacks the column `{}` of the type {own}", own.name)));
            }
        }

        let mut ids = BTreeSet::new();
        let mut are_valid = true;
        for field in &fields {
            field.visit(&mut |part| are_valid &= part.id <= last_id && ids.insert(part.id));
        }
        if !are_valid {
            return Err(Error::Schema("the id of a column is there twice, or is above `last-column-id`".into()));
        }
        let origins = serde_json::from_str(origins.unwrap_or("{}"))
            .map_err(|error| Error::Schema(format!("the property `flowstone.columns` is malformed: {error}")))?;
        Ok(Self { fields, last_id, origins: Origins(origins) })
    }

    /// Learns from the `fields` of the table's earlier schemas where its dropped columns were.
    // STORED(0.4.0): That release did not store which struct a column is in.
    #[must_use]
    pub fn with_history<'a>(mut self, schemas: impl Iterator<Item = &'a Value>) -> Self {
        if self.dropped_ids().is_empty() {
            return self;
        }
        for field in schemas.filter_map(|fields| Field::parse_all(fields).ok()).flatten() {
            field.visit(&mut |parent| {
                for child in &parent.children {
                    if self.origins.0.contains_key(&child.id) {
                        self.origins.add_note(child.id, Note::Parent, &parent.id.to_string());
                    }
                }
            });
        }
        self
    }

    /// Returns the `fields` of the table's schema.
    pub fn fields(&self) -> Value {
        self.fields.iter().map(Field::to_json).collect()
    }

    /// Returns the table's `last-column-id`.
    pub fn last_id(&self) -> i32 {
        self.last_id
    }

    /// Returns text to store with the schema. It keeps a field in its column when either is renamed.
    pub fn origins(&self) -> String {
        serde_json::to_string(&self.origins.0).expect("numbers and strings are JSON")
    }

    /// Returns the name and the type of each column at the top level.
    pub fn names_and_types(&self) -> Vec<(String, String)> {
        self.fields.iter().map(|field| (field.name.clone(), field.to_string())).collect()
    }

    /// Returns the columns that take the value's field at `path`. Each is a list of names, from the top level down.
    pub fn of_field(&self, path: &[&str]) -> Vec<Vec<&str>> {
        let mut found = vec![(Vec::new(), self.fields.as_slice())];
        for wanted in path {
            let mut inner = Vec::new();
            for (names, fields) in found {
                let takes = |field: &&Field| self.origins.names(field.id, Source::Value).any(|name| name == *wanted);
                for field in fields.iter().filter(takes) {
                    inner.push(([names.as_slice(), &[field.name.as_str()]].concat(), field.children.as_slice()));
                }
            }
            found = inner;
        }
        found.into_iter().map(|(names, _)| names).collect()
    }

    /// Returns the names of the top-level columns that values fill, or of all members of the struct `inside`. Each
    /// comes with whether it is a text, bytes, a list or a map, which can have any size.
    pub fn of_values(&self, inside: Option<&str>) -> Vec<(&str, bool)> {
        let fields: Vec<&Field> = match inside {
            None => self.fields.iter().filter(|field| self.origins.is_from(field.id, Source::Value)).collect(),
            Some(name) => {
                let found = self.fields.iter().filter(|field| field.name == name && field.kind == Kind::Struct);
                found.flat_map(|field| &field.children).collect()
            }
        };
        let can_be_large = |kind| matches!(kind, Kind::Scalar(Scalar::String | Scalar::Bytes) | Kind::List | Kind::Map);
        fields.into_iter().map(|field| (field.name.as_str(), can_be_large(field.kind))).collect()
    }

    /// Returns whether a writer has stored the name of a value's type.
    pub fn knows_a_type(&self) -> bool {
        self.origins.note(self.fixed_id("_schema_id"), Note::FirstType).is_some()
    }

    /// Returns whether release 0.4.0 has filled columns of the table.
    pub fn has_old_rows(&self) -> bool {
        self.last_old_id() > 0
    }

    /// Returns the highest id that release 0.4.0 gave to a column; 0 if it has filled none.
    // STORED(0.4.0): Its columns have bare numbers for declared types, and its rows have no columns of the key.
    pub(crate) fn last_old_id(&self) -> i32 {
        match self.origins.note(self.fixed_id("_key"), Note::LastOldId) {
            Some(id) => id.parse().unwrap_or(0),
            None if self.origins.0.is_empty() => 0,
            None => self.last_id,
        }
    }

    /// A catalog may have chosen other ids than [`Self::new`].
    pub(crate) fn fixed_id(&self, name: &str) -> i32 {
        self.fields.iter().find(|field| field.name == name).expect("every table has the fixed columns").id
    }

    /// Returns whether a column at the top level is filled from keys.
    pub(crate) fn is_of_key(&self, id: i32) -> bool {
        self.origins.is_from(id, Source::Key) || self.origins.is_from(id, Source::KeyType)
    }
}

/// Returns the position of a top-level column among the [`FIXED`] ones.
pub(crate) fn fixed_position(field: &Field) -> Option<usize> {
    FIXED.iter().position(|(name, _)| *name == field.name)
}
