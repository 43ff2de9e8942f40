//! Decimals: exact conversion between digits and integers in two's complement.

use super::fault::Fault;
use crate::typed::{DIGITS_MAX, Scalar};

/// Maximum size of a decimal. A conversion takes time with the square of the size.
pub(super) const DECIMAL_BYTES_MAX: usize = 512;
/// Maximum precision, which is PostgreSQL's too. A type with more is plain bytes.
const PRECISION_MAX: usize = 1_000;
/// Digits are converted in groups of nine.
const GROUP: u64 = 1_000_000_000;

/// The logical type `decimal`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Decimal {
    precision: usize,
    pub(super) scale: usize,
}

impl Decimal {
    /// Returns `None` if the logical type is invalid, and must be ignored. `size` is that of a fixed.
    pub(super) fn new(precision: usize, scale: usize, size: Option<usize>) -> Option<Self> {
        let digits_in = |size: usize| ((8 * size).saturating_sub(1) as f64 * std::f64::consts::LOG10_2) as usize;
        let fits = size.is_none_or(|size| size <= DECIMAL_BYTES_MAX && precision <= digits_in(size));
        (fits && (1..=PRECISION_MAX).contains(&precision) && scale <= precision).then_some(Self { precision, scale })
    }

    pub(super) fn scalar(self) -> Scalar {
        match u8::try_from(self.precision) {
            Ok(precision @ ..=DIGITS_MAX) => Scalar::Decimal { precision, scale: self.scale as u8 },
            _ => Scalar::Json,
        }
    }

    /// Returns a JSON number with all digits of the scale.
    pub(super) fn format(self, bytes: &[u8]) -> String {
        let mut magnitude = bytes.to_vec();
        let is_negative = bytes.first().is_some_and(|byte| *byte >= 0x80);
        if is_negative {
            negate(&mut magnitude);
        }
        let mut reversed = Vec::new();
        while let Some(start) = magnitude.iter().position(|byte| *byte != 0) {
            let mut remainder = 0;
            for byte in &mut magnitude[start..] {
                let part = remainder << 8 | u64::from(*byte);
                (*byte, remainder) = ((part / GROUP) as u8, part % GROUP);
            }
            for _ in 0..9 {
                reversed.push((remainder % 10) as u8);
                remainder /= 10;
            }
        }
        let length = reversed.iter().rposition(|digit| *digit != 0).unwrap_or(0).max(self.scale) + 1;
        reversed.resize(length, 0);
        let mut text = String::from(if is_negative { "-" } else { "" });
        for (place, digit) in reversed.iter().enumerate().rev() {
            text.push(char::from(b'0' + digit));
            if place == self.scale && place > 0 {
                text.push('.');
            }
        }
        text
    }

    /// Returns `bytes`, which have the type `written`, with this type's scale. It never rounds.
    pub(super) fn converted(self, bytes: &[u8], written: Self, size: Option<usize>) -> Result<Vec<u8>, Fault> {
        if self.scale == written.scale { Ok(bytes.to_vec()) } else { self.parse(&written.format(bytes), size) }
    }

    /// Returns the bytes of the number `text`: as few as will do, or `size`. It never rounds.
    pub(super) fn parse(self, text: &str, size: Option<usize>) -> Result<Vec<u8>, Fault> {
        let (digits, exponent) = split(text).ok_or_else(|| Fault::new("expected a decimal, such as 12.50"))?;
        let zeros = if digits.is_empty() { 0 } else { exponent + self.scale as i64 };
        let Ok(zeros) = usize::try_from(zeros) else {
            return Err(Fault::new(format!("the decimal has more than {} digits after its point", self.scale)));
        };
        if digits.len() + zeros > self.precision {
            let whole = self.precision - self.scale;
            return Err(Fault::new(format!("the decimal has more than {whole} digits before its point")));
        }
        // Two digits fit in a byte, and `new` has checked that the precision fits in a fixed.
        let mut bytes = vec![0; size.unwrap_or((digits.len() + zeros) / 2 + 2)];
        for digit in digits.bytes().map(|digit| digit - b'0').chain(std::iter::repeat_n(0, zeros)) {
            let mut carry = u16::from(digit);
            for byte in bytes.iter_mut().rev() {
                carry += u16::from(*byte) * 10;
                (*byte, carry) = (carry as u8, carry >> 8);
            }
        }
        if text.starts_with('-') {
            negate(&mut bytes);
        }
        if size.is_none() {
            let repeats_sign = |pair: &&[u8]| matches!(pair, [0, 0..0x80] | [0xFF, 0x80..=0xFF]);
            bytes.drain(..bytes.windows(2).take_while(repeats_sign).count());
        }
        Ok(bytes)
    }
}

/// Returns the digits of a number without zeros at either end, and the power of ten by which they are multiplied.
fn split(text: &str) -> Option<(String, i64)> {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = format!("{whole}{fraction}");
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let trimmed = digits.trim_end_matches('0');
    let zeros = (digits.len() - trimmed.len()) as i64;
    let exponent = i64::from(exponent.parse::<i32>().ok()?) + zeros - fraction.len() as i64;
    Some((trimmed.trim_start_matches('0').to_owned(), exponent))
}

fn negate(bytes: &mut [u8]) {
    let mut carry = true;
    for byte in bytes.iter_mut().rev() {
        (*byte, carry) = (!*byte).overflowing_add(carry.into());
    }
}
