//! The entries of one leaf column in memory. Values have the widest type of their family, so that a widened column
//! takes the values of older files as they are.

use std::collections::HashSet;
use std::hash::Hash;
use std::ops::Range;

use bytes::Bytes;
use flowstone_basics::random::Random;
use flowstone_schemas::typed::Scalar;
use parquet::column::reader::{ColumnReader, ColumnReaderImpl};
use parquet::column::writer::{ColumnWriter, ColumnWriterImpl};
use parquet::data_type::{ByteArray, DataType};
use parquet::errors::{ParquetError, Result};

/// Number of entries that are converted for Parquet's writer at once. Each string takes 32 more bytes there.
const BATCH_ENTRIES: usize = 1024;
/// A dictionary pays if it has each of its values at least this often.
const REPEATS_MIN: f64 = 4.0;
/// Number of values by which that is judged.
const SAMPLE_MAX: usize = 1024;

/// A value that is not null.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cell<'a> {
    Integer(i64),
    Fraction(f64),
    Decimal(i128),
    Bytes(&'a [u8]),
}

#[derive(Debug)]
pub(crate) struct Leaf {
    /// The definition level of an entry that has a value.
    pub(crate) defined: i16,
    definitions: Vec<i16>,
    /// The entries beyond its end have level 0, so a column outside lists needs no memory here.
    repetitions: Vec<i16>,
    values: Values,
}

#[derive(Debug)]
enum Values {
    Integers(Vec<i64>),
    Fractions(Vec<f64>),
    Decimals(Vec<i128>),
    /// Value `n` lies between `bounds[n]` and `bounds[n + 1]`.
    Bytes {
        all: Vec<u8>,
        bounds: Vec<usize>,
    },
}

impl Leaf {
    pub(crate) fn new(scalar: Scalar, defined: i16) -> Self {
        let values = match scalar {
            Scalar::Float | Scalar::Double => Values::Fractions(Vec::new()),
            Scalar::Decimal { .. } => Values::Decimals(Vec::new()),
            Scalar::String | Scalar::Json | Scalar::Bytes => Values::Bytes { all: Vec::new(), bounds: vec![0] },
            _ => Values::Integers(Vec::new()),
        };
        Self { defined, definitions: Vec::new(), repetitions: Vec::new(), values }
    }

    /// Appends an entry without a value.
    #[inline]
    pub(crate) fn push_levels(&mut self, definition: i16, repetition: i16) {
        if repetition != 0 {
            self.repetitions.resize(self.definitions.len(), 0);
            self.repetitions.push(repetition);
        }
        self.definitions.push(definition);
    }

    /// Appends a value, or a null inside a parent that is present.
    #[inline(always)]
    pub(crate) fn push(&mut self, cell: Option<Cell<'_>>, repetition: i16) {
        self.push_levels(self.defined - i16::from(cell.is_none()), repetition);
        if let Some(cell) = cell {
            assert!(self.values.push(cell), "a value has another type than its column");
        }
    }

    /// Appends one of another leaf's [`Self::entries`].
    #[inline]
    pub(crate) fn push_entry(&mut self, definition: i16, repetition: i16, cell: Option<Cell<'_>>) {
        match cell {
            Some(_) => self.push(cell, repetition),
            None => self.push_levels(definition, repetition),
        }
    }

    /// Returns the bytes of memory that the entries take.
    #[inline]
    pub(crate) fn size(&self) -> usize {
        let values = match &self.values {
            Values::Integers(all) => 8 * all.len(),
            Values::Fractions(all) => 8 * all.len(),
            Values::Decimals(all) => 16 * all.len(),
            Values::Bytes { all, bounds } => all.len() + 8 * (bounds.len() - 1),
        };
        values + 2 * (self.definitions.len() + self.repetitions.len())
    }

    /// Returns the values of a column of integers.
    pub(crate) fn integers(&self) -> &[i64] {
        if let Values::Integers(all) = &self.values { all } else { &[] }
    }

    /// Returns whether the values repeat so often that a dictionary pays.
    pub(crate) fn has_repeats(&self) -> bool {
        match &self.values {
            Values::Integers(all) => has_repeats(all.len(), |index| all[index]),
            Values::Fractions(all) => has_repeats(all.len(), |index| all[index].to_bits()),
            Values::Decimals(all) => has_repeats(all.len(), |index| all[index]),
            Values::Bytes { all, bounds } => {
                has_repeats(bounds.len() - 1, |index| &all[bounds[index]..bounds[index + 1]])
            }
        }
    }

    /// Returns the definition level, the repetition level and the value of each entry.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (i16, i16, Option<Cell<'_>>)> {
        let mut indexes = 0..;
        let repetitions = self.repetitions.iter().chain(std::iter::repeat(&0));
        self.definitions.iter().zip(repetitions).map(move |(&definition, &repetition)| {
            let index = if definition == self.defined { indexes.next() } else { None };
            (definition, repetition, index.map(|index| self.values.get(index)))
        })
    }

    /// Writes all entries, and leaves the leaf empty. It keeps the memory for as many entries again.
    pub(crate) fn drain_into(&mut self, writer: &mut ColumnWriter<'_>) -> Result<()> {
        // The two ranges are those of the present batch. Nulls are entries without a value.
        let mut entries = 0..0;
        let mut values = 0..0;
        let mut repetitions = Vec::new();
        while entries.end < self.definitions.len() {
            entries = entries.end..self.definitions.len().min(entries.end + BATCH_ENTRIES);
            // A batch must end with a whole row.
            entries.end += self.repetitions.iter().skip(entries.end).take_while(|level| **level != 0).count();
            let definitions = &self.definitions[entries.clone()];
            values = values.end..values.end + definitions.iter().filter(|level| **level == self.defined).count();
            repetitions.clear();
            repetitions.extend(self.repetitions.iter().skip(entries.start).take(entries.len()).copied());
            repetitions.resize(entries.len(), 0);
            self.values.write(values.clone(), (definitions, &repetitions), writer)?;
        }
        empty(&mut self.definitions);
        empty(&mut self.repetitions);
        self.values.clear();
        Ok(())
    }

    /// Fills an empty leaf with the next `rows` rows of a file.
    pub(crate) fn read(&mut self, reader: &mut ColumnReader, rows: usize) -> Result<()> {
        use ColumnReader as From;
        match reader {
            From::BoolColumnReader(from) => self.read_as(from, rows, |value| Cell::Integer((*value).into())),
            From::Int32ColumnReader(from) => self.read_as(from, rows, |value| Cell::Integer((*value).into())),
            From::Int64ColumnReader(from) => self.read_as(from, rows, |value| Cell::Integer(*value)),
            From::FloatColumnReader(from) => self.read_as(from, rows, |value| Cell::Fraction((*value).into())),
            From::DoubleColumnReader(from) => self.read_as(from, rows, |value| Cell::Fraction(*value)),
            From::ByteArrayColumnReader(from) => self.read_as(from, rows, |value| Cell::Bytes(value.data())),
            From::FixedLenByteArrayColumnReader(from) => self.read_as(from, rows, |value| Cell::Bytes(value.data())),
            From::Int96ColumnReader(_) => Err(ParquetError::General("Iceberg has no columns of INT96".into())),
        }
    }

    fn read_as<T: DataType>(
        &mut self,
        reader: &mut ColumnReaderImpl<T>,
        rows: usize,
        cell: fn(&T::T) -> Cell<'_>,
    ) -> Result<()> {
        let mut values = Vec::new();
        reader.read_records(rows, Some(&mut self.definitions), Some(&mut self.repetitions), &mut values)?;
        self.repetitions.resize(self.definitions.len(), 0);
        let is_whole = self.repetitions.first() == Some(&0)
            && self.repetitions.iter().filter(|level| **level == 0).count() == rows
            && self.definitions.iter().filter(|level| **level >= self.defined).count() == values.len();
        if is_whole && values.iter().all(|value| self.values.push(cell(value))) {
            return Ok(());
        }
        Err(ParquetError::General("a column lacks rows, or has another type than in the table".into()))
    }
}

impl Values {
    /// Returns whether the value is of this family. Files have decimals as integers or as bytes.
    #[inline(always)]
    fn push(&mut self, cell: Cell<'_>) -> bool {
        match (self, cell) {
            (Self::Integers(all), Cell::Integer(value)) => all.push(value),
            (Self::Fractions(all), Cell::Fraction(value)) => all.push(value),
            (Self::Decimals(all), Cell::Decimal(value)) => all.push(value),
            (Self::Decimals(all), Cell::Integer(value)) => all.push(value.into()),
            (Self::Decimals(all), Cell::Bytes([first, rest @ ..])) if rest.len() < 16 => {
                all.push(rest.iter().fold(i128::from(*first as i8), |sum, byte| sum << 8 | i128::from(*byte)));
            }
            (Self::Bytes { all, bounds }, Cell::Bytes(value)) => {
                all.extend_from_slice(value);
                bounds.push(all.len());
            }
            _ => return false,
        }
        true
    }

    fn get(&self, index: usize) -> Cell<'_> {
        match self {
            Self::Integers(all) => Cell::Integer(all[index]),
            Self::Fractions(all) => Cell::Fraction(all[index]),
            Self::Decimals(all) => Cell::Decimal(all[index]),
            Self::Bytes { all, bounds } => Cell::Bytes(&all[bounds[index]..bounds[index + 1]]),
        }
    }

    fn clear(&mut self) {
        match self {
            Self::Integers(all) => empty(all),
            Self::Fractions(all) => empty(all),
            Self::Decimals(all) => empty(all),
            Self::Bytes { all, bounds } => {
                empty(all);
                empty(bounds);
                bounds.push(0);
            }
        }
    }

    fn write(&self, at: Range<usize>, levels: (&[i16], &[i16]), writer: &mut ColumnWriter<'_>) -> Result<()> {
        use ColumnWriter as To;
        match (writer, self) {
            (To::BoolColumnWriter(to), Self::Integers(all)) => {
                write(to, levels, all[at].iter().map(|value| *value != 0))
            }
            (To::Int32ColumnWriter(to), Self::Integers(all)) => {
                write(to, levels, all[at].iter().map(|value| *value as i32))
            }
            (To::Int64ColumnWriter(to), Self::Integers(all)) => write(to, levels, all[at].iter().copied()),
            (To::FloatColumnWriter(to), Self::Fractions(all)) => {
                write(to, levels, all[at].iter().map(|value| *value as f32))
            }
            (To::DoubleColumnWriter(to), Self::Fractions(all)) => write(to, levels, all[at].iter().copied()),
            (To::Int32ColumnWriter(to), Self::Decimals(all)) => {
                write(to, levels, all[at].iter().map(|value| *value as i32))
            }
            (To::Int64ColumnWriter(to), Self::Decimals(all)) => {
                write(to, levels, all[at].iter().map(|value| *value as i64))
            }
            (To::FixedLenByteArrayColumnWriter(to), Self::Decimals(all)) => {
                let unused = 16 - to.get_descriptor().type_length() as usize;
                write(to, levels, all[at].iter().map(|value| value.to_be_bytes()[unused..].to_vec().into()))
            }
            (To::ByteArrayColumnWriter(to), Self::Bytes { all, bounds }) => {
                let mut rest = Bytes::copy_from_slice(&all[bounds[at.start]..bounds[at.end]]);
                let lengths = bounds[at.start..=at.end].windows(2).map(|pair| pair[1] - pair[0]);
                write(to, levels, lengths.map(|length| ByteArray::from(rest.split_to(length))))
            }
            _ => unreachable!("a leaf and its writer come from one layout"),
        }
    }
}

/// Judges `count` values by a sample. It is random, because one at even steps could fall in with a cycle of the values.
fn has_repeats<T: Eq + Hash>(count: usize, value_at: impl Fn(usize) -> T) -> bool {
    let (drawn, mut random) = (count.min(SAMPLE_MAX), Random::from_seed(0));
    let found: HashSet<T> = (0..drawn).map(|_| value_at(random.index(count))).collect();
    // So many different values would be found if there were just few enough.
    let few = count as f64 / REPEATS_MIN;
    count == 0 || found.len() as f64 <= few * (1.0 - (-(drawn as f64) / few).exp())
}

/// Clears a buffer. One that was mostly unused is freed, or each column would keep the memory of its largest row group.
fn empty<T>(buffer: &mut Vec<T>) {
    if buffer.capacity() > 4 * buffer.len() {
        *buffer = Vec::new();
    }
    buffer.clear();
}

fn write<T: DataType>(
    writer: &mut ColumnWriterImpl<'_, T>,
    (definitions, repetitions): (&[i16], &[i16]),
    values: impl Iterator<Item = T::T>,
) -> Result<()> {
    let repetitions = (writer.get_descriptor().max_rep_level() > 0).then_some(repetitions);
    writer.write_batch(&values.collect::<Vec<_>>(), Some(definitions), repetitions).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimal_of_more_than_16_bytes_is_refused_and_not_cut() {
        let mut values = Values::Decimals(Vec::new());
        assert!(values.push(Cell::Bytes(&[0xff; 16])));
        assert!(!values.push(Cell::Bytes(&[1; 17])));
        assert!(matches!(values, Values::Decimals(all) if all == [-1]));
    }
}
