//! Turns a record into the change that it makes to its table. It does no I/O.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use flowstone_sql::is_placeholder;

use super::json::{self, Fields};
use super::ledger::Habits;
use super::settings::Settings;
use super::table::{self, Kind, Table};
use super::units::{self, Stated, Units};
use super::values::{self, Form};
use crate::finding::Finding;

/// Values of some columns, as a line of `COPY` in the text of a batch.
pub(super) struct Line {
    /// The places of the columns, ascending.
    pub(super) shape: Arc<[usize]>,
    pub(super) text: Range<usize>,
}

/// A key is a line with the table's primary key.
pub(super) enum Change {
    /// Inserts or updates a row, after deleting the row of `old_key`. A partial row can only update.
    Put {
        key: Range<usize>,
        row: Line,
        is_partial: bool,
        old_key: Option<Range<usize>>,
    },
    Delete {
        key: Range<usize>,
    },
    /// In a table without a key: deletes one row that equals `old`, and inserts `new`.
    Swap {
        old: Option<Line>,
        new: Option<Line>,
    },
    /// Deletes all rows with these values.
    Purge(Line),
    /// Deletes all rows.
    Empty,
    /// Sets the record aside for this reason.
    Reject(String),
    Nothing,
}

/// Why a record makes no change.
pub(super) enum Fault {
    Bad(String),
    /// The table must be altered first.
    Misfit(Finding),
    /// A `TRUNCATE` has no order with the records of the table's other partitions.
    Unordered,
}

impl From<String> for Fault {
    fn from(reason: String) -> Self {
        Self::Bad(reason)
    }
}

impl From<&str> for Fault {
    fn from(reason: &str) -> Self {
        Self::Bad(reason.to_owned())
    }
}

/// A record's key.
enum Key<'a> {
    Absent,
    Object(Fields<'a>),
    /// Any other text, as a JSON string; or as it is, if it is a number for a column of numbers.
    Plain(Cow<'a, str>),
    Binary,
}

impl<'a> Key<'a> {
    fn plain(text: &'a str) -> Self {
        match text.starts_with('"') && text.ends_with('"') && serde_json::from_str::<String>(text).is_ok() {
            true => Self::Plain(text.into()),
            false => Self::Plain(serde_json::Value::from(text).to_string().into()),
        }
    }
}

/// The value as JSON of each column that a record names.
type Cells<'a> = Vec<Option<&'a str>>;

/// Translates the records of one topic.
pub(super) struct Translator {
    pub(super) table: Arc<Table>,
    pub(super) habits: Habits,
    /// The units of the last value's schema, if that has named or carried one. A tombstone goes by them too.
    pub(super) units: Option<Arc<Units>>,
    stated: Stated,
    /// The column that the pipe's file names for plain keys.
    key_column: Option<usize>,
    is_alone: bool,
    /// The last shape, and the last schema that a value has carried. Most records repeat them.
    shape: Arc<[usize]>,
    carried: (String, Arc<Units>),
}

impl Translator {
    pub(super) fn new(table: Arc<Table>, settings: &Settings, is_alone: bool, habits: Habits) -> Self {
        let key_column = settings.key.as_deref().and_then(|name| table.place(name, 0));
        Self {
            stated: settings.stated.of_table(&table.name),
            table,
            habits,
            units: None,
            key_column,
            is_alone,
            shape: Arc::default(),
            carried: Default::default(),
        }
    }

    /// `key` and `value` have no schema's encoding. The change's lines are appended to `out`.
    pub(super) fn translate(
        &mut self,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        out: &mut Vec<u8>,
    ) -> Result<Change, Fault> {
        let (key, key_schema) = self.key(key);
        let Some(value) = value else { return self.bury(&key, key_schema, out) };
        let value = std::str::from_utf8(flowstone_basics::text::without_mark(value)).map_err(|_| "it is not JSON")?;
        let mut fields = Fields::parse(value)?;
        if let Some((schema, payload)) = self.wrapped(&fields) {
            self.carry(schema);
            if payload == "null" {
                return self.bury(&key, key_schema, out);
            }
            fields = Fields::parse(payload)?;
        }

        let operation = fields.get("op").filter(|_| {
            ["after", "before", "source"].iter().any(|name| fields.get(name).is_some()) && !self.is_row(&fields)
        });
        self.habits.has_envelopes = operation.is_some();
        let part = |name| fields.present(name).map(Fields::parse).transpose().map_err(|why| format!("`{name}`: {why}"));
        match operation {
            None => self.put(&key, None, &fields, false, out),
            Some("\"t\"") if self.is_alone => Ok(Change::Empty),
            Some("\"t\"") => Err(Fault::Unordered),
            Some(operation @ ("\"c\"" | "\"r\"" | "\"u\"" | "\"d\"")) => {
                let (has_before, has_after) = (matches!(operation, "\"u\"" | "\"d\""), operation != "\"d\"");
                let after = if has_after { Some(part("after")?.ok_or("its envelope has no `after`")?) } else { None };
                // With a key, the row before is not needed.
                let mut is_keyed = self.check_key(&key)?;
                if !has_after && matches!(key, Key::Plain(_)) {
                    // Unlike a tombstone, this deletes one row, and a plain key may be that of many rows, or of another.
                    is_keyed &=
                        fields.present("before").is_none() && self.key_column.is_none_or(|at| self.table.key == [at]);
                }
                let before = match has_before && !is_keyed {
                    true => Some(part("before")?.ok_or("it has neither a key nor `before`")?),
                    false => None,
                };
                match (after, before) {
                    (Some(after), before) => self.put(&key, before.as_ref(), &after, operation == "\"r\"", out),
                    (None, Some(before)) => self.remove(&before, out),
                    (None, None) => self.delete(&key, out),
                }
            }
            Some(_) => Err("its `op` is none of c, r, u, d and t".into()),
        }
    }

    /// Takes the units of a schema that a record carries.
    fn carry(&mut self, schema: &str) {
        if schema == "null" {
            return;
        }
        if self.carried.0 != schema {
            self.carried = (schema.to_owned(), Arc::new(units::of(schema)));
        }
        self.units = Some(Arc::clone(&self.carried.1));
    }

    /// Translates a tombstone. If no value has told the units, the schema that its key carries does.
    fn bury(&mut self, key: &Key<'_>, key_schema: &str, out: &mut Vec<u8>) -> Result<Change, Fault> {
        if self.units.is_none() {
            self.carry(key_schema);
        }
        self.delete(key, out)
    }

    /// Also returns the schema that the key carries, or else `null`.
    fn key<'a>(&self, bytes: Option<&'a [u8]>) -> (Key<'a>, &'a str) {
        let Some(bytes) = bytes else { return (Key::Absent, "null") };
        let Some(text) = std::str::from_utf8(bytes).ok().filter(|text| !text.contains('\0')) else {
            return (Key::Binary, "null");
        };
        let Ok(fields) = Fields::parse(text) else { return (self.plain_key(text), "null") };
        match self.wrapped(&fields) {
            None => (Key::Object(fields), "null"),
            Some((schema, "null")) => (Key::Absent, schema),
            Some((schema, payload)) => {
                (Fields::parse(payload).map_or_else(|_| self.plain_key(payload), Key::Object), schema)
            }
        }
    }

    /// A number without quotes is never base64.
    fn plain_key<'a>(&self, text: &'a str) -> Key<'a> {
        let kind = self.column_of_plain_key().map(|at| self.table.columns[at].kind);
        match (kind, text.as_bytes().first()) {
            (Some(Kind::Number | Kind::Numeric), Some(b'-' | b'0'..=b'9')) => Key::Plain(text.into()),
            _ => Key::plain(text),
        }
    }

    /// Returns the schema and the payload, if `fields` are those that Kafka Connect puts around a record.
    fn wrapped<'a>(&self, fields: &Fields<'a>) -> Option<(&'a str, &'a str)> {
        let wrapped = (fields.0.len() == 2).then(|| fields.get("schema").zip(fields.get("payload")))??;
        (!self.is_row(fields)).then_some(wrapped)
    }

    fn is_row(&self, fields: &Fields<'_>) -> bool {
        fields.0.iter().all(|(name, _)| self.table.place(name, 0).is_some())
    }

    /// Returns whether an envelope's key identifies its row. The source's key must be the table's: otherwise an update
    /// could leave the old row behind.
    fn check_key(&self, key: &Key<'_>) -> Result<bool, Fault> {
        let table = &*self.table;
        let fields = match key {
            Key::Object(fields) if !fields.0.is_empty() => &fields.0,
            Key::Plain(_) => return Ok(table.key.len() == 1 && !self.habits.has_other_keys),
            _ => return Ok(false),
        };
        let is_of_key = |name: &str| table.key.iter().any(|at| table.columns[*at].name == name);
        if fields.len() == table.key.len() && fields.iter().all(|(name, _)| is_of_key(name)) {
            return Ok(true);
        }
        fields.iter().try_for_each(|(name, _)| table::check_column_name(name))?;
        let names = Vec::from_iter(fields.iter().map(|(name, _)| flowstone_postgres::quote_name(name))).join(", ");
        Err(Fault::Misfit(table.needs_key(&names)))
    }

    /// Returns the column that a plain key stands for.
    fn column_of_plain_key(&self) -> Option<usize> {
        match self.table.key[..] {
            [only] if self.key_column.is_none() && !self.habits.has_other_keys => Some(only),
            _ => self.key_column,
        }
    }

    /// Returns the cells, and the first field that no column is named after.
    fn cells<'a, 'f>(&self, fields: &'f Fields<'a>) -> (Cells<'a>, Option<&'f str>) {
        let (mut cells, mut unknown, mut likely) = (vec![None; self.table.columns.len()], None, 0);
        for (name, json) in &fields.0 {
            match self.table.place(name, likely) {
                Some(at) => (cells[at], likely) = ((!self.table.columns[at].is_generated).then_some(*json), at + 1),
                None => unknown = unknown.or(Some(&**name)),
            }
        }
        (cells, unknown)
    }

    /// A row that `is_copied` from its table has all values, so what looks like a placeholder is one of them.
    fn put(
        &mut self,
        key: &Key<'_>,
        before: Option<&Fields<'_>>,
        row: &Fields<'_>,
        is_copied: bool,
        out: &mut Vec<u8>,
    ) -> Result<Change, Fault> {
        let (mut cells, unknown) = self.cells(row);
        self.take_from_key(key, &mut cells)?;
        let mut is_partial = false;
        for cell in cells.iter_mut().filter(|cell| !is_copied && cell.is_some_and(is_placeholder)) {
            (*cell, is_partial) = (None, true);
        }

        // A record that is no row of this table at all is bad, and no reason to wait for a column.
        let key = self.key_line(&cells, out)?;
        if cells.iter().all(Option::is_none) {
            return Err(format!("none of its fields is a column of {}", self.table.name).into());
        }
        if let Some(name) = unknown {
            table::check_column_name(name)?;
            let (table, name) = (&self.table.name, flowstone_postgres::quote_name(name));
            return Err(Fault::Misfit(Finding::refused(format!("{table} lacks the column {name}; add it"))));
        }

        let (row, before) = (self.line(&cells, out)?, before.map(|before| self.cells(before).0));
        if !self.table.key.is_empty() {
            let old_key = before.map(|before| self.key_line(&before, out)).transpose()?;
            let old_key = old_key.filter(|old_key| out[old_key.clone()] != out[key.clone()]);
            return Ok(Change::Put { key, row, is_partial, old_key });
        }
        if is_partial {
            return Err("it has a placeholder, and the table has no key by which to find the value".into());
        }
        Ok(Change::Swap { old: before.map(|before| self.line(&before, out)).transpose()?, new: Some(row) })
    }

    /// Fills the cells that only the key has, and notes if a plain key is not the row's.
    fn take_from_key<'a>(&mut self, key: &'a Key<'a>, cells: &mut Cells<'a>) -> Result<(), Fault> {
        match (key, self.column_of_plain_key()) {
            (Key::Object(fields), _) => {
                for (name, json) in &fields.0 {
                    if let Some(at) = self.table.place(name, 0).filter(|at| !self.table.columns[*at].is_generated) {
                        cells[at].get_or_insert(json);
                    }
                }
            }
            (Key::Plain(json), Some(at)) => {
                let own = *cells[at].get_or_insert(json);
                let text = |json: &'a str| if json.starts_with('"') { json::string(json) } else { Ok(json.into()) };
                self.habits.has_other_keys |= text(own)? != text(json)?;
            }
            (Key::Binary, _) => self.habits.has_other_keys = true,
            (Key::Absent | Key::Plain(_), _) => {}
        }
        Ok(())
    }

    /// Deletes the one row that `before` describes.
    fn remove(&mut self, before: &Fields<'_>, out: &mut Vec<u8>) -> Result<Change, Fault> {
        let (cells, _) = self.cells(before);
        match self.table.key.is_empty() {
            true => Ok(Change::Swap { old: Some(self.line(&cells, out)?), new: None }),
            false => Ok(Change::Delete { key: self.key_line(&cells, out)? }),
        }
    }

    /// Deletes the rows of a key.
    fn delete(&mut self, key: &Key<'_>, out: &mut Vec<u8>) -> Result<Change, Fault> {
        let cells = match (key, self.column_of_plain_key()) {
            // It follows the envelope of a deletion from a table without a key.
            (Key::Absent, _) if self.habits.has_envelopes => return Ok(Change::Nothing),
            (Key::Absent, _) => return Err("it has neither a key nor a value".into()),
            (Key::Object(fields), _) => match self.cells(fields) {
                (cells, None) if cells.iter().flatten().count() == fields.0.len() => cells,
                _ => return Err(format!("it deletes by a field that cannot be set in {}", self.table.name).into()),
            },
            (Key::Plain(json), Some(at)) => {
                Vec::from_iter((0..self.table.columns.len()).map(|it| (it == at).then_some(&**json)))
            }
            (Key::Plain(_), None) => {
                return Err("it deletes a key that is not the table's; name its column in `to.key`".into());
            }
            (Key::Binary, _) => return Err("it deletes a key that is not text".into()),
        };
        let line = self.line(&cells, out)?;
        Ok(if *line.shape == *self.table.key { Change::Delete { key: line.text } } else { Change::Purge(line) })
    }

    /// Returns an empty range for a table without a key.
    fn key_line(&self, cells: &Cells<'_>, out: &mut Vec<u8>) -> Result<Range<usize>, Fault> {
        match self.table.key.iter().find(|at| cells[**at].is_none_or(|json| json == "null")) {
            Some(at) => {
                Err(format!("it has no `{}`, which the primary key needs", self.table.columns[*at].name).into())
            }
            None => self.write(&self.table.key, cells, out),
        }
    }

    fn line(&mut self, cells: &Cells<'_>, out: &mut Vec<u8>) -> Result<Line, Fault> {
        let named = (0..cells.len()).filter(|at| cells[*at].is_some());
        if !named.clone().eq(self.shape.iter().copied()) {
            self.shape = named.collect();
        }
        if self.shape.is_empty() {
            return Err(format!("it names no column of {}", self.table.name).into());
        }
        Ok(Line { text: self.write(&self.shape, cells, out)?, shape: Arc::clone(&self.shape) })
    }

    fn write(&self, places: &[usize], cells: &Cells<'_>, out: &mut Vec<u8>) -> Result<Range<usize>, Fault> {
        let form = Form { is_envelope: self.habits.has_envelopes, units: self.units.as_deref(), stated: &self.stated };
        let start = out.len();
        for (count, at) in (1..).zip(places) {
            values::push(out, cells[*at].unwrap_or("null"), &self.table.columns[*at], form)?;
            out.push(if count == places.len() { b'\n' } else { b'\t' });
        }
        Ok(start..out.len())
    }
}
