//! Writes changes and copied rows as Debezium's records, straight into a [`Chunk`].

use std::io::Write;
use std::ops::Range;
use std::sync::Arc;

use flowstone_postgres::Lsn;
use serde_json::json;

use super::chunk::{Chunk, Entry};
use super::java;
use super::layout::{Field, Form, Layout};
use super::pgoutput::{OldPart, Operation, Rows};
use super::settings::Types;
use super::topics::TRUNCATION_KEYS;
use super::tuple::{Cell, Tuple};
use super::values::{Written, push};

const NEW_KEY_HEADER: &str = "__debezium.newkey";
const OLD_KEY_HEADER: &str = "__debezium.oldkey";

/// Why a change has no record.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Unwritable {
    /// PostgreSQL has left out the large value of this column.
    Unchanged(String),
    Other(String),
}

/// The parts of an envelope that many records share, as JSON. They are kept in the order in which they are written.
#[derive(Debug, Default)]
pub(super) struct Envelopes {
    /// From `source` to its `ts_ms`.
    start: String,
    commit_ms: Vec<u8>,
    /// The value of `source.snapshot`.
    pub(super) snapshot: &'static str,
    database: String,
    /// The first half of `sequence`.
    sequence: Vec<u8>,
    /// The change's position, which is both in `sequence` and in `lsn`.
    lsn: Vec<u8>,
    commit_us: Vec<u8>,
    xid: Vec<u8>,
    origin: String,
    now: Vec<u8>,
    /// The column in which [`Written::NullInstead`] has last happened.
    pub(super) nulled: Option<String>,
}

/// What one record says.
#[derive(Clone, Copy)]
struct Event<'a> {
    operation: u8,
    before: Option<Tuple<'a>>,
    after: Option<Tuple<'a>>,
    /// Whether `before` has only the key.
    is_partial: bool,
}

type Outcome<T = ()> = Result<T, Unwritable>;

impl Envelopes {
    pub(super) fn new(pipe: &str, database: &str) -> Self {
        let (version, pipe) = (env!("CARGO_PKG_VERSION"), json!(pipe));
        Self {
            start: format!(r#","source":{{"version":"{version}","connector":"postgresql","name":{pipe},"ts_ms":"#),
            database: format!(r#"","db":{},"sequence":"["#, json!(database)),
            ..Self::default()
        }
    }

    /// Begins a transaction or a snapshot. `previous` is the position after the transaction before it.
    pub(super) fn begin(&mut self, time_us: i64, xid: u32, previous: Lsn) {
        set(&mut self.commit_ms, format_args!(r#"{},"snapshot":""#, time_us / 1000));
        set(&mut self.sequence, format_args!(r#"\"{}\",\""#, previous.0));
        set(&mut self.commit_us, format_args!(r#"\"]","ts_us":{time_us},"ts_ns":{},"#, time_us.saturating_mul(1000)));
        set(&mut self.xid, format_args!(r#","txId":{xid},"lsn":"#));
        self.snapshot = "false";
        self.origin.clear();
        self.origin.push_str(r#","xmin":null,"origin":null,"origin_lsn":null"#);
    }

    pub(super) fn set_origin(&mut self, name: &str, lsn: Lsn) {
        self.origin = format!(r#","xmin":null,"origin":{},"origin_lsn":{}"#, json!(name), lsn.0);
    }

    pub(super) fn set_lsn(&mut self, lsn: Lsn) {
        set(&mut self.lsn, format_args!("{}", lsn.0));
    }

    /// Sets the time at which the pipe has seen the next records, since 1970.
    pub(super) fn set_now(&mut self, now_ns: u128) {
        let (millis, micros) = (now_ns / 1_000_000, now_ns / 1000);
        set(&mut self.now, format_args!(r#"","ts_ms":{millis},"ts_us":{micros},"ts_ns":{now_ns}}}"#));
    }

    /// Writes a row of a snapshot.
    pub(super) fn read(&mut self, layout: &Layout, row: Tuple<'_>, chunk: &mut Chunk) -> Outcome {
        let key = self.key(layout, row, &mut chunk.bytes)?;
        self.record(layout, Event::new(b'r', None, Some(row)), key, None, chunk)
    }

    /// Writes the change in `rows`, whose cells are ranges of `message`.
    pub(super) fn change(
        &mut self,
        layout: &Layout,
        operation: Operation,
        message: &[u8],
        rows: &Rows,
        chunk: &mut Chunk,
    ) -> Outcome {
        let old = (rows.old_part != OldPart::Nothing).then_some(Tuple { bytes: message, cells: &rows.old });
        let new = (operation != Operation::Delete).then_some(Tuple { bytes: message, cells: &rows.new });
        if [old, new].iter().flatten().any(|row| row.cells.len() != layout.fields.len()) {
            return Err(Unwritable::Other("it has other columns than PostgreSQL has announced".to_owned()));
        }
        let is_partial = rows.old_part == OldPart::Key;
        let deletion = Event { is_partial, ..Event::new(b'd', old, None) };
        match (old, new) {
            (Some(old), Some(new)) if layout.key.iter().any(|at| old.text(*at) != new.text(*at)) => {
                let (old_key, new_key) =
                    (self.key(layout, old, &mut chunk.bytes)?, self.key(layout, new, &mut chunk.bytes)?);
                let old_json = self.key_json(layout, old, &mut chunk.bytes)?;
                let new_json = self.key_json(layout, new, &mut chunk.bytes)?;
                self.record(layout, deletion, old_key, Some((NEW_KEY_HEADER, new_json)), chunk)?;
                self.record(layout, Event::new(b'c', None, Some(new)), new_key, Some((OLD_KEY_HEADER, old_json)), chunk)
            }
            (_, Some(new)) => {
                let letter = if operation == Operation::Insert { b'c' } else { b'u' };
                let key = self.key(layout, new, &mut chunk.bytes)?;
                self.record(layout, Event::new(letter, old.filter(|_| !is_partial), Some(new)), key, None, chunk)
            }
            (Some(old), None) => {
                let key = self.key(layout, old, &mut chunk.bytes)?;
                self.record(layout, deletion, key, None, chunk)
            }
            (None, None) => unreachable!("the parser gives a deletion its old row"),
        }
    }

    /// Writes to each partition that the table is empty now. A compacted topic takes no record without a key.
    pub(super) fn truncate(
        &mut self,
        layout: &Layout,
        partitions: i32,
        is_compacted: bool,
        chunk: &mut Chunk,
    ) -> Outcome {
        let start = chunk.bytes.len();
        push(TRUNCATION_KEYS[usize::from(matches!(layout.key_form, Form::Wrapped(_)))], &mut chunk.bytes);
        let key = is_compacted.then_some(start..chunk.bytes.len());
        let value = Some(self.value(layout, Event::new(b't', None, None), &mut chunk.bytes)?);
        chunk.entries.extend((0..partitions).map(|partition| Entry {
            route: Arc::clone(&layout.route),
            partition: Some(partition),
            key: key.clone(),
            value: value.clone(),
            header: None,
        }));
        Ok(())
    }

    /// Adds a record, and a tombstone after the deletion of a key.
    fn record(
        &mut self,
        layout: &Layout,
        event: Event<'_>,
        key: Option<Range<usize>>,
        header: Option<(&'static str, Range<usize>)>,
        chunk: &mut Chunk,
    ) -> Outcome {
        let value = Some(self.value(layout, event, &mut chunk.bytes)?);
        let entry = |value| Entry {
            route: Arc::clone(&layout.route),
            partition: None,
            key: key.clone(),
            value,
            header: header.clone(),
        };
        chunk.entries.push(entry(value));
        if event.operation == b'd' && key.is_some() {
            chunk.entries.push(entry(None));
        }
        Ok(())
    }

    fn key(&mut self, layout: &Layout, row: Tuple<'_>, out: &mut Vec<u8>) -> Outcome<Option<Range<usize>>> {
        if layout.key.is_empty() {
            return Ok(None);
        }
        in_form(&layout.key_form, out, |out| self.key_json(layout, row, out).map(drop)).map(Some)
    }

    fn key_json(&mut self, layout: &Layout, row: Tuple<'_>, out: &mut Vec<u8>) -> Outcome<Range<usize>> {
        let start = out.len();
        for &at in &layout.key {
            let field = &layout.fields[at];
            let missing = || Unwritable::Other(format!("it lacks the column {:?} of its key", field.name));
            out.push(if out.len() == start { b'{' } else { b',' });
            push(&field.label, out);
            self.text(field, row.text(at).ok_or_else(missing)?, out)?;
        }
        out.push(b'}');
        if layout.types == Types::Debezium {
            java::respell(out, start);
        }
        Ok(start..out.len())
    }

    fn value(&mut self, layout: &Layout, event: Event<'_>, out: &mut Vec<u8>) -> Outcome<Range<usize>> {
        in_form(&layout.value_form, out, |out| {
            push(r#"{"before":"#, out);
            self.row(layout, event.before, event.is_partial, out)?;
            push(r#","after":"#, out);
            self.row(layout, event.after, false, out)?;
            let parts: [&[u8]; 14] = [
                self.start.as_bytes(),
                &self.commit_ms,
                self.snapshot.as_bytes(),
                self.database.as_bytes(),
                &self.sequence,
                &self.lsn,
                &self.commit_us,
                layout.source.as_bytes(),
                &self.xid,
                &self.lsn,
                self.origin.as_bytes(),
                br#"},"transaction":null,"op":""#,
                &[event.operation],
                &self.now,
            ];
            for part in parts {
                out.extend_from_slice(part);
            }
            Ok(())
        })
    }

    fn row(&mut self, layout: &Layout, row: Option<Tuple<'_>>, is_partial: bool, out: &mut Vec<u8>) -> Outcome {
        let Some(row) = row else {
            push("null", out);
            return Ok(());
        };
        out.push(b'{');
        for (at, (field, cell)) in layout.fields.iter().zip(row.cells).enumerate() {
            if at > 0 {
                out.push(b',');
            }
            push(&field.label, out);
            match *cell {
                Cell::Text { start, end } => self.text(field, &row.bytes[start..end], out)?,
                Cell::Null if is_partial && field.has_zero => field.kind.write_zero(out),
                Cell::Null => push("null", out),
                Cell::Unchanged if layout.allows_placeholder => field.kind.write_placeholder(layout.types, out),
                Cell::Unchanged => return Err(Unwritable::Unchanged(field.name.clone())),
            }
        }
        out.push(b'}');
        Ok(())
    }

    fn text(&mut self, field: &Field, text: &[u8], out: &mut Vec<u8>) -> Outcome {
        match str::from_utf8(text).ok().and_then(|text| field.kind.write(text, out)) {
            Some(Written::Value) => {}
            Some(Written::NullInstead) => self.nulled = Some(field.name.clone()),
            None => return Err(Unwritable::Other(format!("the value of {:?} does not fit its type", field.name))),
        }
        Ok(())
    }
}

impl<'a> Event<'a> {
    fn new(operation: u8, before: Option<Tuple<'a>>, after: Option<Tuple<'a>>) -> Self {
        Self { operation, before, after, is_partial: false }
    }
}

/// Appends a key or a value, whose JSON `write` appends, and returns its range.
fn in_form(form: &Form, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>) -> Outcome) -> Outcome<Range<usize>> {
    let start = out.len();
    if let Form::Wrapped(before) = form {
        push(before, out);
    }
    write(out)?;
    match form {
        Form::Bare => {}
        Form::Wrapped(_) => out.push(b'}'),
        Form::Avro(encoder) => {
            let encoded = encoder.encode(&out[start..]).map_err(|error| Unwritable::Other(error.to_string()))?;
            out.truncate(start);
            out.extend(encoded);
        }
    }
    Ok(start..out.len())
}

fn set(buffer: &mut Vec<u8>, text: std::fmt::Arguments<'_>) {
    buffer.clear();
    buffer.write_fmt(text).expect("a vector takes any text");
}
