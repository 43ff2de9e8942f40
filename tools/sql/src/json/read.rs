//! Reads the wanted fields of a JSON record. A value of another type is a fault, and a missing one is null.

use super::scanner::Scanner;
use crate::value::datum::{Datum, Fault, shortened};
use crate::value::types::{Column, Type};
use crate::value::{cast, number, time};

/// Fills the start of `row` with one value for each column. The row must have nulls there.
pub(crate) fn record(bytes: &[u8], columns: &[Column], row: &mut [Datum]) -> Result<(), Fault> {
    let mut scanner = Scanner::new(bytes);
    if scanner.peek() != b'{' {
        return Err(format!("`{}` is no JSON object", shortened(&String::from_utf8_lossy(bytes))));
    }
    fields(&mut scanner, columns, row)?;
    scanner.end()
}

/// Reads a whole text as one value.
pub(crate) fn whole(bytes: &[u8], kind: &Type) -> Result<Datum, Fault> {
    let mut scanner = Scanner::new(bytes);
    let value = value(&mut scanner, kind)?;
    scanner.end().map(|()| value)
}

fn fields(scanner: &mut Scanner<'_>, columns: &[Column], row: &mut [Datum]) -> Result<(), Fault> {
    let read = |scanner: &mut Scanner<'_>, Column { name, kind }: &Column| {
        value(scanner, kind).map_err(|fault| format!("field `{name}`: {fault}"))
    };
    // A name in other case counts only if the exact one does not follow. So its value is read at the end.
    let (mut others, mut nulls) = (Vec::new(), Vec::new());
    scanner.members(|scanner, name| {
        let mut other = None;
        for (index, column) in columns.iter().enumerate() {
            if column.name.as_bytes().eq_ignore_ascii_case(name) {
                if column.name.as_bytes() == name {
                    row[index] = read(scanner, column)?;
                    if row[index].is_null() {
                        nulls.push(index);
                    }
                    return Ok(());
                }
                other = Some(index);
            }
        }
        others.extend(other.map(|index| (index, scanner.clone())));
        scanner.skip().map(drop)
    })?;
    for (index, mut earlier) in others {
        if row[index].is_null() && !nulls.contains(&index) {
            earlier.read = scanner.read;
            row[index] = read(&mut earlier, &columns[index])?;
            scanner.read = earlier.read;
        }
    }
    Ok(())
}

fn value(scanner: &mut Scanner<'_>, kind: &Type) -> Result<Datum, Fault> {
    let first = scanner.peek();
    let mut start = scanner.clone();
    let value = match (first, kind) {
        (b'n', _) => scanner.word().map(|_| Some(Datum::Null))?,
        (_, Type::Json) => Some(Datum::Text(scanner.compact()?)),
        (b'"', Type::Text) => {
            let text = String::from_utf8(scanner.string()?.into_owned());
            Some(Datum::Text(text.map_err(|_| "the text is not UTF-8")?))
        }
        (b'"', _) => str::from_utf8(&scanner.string()?).ok().and_then(|text| of_text(text, kind)),
        (b't' | b'f', Type::Boolean) => scanner.word().map(|_| Some(Datum::Bool(first == b't')))?,
        (b'-' | b'0'..=b'9', _) => of_number(scanner.word()?, kind),
        (b'[', Type::List(item)) => {
            let mut items = Vec::new();
            scanner.items(|scanner| {
                scanner.read.add(1)?;
                value(scanner, item).map(|value| items.push(value))
            })?;
            Some(Datum::List(items))
        }
        (b'{', Type::Struct(columns)) => {
            scanner.read.add(columns.len())?;
            let mut values = vec![Datum::Null; columns.len()];
            fields(scanner, columns, &mut values)?;
            Some(Datum::List(values))
        }
        _ => None,
    };
    match value {
        Some(value) => Ok(value),
        None => Err(format!("`{}` does not fit {kind}", shortened(&String::from_utf8_lossy(start.skip()?)))),
    }
}

/// Converts the strings that stand for values which JSON cannot hold.
pub(crate) fn of_text(text: &str, kind: &Type) -> Option<Datum> {
    match (kind, text) {
        (Type::Timestamp, _) => time::parse(text).map(Datum::Int),
        (Type::Double, "NaN" | "Infinity" | "-Infinity") | (Type::Decimal { .. }, _) => {
            cast::converted(&Datum::Text(text.to_owned()), &Type::Text, kind)
        }
        _ => None,
    }
}

#[inline]
fn of_number(word: &[u8], kind: &Type) -> Option<Datum> {
    let text = || str::from_utf8(word).ok();
    let integer = || match small_integer(word) {
        Some(number) => Some(i128::from(number)),
        None => number::parse_exact(text()?, 0).and_then(|(number, is_exact)| is_exact.then_some(number)),
    };
    match kind {
        Type::Integer | Type::BigInt | Type::HugeInt => number::fitted(integer()?, kind),
        Type::Timestamp => time::checked(integer()?.checked_mul(time::MILLISECOND.into())?).map(Datum::Int),
        Type::Double => text()?.parse().ok().filter(|number: &f64| number.is_finite()).map(Datum::Double),
        Type::Decimal { precision: _, scale } => number::fitted(number::parse_exact(text()?, *scale)?.0, kind),
        _ => None,
    }
}

/// Parses the usual integer, which has only digits and cannot overflow.
#[inline]
fn small_integer(word: &[u8]) -> Option<i64> {
    let add = |number: i64, digit: &u8| digit.is_ascii_digit().then(|| number * 10 + i64::from(digit - b'0'));
    (word.len() <= 18).then(|| word.iter().try_fold(0, add))?
}
