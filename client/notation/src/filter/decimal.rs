//! Compares decimal numbers by their digits. A float would make neighbouring 64-bit ids equal.

use std::cmp::Ordering;

/// The number `0.DIGITS` times ten to the power of `scale`. The digits are `before` and then `after`, and the first is
/// not zero.
#[derive(Clone, Copy, Debug)]
pub(super) struct Decimal<'a> {
    /// -1, 0 or 1.
    sign: i8,
    scale: i64,
    before: &'a [u8],
    after: &'a [u8],
}

/// A [`Decimal`] that owns its digits.
#[derive(Clone, Debug)]
pub(super) struct OwnedDecimal {
    sign: i8,
    scale: i64,
    digits: Vec<u8>,
}

impl OwnedDecimal {
    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        let Decimal { sign, scale, before, after } = Decimal::parse(text)?;
        Some(Self { sign, scale, digits: [before, after].concat() })
    }

    pub(super) fn get(&self) -> Decimal<'_> {
        Decimal { sign: self.sign, scale: self.scale, before: &self.digits, after: &[] }
    }
}

impl<'a> Decimal<'a> {
    /// Parses a number as JSON writes it. Also accepts `+1`, `007`, `.5` and `5.`.
    pub(super) fn parse(text: &'a [u8]) -> Option<Self> {
        let (sign, text) = match text {
            [b'-', rest @ ..] => (-1, rest),
            [b'+', rest @ ..] | rest => (1, rest),
        };
        let (before, text) = digits(text);
        let (after, text) = text.strip_prefix(b".").map_or((&[][..], text), digits);
        let exponent = match text {
            _ if before.is_empty() && after.is_empty() => return None,
            [] => 0,
            [b'e' | b'E', exponent @ ..] => i64::from(std::str::from_utf8(exponent).ok()?.parse::<i32>().ok()?),
            _ => return None,
        };
        let before = without_zeros(before);
        let rest = if before.is_empty() { without_zeros(after) } else { after };
        let scale = exponent + before.len() as i64 - (after.len() - rest.len()) as i64;
        Some(Self { sign: if before.is_empty() && rest.is_empty() { 0 } else { sign }, scale, before, after: rest })
    }

    pub(super) fn compare(self, other: Self) -> Ordering {
        let length = self.length().max(other.length());
        let size = || self.scale.cmp(&other.scale).then_with(|| self.padded(length).cmp(other.padded(length)));
        self.sign.cmp(&other.sign).then_with(|| match self.sign {
            0 => Ordering::Equal,
            1 => size(),
            _ => size().reverse(),
        })
    }

    fn length(self) -> usize {
        self.before.len() + self.after.len()
    }

    fn padded(self, length: usize) -> impl Iterator<Item = u8> {
        self.before.iter().chain(self.after).copied().chain(std::iter::repeat(b'0')).take(length)
    }
}

/// Splits a text after its leading digits.
fn digits(text: &[u8]) -> (&[u8], &[u8]) {
    text.split_at(text.iter().take_while(|byte| byte.is_ascii_digit()).count())
}

fn without_zeros(digits: &[u8]) -> &[u8] {
    &digits[digits.iter().take_while(|digit| **digit == b'0').count()..]
}
