//! Reads the wanted fields of a JSON record. A value of another type is a fault, and a missing one is null.

use flowstone_basics::text::without_mark;
use flowstone_schemas::json::syntax::{each_member, is_valid};

use super::pieces::{self, NO_UTF8};
use crate::value::datum::{Datum, Fault, Parts, shortened};
use crate::value::types::{Column, Type};
use crate::value::{cast, number, time};

/// How one record is read.
#[derive(Clone, Copy, Default)]
pub(crate) struct Reading {
    pub(crate) parts: Parts,
    /// Whether it is an envelope without a schema. Debezium has several units for times, and base64 for decimals.
    pub(crate) lacks_units: bool,
}

/// Fills the start of `row` with one value for each column. The row must have nulls there.
#[inline]
pub(crate) fn record(bytes: &[u8], columns: &[Column], row: &mut [Datum], mut read: Reading) -> Result<(), Fault> {
    let json = without_mark(bytes);
    if !json.trim_ascii_start().starts_with(b"{") {
        return Err(format!("`{}` is no JSON object", shortened(&String::from_utf8_lossy(bytes))));
    }
    fields(json, columns, row, &mut read)
}

/// Reads a whole text as one value.
pub(crate) fn whole(bytes: &[u8], kind: &Type) -> Result<Datum, Fault> {
    part(bytes, kind, &mut Parts::default())
}

/// As [`whole`], for one of a record's texts. `parts` counts the values of all of them.
pub(crate) fn part(bytes: &[u8], kind: &Type, parts: &mut Parts) -> Result<Datum, Fault> {
    let (json, mut part) = (without_mark(bytes), Datum::Null);
    if !is_valid(json) {
        return Err(malformed(json));
    }
    let mut read = Reading { parts: *parts, lacks_units: false };
    value(json.trim_ascii(), kind, &mut part, &mut read)?;
    *parts = read.parts;
    Ok(part)
}

fn fields(object: &[u8], columns: &[Column], row: &mut [Datum], read: &mut Reading) -> Result<(), Fault> {
    let blame = |index: usize, fault: Fault| format!("field `{}`: {fault}", columns[index].name);
    // A name in other case counts only if the exact one does not follow. So its value is read at the end.
    let (mut others, mut nulls, mut next, mut first_fault) = (Vec::new(), Vec::new(), 0, None);
    let is_object =
        each_member(object, |name, json| match pieces::name(name).and_then(|name| column_of(&name, columns, next)) {
            Some((index, true)) if first_fault.is_none() => {
                next = index + 1;
                match value(json, &columns[index].kind, &mut row[index], read) {
                    Err(fault) => first_fault = Some(blame(index, fault)),
                    Ok(()) if row[index].is_null() => nulls.push(index),
                    Ok(()) => {}
                }
            }
            Some((index, false)) => others.push((index, json)),
            _ => {}
        });
    if let Some(fault) = first_fault {
        return Err(fault);
    }
    if !is_object {
        return Err(malformed(object));
    }
    for (index, json) in others {
        if row[index].is_null() && !nulls.contains(&index) {
            value(json, &columns[index].kind, &mut row[index], read).map_err(|fault| blame(index, fault))?;
        }
    }
    Ok(())
}

/// Returns the position of a member's column, and whether the names have the same case. Most records have their members
/// in the order of the columns, so `next` is tried first.
#[inline(always)]
fn column_of(name: &[u8], columns: &[Column], next: usize) -> Option<(usize, bool)> {
    if columns.get(next).is_some_and(|column| column.name.as_bytes() == name) {
        return Some((next, true));
    }
    let mut other = None;
    for (index, column) in columns.iter().enumerate() {
        if column.name.as_bytes().eq_ignore_ascii_case(name) {
            if column.name.as_bytes() == name {
                return Some((index, true));
            }
            other = Some((index, false));
        }
    }
    other
}

/// Reads a valid value into its place. Returning it from a call would take longer than reading a number does.
#[inline(always)]
fn value(json: &[u8], kind: &Type, place: &mut Datum, read: &mut Reading) -> Result<(), Fault> {
    match (json[0], kind) {
        (_, Type::BigInt) if let Some(integer) = small_integer(json) => *place = Datum::Int(integer),
        (b'n', _) => *place = Datum::Null,
        (_, Type::Json) => *place = Datum::Text(pieces::compact(json)?),
        (b'"', Type::Text) => {
            let text = pieces::text(json).ok_or(NO_UTF8)?.into_owned();
            *place = Datum::Text(String::from_utf8(text).map_err(|_| NO_UTF8)?);
        }
        (b'-' | b'0'..=b'9', Type::Timestamp) if read.lacks_units => {
            return Err(
                "no schema names its unit; declare it as `BIGINT`, and use `make_timestamp` or `epoch_ms`".into()
            );
        }
        (b'"', Type::Decimal { .. }) if read.lacks_units && may_be_base64(json) => {
            return Err(
                "no schema tells digits from base64; if it has digits, declare it as `TEXT`, and cast it".into()
            );
        }
        (b'"', _) if let Some(value) = pieces::text(json).and_then(|text| of_text(&text, kind)) => *place = value,
        (first @ (b't' | b'f'), Type::Boolean) => *place = Datum::Bool(first == b't'),
        (b'-' | b'0'..=b'9', _) if let Some(value) = of_number(json, kind) => *place = value,
        (b'[', Type::List(item)) => *place = Datum::List(items(json, item, read)?),
        (b'{', Type::Struct(columns)) => {
            read.parts.add(columns.len())?;
            let mut values = vec![Datum::Null; columns.len()];
            fields(json, columns, &mut values, read)?;
            *place = Datum::List(values);
        }
        _ => return Err(format!("`{}` does not fit {kind}", shortened(&String::from_utf8_lossy(json)))),
    }
    Ok(())
}

/// Returns whether a string, if it reads as a decimal, also reads as base64. `"1234"` does.
fn may_be_base64(string: &[u8]) -> bool {
    string.len() % 4 == 2 && !string.iter().any(|byte| matches!(byte, b'.' | b'-'))
}

fn items(array: &[u8], kind: &Type, read: &mut Reading) -> Result<Vec<Datum>, Fault> {
    let mut items = Vec::new();
    for json in pieces::items(array) {
        read.parts.add(1)?;
        value(json, kind, items.push_mut(Datum::Null), read)?;
    }
    Ok(items)
}

#[cold]
fn malformed(json: &[u8]) -> Fault {
    let error = serde_json::from_slice::<serde::de::IgnoredAny>(json).err();
    let (line, column) = error.map_or((1, 1), |error| (error.line(), error.column()));
    let lines_before = json.split_inclusive(|byte| *byte == b'\n').take(line.saturating_sub(1));
    format!("it is not valid JSON at byte {}", lines_before.map(<[u8]>::len).sum::<usize>() + column)
}

/// Converts the strings that stand for values which JSON cannot hold.
#[inline]
pub(crate) fn of_text(text: &[u8], kind: &Type) -> Option<Datum> {
    match (kind, text) {
        (Type::Timestamp, _) => time::parse(text).map(Datum::Int),
        (Type::Double, b"NaN" | b"Infinity" | b"-Infinity") | (Type::Decimal { .. }, _) => {
            cast::parsed(str::from_utf8(text).ok()?, kind)
        }
        _ => None,
    }
}

fn of_number(word: &[u8], kind: &Type) -> Option<Datum> {
    let text = || str::from_utf8(word).ok();
    let integer = || match small_integer(word) {
        Some(number) => Some(i128::from(number)),
        None => number::parse_exact(text()?, 0).and_then(|(number, is_exact)| is_exact.then_some(number)),
    };
    match kind {
        Type::Integer | Type::BigInt | Type::HugeInt => number::fitted(integer()?, kind),
        Type::Timestamp => time::of_millis(integer()?.try_into().ok()?).map(Datum::Int),
        Type::Double => text()?.parse().ok().filter(|number: &f64| number.is_finite()).map(Datum::Double),
        Type::Decimal { precision: _, scale } => number::fitted(number::parse_exact(text()?, *scale)?.0, kind),
        _ => None,
    }
}

/// Parses the usual integer, which has only digits after its sign, and cannot overflow.
#[inline(always)]
fn small_integer(word: &[u8]) -> Option<i64> {
    let (sign, digits) = word.strip_prefix(b"-").map_or((1, word), |digits| (-1, digits));
    let add = |number: i64, digit: &u8| digit.is_ascii_digit().then(|| number * 10 + i64::from(digit - b'0'));
    if digits.len() <= 18 { digits.iter().try_fold(0, add).map(|number| sign * number) } else { None }
}
