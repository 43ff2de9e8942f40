//! Writes values as the JSON that [`read`](super::read) takes back.

use crate::value::datum::Datum;
use crate::value::types::{Column, Type};
use crate::value::{number, time};

/// Appends an object with one member for each column.
pub(crate) fn object(values: &[Datum], columns: &[Column], out: &mut Vec<u8>) {
    joined(*b"{}", values.iter().zip(columns), out, |(datum, Column { name, kind }), out| {
        plain(name, out);
        out.push(b':');
        value(datum, kind, out);
    });
}

pub(crate) fn array<'a>(values: &[Datum], kinds: impl Iterator<Item = &'a Type>, out: &mut Vec<u8>) {
    joined(*b"[]", values.iter().zip(kinds), out, |(datum, kind), out| value(datum, kind, out));
}

pub(crate) fn value(datum: &Datum, kind: &Type, out: &mut Vec<u8>) {
    match (datum, kind) {
        (Datum::Null, _) => out.extend_from_slice(b"null"),
        (Datum::Bool(is_true), _) => plain(is_true, out),
        (Datum::Int(micros), Type::Timestamp) => plain(&(time::text(*micros, 'T') + "Z"), out),
        (Datum::Int(number), _) => plain(number, out),
        (Datum::Wide(digits), _) => out.extend_from_slice(number::decimal_text(*digits, kind.scale()).as_bytes()),
        (Datum::Double(number), _) if number.is_finite() => plain(number, out),
        (Datum::Double(number), _) if number.is_nan() => plain("NaN", out),
        (Datum::Double(number), _) => plain(if *number > 0.0 { "Infinity" } else { "-Infinity" }, out),
        (Datum::Text(json), Type::Json) => out.extend_from_slice(json.as_bytes()),
        (Datum::Text(text), _) => plain(text, out),
        (Datum::List(fields), Type::Struct(columns)) => object(fields, columns, out),
        (Datum::List(items), Type::List(item)) => array(items, std::iter::repeat(&**item), out),
        (Datum::List(_), _) => unreachable!("a list has the type {kind}"),
    }
}

/// Returns the bytes that [`value`] writes for texts and names, without the escapes that only double a character.
pub(crate) fn bytes_min(datum: &Datum, kind: &Type) -> usize {
    let of_text = |text: &str| text.len() + 5 * text.bytes().filter(|byte| matches!(byte, 0..8 | 11 | 14..32)).count();
    match (datum, kind) {
        (Datum::Text(text), _) => of_text(text),
        (Datum::List(fields), Type::Struct(columns)) => {
            fields.iter().zip(columns).map(|(field, it)| of_text(&it.name) + bytes_min(field, &it.kind)).sum()
        }
        (Datum::List(items), Type::List(kind)) => items.iter().map(|item| bytes_min(item, kind)).sum(),
        _ => 1,
    }
}

fn plain(value: &(impl serde::Serialize + ?Sized), out: &mut Vec<u8>) {
    serde_json::to_writer(out, value).expect("strings and numbers are JSON");
}

fn joined<T>(
    [open, close]: [u8; 2],
    parts: impl Iterator<Item = T>,
    out: &mut Vec<u8>,
    each: impl Fn(T, &mut Vec<u8>),
) {
    out.push(open);
    for (index, part) in parts.enumerate() {
        if index > 0 {
            out.push(b',');
        }
        each(part, out);
    }
    out.push(close);
}
