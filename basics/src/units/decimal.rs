//! [`Decimal`]: the number before a unit.

/// A number without a sign or an exponent, such as `15`, `1.5`, `.5` or `1.`.
pub(crate) struct Decimal<'a> {
    /// Digits and underscores before the point.
    whole: &'a str,
    /// Digits after the point; `None` without a point.
    fraction: Option<&'a str>,
}

impl<'a> Decimal<'a> {
    /// Returns the number at the start of `text`, and the rest. Returns `None` if the number has no digit.
    pub(crate) fn split(text: &'a str) -> Option<(Self, &'a str)> {
        let (whole, rest) = split_while(text, |c| c.is_ascii_digit() || c == '_');
        let (fraction, rest) = match rest.strip_prefix('.').map(|rest| split_while(rest, |c| c.is_ascii_digit())) {
            Some((fraction, rest)) => (Some(fraction), rest),
            None => (None, rest),
        };
        let has_digit = digits(whole).chain(digits(fraction.unwrap_or_default())).next().is_some();
        has_digit.then_some((Self { whole, fraction }, rest))
    }

    pub(crate) fn has_point(&self) -> bool {
        self.fraction.is_some()
    }

    /// Returns the product with `factor`, rounded to the nearest whole number. A half is rounded up. Returns `None` if
    /// the product does not fit.
    pub(crate) fn times(&self, factor: u64) -> Option<u128> {
        let factor = u128::from(factor);
        let whole = digits(self.whole).try_fold(0_u128, |sum, digit| sum.checked_mul(10)?.checked_add(digit))?;
        // Long multiplication from the last digit on. It ends with the fraction's product in tenths, rounded down.
        let tenths = digits(self.fraction.unwrap_or_default()).rfold(0, |carry, digit| digit * factor + carry / 10);
        whole.checked_mul(factor)?.checked_add((tenths + 5) / 10)
    }
}

/// Splits `text` before its first character that is not `wanted`.
pub(crate) fn split_while(text: &str, wanted: fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !wanted(c)).unwrap_or(text.len()))
}

fn digits(text: &str) -> impl DoubleEndedIterator<Item = u128> {
    text.bytes().filter(u8::is_ascii_digit).map(|digit| u128::from(digit - b'0'))
}
