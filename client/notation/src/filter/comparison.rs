//! The operator and the right side of a comparison.

use std::cmp::Ordering;

use regex::bytes::Regex;

use super::decimal::Decimal;
use super::field::Found;
use crate::binary;

#[derive(Clone, Debug)]
pub(super) enum Comparison {
    Equals(String),
    /// Holds if the function accepts the order of the field and the text.
    Ordered(fn(Ordering) -> bool, String),
    Matches(Regex),
}

impl Comparison {
    pub(super) fn holds(&self, found: Found<'_>) -> bool {
        match (self, found) {
            (Self::Ordered(_, limit), Found::Bytes(bytes)) if Decimal::parse(limit.as_bytes()).is_none() => {
                self.holds(Found::Text(bytes))
            }
            // The digits of a UUID have no case.
            (Self::Equals(wanted), Found::Bytes(bytes)) => {
                bytes == wanted.as_bytes() || binary::guess(bytes).is_some_and(|text| text.eq_ignore_ascii_case(wanted))
            }
            (_, Found::Bytes(bytes)) => {
                self.holds(Found::Text(bytes))
                    || binary::guess(bytes).is_some_and(|text| self.holds(Found::Text(text.as_bytes())))
            }
            (Self::Equals(wanted), Found::Null) => wanted == "null",
            (_, Found::Null) => false,
            // The text "007" is not 7, but the number 7.0 is.
            (Self::Equals(wanted), Found::Text(text)) => text == wanted.as_bytes(),
            (Self::Equals(wanted), Found::Number(number)) => {
                Decimal::parse(wanted.as_bytes()).is_some() && order(number, wanted) == Some(Ordering::Equal)
            }
            (Self::Ordered(accepts, limit), Found::Text(text) | Found::Number(text)) => {
                order(text, limit).is_some_and(accepts)
            }
            (Self::Matches(pattern), Found::Text(text) | Found::Number(text)) => pattern.is_match(text),
        }
    }
}

/// Returns `None` if `limit` is a number and `text` is not.
fn order(text: &[u8], limit: &str) -> Option<Ordering> {
    match Decimal::parse(limit.as_bytes()) {
        Some(limit) => Some(Decimal::parse(text)?.compare(limit)),
        None => Some(text.cmp(limit.as_bytes())),
    }
}
