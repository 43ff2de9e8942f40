//! `CAST`, as in DuckDB.

use std::borrow::Cow;

use super::datum::{Datum, Fault, shortened};
use super::types::Type;
use super::{number, time};

/// Returns whether [`cast`] converts between these types.
pub(crate) fn is_possible(from: &Type, to: &Type) -> bool {
    let is_numeric = |kind: &Type| kind.is_number() || *kind == Type::Boolean;
    match (from, to) {
        _ if from == to => true,
        (Type::Null, _) | (Type::Json, Type::Text) => true,
        (Type::Text, kind) | (kind, Type::Text) => kind.is_ordered(),
        _ => is_numeric(from) && is_numeric(to),
    }
}

pub(crate) fn cast(value: &Datum, from: &Type, to: &Type) -> Result<Datum, Fault> {
    converted(value, from, to).ok_or_else(|| format!("`{}` does not fit {to}", shortened(&text(value, from))))
}

/// As [`cast`], without the cost of a message.
pub(crate) fn converted(value: &Datum, from: &Type, to: &Type) -> Option<Datum> {
    match (value, to) {
        (Datum::Null, _) => Some(Datum::Null),
        (Datum::Int(number), Type::HugeInt) => Some(Datum::Wide((*number).into())),
        _ if from == to => Some(value.clone()),
        (_, Type::Text) => Some(Datum::Text(text(value, from).into_owned())),
        (Datum::Text(text), _) => parsed(text, to),
        (Datum::Bool(is_true), _) => converted(&Datum::Int((*is_true).into()), &Type::Integer, to),
        (Datum::Double(number), Type::Boolean) => Some(Datum::Bool(*number != 0.0)),
        (Datum::Double(number), _) => {
            let scaled = number * number::power(to.scale()) as f64;
            let whole = if to.is_integer() { scaled.round_ties_even() } else { scaled.round() };
            (whole.abs() < i128::MAX as f64).then(|| number::fitted(whole as i128, to))?
        }
        (_, Type::Boolean) => Some(Datum::Bool(value.exact()? != 0)),
        (_, Type::Double) => Some(Datum::Double(number::to_double(value.exact()?, from.scale()))),
        _ => number::fitted(number::rescaled(value.exact()?, from.scale(), to.scale())?, to),
    }
}

/// Returns the text of a value that is no list or struct.
pub(crate) fn text<'a>(value: &'a Datum, kind: &Type) -> Cow<'a, str> {
    Cow::Owned(match (value, kind) {
        (Datum::Text(text), _) => return Cow::Borrowed(text),
        (Datum::Int(micros), Type::Timestamp) => time::text(*micros, ' '),
        (Datum::Int(number), _) => number.to_string(),
        // DuckDB prints no digit before the point if the type has none.
        (Datum::Wide(digits), Type::Decimal { precision, scale }) if precision == scale => {
            number::decimal_text(*digits, *scale).replacen("0.", ".", 1)
        }
        (Datum::Wide(digits), _) => number::decimal_text(*digits, kind.scale()),
        (Datum::Double(number), _) => number::double_text(*number),
        (Datum::Bool(is_true), _) => is_true.to_string(),
        (Datum::Null | Datum::List(_), _) => kind.to_string(),
    })
}

pub(crate) fn parsed(text: &str, to: &Type) -> Option<Datum> {
    match to {
        Type::Timestamp => time::cast(text).map(Datum::Int),
        Type::Boolean => match text.to_ascii_lowercase().as_str() {
            "true" | "t" | "yes" | "y" | "1" => Some(Datum::Bool(true)),
            "false" | "f" | "no" | "n" | "0" => Some(Datum::Bool(false)),
            _ => None,
        },
        Type::Double => bare_number(text).parse().ok().map(Datum::Double),
        _ => {
            let text = bare_number(text);
            let digits = match text.as_bytes() {
                [b'0', radix @ (b'x' | b'X' | b'b' | b'B'), b'0'..=b'f', ..] if to.is_integer() => {
                    i128::from_str_radix(&text[2..], if radix.eq_ignore_ascii_case(&b'x') { 16 } else { 2 }).ok()?
                }
                _ => number::parse_exact(&text, to.scale())?.0,
            };
            number::fitted(digits, to)
        }
    }
}

/// Returns a number without the spaces around it, and without the underscores between its digits.
fn bare_number(text: &str) -> Cow<'_, str> {
    let text = text.trim_matches([' ', '\t', '\n', '\x0b', '\x0c', '\r']);
    let is_digit = |at: usize| text.as_bytes().get(at).is_some_and(u8::is_ascii_digit);
    let mut underscores = text.match_indices('_').map(|(at, _)| at).peekable();
    if underscores.peek().is_some() && underscores.all(|at| is_digit(at.wrapping_sub(1)) && is_digit(at + 1)) {
        return text.replace('_', "").into();
    }
    text.into()
}
