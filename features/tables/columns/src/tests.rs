//! The judge of these tests is the row reader of the crate `parquet`, which shares no code with [`crate::reading`].

mod declared;
mod dropping;
mod evolving;
mod formats;
mod keys;
mod rewriting;
mod whole;

use flowstone_schemas::wire::{Payload, SchemaId};
use flowstone_schemas::{Format, Schema, Strictness};
use parquet::file::reader::SerializedFileReader;
use parquet::record::Field;
use parquet::record::reader::RowIter;
use serde_json::{Value, json};

use crate::{Columns, DataFile, Error, Reading, Record, Rewriter, Rows};

fn schema(format: Format, text: &str) -> Schema {
    Schema::parse(format, text, &[], Strictness::Strict).unwrap()
}

fn avro(fields: Value) -> Schema {
    schema(Format::Avro, &json!({"type": "record", "name": "R", "fields": fields}).to_string())
}

fn json_schema(properties: Value) -> Schema {
    schema(Format::Json, &json!({"type": "object", "properties": properties}).to_string())
}

fn protobuf(text: &str) -> Schema {
    schema(Format::Protobuf, &format!("syntax = 'proto3'; {text}"))
}

fn record<'a>(offset: i64, value: Option<&'a [u8]>, reading: Reading<'a>) -> Record<'a> {
    Record { partition: 3, offset, time_ms: 1000 + offset, key: None, headers: &[], value, reading }
}

struct Table {
    rows: Rows,
    offset: i64,
}

impl Table {
    fn new() -> Self {
        Self { rows: Rows::new(Columns::new()), offset: 0 }
    }

    fn put_bytes(&mut self, id: i32, schema: &Schema, value: &[u8]) -> Result<(), Error> {
        let reading = Reading::Typed { id: SchemaId::Id(id), schema, payload: Payload::new(value) };
        self.rows.push(&record(self.offset, Some(value), reading)).map(|()| self.offset += 1)
    }

    fn put(&mut self, id: i32, schema: &Schema, json: &Value) {
        let mut value = Vec::new();
        schema.encode(&json.to_string(), None, &mut value).unwrap();
        self.put_bytes(id, schema, &value).unwrap();
    }

    /// Goes on as a new writer would, after `change` has edited the stored `fields` and the stored origins.
    fn restart(&mut self, change: impl FnOnce(&mut Value, &mut Value)) {
        let stored = self.rows.columns();
        let mut fields = stored.fields();
        let mut origins: Value = serde_json::from_str(&stored.origins()).unwrap();
        change(&mut fields, &mut origins);
        let columns = Columns::parse(&fields, stored.last_id() + 1, Some(&origins.to_string())).unwrap();
        self.rows = Rows::new(columns.with_history([stored.fields()].iter()));
    }

    /// Goes on with the columns so far as if release 0.4.0 had made them.
    fn restart_as_old(&mut self) {
        self.restart(|_, origins| forget_notes(origins));
    }

    /// Returns the columns of the records' fields.
    fn types(&self) -> Vec<String> {
        self.rows.columns().names_and_types()[9..].iter().map(|(name, of)| format!("{name}: {of}")).collect()
    }

    /// Returns the rows of all files, as a table with the newest columns has them.
    fn merged(&mut self) -> Value {
        let mut rewriter = Rewriter::new(self.rows.columns());
        for file in self.rows.finish().unwrap() {
            rewriter.append(file.bytes, &mut |_| true).unwrap();
        }
        fields(&rewriter.finish().unwrap().unwrap())
    }
}

/// Keeps only the marks that release 0.4.0 wrote.
fn forget_notes(origins: &mut Value) {
    origins.as_object_mut().unwrap().retain(|_, marks| {
        let marks = marks.as_array_mut().unwrap();
        marks.retain(|mark| ["name:", "number:", "json-"].iter().any(|old| mark.as_str().unwrap().starts_with(old)));
        !marks.is_empty()
    });
}

/// Returns the rows of a file, without the members that are null.
fn rows(file: &DataFile) -> Vec<Value> {
    let rows = RowIter::from_file_into(Box::new(SerializedFileReader::new(file.bytes.clone()).unwrap()));
    rows.map(|row| to_json(&Field::Group(row.unwrap()))).collect()
}

/// As [`rows`], without the columns that every row sets, and without `_type`.
fn fields(file: &DataFile) -> Value {
    let usual = ["_partition_id", "_offset", "_time", "_headers", "_schema_id", "_tombstone", "_type"];
    let mut rows = rows(file);
    rows.iter_mut().for_each(|row| row.as_object_mut().unwrap().retain(|name, _| !usual.contains(&name.as_str())));
    rows.into()
}

fn to_json(field: &Field) -> Value {
    match field {
        Field::Group(row) => {
            let present = row.get_column_iter().filter(|(_, value)| **value != Field::Null);
            present.map(|(name, value)| (name.clone(), to_json(value))).collect()
        }
        Field::ListInternal(list) => list.elements().iter().map(to_json).collect(),
        Field::MapInternal(map) => map
            .entries()
            .iter()
            .map(|(key, value)| (to_json(key).as_str().unwrap().to_owned(), to_json(value)))
            .collect(),
        Field::Str(text) => json!(text),
        Field::Bytes(bytes) => json!(bytes.data().escape_ascii().to_string()),
        Field::Decimal(_) => json!(field.to_string().trim_end_matches('.')),
        other => other.to_string().parse().unwrap_or_else(|_| json!(other.to_string())),
    }
}
