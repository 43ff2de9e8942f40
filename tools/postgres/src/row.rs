//! A row of a query's result.

use std::str::FromStr;

use crate::error::Error;

/// The values of one row, as text. Columns count from 0; one that the row lacks reads as null.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row(Vec<Option<String>>);

impl Row {
    /// Returns a value, or `None` for null.
    pub fn get(&self, column: usize) -> Option<&str> {
        self.0.get(column)?.as_deref()
    }

    /// Returns a value, or the empty text for null.
    pub fn text(&self, column: usize) -> &str {
        self.get(column).unwrap_or_default()
    }

    /// Returns whether a value is the boolean true.
    pub fn flag(&self, column: usize) -> bool {
        self.text(column) == "t"
    }

    /// Parses a value. Fails for null.
    pub fn parse<T: FromStr>(&self, column: usize) -> Result<T, Error> {
        let value = self.get(column).and_then(|text| text.parse().ok());
        value.ok_or_else(|| Error::Protocol(format!("{:?} in column {column} of a result", self.get(column))))
    }

    /// Reads the body of a `DataRow`.
    pub(crate) fn parse_message(body: &[u8]) -> Option<Self> {
        let (count, mut rest) = body.split_first_chunk()?;
        let values = (0..u16::from_be_bytes(*count)).map(|_| {
            let length;
            (length, rest) = rest.split_first_chunk()?;
            let Ok(length) = usize::try_from(i32::from_be_bytes(*length)) else { return Some(None) };
            Some(Some(String::from_utf8_lossy(rest.split_off(..length)?).into_owned()))
        });
        values.collect::<Option<_>>().map(Self)
    }
}
