//! Numbers: their ranges, their rounding and their text, as in DuckDB.

use super::datum::Datum;
use super::types::Type;

/// Returns ten to a power of at most 38.
#[inline]
pub(crate) fn power(digits: u8) -> i128 {
    const POWERS: [i128; 39] = {
        let (mut powers, mut index) = ([1; 39], 1);
        while index < powers.len() {
            powers[index] = powers[index - 1] * 10;
            index += 1;
        }
        powers
    };
    POWERS[usize::from(digits)]
}

/// Returns the value of an exact type that has these digits, or `None` if they are out of its range.
#[inline]
pub(crate) fn fitted(digits: i128, kind: &Type) -> Option<Datum> {
    match *kind {
        Type::Integer => i32::try_from(digits).ok().map(|number| Datum::Int(number.into())),
        Type::BigInt => i64::try_from(digits).ok().map(Datum::Int),
        Type::Decimal { precision, scale: _ } if digits.unsigned_abs() >= power(precision) as u128 => None,
        _ => Some(Datum::Wide(digits)),
    }
}

/// Moves the point of a decimal. Halves are rounded away from zero.
pub(crate) fn rescaled(digits: i128, from: u8, to: u8) -> Option<i128> {
    if to >= from {
        return digits.checked_mul(power(to - from));
    }
    let unit = power(from - to);
    Some(digits / unit + if (digits % unit).abs() >= unit / 2 { digits.signum() } else { 0 })
}

/// Returns a decimal as a float. Large ones are converted in two parts, which gives DuckDB's last digit.
pub(crate) fn to_double(digits: i128, scale: u8) -> f64 {
    let unit = power(scale);
    if scale == 0 || digits.unsigned_abs() < 1 << f64::MANTISSA_DIGITS {
        return digits as f64 / unit as f64;
    }
    (digits / unit) as f64 + (digits % unit) as f64 / unit as f64
}

/// Parses a number such as `-1.5e3` into digits with this `scale`. Also returns whether nothing was rounded away.
pub(crate) fn parse_exact(text: &str, scale: u8) -> Option<(i128, bool)> {
    let (sign, text) = match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    let (number, exponent) = match text.split_once(['e', 'E']) {
        Some((number, exponent)) => (number, exponent.parse::<i16>().ok()?),
        None => (text, 0),
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let count = (whole.len() + fraction.len()) as i64;
    let kept = whole.len() as i64 + i64::from(exponent) + i64::from(scale);

    let (mut digits, mut is_exact) = (0_i128, true);
    for (index, letter) in (0..).zip(whole.chars().chain(fraction.chars())) {
        let digit = i128::from(letter.to_digit(10)?);
        if index < kept {
            digits = digits.checked_mul(10)?.checked_add(sign * digit)?;
        } else {
            digits = digits.checked_add(if index == kept && digit >= 5 { sign } else { 0 })?;
            is_exact &= digit == 0;
        }
    }
    if kept > count && digits != 0 {
        digits = digits.checked_mul(10_i128.checked_pow((kept - count) as u32)?)?;
    }
    (count > 0).then_some((digits, is_exact))
}

pub(crate) fn decimal_text(digits: i128, scale: u8) -> String {
    if scale == 0 {
        return digits.to_string();
    }
    let (size, unit, width) = (digits.unsigned_abs(), power(scale) as u128, usize::from(scale));
    format!("{}{}.{:0width$}", if digits < 0 { "-" } else { "" }, size / unit, size % unit)
}

/// Returns the shortest text that gives the float back, such as `1.0`, `1e-05` or `inf`.
pub(crate) fn double_text(number: f64) -> String {
    let text = format!("{number:?}");
    match text.split_once('e').and_then(|(digits, exponent)| Some((digits, exponent.parse::<i32>().ok()?))) {
        Some((digits, exponent)) => format!("{digits}e{exponent:+03}"),
        None => text.to_ascii_lowercase(),
    }
}
