//! The types of columns, and DuckDB's rules for combining them.

use std::fmt;

/// Most digits of a decimal.
pub(crate) const DIGITS_MAX: u8 = 38;

/// The type of a column. `Display` prints it as `CREATE TABLE` takes it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Type {
    /// The type of a bare `NULL`, which fits any other.
    Null,
    /// True or false.
    Boolean,
    /// An integer of 32 bits.
    Integer,
    /// An integer of 64 bits.
    BigInt,
    /// An integer of 128 bits, such as a sum of integers.
    HugeInt,
    /// A number with a fixed point.
    Decimal {
        /// The number of digits.
        precision: u8,
        /// The number of digits after the point.
        scale: u8,
    },
    /// A float of 64 bits.
    Double,
    /// UTF-8.
    Text,
    /// Any JSON, as its text.
    Json,
    /// Microseconds in UTC.
    Timestamp,
    /// Any number of values of one type.
    List(Box<Type>),
    /// Named fields.
    Struct(Vec<Column>),
}

/// A column, or a field of a struct.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// The name.
    pub name: String,
    /// The type.
    pub kind: Type,
}

impl Column {
    pub(crate) fn new(name: impl Into<String>, kind: Type) -> Self {
        Self { name: name.into(), kind }
    }
}

/// Returns the position of the column with this name. Other case counts only if no name is exactly the same.
pub(crate) fn position(columns: &[Column], name: &str) -> Option<usize> {
    let exact = columns.iter().position(|column| column.name == name);
    exact.or_else(|| columns.iter().position(|column| column.name.eq_ignore_ascii_case(name)))
}

impl Type {
    /// Returns whether the values are numbers.
    pub fn is_number(&self) -> bool {
        *self == Self::Double || self.digits().is_some()
    }

    pub(crate) fn is_integer(&self) -> bool {
        matches!(self, Self::Integer | Self::BigInt | Self::HugeInt)
    }

    /// Returns whether values can be compared and sorted.
    pub(crate) fn is_ordered(&self) -> bool {
        !matches!(self, Self::Json | Self::List(_) | Self::Struct(_))
    }

    /// Returns the precision and the scale that an exact number has as a decimal.
    pub(crate) fn digits(&self) -> Option<(u8, u8)> {
        match *self {
            Self::Integer => Some((10, 0)),
            Self::BigInt => Some((19, 0)),
            Self::HugeInt => Some((DIGITS_MAX, 0)),
            Self::Decimal { precision, scale } => Some((precision, scale)),
            _ => None,
        }
    }

    /// Returns what a copy of the type adds to the size of a plan. That is zero for all but large structs.
    pub(crate) fn size(&self) -> usize {
        fn bytes(kind: &Type) -> usize {
            match kind {
                Type::List(item) => size_of::<Type>() + bytes(item),
                Type::Struct(fields) => {
                    fields.iter().map(|it| size_of::<Column>() + it.name.len() + bytes(&it.kind)).sum()
                }
                _ => 0,
            }
        }
        bytes(self) / 512
    }

    pub(crate) fn scale(&self) -> u8 {
        self.digits().map_or(0, |(_, scale)| scale)
    }

    /// Returns the type in which values of both are compared, or become one column.
    pub(crate) fn common(&self, other: &Self) -> Option<Self> {
        Some(match (self, other) {
            _ if self == other => self.clone(),
            (Self::Null, kind) | (kind, Self::Null) => kind.clone(),
            (Self::Double, kind) | (kind, Self::Double) if kind.is_number() => Self::Double,
            _ if self.is_integer() && other.is_integer() => {
                if self.digits() < other.digits() { other } else { self }.clone()
            }
            _ => {
                let ((left, left_scale), (right, right_scale)) = (self.digits()?, other.digits()?);
                let (whole, mut scale) = ((left - left_scale).max(right - right_scale), left_scale.max(right_scale));
                // Of two decimals, DuckDB keeps the digits before the point. With an integer, it keeps the scale.
                if !self.is_integer() && !other.is_integer() {
                    scale = scale.min(DIGITS_MAX - whole);
                }
                Self::Decimal { precision: (whole + scale).min(DIGITS_MAX), scale }
            }
        })
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Null => "NULL",
            Self::Boolean => "BOOLEAN",
            Self::Integer => "INTEGER",
            Self::BigInt => "BIGINT",
            Self::HugeInt => "HUGEINT",
            Self::Double => "DOUBLE",
            Self::Text => "TEXT",
            Self::Json => "JSON",
            Self::Timestamp => "TIMESTAMP",
            Self::Decimal { precision, scale } => return write!(f, "DECIMAL({precision},{scale})"),
            Self::List(item) => return write!(f, "{item}[]"),
            Self::Struct(fields) => return write!(f, "STRUCT({})", declared(fields)),
        })
    }
}

/// Returns names and types as `CREATE TABLE` takes them.
pub(crate) fn declared(columns: &[Column]) -> String {
    columns.iter().map(|Column { name, kind }| format!("{} {kind}", quoted(name))).collect::<Vec<_>>().join(", ")
}

/// Returns a name in quotes, so that it may be a keyword.
pub(crate) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
