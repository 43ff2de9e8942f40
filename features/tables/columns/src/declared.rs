//! Turns the values of [`Declared`] types into those of dates, times and decimals.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use flowstone_schemas::typed::{Declared, Scalar, Shape, Token};
use time::format_description::well_known::Rfc3339;
use time::{Date, Month, OffsetDateTime};

const DAY_MICROS: i64 = 86_400_000_000;
/// The days of the years 1 to 9999. Many readers fail outside them, where Debezium puts PostgreSQL's `infinity`.
const DAYS: std::ops::RangeInclusive<i64> = -719_162..=2_932_896;
/// Maximum distance of a decimal's point from its digits.
const SCALE_MAX: u64 = 1_000;

/// A converted value.
#[derive(Debug, PartialEq)]
pub enum Converted {
    /// The column holds all of it.
    Exact(Token),
    /// The column holds less than the record, such as a time without its nanoseconds or its offset.
    Near(Token),
    /// A decimal without a fixed scale.
    Text(String),
}

/// Returns the shape of the column for a field of the shape `written`, or `None` if such a field cannot be `declared`.
pub fn column_shape(declared: Declared, written: &Shape) -> Option<Shape> {
    use Scalar::{Bytes, Double, Int, Json, Long};
    let parts: Vec<Scalar> = match written {
        Shape::List(item) => return Some(Shape::List(column_shape(declared, item)?.into())),
        Shape::Map(value) => return Some(Shape::Map(column_shape(declared, value)?.into())),
        Shape::Scalar(scalar) => vec![*scalar],
        Shape::Struct(members) if members.len() > 1 => {
            let scalar = |shape: &Shape| if let Shape::Scalar(scalar) = shape { Some(*scalar) } else { None };
            members.iter().map(|member| scalar(&member.shape)).collect::<Option<_>>()?
        }
        Shape::Struct(_) => return None,
    };

    Some(Shape::Scalar(match (declared, &parts[..]) {
        (Declared::Date, [Int | Long] | [Int, Int, Int]) => Scalar::Date,
        (Declared::Time { .. }, [Int | Long] | [Int, Int, Int, Int]) => Scalar::Time,
        (Declared::Timestamp { .. }, [Long | Scalar::String]) => Scalar::Timestamp,
        (Declared::LocalTimestamp { .. }, [Long]) => Scalar::LocalTimestamp,
        (Declared::Decimal { precision, scale }, [Bytes | Double | Json | Scalar::String] | [Bytes, Long, Int]) => {
            Scalar::Decimal { precision, scale }
        }
        // No column of decimals could hold them all.
        (Declared::VariableDecimal, [Int, Bytes] | [Long, Scalar::String] | [Bytes, Long, Int]) => Scalar::String,
        _ => return None,
    }))
}

/// Converts the `tokens` of a value that is not null. Returns `None` if the column cannot hold it.
pub fn convert(declared: Declared, written: &Shape, tokens: &[Token], bytes: &[u8]) -> Option<Converted> {
    use Token::{Group, Integer};
    match (declared, tokens) {
        (Declared::Date, [Integer(days)]) => date(*days),
        (Declared::Date, [Group(_), Integer(year), Integer(month), Integer(day)]) => {
            let month = Month::try_from(u8::try_from(*month).ok()?).ok()?;
            let day = Date::from_calendar_date(i32::try_from(*year).ok()?, month, u8::try_from(*day).ok()?).ok()?;
            date((day - OffsetDateTime::UNIX_EPOCH.date()).whole_days())
        }
        (Declared::Time { digits }, [Integer(units)]) => time_of_day(nanos(*units, digits)),
        (
            Declared::Time { .. },
            [
                Group(_),
                Integer(hours @ 0..),
                Integer(minutes @ 0..60),
                Integer(seconds @ 0..60),
                Integer(rest @ 0..1_000_000_000),
            ],
        ) => time_of_day(nanos((hours * 60 + minutes) * 60 + seconds, 0) + i128::from(*rest)),
        (Declared::Timestamp { digits } | Declared::LocalTimestamp { digits }, [Integer(units)]) => {
            timestamp(nanos(*units, digits), true)
        }
        (Declared::Timestamp { .. }, [Token::Bytes(range)]) => {
            let moment = OffsetDateTime::parse(str::from_utf8(&bytes[range.clone()]).ok()?, &Rfc3339).ok()?;
            timestamp(moment.unix_timestamp_nanos(), moment.offset().is_utc())
        }
        (Declared::Decimal { precision, scale }, _) => {
            let (digits, given) = decimal(written, tokens, bytes, scale.into())?;
            let digits = rescale(digits, i64::from(scale) - given)?;
            (digits.unsigned_abs() < 10_u128.pow(precision.into())).then_some(Converted::Exact(Token::Decimal(digits)))
        }
        (Declared::VariableDecimal, _) => {
            let (digits, scale) = decimal(written, tokens, bytes, 0)?;
            Some(Converted::Text(decimal_text(digits, scale)))
        }
        _ => None,
    }
}

fn nanos(units: i64, digits: u8) -> i128 {
    i128::from(units) * 10_i128.pow(9 - u32::from(digits))
}

fn date(days: i64) -> Option<Converted> {
    DAYS.contains(&days).then_some(Converted::Exact(Token::Integer(days)))
}

fn time_of_day(nanos: i128) -> Option<Converted> {
    timestamp(nanos, true).filter(|_| (0..i128::from(DAY_MICROS) * 1000).contains(&nanos))
}

fn timestamp(nanos: i128, is_utc: bool) -> Option<Converted> {
    let micros = i64::try_from(nanos.div_euclid(1000)).ok()?;
    if !DAYS.contains(&micros.div_euclid(DAY_MICROS)) {
        return None;
    }
    let token = Token::Integer(micros);
    Some(if is_utc && nanos % 1000 == 0 { Converted::Exact(token) } else { Converted::Near(token) })
}

/// Returns the digits and the scale of a decimal. `scale` is that of the schema.
fn decimal(written: &Shape, tokens: &[Token], bytes: &[u8], scale: i64) -> Option<(i128, i64)> {
    use Token::{Bytes, Group, Integer};
    let (range, scale, shape) = match (tokens, written) {
        ([Bytes(range)], _) => (range, scale, written),
        ([Group(_), Integer(scale), Bytes(range)], Shape::Struct(members)) => (range, *scale, &members[1].shape),
        ([Group(_), Bytes(range), _, Integer(scale)], Shape::Struct(members)) => (range, *scale, &members[0].shape),
        _ => return None,
    };

    let found = match (shape, &bytes[range.clone()]) {
        (Shape::Scalar(Scalar::Bytes), digits) => (twos_complement(digits)?, scale),
        (Shape::Scalar(Scalar::String), text) | (_, [b'"', text @ .., b'"']) => {
            (twos_complement(&BASE64_STANDARD.decode(text).ok()?)?, scale)
        }
        (_, number) => parse_number(str::from_utf8(number).ok()?)?,
    };
    (found.1.unsigned_abs() <= SCALE_MAX).then_some(found)
}

fn twos_complement(bytes: &[u8]) -> Option<i128> {
    let sign: i128 = if bytes.first().is_some_and(|byte| *byte >= 0x80) { -1 } else { 0 };
    bytes.iter().try_fold(sign, |sum, byte| Some(sum.checked_mul(256)? | i128::from(*byte)))
}

/// Returns the digits and the scale of a JSON number.
fn parse_number(text: &str) -> Option<(i128, i64)> {
    let (number, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let fraction = fraction.trim_end_matches('0');
    let scale = (fraction.len() as i64).checked_sub(exponent.parse().ok()?)?;
    Some(([whole, fraction].concat().parse().ok()?, scale))
}

/// Multiplies by ten to the power of `places`, unless digits would be lost.
fn rescale(digits: i128, places: i64) -> Option<i128> {
    let factor = 10_i128.checked_pow(u32::try_from(places.unsigned_abs()).ok()?)?;
    if places >= 0 { digits.checked_mul(factor) } else { (digits % factor == 0).then(|| digits / factor) }
}

fn decimal_text(digits: i128, scale: i64) -> String {
    let places = scale.unsigned_abs() as usize;
    if scale <= 0 {
        return format!("{digits}{}", "0".repeat(places));
    }
    let padded = format!("{:0width$}", digits.unsigned_abs(), width = places + 1);
    let (whole, fraction) = padded.split_at(padded.len() - places);
    format!("{}{whole}.{fraction}", if digits < 0 { "-" } else { "" })
}
