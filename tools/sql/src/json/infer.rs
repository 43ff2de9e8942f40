//! Finds the columns that fit samples of JSON records.

use flowstone_basics::text::without_mark;
use flowstone_schemas::json::syntax::each_member;

use super::pieces;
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
        let json = without_mark(sample).trim_ascii_start();
        if json.starts_with(b"{") {
            widen(&mut self.kind, json, 0, &mut self.bytes);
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

/// Changes `kind` so that it also fits a value.
fn widen(kind: &mut Type, json: &[u8], depth: usize, bytes: &mut [usize; 2]) {
    match (json[0], &*kind) {
        (b'{', Type::Null) if depth < DEPTH_MAX => *kind = Type::Struct(Vec::new()),
        (b'[', Type::Null) if depth < DEPTH_MAX => *kind = Type::List(Box::new(Type::Null)),
        _ => {}
    }
    let found = match (json[0], &mut *kind) {
        (b'[', Type::List(item)) => return pieces::items(json).for_each(|json| widen(item, json, depth + 1, bytes)),
        (b'{', Type::Struct(fields)) => {
            let mut has_all = true;
            each_member(json, |name, json| {
                let Some(name) = pieces::name(name) else { return };
                let index = fields.iter().position(|field| field.name.as_bytes() == &*name).unwrap_or(fields.len());
                let (taken, size) = (&mut bytes[depth.min(1)], size_of::<Column>() + name.len());
                if index == fields.len() && index < COLUMNS_MAX && *taken + size <= BYTES_MAX {
                    *taken += size;
                    fields.push(Column::new(String::from_utf8_lossy(&name), Type::Null));
                }
                has_all &= index < fields.len();
                if let Some(field) = fields.get_mut(index) {
                    widen(&mut field.kind, json, depth + 1, bytes);
                }
            });
            if depth == 0 || (has_all && fields.len() <= FIELDS_MAX) {
                return;
            }
            Type::Json
        }
        (b'"', _) if pieces::text(json).is_some_and(|text| text.contains(&b':') && time::parse(&text).is_some()) => {
            Type::Timestamp
        }
        (b'"', _) => Type::Text,
        (b'n', _) => Type::Null,
        (b't' | b'f', _) => Type::Boolean,
        (b'{' | b'[', _) => Type::Json,
        _ => match String::from_utf8_lossy(json).parse::<i128>() {
            Ok(integer) if i64::try_from(integer).is_ok() => Type::BigInt,
            Ok(_) => Type::HugeInt,
            Err(_) => Type::Double,
        },
    };
    *kind = match (&*kind, &found) {
        (Type::Text, Type::Timestamp) | (Type::Timestamp, Type::Text) => Type::Text,
        _ => kind.common(&found).unwrap_or(Type::Json),
    };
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
