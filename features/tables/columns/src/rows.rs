//! Turns records into rows, and rows into files.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use flowstone_basics::text::printable;
use flowstone_schemas::Format;
use flowstone_schemas::typed::{Omission, Shape, Token, Tokens};
use flowstone_schemas::wire::SchemaId;

use crate::columns::Columns;
use crate::error::Error;
use crate::layout::{self, HEADER_KEY, HEADER_VALUE, Shares};
use crate::leaf::Cell;
use crate::parts::Parts;
use crate::plan::{TopPlan, fill};
use crate::planned::{ONLY_MEMBER, Part, Planned};
use crate::record::{Reading, Record};
use crate::writing::DataFile;

/// Maximum number of entries that the lists and maps of one row make in all leaves.
const ENTRIES_MAX: usize = 16 << 20;
/// Maximum number of plans in memory. Above it, all are made again.
const PLANS_MAX: usize = 256;
/// The first and the last millisecond of the years 1 to 9999. Many readers fail on a time outside them.
const TIMES_MS: (i64, i64) = (-62_135_596_800_000, 253_402_300_799_999);
const NO_TEXT: &str = "a value has no schema and is no text, so its row has it in `_raw`";

/// The rows that a writer has not stored yet.
#[derive(Debug)]
pub struct Rows {
    columns: Columns,
    parts: Parts,
    expected_bytes: usize,
    periods: Option<Periods>,
    /// Files that a change of the columns has ended.
    ended: Vec<DataFile>,
    /// These three hold for `columns`.
    plans: BTreeMap<Variant, Prepared>,
    shares: Shares,
    omission: Option<Omission>,
    has_other_types: bool,
    /// The tokens of the present key and value, by [`Part`].
    tokens: [Tokens; 2],
    spare: Vec<Token>,
    warnings: Vec<String>,
    /// The warnings about values that were given, each of which is given once.
    warned: Vec<&'static str>,
}

/// Returns the period of a time in microseconds.
struct Periods(Box<dyn Fn(i64) -> i64 + Send + Sync>);

impl fmt::Debug for Periods {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Periods")
    }
}

/// A part with its schema and its variant in that schema; `None` is plain text.
type Variant = (Part, Option<(SchemaId, usize)>);

#[derive(Debug)]
struct Prepared {
    planned: Planned,
    plan: TopPlan,
    item_width: usize,
}

impl Rows {
    /// Begins with the table's present columns.
    pub fn new(columns: Columns) -> Self {
        let parts = Parts::new(&columns, 0);
        Self {
            shares: parts.layout().shares(&columns),
            omission: columns.omission(),
            columns,
            parts,
            expected_bytes: 0,
            periods: None,
            ended: Vec::new(),
            plans: BTreeMap::new(),
            has_other_types: false,
            tokens: Default::default(),
            spare: Vec::new(),
            warnings: Vec::new(),
            warned: Vec::new(),
        }
    }

    /// Sets the size at which the caller will finish a file, so that its buffer need not grow. Call it before the first row.
    #[must_use]
    pub fn expecting(mut self, bytes: usize) -> Self {
        self.expected_bytes = bytes;
        self.parts = Parts::new(&self.columns, bytes);
        self
    }

    /// Gives the rows of each period a file of their own. `period_of` returns the period of a time in microseconds. If
    /// there are too many periods, the last ones share a file, which is left to [`split`](crate::split).
    #[must_use]
    pub fn by_period(mut self, period_of: impl Fn(i64) -> i64 + Send + Sync + 'static) -> Self {
        self.periods = Some(Periods(Box::new(period_of)));
        self
    }

    /// Says that values may have several types, so that the first one already gets the column `_type`.
    pub fn expect_several_types(&mut self) {
        self.has_other_types = true;
    }

    /// Adds a row whose key has no schema, as [`Self::push_with_key`] does.
    ///
    /// # Errors
    /// As there.
    pub fn push(&mut self, record: &Record<'_>) -> Result<(), Error> {
        self.push_with_key(record, Reading::Plain)
    }

    /// Adds a row, and the columns that it needs. A key that does not fit its columns is only in `_key`.
    ///
    /// # Errors
    /// [`Error::BadRecord`] adds no row; [`Self::push_bad`] then accepts the record. After any other error, drop these
    /// rows.
    pub fn push_with_key(&mut self, record: &Record<'_>, key: Reading<'_>) -> Result<(), Error> {
        let has_fields = match (record.reading, record.value) {
            (Reading::Bad { cause, .. }, _) => return self.push_bad(record, key, cause),
            (_, None) => false,
            (Reading::Plain, Some(value)) => str::from_utf8(value).is_ok_and(|text| !text.contains('\0')),
            (Reading::Typed { .. }, _) => true,
        };
        let file = self.push_fields(record, has_fields, key)?;

        let lack = if has_fields { lack_of(&self.tokens[Part::Value as usize]) } else { Some(NO_TEXT) };
        let lack = lack.filter(|_| record.value.is_some());
        if let Some(warning) = lack {
            self.warn(warning);
        }
        self.push_fixed(file, record, lack.is_some(), None)
    }

    /// Adds a row that has the value in `_raw`, and `cause` in `_error`.
    ///
    /// # Errors
    /// If Parquet cannot be written.
    pub fn push_bad(&mut self, record: &Record<'_>, key: Reading<'_>, cause: &str) -> Result<(), Error> {
        let file = self.push_fields(record, false, key)?;
        self.push_fixed(file, record, true, Some(cause))
    }

    /// Returns roughly the size that [`Self::finish`] would give, in bytes.
    pub fn size(&self) -> usize {
        self.parts.size() + self.ended.iter().map(|file| file.bytes.len()).sum::<usize>()
    }

    /// Returns the columns that the table needs for all rows so far.
    pub fn columns(&self) -> &Columns {
        &self.columns
    }

    /// Returns what the user should know about new columns and changed values, once.
    pub fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }

    /// Returns the rows since the last call: a file for each period, and others for each change of the columns.
    ///
    /// # Errors
    /// If Parquet cannot be written.
    pub fn finish(&mut self) -> Result<Vec<DataFile>, Error> {
        self.ended.extend(self.parts.finish()?);
        Ok(std::mem::take(&mut self.ended))
    }

    /// Fills all columns but the fixed ones. Returns the index of the row's file among the parts.
    fn push_fields(&mut self, record: &Record<'_>, has_fields: bool, key: Reading<'_>) -> Result<usize, Error> {
        if self.plans.len() >= PLANS_MAX {
            self.plans.clear();
        }
        // New columns for the key make the plan of the value void.
        let (value, key) = loop {
            let text = record.value.unwrap_or_default();
            let value = if has_fields { Some(self.read(Part::Value, record.reading, text)?) } else { None };
            let key = self.read_key(key)?;
            if key.is_none() || value.is_none_or(|variant| self.plans.contains_key(&variant)) {
                break (value, key);
            }
        };

        let file = match &self.periods {
            Some(Periods(period_of)) => self.parts.index_of(period_of(time_micros(record))),
            None => 0,
        };
        let leaves = self.parts.leaves(file);
        for (variant, share) in [(value, &self.shares.value), (key, &self.shares.key)] {
            match variant {
                Some(variant) => self.plans[&variant].plan.write(&self.tokens[variant.0 as usize], leaves),
                None => share.iter().for_each(|leaf| leaves[*leaf].push_levels(0, 0)),
            }
        }
        Ok(file)
    }

    fn read_key(&mut self, key: Reading<'_>) -> Result<Option<Variant>, Error> {
        if !matches!(key, Reading::Typed { .. }) {
            return Ok(None);
        }
        match self.read(Part::Key, key, &[]) {
            Err(Error::BadRecord(_)) => {
                self.warn("a key does not fit the schema that it names, or its columns, so it is only in `_key`");
                Ok(None)
            }
            read => read.map(Some),
        }
    }

    /// Reads a key or a value into its tokens, and returns which plan writes them.
    fn read(&mut self, part: Part, reading: Reading<'_>, text: &[u8]) -> Result<Variant, Error> {
        let variant = match reading {
            Reading::Typed { id, schema, payload } => (part, Some((id, schema.variant(payload)?))),
            _ => (part, None),
        };
        let tokens = &mut self.tokens[part as usize];
        let item_width = if let Some(Prepared { planned, item_width, .. }) = self.plans.get(&variant) {
            planned.read(reading, text, tokens, &mut self.spare)?;
            check_key(part, tokens)?;
            *item_width
        } else {
            let mut columns = self.columns.clone();
            let mut warnings = Vec::new();
            let planned = Planned::new(&mut columns, part, reading, self.has_other_types, &mut warnings)?;
            // Stray bytes may seem to name another topic's schema. They must not add its columns.
            planned.read(reading, text, tokens, &mut self.spare)?;
            check_key(part, tokens)?;
            self.warnings.extend(warnings.iter().map(|warning| printable(warning)));
            self.adopt(columns, variant, planned)?
        };

        if self.tokens[part as usize].items.saturating_mul(item_width) > ENTRIES_MAX {
            return Err(Error::BadRecord("the record has too many values for one row".into()));
        }
        Ok(variant)
    }

    /// Goes on with the columns of a new plan. Returns the plan's [width](TopPlan::item_width).
    fn adopt(&mut self, columns: Columns, variant: Variant, planned: Planned) -> Result<usize, Error> {
        if columns.fields != self.columns.fields {
            self.ended.extend(self.parts.finish()?);
            self.parts = Parts::new(&columns, self.expected_bytes);
        }
        if columns != self.columns {
            self.plans.clear();
            self.shares = self.parts.layout().shares(&columns);
            self.omission = columns.omission();
            self.columns = columns;
        }

        let share = if variant.0 == Part::Key { &self.shares.key } else { &self.shares.value };
        let plan = TopPlan::new(self.parts.layout(), &planned.bindings, share);
        let item_width = plan.item_width();
        self.plans.insert(variant, Prepared { planned, plan, item_width });
        Ok(item_width)
    }

    /// Returns the value for `_raw`: all of it but the fields that the table's owner has dropped.
    fn raw<'a>(&self, record: &Record<'a>) -> Option<Cow<'a, [u8]>> {
        let value = record.value?;
        let (Some(omission), Reading::Typed { schema, payload, .. }) = (&self.omission, record.reading) else {
            return Some(value.into());
        };
        let omission = match (omission, schema.shape(payload)) {
            (_, Ok(Shape::Struct(_)) | Err(_)) => Some(omission),
            (Omission::Members(members), _) => members.get(ONLY_MEMBER),
            _ => None,
        };
        if omission == Some(&Omission::Whole) {
            return None;
        }

        let prefix = value.strip_suffix(payload.body).unwrap_or_default();
        match omission.and_then(|omission| schema.without(payload, omission)) {
            // Avro has become JSON, which the prefix would misname.
            Some(json) if schema.format() == Format::Avro => Some(json.into()),
            Some(body) => Some([prefix, &body].concat().into()),
            None => Some(value.into()),
        }
    }

    fn push_fixed(
        &mut self,
        file: usize,
        record: &Record<'_>,
        has_raw: bool,
        error: Option<&str>,
    ) -> Result<(), Error> {
        let id = match record.reading {
            Reading::Typed { id: SchemaId::Id(id), .. } => Some(id),
            Reading::Bad { id, .. } => id,
            _ => None,
        };
        let raw = if has_raw { self.raw(record) } else { None };
        if !(TIMES_MS.0..=TIMES_MS.1).contains(&record.time_ms) {
            self.warn("a record's timestamp is outside the years 1 to 9999, so `_time` has the nearest time in them");
        }
        if record.headers.iter().any(|(name, _)| str::from_utf8(name).is_err()) {
            self.warn("the name of a header is not UTF-8, so `_headers` has replacement characters in it");
        }

        let leaves = self.parts.leaves(file);
        leaves[layout::PARTITION].push(Some(Cell::Integer(record.partition.into())), 0);
        leaves[layout::OFFSET].push(Some(Cell::Integer(record.offset)), 0);
        leaves[layout::TIME].push(Some(Cell::Integer(time_micros(record))), 0);
        leaves[layout::KEY].push(record.key.map(Cell::Bytes), 0);
        leaves[layout::SCHEMA_ID].push(id.map(|id| Cell::Integer(id.into())), 0);
        leaves[layout::TOMBSTONE].push(Some(Cell::Integer(record.value.is_none().into())), 0);
        leaves[layout::RAW].push(raw.as_deref().map(Cell::Bytes), 0);
        leaves[layout::ERROR].push(error.map(|cause| Cell::Bytes(cause.as_bytes())), 0);
        if record.headers.is_empty() {
            fill(leaves, HEADER_KEY..HEADER_VALUE + 1, 1, 0);
        }
        for (index, (name, value)) in record.headers.iter().enumerate() {
            let repetition = i16::from(index > 0);
            leaves[HEADER_KEY].push(Some(Cell::Bytes(String::from_utf8_lossy(name).as_bytes())), repetition);
            leaves[HEADER_VALUE].push(value.map(Cell::Bytes), repetition);
        }
        self.parts.flush_if_full(file)
    }

    fn warn(&mut self, warning: &'static str) {
        if !self.warned.contains(&warning) {
            self.warned.push(warning);
            self.warnings.push(warning.to_owned());
        }
    }
}

/// Returns the value of `_time`.
fn time_micros(record: &Record<'_>) -> i64 {
    record.time_ms.clamp(TIMES_MS.0, TIMES_MS.1) * 1000
}

/// Columns that held only a part of a key would make different keys look the same.
fn check_key(part: Part, tokens: &Tokens) -> Result<(), Error> {
    if part == Part::Key && (tokens.is_partial || tokens.is_rounded) {
        return Err(Error::BadRecord("the columns cannot hold the whole key".into()));
    }
    Ok(())
}

/// Returns a warning if a value has more than its tokens.
fn lack_of(tokens: &Tokens) -> Option<&'static str> {
    if tokens.is_rounded {
        Some("a timestamp has nanoseconds, and its column only microseconds, so its row also has `_raw`")
    } else if tokens.is_partial {
        Some(
            "a value has undeclared fields, or a number or time that its column cannot hold, so its row also has `_raw`",
        )
    } else if tokens.has_unusual_null {
        Some("a column cannot show whether a property of JSON is `null` or absent, so some rows also have `_raw`")
    } else {
        None
    }
}
