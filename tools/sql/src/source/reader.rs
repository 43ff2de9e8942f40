//! Turns the records of a topic into rows, with only the columns that the query reads.

use flowstone_streams::{BoxError, Change, Record};

use super::placeholders::was_placeholder;
use super::shapes::Decoder;
use super::topic::{Fixed, Source};
use crate::json::read;
use crate::value::datum::{Datum, Fault, Parts, shortened};
use crate::value::packing::{Key, Tuple, key_of};
use crate::value::time;
use crate::value::types::{Column, Type};

/// The error for a record which says that its table was truncated.
#[derive(Debug)]
struct Truncated;

impl std::fmt::Display for Truncated {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("it says that the table was truncated")
    }
}

impl std::error::Error for Truncated {}

pub(crate) struct Reader {
    /// The wanted fields; for an envelope, `op` and a struct of them.
    values: Decoder,
    is_envelope: Option<bool>,
    field_count: usize,
    /// The columns after the fields.
    fixed: Vec<Fixed>,
    keys: Decoder,
    /// A pipe's keys name no schema. If their columns have units, they are read as the `after` of an envelope.
    keys_as_rows: Option<Decoder>,
    /// Where the row has the columns of its key.
    key: Vec<usize>,
}

impl Reader {
    /// `record_bytes` bounds the memory of one record's lists and structs.
    pub(crate) fn new(source: &Source, record_bytes: Option<usize>) -> Self {
        let parts = record_bytes.map(Parts::within).unwrap_or_default();
        let decoded = source.decoded();
        let fixed: Vec<_> = decoded.iter().filter_map(|at| source.fixed(*at)).collect();
        let field_count = decoded.len() - fixed.len();
        let mut fields = source.columns_at(&decoded[..field_count]);
        if source.is_envelope == Some(true) {
            fields = vec![Column::new("op", Type::Text), Column::new("after", Type::Struct(fields))];
        }
        let after = vec![Column::new("after", Type::Struct(source.columns_at(&source.key)))];
        let keys_as_rows = Some(Decoder::new(after, source.latest.clone(), parts));
        Self {
            keys_as_rows: keys_as_rows.filter(|keys| source.is_envelope == Some(true) && keys.needs_latest()),
            values: Decoder::new(fields, source.latest.clone(), parts),
            is_envelope: source.is_envelope,
            field_count,
            fixed,
            keys: Decoder::new(source.columns_at(&source.key), None, parts),
            key: source.key.iter().filter_map(|at| decoded.iter().position(|it| it == at)).collect(),
        }
    }

    /// Returns the row of a stream's record. A deletion is no row, nor is a truncation.
    #[inline]
    pub(crate) fn of_stream(&self, record: &Record<'_>) -> Result<Option<Tuple>, BoxError> {
        if record.is_correction() {
            return Err("it corrects an earlier record, which a stream cannot take back; declare the topic with a `PRIMARY KEY`".into());
        }
        match self.row(record) {
            Err(error) if error.is::<Truncated>() => Ok(None),
            row => Ok(row?.map(Tuple)),
        }
    }

    /// Returns what an envelope does to its table.
    pub(crate) fn of_envelopes(&self, record: &Record<'_>) -> Result<Change<Key, Tuple>, BoxError> {
        match self.of_table(record) {
            Err(error) if error.is::<Truncated>() => Ok(Change::Truncation),
            change => change.map(|(key, row)| Change::Row(key, row)),
        }
    }

    /// Returns the key of a table's record, and its row unless it deletes that.
    pub(crate) fn of_table(&self, record: &Record<'_>) -> Result<(Key, Option<Tuple>), BoxError> {
        let (row, named) = (self.row(record)?, self.named_key(record));
        let Some(mut row) = row else {
            let named = named.map_err(|fault| format!("it deletes a row, and {fault}"))?;
            return Ok((key_of(&named), None));
        };
        // A value may leave out what its record's key has.
        for (at, value) in self.key.iter().zip(named.iter().flatten()) {
            if row[*at].is_null() {
                row[*at] = value.clone();
            }
        }
        let own: Vec<Datum> = self.key.iter().map(|at| row[*at].clone()).collect();
        if own.iter().any(Datum::is_null) {
            return Err("a column of its primary key is null".into());
        }
        // A tombstone has only the record's key, and would delete another row.
        let key = key_of(&own);
        if named.is_ok_and(|named| key_of(&named) != key) {
            return Err("its key differs from the primary key in its value; declare `PRIMARY KEY (_key)`".into());
        }
        Ok((key, Some(Tuple(row))))
    }

    #[inline]
    fn row(&self, record: &Record<'_>) -> Result<Option<Vec<Datum>>, BoxError> {
        let Some(bytes) = record.value else { return Ok(None) };
        // Later steps add columns.
        let mut row = Vec::with_capacity(self.field_count + self.fixed.len() + 2);
        row.resize_with(self.values.columns.len(), Datum::default);
        if !row.is_empty() {
            match record.value_schema()? {
                Some(written) => self.values.read(written, &mut row)?,
                None => {
                    let reading =
                        read::Reading { parts: self.values.parts, lacks_units: self.is_envelope == Some(true) };
                    read::record(bytes, &self.values.columns, &mut row, reading)?;
                }
            }
        }

        let mut operation = Datum::Null;
        if self.is_envelope == Some(true) {
            let after = row.remove(1);
            operation = row.remove(0);
            match opened(&operation, after)? {
                Some(fields) => row.extend(fields),
                None => return Ok(None),
            }
        } else if self.is_envelope.is_none() && bytes.starts_with(br#"{"before":"#) && is_all_null(&row) {
            return Err(
                "it looks like an envelope of Debezium; declare the topic `WITH (format = 'debezium')`, or `'plain'`"
                    .into(),
            );
        }
        for fixed in &self.fixed {
            row.push(match fixed {
                Fixed::Key => record.key.map(key_text).transpose()?.unwrap_or_default(),
                Fixed::Time if record.time.0 < 0 => Datum::Null,
                Fixed::Time => {
                    Datum::Int(time::of_millis(record.time.0).ok_or("its timestamp is after the year 9999")?)
                }
                Fixed::Partition => Datum::Int(record.partition.into()),
                Fixed::Offset => Datum::Int(record.offset),
                Fixed::Operation => std::mem::take(&mut operation),
            });
        }
        Ok(Some(row))
    }

    /// Returns the primary key that a record's key names: as an object with its columns, or as the only column's value.
    fn named_key(&self, record: &Record<'_>) -> Result<Vec<Datum>, Fault> {
        let (bytes, columns) = (record.key.ok_or("it has no key")?, &self.keys.columns);
        if self.key[0] >= self.field_count {
            return Ok(vec![key_text(bytes)?]);
        }
        let mut values = vec![Datum::Null; columns.len()];
        let read = match record.key_schema()? {
            Some(written) => self.keys.read(written, &mut values),
            None if let Some(keys) = self.keys_as_rows.as_ref().filter(|_| bytes.starts_with(b"{")) => {
                let mut after = [Datum::Null];
                let read = keys.read_as_latest(&[&br#"{"after":"#[..], bytes, &b"}"[..]].concat(), &mut after);
                if let [Datum::List(fields)] = after {
                    values = fields;
                }
                read
            }
            None if bytes.starts_with(b"{") => read::record(bytes, columns, &mut values, read::Reading::default()),
            None => {
                let kind = &columns[0].kind;
                let bare = || if *kind == Type::Text { key_text(bytes).ok() } else { read::of_text(bytes, kind) };
                let value = read::whole(bytes, kind).ok().filter(|value| !value.is_null());
                values[0] = value.or_else(bare).unwrap_or_default();
                Ok(())
            }
        };
        if read.is_err() || values.iter().any(Datum::is_null) {
            let key = shortened(&String::from_utf8_lossy(bytes));
            return Err(format!("its key `{key}` does not name the primary key; declare `PRIMARY KEY (_key)`"));
        }
        Ok(values)
    }
}

fn is_all_null(fields: &[Datum]) -> bool {
    !fields.is_empty() && fields.iter().all(Datum::is_null)
}

fn key_text(bytes: &[u8]) -> Result<Datum, Fault> {
    Ok(Datum::Text(str::from_utf8(bytes).map_err(|_| "its key is not UTF-8, so `_key` cannot hold it")?.to_owned()))
}

/// Returns the fields of an envelope's row, or `None` if it is deleted.
fn opened(operation: &Datum, after: Datum) -> Result<Option<Vec<Datum>>, BoxError> {
    let operation = if let Datum::Text(operation) = operation { operation.as_str() } else { "" };
    match (operation, after) {
        ("c" | "r" | "u", Datum::List(fields)) => {
            if fields.iter().any(was_placeholder) {
                return Err(
                    "a column has a placeholder for its unchanged value; give the table `REPLICA IDENTITY FULL`".into(),
                );
            }
            Ok(Some(fields))
        }
        ("d", _) => Ok(None),
        ("t", _) => Err(Box::new(Truncated)),
        _ => Err("it is no envelope of Debezium, with `op` and `after`".into()),
    }
}
