//! Writes a value, which PostgreSQL has printed as text, as the JSON that Debezium has for its type.

use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::settings::Types;
use super::times;

/// Debezium's stand-in for a large value that an update has not changed.
const PLACEHOLDER: &str = "__debezium_unavailable_value";
/// Debezium's stand-in for an array of UUIDs has this one, which is made from the MD5 of that text.
const PLACEHOLDER_UUID: &str = "b68a35a7-17ad-35b3-af2a-ae46edb4545a";
pub(super) const UUID_NAME: &str = "io.debezium.data.Uuid";
/// Debezium's numbers for the timestamps `infinity` and `-infinity`, in either unit.
const INFINITE_TIMESTAMPS: [&str; 2] = ["9223372036825200000", "-9223372036832400000"];
const INFINITE_DATES: [&str; 2] = ["2147483647", "-2147483648"];
const INFINITE_INTERVALS: [&str; 2] = ["9223372036854775807", "-9223372036854775808"];

/// How the values of a column are written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Also `bit(1)`.
    Boolean,
    Integer {
        bits: u8,
    },
    Float {
        bits: u8,
    },
    /// PostgreSQL's own text. `name` is Debezium's for the type, if it has one.
    Text {
        name: Option<&'static str>,
    },
    /// One of these labels, which have commas between them.
    Enum(String),
    Bytes,
    Date,
    Time {
        is_millis: bool,
    },
    Timestamp {
        is_millis: bool,
    },
    ZonedTimestamp {
        digits: usize,
    },
    ZonedTime {
        keeps_offset: bool,
    },
    /// An amount in the server's locale, with `scale` digits after the point. It is written as a number of that kind.
    Money {
        scale: usize,
        number: Box<Kind>,
    },
    /// The digits in two's complement. Avro's encoder takes the text instead.
    Decimal {
        precision: Option<i32>,
        scale: i32,
        is_avro: bool,
    },
    /// The digits in two's complement, and their scale.
    VariableDecimal,
    Microseconds,
    /// The fewest bytes of a bit string as a number, with the lowest byte first.
    Bits {
        length: i32,
    },
    Point,
    Array {
        element: Box<Kind>,
        delimiter: u8,
    },
}

/// What became of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Written {
    Value,
    /// It is or has `NaN` or an infinity, for which Debezium's decimals have only null.
    NullInstead,
}

impl Kind {
    /// Appends the JSON of `text`. Returns `None` if PostgreSQL prints no such text for this type.
    pub(super) fn write(&self, text: &str, out: &mut Vec<u8>) -> Option<Written> {
        let infinite = |numbers: [&'static str; 2]| match text {
            "infinity" => Some(numbers[0]),
            "-infinity" => Some(numbers[1]),
            _ => None,
        };
        let is_number = || text.ends_with(|letter: char| letter.is_ascii_digit());
        match self {
            Self::Boolean => push(if matches!(text, "t" | "1") { "true" } else { "false" }, out),
            Self::Integer { .. } => push(text, out),
            Self::Float { .. } if is_number() => {
                push(text, out);
                push(if text.contains(['.', 'e']) { "" } else { ".0" }, out);
            }
            Self::Float { .. } | Self::Text { .. } | Self::Enum(_) => push_string(text, out),
            Self::Bytes => push_base64(&unhex(text.strip_prefix("\\x")?)?, out),
            Self::Date => match infinite(INFINITE_DATES) {
                Some(number) => push(number, out),
                None => write!(out, "{}", times::days(text)?).ok()?,
            },
            Self::Time { is_millis } => {
                write!(out, "{}", times::micros_of_day(text)? / if *is_millis { 1000 } else { 1 }).ok()?;
            }
            Self::Timestamp { is_millis } => match infinite(INFINITE_TIMESTAMPS) {
                Some(number) => push(number, out),
                None if *is_millis => write!(out, "{}", times::micros(text)?.div_euclid(1000)).ok()?,
                None => write!(out, "{}", times::micros(text)?).ok()?,
            },
            Self::ZonedTimestamp { .. } if text.ends_with("infinity") => push_string(text, out),
            Self::ZonedTimestamp { digits } => times::write_instant(text, *digits, out)?,
            Self::ZonedTime { keeps_offset } => times::write_zoned_time(text, *keeps_offset, out)?,
            Self::Money { scale, number } => return number.write(&amount(text, *scale), out),
            Self::Decimal { .. } | Self::VariableDecimal if !is_number() => {
                push("null", out);
                return Some(Written::NullInstead);
            }
            Self::Decimal { is_avro: true, .. } => push_string(text, out),
            Self::Decimal { .. } => push_base64(&twos_complement(text)?, out),
            Self::VariableDecimal => {
                let text = if text.contains('.') { text.trim_end_matches('0') } else { text };
                let scale = text.split_once('.').map_or(0, |(_, fraction)| fraction.len());
                write!(out, "{{\"scale\":{scale},\"value\":").ok()?;
                push_base64(&twos_complement(text)?, out);
                out.push(b'}');
            }
            Self::Microseconds => match infinite(INFINITE_INTERVALS) {
                Some(number) => push(number, out),
                None => write!(out, "{}", times::interval_micros(text)?).ok()?,
            },
            Self::Bits { .. } => {
                let byte = |bits: &[u8]| bits.iter().fold(0_u8, |byte, bit| byte << 1 | bit & 1);
                push_base64(&Vec::from_iter(text.trim_start_matches('0').as_bytes().rchunks(8).map(byte)), out);
            }
            Self::Point => write_point(text, out)?,
            // JSON has no place for bounds that do not begin at 1, as in `[0:1]={7,8}`.
            Self::Array { .. } if text.starts_with('[') => push_string(text, out),
            Self::Array { element, delimiter } => return write_array(text, element, *delimiter, out),
        }
        Some(Written::Value)
    }

    /// Appends the stand-in for a large value that is missing.
    pub(super) fn write_placeholder(&self, types: Types, out: &mut Vec<u8>) {
        match self {
            Self::Bytes | Self::Bits { .. } => push_base64(PLACEHOLDER.as_bytes(), out),
            Self::Array { element, .. } => {
                out.push(b'[');
                match (types, &**element) {
                    (Types::Debezium, Self::Integer { .. } | Self::Date) => {
                        push(&Vec::from_iter(PLACEHOLDER.bytes().map(|byte| byte.to_string())).join(","), out);
                    }
                    (Types::Debezium, Self::Text { name: Some(UUID_NAME) }) => push_string(PLACEHOLDER_UUID, out),
                    _ => element.write_placeholder(types, out),
                }
                out.push(b']');
            }
            _ => push_string(PLACEHOLDER, out),
        }
    }

    /// Appends the value that Debezium invents for a column that cannot be null, if it knows only the key.
    pub(super) fn write_zero(&self, out: &mut Vec<u8>) {
        let text = match self {
            Self::Text { .. } | Self::Enum(_) | Self::Bits { .. } => "",
            Self::Bytes => "\\x",
            Self::Date => "1970-01-01",
            Self::Time { .. } => "00:00:00",
            Self::Timestamp { .. } => "1970-01-01 00:00:00",
            Self::ZonedTimestamp { .. } => return push_string("1970-01-01T00:00:00Z", out),
            Self::ZonedTime { .. } => "00:00:00+00",
            Self::Microseconds => "PT0S",
            Self::Point => "(0,0)",
            Self::Array { .. } => "{}",
            _ => "0",
        };
        self.write(text, out).expect("each kind reads its zero");
    }
}

pub(super) fn push(text: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(text.as_bytes());
}

pub(super) fn push_string(text: &str, out: &mut Vec<u8>) {
    // This loop has no branch, so the compiler checks many bytes at once.
    if text.bytes().fold(false, |found, byte| found | (byte < 0x20) | (byte == b'"') | (byte == b'\\')) {
        return serde_json::to_writer(out, text).expect("a vector takes any text");
    }
    out.push(b'"');
    push(text, out);
    out.push(b'"');
}

fn push_base64(bytes: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    STANDARD.encode_slice(bytes, &mut out[start..]).expect("there is room");
    out.push(b'"');
}

fn unhex(digits: &str) -> Option<Vec<u8>> {
    let value = |digit: u8| char::from(digit).to_digit(16);
    digits.as_bytes().as_chunks().0.iter().map(|&[high, low]| Some((value(high)? << 4 | value(low)?) as u8)).collect()
}

/// Turns an amount such as `-$1,234.50` or `(1.234,50 €)` into `-1234.50`.
fn amount(text: &str, scale: usize) -> String {
    let digits: String = text.chars().filter(char::is_ascii_digit).collect();
    let digits = format!("{digits:0>width$}", width = scale + 1);
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    let sign = if text.contains(['-', '(']) { "-" } else { "" };
    format!("{sign}{whole}{}{fraction}", if scale > 0 { "." } else { "" })
}

/// Returns the digits of a decimal, without its point, in the fewest bytes of two's complement, as Java does.
fn twos_complement(text: &str) -> Option<Vec<u8>> {
    // The lowest byte comes first. Adding negative digits gives a negative number, and `carry` extends its sign.
    let (mut bytes, sign) = (vec![0_u8], if text.starts_with('-') { -1 } else { 1 });
    for digit in text.chars().filter(|letter| !matches!(letter, '-' | '.')) {
        let mut carry = digit.to_digit(10)?.cast_signed() * sign;
        let highest = bytes.len() - 1;
        for (at, byte) in bytes.iter_mut().enumerate() {
            carry += 10 * if at == highest { i32::from(byte.cast_signed()) } else { i32::from(*byte) };
            (*byte, carry) = (carry as u8, carry >> 8);
        }
        if carry != i32::from(bytes[highest].cast_signed() >> 7) {
            bytes.push(carry as u8);
        }
    }
    bytes.reverse();
    Some(bytes)
}

fn write_point(text: &str, out: &mut Vec<u8>) -> Option<()> {
    let (x, y) = text.strip_prefix('(')?.strip_suffix(')')?.split_once(',')?;
    // "Well-known binary": little-endian, and the type of points.
    let mut binary = vec![1, 1, 0, 0, 0];
    for (label, number) in [("{\"x\":", x), (",\"y\":", y)] {
        binary.extend(number.parse::<f64>().ok()?.to_le_bytes());
        push(label, out);
        Kind::Float { bits: 64 }.write(number, out)?;
    }
    push(",\"wkb\":", out);
    push_base64(&binary, out);
    push(",\"srid\":null}", out);
    Some(())
}

/// Writes a literal such as `{{1,NULL},{"a \"b\"",c}}`.
fn write_array(mut text: &str, element: &Kind, delimiter: u8, out: &mut Vec<u8>) -> Option<Written> {
    let (mut written, mut unquoted) = (Written::Value, String::new());
    while let Some(first) = text.chars().next() {
        let rest = &text[first.len_utf8()..];
        let punctuation = [('{', b'['), ('}', b']'), (char::from(delimiter), b',')];
        if let Some((_, json)) = punctuation.iter().find(|(sign, _)| *sign == first) {
            out.push(*json);
            text = rest;
            continue;
        }
        let value = if first == '"' {
            let mut letters = rest.chars();
            unquoted.clear();
            loop {
                match letters.next()? {
                    '"' => break,
                    '\\' => unquoted.push(letters.next()?),
                    letter => unquoted.push(letter),
                }
            }
            text = letters.as_str();
            Some(unquoted.as_str())
        } else {
            let bare;
            (bare, text) = text.split_at(text.find([char::from(delimiter), '}'])?);
            Some(bare).filter(|bare| *bare != "NULL")
        };
        match value {
            None => push("null", out),
            Some(value) => {
                if element.write(value, out)? == Written::NullInstead {
                    written = Written::NullInstead;
                }
            }
        }
    }
    Some(written)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimals_have_the_fewest_bytes_of_twos_complement() {
        for number in (-70_000..70_000).step_by(7).chain([-129, -128, 127, 128, i128::MIN, i128::MAX]) {
            let all = number.to_be_bytes();
            let is_padding = |at: &usize| all[*at].cast_signed() == all[at + 1].cast_signed() >> 7;
            let start = (0..15).take_while(is_padding).count();
            assert_eq!(twos_complement(&number.to_string()).unwrap(), all[start..], "{number}");
        }
    }

    #[test]
    fn amounts_of_any_locale_become_plain_numbers() {
        for (text, scale, wanted) in [("-$1,234.50", 2, "-1234.50"), ("(0,05 €)", 2, "-0.05"), ("￥1,200", 0, "1200")]
        {
            assert_eq!(amount(text, scale), wanted);
        }
    }
}
