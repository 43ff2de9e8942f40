//! What a table remembers about its columns, in the property `flowstone.columns`: a set of marks for each column's id.
//!
//! | mark | says of the column |
//! |---|---|
//! | `name:NAME` | It takes the field with this name or alias. The mark begins with the [`Source`], and then with `json-` if the field is stored as JSON, which never shares a column with plain strings. |
//! | `number:MESSAGE#N` | It has taken the Protobuf field with this number. |
//! | [`Note`]s | See there. |
//!
//! The marks of a column stay when another engine drops it, so its field gets no new one. Writers keep the
//! marks that they do not know.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Origins(pub(crate) BTreeMap<i32, BTreeSet<String>>);

/// Where the values of a column come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Value,
    Key,
    /// The name of the value's type.
    ValueType,
    KeyType,
}

/// A mark of the form `KIND:TEXT` that names no field.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Note {
    /// The id of the struct around the column. Columns at the top level have none.
    Parent,
    /// Another engine has added the column, so rows from before lack its field.
    Foreign,
    /// The declared type whose bare numbers a column of release 0.4.0 goes on taking.
    Unit,
    /// The JSON of a default of a key's field.
    Default,
    /// Some schemas of keys lack the column's field.
    NotInAllKeys,
    /// On `_schema_id` and `_key`: the name of the first type that values or keys had.
    FirstType,
    /// On `_key`: one of the first two namespaces that the types of keys had.
    Namespace,
    /// On `_key`: the highest id that release 0.4.0 gave to a column; 0 if it has filled none.
    LastOldId,
}

impl Source {
    fn prefix(self) -> &'static str {
        match self {
            Self::Value => "",
            Self::Key => "key-",
            Self::ValueType => "type-",
            Self::KeyType => "key-type-",
        }
    }

    /// Returns the mark for a field's `name` or `number`.
    pub(crate) fn mark(self, is_json: bool, kind: &str, text: &str) -> String {
        format!("{}{}{kind}:{text}", self.prefix(), if is_json { "json-" } else { "" })
    }
}

impl Note {
    fn prefix(self) -> &'static str {
        match self {
            Self::Parent => "in:",
            Self::Foreign => "foreign:",
            Self::Unit => "unit:",
            Self::Default => "default:",
            Self::NotInAllKeys => "not-in-all-keys:",
            Self::FirstType => "first-type:",
            Self::Namespace => "namespace:",
            Self::LastOldId => "last-old-id:",
        }
    }
}

impl Origins {
    pub(crate) fn add(&mut self, id: i32, marks: impl IntoIterator<Item = String>) {
        self.0.entry(id).or_default().extend(marks);
    }

    pub(crate) fn add_note(&mut self, id: i32, note: Note, text: &str) {
        self.add(id, [format!("{}{text}", note.prefix())]);
    }

    pub(crate) fn has(&self, id: i32, mark: &str) -> bool {
        self.0.get(&id).is_some_and(|marks| marks.contains(mark))
    }

    pub(crate) fn notes(&self, id: i32, note: Note) -> impl Iterator<Item = &str> {
        self.marks(id).filter_map(move |mark| mark.strip_prefix(note.prefix()))
    }

    pub(crate) fn note(&self, id: i32, note: Note) -> Option<&str> {
        self.notes(id, note).next()
    }

    /// Returns the names of the fields of `source` that a column takes.
    pub(crate) fn names(&self, id: i32, source: Source) -> impl Iterator<Item = &str> {
        self.marks(id).filter_map(move |mark| {
            let mark = mark.strip_prefix(source.prefix())?;
            mark.strip_prefix("json-").unwrap_or(mark).strip_prefix("name:")
        })
    }

    pub(crate) fn is_from(&self, id: i32, source: Source) -> bool {
        self.names(id, source).next().is_some()
    }

    /// Returns the ids of the columns that a struct, or else the table, has ever filled.
    pub(crate) fn inside(&self, parent: Option<i32>) -> impl Iterator<Item = i32> {
        let parent_of = move |id: i32| self.note(id, Note::Parent).and_then(|text| text.parse::<i32>().ok());
        self.0.keys().copied().filter(move |id| parent_of(*id) == parent)
    }

    fn marks(&self, id: i32) -> impl Iterator<Item = &str> {
        self.0.get(&id).into_iter().flatten().map(String::as_str)
    }
}
