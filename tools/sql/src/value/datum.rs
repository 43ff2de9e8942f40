//! A value without its type. The plan knows the type of each column.

use std::cmp::Ordering;

/// Why a value cannot be read or computed. Its record is a bad record.
pub(crate) type Fault = String;

/// The tag has a word of its own. Hidden in the text's capacity, it would have to be computed for each match.
#[derive(Clone, Debug, Default, PartialEq)]
#[repr(u64)]
pub(crate) enum Datum {
    #[default]
    Null,
    Bool(bool),
    /// An `INTEGER`, a `BIGINT`, or the microseconds of a `TIMESTAMP`.
    Int(i64),
    /// A `HUGEINT`, or the digits of a `DECIMAL`.
    Wide(i128),
    Double(f64),
    /// A `TEXT` or a `JSON`.
    Text(String),
    /// The items of a list, or the fields of a struct.
    List(Vec<Datum>),
}

impl Datum {
    #[inline]
    pub(crate) fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    #[inline]
    pub(crate) fn is_true(&self) -> bool {
        matches!(self, Self::Bool(true))
    }

    /// Returns the digits of an integer or a decimal.
    #[inline]
    pub(crate) fn exact(&self) -> Option<i128> {
        match *self {
            Self::Int(number) => Some(number.into()),
            Self::Wide(number) => Some(number),
            _ => None,
        }
    }

    /// Compares two values of one [ordered](super::types::Type::is_ordered) type. NaN is the greatest number, and null
    /// comes after all values.
    #[inline]
    pub(crate) fn compare(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Int(a), Self::Int(b)) => a.cmp(b),
            (Self::Text(a), Self::Text(b)) => a.cmp(b),
            (Self::Double(a), Self::Double(b)) => a.partial_cmp(b).unwrap_or_else(|| a.is_nan().cmp(&b.is_nan())),
            (Self::Wide(a), Self::Wide(b)) => a.cmp(b),
            (Self::Bool(a), Self::Bool(b)) => a.cmp(b),
            (Self::Null, _) | (_, Self::Null) => self.is_null().cmp(&other.is_null()),
            _ => unreachable!("{self:?} and {other:?} have no common order"),
        }
    }
}

/// Returns the bytes of memory that values take.
pub(crate) fn memory_bytes(values: &[Datum]) -> usize {
    let owned = |value: &Datum| match value {
        Datum::Text(text) => text.capacity(),
        Datum::List(items) => memory_bytes(items),
        _ => 0,
    };
    size_of_val(values) + values.iter().map(owned).sum::<usize>()
}

/// Counts the items and fields that are read from one record. `{}` can stand for a thousand nulls.
#[derive(Clone, Copy)]
pub(crate) struct Parts {
    count: usize,
    max: usize,
}

impl Default for Parts {
    fn default() -> Self {
        Self { count: 0, max: 1 << 20 }
    }
}

impl Parts {
    /// Allows as many as fit into about this much memory. A list may have space for twice its items.
    pub(crate) fn within(bytes: usize) -> Self {
        Self { count: 0, max: Self::default().max.min(bytes / (2 * size_of::<Datum>())) }
    }

    #[inline]
    pub(crate) fn add(&mut self, count: usize) -> Result<(), Fault> {
        self.count += count;
        if self.count > self.max {
            Err(format!("its lists and structs have more than {} values", self.max))
        } else {
            Ok(())
        }
    }
}

/// Returns the start of a text, for a message.
pub(crate) fn shortened(text: &str) -> String {
    const BYTES_MAX: usize = 60;
    let start = &text[..text.floor_char_boundary(BYTES_MAX)];
    if start.len() < text.len() { format!("{start}...") } else { start.to_owned() }
}
