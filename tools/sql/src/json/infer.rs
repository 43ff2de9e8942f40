//! Finds the columns that fit samples of JSON records.

use super::scanner::Scanner;
use crate::value::datum::Fault;
use crate::value::time;
use crate::value::types::{Column, Type};

/// An object with more names is probably a map. Inside a record, it stays JSON.
const FIELDS_MAX: usize = 200;
/// Most columns of a record.
const COLUMNS_MAX: usize = 1000;
/// Deeper values stay JSON.
const DEPTH_MAX: usize = 8;
/// Most memory of the columns, and of all fields inside them.
const BYTES_MAX: usize = 256 << 10;

pub(crate) struct Inference {
    /// The type that fits all samples so far.
    kind: Type,
    /// The memory that its columns have taken, and that of their fields.
    bytes: [usize; 2],
}

impl Inference {
    pub(crate) fn new() -> Self {
        Self { kind: Type::Struct(Vec::new()), bytes: [0; 2] }
    }

    /// Passes over what is no JSON object. The query reports such a record, with its offset.
    pub(crate) fn add(&mut self, sample: &[u8]) {
        let mut scanner = Scanner::new(sample);
        if scanner.peek() == b'{' {
            let _ = widen(&mut self.kind, &mut scanner, 0, &mut self.bytes);
        }
    }

    /// Returns the fields in the order of their first appearance. One that has had values of several types, or only
    /// nulls, has the type JSON.
    pub(crate) fn columns(self) -> Vec<Column> {
        match settled(self.kind) {
            Type::Struct(columns) => columns,
            _ => Vec::new(),
        }
    }
}

/// Reads a value, and changes `kind` so that it also fits that.
fn widen(kind: &mut Type, scanner: &mut Scanner<'_>, depth: usize, bytes: &mut [usize; 2]) -> Result<(), Fault> {
    let first = scanner.peek();
    match (first, &*kind) {
        (b'{', Type::Null) if depth < DEPTH_MAX => *kind = Type::Struct(Vec::new()),
        (b'[', Type::Null) if depth < DEPTH_MAX => *kind = Type::List(Box::new(Type::Null)),
        _ => {}
    }
    let found = match (first, &mut *kind) {
        (b'[', Type::List(item)) => return scanner.items(|scanner| widen(item, scanner, depth + 1, bytes)),
        (b'{', Type::Struct(fields)) => {
            let mut has_all = true;
            scanner.members(|scanner, name| {
                let index = fields.iter().position(|field| field.name.as_bytes() == name).unwrap_or(fields.len());
                let (taken, size) = (&mut bytes[depth.min(1)], size_of::<Column>() + name.len());
                if index == fields.len() && index < COLUMNS_MAX && *taken + size <= BYTES_MAX {
                    *taken += size;
                    fields.push(Column::new(String::from_utf8_lossy(name), Type::Null));
                }
                has_all &= index < fields.len();
                match fields.get_mut(index) {
                    Some(field) => widen(&mut field.kind, scanner, depth + 1, bytes),
                    None => scanner.skip().map(drop),
                }
            })?;
            if depth == 0 || (has_all && fields.len() <= FIELDS_MAX) {
                return Ok(());
            }
            Type::Json
        }
        (b'"', _) => {
            match str::from_utf8(&scanner.string()?).ok().filter(|text| text.contains(':')).and_then(time::parse) {
                Some(_) => Type::Timestamp,
                None => Type::Text,
            }
        }
        _ => match scanner.skip()? {
            b"null" => Type::Null,
            b"true" | b"false" => Type::Boolean,
            [b'{' | b'[', ..] => Type::Json,
            number => match String::from_utf8_lossy(number).parse::<i128>() {
                Ok(integer) if i64::try_from(integer).is_ok() => Type::BigInt,
                Ok(_) => Type::HugeInt,
                Err(_) => Type::Double,
            },
        },
    };
    *kind = match (&*kind, &found) {
        (Type::Text, Type::Timestamp) | (Type::Timestamp, Type::Text) => Type::Text,
        _ => kind.common(&found).unwrap_or(Type::Json),
    };
    Ok(())
}

/// Replaces the types about which the samples say nothing.
fn settled(kind: Type) -> Type {
    match kind {
        Type::Null => Type::Json,
        Type::List(item) => Type::List(Box::new(settled(*item))),
        Type::Struct(fields) if fields.is_empty() => Type::Json,
        Type::Struct(fields) => {
            Type::Struct(fields.into_iter().map(|Column { name, kind }| Column::new(name, settled(kind))).collect())
        }
        other => other,
    }
}
