//! Turns records into rows, and rows into files.

use std::collections::BTreeMap;

use flowstone_schemas::Schema;
use flowstone_schemas::typed::{Member, Scalar, Shape, Token, Tokens};
use flowstone_schemas::wire::{Payload, SchemaId};

use crate::columns::Columns;
use crate::error::Error;
use crate::evolution::{Evolved, evolve};
use crate::layout::{self, FIXED_LEAVES, HEADER_KEY, HEADER_VALUE};
use crate::leaf::Cell;
use crate::plan::{Plan, fill};
use crate::writing::{DataFile, FileWriter};

/// Maximum number of entries that the lists and maps of one row make in all leaves.
const ENTRIES_MAX: usize = 16 << 20;
/// Maximum number of plans in memory. Above it, all are made again.
const PLANS_MAX: usize = 256;
/// The first and the last millisecond of the years 1 to 9999. Many readers fail on a time outside them.
const TIMES_MS: (i64, i64) = (-62_135_596_800_000, 253_402_300_799_999);

/// A record of the topic.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    /// The record's partition.
    pub partition: i32,
    /// The record's offset.
    pub offset: i64,
    /// The record's timestamp, in milliseconds since 1970.
    pub time_ms: i64,
    /// The key, as it is stored.
    pub key: Option<&'a [u8]>,
    /// The name and the value of each header.
    pub headers: &'a [(&'a [u8], Option<&'a [u8]>)],
    /// The value, as it is stored. `None` is a tombstone.
    pub value: Option<&'a [u8]>,
    /// How the value becomes columns.
    pub reading: Reading<'a>,
}

/// How a value becomes columns.
#[derive(Clone, Copy, Debug)]
pub enum Reading<'a> {
    /// It has no schema. Text goes into the column `value`, and other bytes into `_raw`.
    Plain,
    /// Each field of its schema has a column.
    Typed {
        /// Records with the same id must have the same schema.
        id: SchemaId,
        /// The schema.
        schema: &'a Schema,
        /// The value without the bytes that name its schema.
        payload: Payload<'a>,
    },
    /// It goes into `_raw`.
    Bad {
        /// The schema that the value names.
        id: Option<i32>,
        /// The text for `_error`.
        cause: &'a str,
    },
}

/// The rows that a writer has not stored yet.
#[derive(Debug)]
pub struct Rows {
    columns: Columns,
    writer: FileWriter,
    /// Files that a change of the columns has ended.
    ended: Vec<DataFile>,
    /// By schema and variant; `None` is plain text. They hold for the layout of `writer`.
    plans: BTreeMap<Option<(SchemaId, usize)>, Planned>,
    tokens: Tokens,
    warnings: Vec<String>,
    /// The warnings about values that were given, each of which is given once.
    warned: Vec<&'static str>,
}

#[derive(Debug)]
struct Planned {
    shape: Shape,
    plan: Plan,
    item_width: usize,
}

impl Rows {
    /// Begins with the table's present columns.
    pub fn new(columns: Columns) -> Self {
        let (writer, plans, tokens) = (FileWriter::new(&columns, 0), BTreeMap::new(), Tokens::default());
        Self { columns, writer, ended: Vec::new(), plans, tokens, warnings: Vec::new(), warned: Vec::new() }
    }

    /// Sets the size at which the caller will finish a file, so that its buffer need not grow.
    #[must_use]
    pub fn expecting(mut self, bytes: usize) -> Self {
        self.writer.expected_bytes = bytes;
        self
    }

    /// Adds a row, and the columns that it needs.
    ///
    /// # Errors
    /// [`Error::BadRecord`] adds no row; with [`Reading::Bad`] the record is then accepted. After any other error, drop
    /// these rows.
    pub fn push(&mut self, record: &Record<'_>) -> Result<(), Error> {
        let has_fields = match (record.reading, record.value) {
            (_, None) | (Reading::Bad { .. }, _) => false,
            (Reading::Plain, Some(value)) => str::from_utf8(value).is_ok_and(|text| !text.contains('\0')),
            (Reading::Typed { .. }, _) => true,
        };
        if has_fields {
            self.push_fields(record)?;
        } else {
            fill(&mut self.writer.leaves, FIXED_LEAVES..self.writer.layout.leaves.len(), 0, 0);
        }
        self.push_fixed(record, record.value.filter(|_| !has_fields || self.tokens.is_partial));
        self.writer.flush_if_full()
    }

    /// Returns roughly the size that [`Self::finish`] would give, in bytes.
    pub fn size(&self) -> usize {
        self.writer.size() + self.ended.iter().map(|file| file.bytes.len()).sum::<usize>()
    }

    /// Returns the columns that the table needs for all rows so far.
    pub fn columns(&self) -> &Columns {
        &self.columns
    }

    /// Returns what the user should know about new columns and changed values, once.
    pub fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }

    /// Returns the rows since the last call: one file, and another for each change of the columns.
    ///
    /// # Errors
    /// If Parquet cannot be written.
    pub fn finish(&mut self) -> Result<Vec<DataFile>, Error> {
        self.ended.extend(self.writer.finish()?);
        Ok(std::mem::take(&mut self.ended))
    }

    fn push_fields(&mut self, record: &Record<'_>) -> Result<(), Error> {
        let variant = match record.reading {
            Reading::Typed { id, schema, payload } => Some((id, schema.variant(payload)?)),
            _ => None,
        };
        if !self.plans.contains_key(&variant) {
            let planned = self.plan(record)?;
            self.plans.insert(variant, planned);
        }
        let Planned { shape, plan, item_width } = &self.plans[&variant];
        read(record, shape, &mut self.tokens)?;
        if self.tokens.items.saturating_mul(*item_width) > ENTRIES_MAX {
            return Err(Error::BadRecord("the record has too many values for one row".into()));
        }
        plan.write(&self.tokens, &mut self.writer.leaves);
        if self.tokens.is_rounded {
            self.warn("timestamps lose their nanoseconds, because the table has only microseconds");
        }
        Ok(())
    }

    fn plan(&mut self, record: &Record<'_>) -> Result<Planned, Error> {
        let shape = match record.reading {
            Reading::Typed { schema, payload, .. } => schema.shape(payload)?,
            _ => Shape::Scalar(Scalar::String),
        };
        // Stray bytes may seem to name another topic's schema. They must not add its columns.
        read(record, &shape, &mut self.tokens)?;
        let Evolved { columns, bindings, warnings } = match &shape {
            Shape::Struct(members) => evolve(&self.columns, members)?,
            other => evolve(&self.columns, &[Member::new("value", other.clone())])?,
        };
        if columns.fields != self.columns.fields {
            self.ended.extend(self.writer.finish()?);
            self.writer = FileWriter::new(&columns, self.writer.expected_bytes);
            self.plans.clear();
        } else if self.plans.len() == PLANS_MAX {
            self.plans.clear();
        }
        self.columns = columns;
        self.warnings.extend(warnings);
        let plan = Plan::of_row(&self.writer.layout, &bindings);
        Ok(Planned { shape, item_width: plan.item_width(), plan })
    }

    fn push_fixed(&mut self, record: &Record<'_>, raw: Option<&[u8]>) {
        let (id, error) = match record.reading {
            Reading::Typed { id: SchemaId::Id(id), .. } => (Some(id), None),
            Reading::Bad { id, cause } => (id, Some(cause.as_bytes())),
            _ => (None, None),
        };
        let time_ms = record.time_ms.clamp(TIMES_MS.0, TIMES_MS.1);
        if time_ms != record.time_ms {
            self.warn("a record's timestamp is outside the years 1 to 9999, so `_time` has the nearest time in them");
        }
        let leaves = &mut self.writer.leaves;
        leaves[layout::PARTITION].push(Some(Cell::Integer(record.partition.into())), 0);
        leaves[layout::OFFSET].push(Some(Cell::Integer(record.offset)), 0);
        leaves[layout::TIME].push(Some(Cell::Integer(time_ms * 1000)), 0);
        leaves[layout::KEY].push(record.key.map(Cell::Bytes), 0);
        leaves[layout::SCHEMA_ID].push(id.map(|id| Cell::Integer(id.into())), 0);
        leaves[layout::TOMBSTONE].push(Some(Cell::Integer(record.value.is_none().into())), 0);
        leaves[layout::RAW].push(raw.map(Cell::Bytes), 0);
        leaves[layout::ERROR].push(error.map(Cell::Bytes), 0);
        if record.headers.is_empty() {
            fill(leaves, HEADER_KEY..HEADER_VALUE + 1, 1, 0);
        }
        for (index, (name, value)) in record.headers.iter().enumerate() {
            let repetition = i16::from(index > 0);
            leaves[HEADER_KEY].push(Some(Cell::Bytes(String::from_utf8_lossy(name).as_bytes())), repetition);
            leaves[HEADER_VALUE].push(value.map(Cell::Bytes), repetition);
        }
    }

    fn warn(&mut self, warning: &'static str) {
        if !self.warned.contains(&warning) {
            self.warned.push(warning);
            self.warnings.push(warning.to_owned());
        }
    }
}

/// Replaces `tokens` by those of a row. A value that is no struct is the row's only member.
fn read(record: &Record<'_>, shape: &Shape, tokens: &mut Tokens) -> Result<(), Error> {
    tokens.clear();
    if !matches!(shape, Shape::Struct(_)) {
        tokens.list.push(Token::Group(1));
    }
    match record.reading {
        Reading::Typed { schema, payload, .. } => schema.read(shape, payload, tokens)?,
        _ => tokens.push_bytes(record.value.unwrap_or_default()),
    }
    Ok(())
}
