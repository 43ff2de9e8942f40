//! The operator and the right side of a comparison.

use std::cmp::Ordering;

use regex::bytes::Regex;

use super::decimal::{Decimal, OwnedDecimal};
use super::field::Found;
use crate::binary;

#[derive(Clone, Debug)]
pub(super) enum Comparison {
    Equals(Right),
    /// Holds if the function accepts the order of the field and the text.
    Ordered(fn(Ordering) -> bool, Right),
    Matches(Regex),
}

/// The right side of a comparison.
#[derive(Clone, Debug)]
pub(super) struct Right {
    pub(super) text: String,
    /// `None` if the text is not a number.
    number: Option<OwnedDecimal>,
}

impl Comparison {
    pub(super) fn holds(&self, found: Found<'_>) -> bool {
        match (self, found) {
            (Self::Ordered(_, limit), Found::Bytes(bytes)) if limit.number.is_none() => self.holds(Found::Text(bytes)),
            // The digits of a UUID have no case.
            (Self::Equals(wanted), Found::Bytes(bytes)) => {
                bytes == wanted.text.as_bytes()
                    || binary::guess(bytes).is_some_and(|text| text.eq_ignore_ascii_case(&wanted.text))
            }
            (_, Found::Bytes(bytes)) => {
                self.holds(Found::Text(bytes))
                    || binary::guess(bytes).is_some_and(|text| self.holds(Found::Text(text.as_bytes())))
            }
            (Self::Equals(wanted), Found::Null) => wanted.text == "null",
            (_, Found::Null) => false,
            // The text "007" is not 7, but the number 7.0 is.
            (Self::Equals(wanted), Found::Text(text)) => text == wanted.text.as_bytes(),
            (Self::Equals(wanted), Found::Number(number)) => {
                wanted.number.is_some() && wanted.order_of(number) == Some(Ordering::Equal)
            }
            (Self::Ordered(accepts, limit), Found::Text(text) | Found::Number(text)) => {
                limit.order_of(text).is_some_and(accepts)
            }
            (Self::Matches(pattern), Found::Text(text) | Found::Number(text)) => pattern.is_match(text),
        }
    }
}

impl Right {
    pub(super) fn new(text: String) -> Self {
        Self { number: OwnedDecimal::parse(text.as_bytes()), text }
    }

    /// Returns `None` if this is a number and `left` is not.
    fn order_of(&self, left: &[u8]) -> Option<Ordering> {
        match &self.number {
            Some(number) => Some(Decimal::parse(left)?.compare(number.get())),
            None => Some(left.cmp(self.text.as_bytes())),
        }
    }
}
