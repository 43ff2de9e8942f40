//! Records that have a schema of the registry. Their fields get the types that they have in Iceberg tables.

use std::collections::HashMap;
use std::sync::{Arc, PoisonError, RwLock};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use flowstone_schemas::typed::{Declared, Member, Scalar, Shape, Token, Tokens};
use flowstone_schemas::wire::{Payload, SchemaId};
use flowstone_schemas::{Format, RecordError, Schema};
use flowstone_table_columns::declared::{Converted, column_shape, convert};

use super::fitting::{add_names, lacks_default, narrow, needs_schema};
use crate::json::{read, write};
use crate::value::datum::{Datum, Fault, Parts};
use crate::value::types::{Column, Type, position};
use crate::value::{cast, time};

/// The name of the only column of a value that is no struct.
const ONLY_COLUMN: &str = "value";

/// Returns the shape of a schema's first type: its first message, or the first branch of its union.
pub(crate) fn first_shape(schema: &Schema) -> Option<Shape> {
    schema.shape(Payload::new(&[0])).ok()
}

pub(crate) fn columns_of(shape: &Shape) -> Vec<Column> {
    match type_of(shape, None) {
        Type::Struct(columns) => columns,
        other => vec![Column::new(ONLY_COLUMN, other)],
    }
}

fn type_of(shape: &Shape, declared: Option<Declared>) -> Type {
    match declared.and_then(|declared| column_shape(declared, shape)).as_ref().unwrap_or(shape) {
        Shape::Scalar(Scalar::Boolean) => Type::Boolean,
        Shape::Scalar(Scalar::Int | Scalar::Long) => Type::BigInt,
        Shape::Scalar(Scalar::Float | Scalar::Double) => Type::Double,
        &Shape::Scalar(Scalar::Decimal { precision, scale }) => Type::Decimal { precision, scale },
        Shape::Scalar(Scalar::Date | Scalar::Timestamp | Scalar::LocalTimestamp) => Type::Timestamp,
        Shape::Scalar(Scalar::Time | Scalar::String | Scalar::Bytes) => Type::Text,
        Shape::Scalar(Scalar::Json) => Type::Json,
        Shape::List(item) => Type::List(Box::new(type_of(item, None))),
        Shape::Map(value) => {
            let entry = vec![Column::new("key", Type::Text), Column::new("value", type_of(value, None))];
            Type::List(Box::new(Type::Struct(entry)))
        }
        Shape::Struct(members) => {
            Type::Struct(members.iter().map(|it| Column::new(&it.name, type_of(&it.shape, it.declared))).collect())
        }
    }
}

/// Reads some columns of the keys or the values of one topic, whatever their schemas are.
pub(super) struct Decoder {
    pub(super) columns: Vec<Column>,
    latest: Option<Schema>,
    /// What one record may have.
    pub(super) parts: Parts,
    /// The lock is held for one entry.
    known: RwLock<HashMap<Variant, Arc<Written>>>,
}

/// A schema, or `None` for the latest one, and a variant of its records.
type Variant = (Option<SchemaId>, usize);

struct Written {
    shape: Shape,
    /// The same, in which each field also has the names that the latest schema has for it.
    named: Shape,
    /// Whether the record is JSON in which no wanted field has a unit or an encoding of its own.
    is_plain: bool,
    /// Whether a wanted field is newer than the record, and has a default.
    lacks_default: bool,
}

impl Decoder {
    pub(super) fn new(columns: Vec<Column>, latest: Option<Schema>, parts: Parts) -> Self {
        Self { columns, latest, parts, known: RwLock::default() }
    }

    /// Fills the start of `row`, which has nulls.
    pub(super) fn read(
        &self,
        (id, schema, payload): (SchemaId, Schema, Payload<'_>),
        row: &mut [Datum],
    ) -> Result<(), Fault> {
        let unreadable = |error: RecordError| format!("it does not fit its schema {id}: {error}");
        let written = self.known(Some(id), &schema, payload).map_err(unreadable)?;
        self.read_in(&written, (&schema, payload), row, unreadable)?;
        let Some(latest) = self.latest.as_ref().filter(|_| written.lacks_default) else { return Ok(()) };

        // The latest schema alone would lose the fields that it has dropped.
        let unfit = |error: RecordError| format!("it lacks a field of the latest schema, and gets no default: {error}");
        let (mut bytes, mut defaults) = (Vec::new(), vec![Datum::Null; self.columns.len()]);
        latest.encode(&schema.decode_for(latest, payload).map_err(unfit)?, None, &mut bytes).map_err(unfit)?;
        let payload = Payload::new(&bytes);
        let written = self.known(None, latest, payload).map_err(unfit)?;
        self.read_in(&written, (latest, payload), &mut defaults, unfit)?;
        fill_nulls(row, defaults);
        Ok(())
    }

    /// Returns whether the latest schema is a JSON Schema that gives a column a unit or an encoding.
    pub(super) fn needs_latest(&self) -> bool {
        let shape = self.latest.as_ref().filter(|latest| latest.format() == Format::Json).and_then(first_shape);
        shape.is_some_and(|shape| needs_schema(&shape, &Type::Struct(self.columns.clone())))
    }

    /// As [`read`](Self::read), for JSON that names no schema, and that [needs the latest](Self::needs_latest).
    pub(super) fn read_as_latest(&self, json: &[u8], row: &mut [Datum]) -> Result<(), Fault> {
        let (latest, payload) = (self.latest.as_ref().expect("a schema that is needed"), Payload::new(json));
        let unfit = |error: RecordError| format!("it does not fit the latest schema: {error}");
        self.read_in(&*self.known(None, latest, payload).map_err(unfit)?, (latest, payload), row, unfit)
    }

    fn known(&self, id: Option<SchemaId>, schema: &Schema, payload: Payload<'_>) -> Result<Arc<Written>, RecordError> {
        let variant = (id, if schema.format() == Format::Json { 0 } else { schema.variant(payload)? });
        if let Some(written) = self.known.read().unwrap_or_else(PoisonError::into_inner).get(&variant) {
            return Ok(written.clone());
        }
        let written = Arc::new(self.written(schema, payload)?);
        self.known.write().unwrap_or_else(PoisonError::into_inner).insert(variant, written.clone());
        Ok(written)
    }

    fn read_in(
        &self,
        written: &Written,
        (schema, payload): (&Schema, Payload<'_>),
        row: &mut [Datum],
        unreadable: impl Fn(RecordError) -> Fault,
    ) -> Result<(), Fault> {
        if written.is_plain {
            return read::record(
                payload.body,
                &self.columns,
                row,
                read::Reading { parts: self.parts, lacks_units: false },
            );
        }

        let mut tokens = Tokens::default();
        schema.read(&written.shape, payload, &mut tokens).map_err(unreadable)?;
        let mut cursor = Cursor { rest: &tokens.list, bytes: &tokens.bytes, read: self.parts };
        match &written.named {
            Shape::Struct(members) if *cursor.take() != Token::Null => cursor.fields(members, &self.columns, row),
            Shape::Struct(_) => Ok(()),
            // The key of a table with one column has that column's name.
            only => match position(&self.columns, ONLY_COLUMN).or((self.columns.len() == 1).then_some(0)) {
                Some(at) => cursor.value(only, None, &self.columns[at].kind).map(|value| row[at] = value),
                None => Ok(()),
            },
        }
    }

    fn written(&self, schema: &Schema, payload: Payload<'_>) -> Result<Written, RecordError> {
        let (mut shape, wanted) = (schema.shape(payload)?, Type::Struct(self.columns.clone()));
        let is_json = schema.format() == Format::Json;
        let is_object = matches!(shape, Shape::Struct(_))
            || (matches!(shape, Shape::Scalar(Scalar::Json) | Shape::Map(_))
                && position(&self.columns, ONLY_COLUMN).is_none());
        let is_plain = is_json && is_object && !needs_schema(&shape, &wanted);
        if is_json {
            narrow(&mut shape, &wanted);
        }
        let mut written = Written { named: shape.clone(), shape, is_plain, lacks_default: false };
        if let Some(latest) = &self.latest
            && let Some(later) = first_shape(latest)
        {
            add_names(&mut written.named, &later);
            let own = schema.record_type(payload)?;
            let is_same_type =
                !own.has_others || latest.record_type(Payload::new(&[0])).is_ok_and(|it| it.name == own.name);
            // In a JSON Schema, a default is only a remark.
            let has_defaults = !is_json && latest.format() == schema.format() && is_same_type;
            written.lacks_default = has_defaults && lacks_default(&written.named, &later, &wanted);
        }
        Ok(written)
    }
}

fn fill_nulls(values: &mut [Datum], others: Vec<Datum>) {
    for pair in values.iter_mut().zip(others) {
        match pair {
            (value @ Datum::Null, other) => *value = other,
            (Datum::List(parts), Datum::List(others)) => fill_nulls(parts, others),
            _ => {}
        }
    }
}

/// The tokens of a record that have not been read yet.
struct Cursor<'a> {
    rest: &'a [Token],
    bytes: &'a [u8],
    read: Parts,
}

impl<'a> Cursor<'a> {
    fn take(&mut self) -> &'a Token {
        self.rest.split_off_first().expect("the tokens follow their shape")
    }

    /// Passes over one value, and returns its tokens.
    fn skip(&mut self, shape: &Shape) -> &'a [Token] {
        let all = self.rest;
        match (self.take(), shape) {
            (Token::Group(_), Shape::Struct(members)) => members.iter().for_each(|member| _ = self.skip(&member.shape)),
            (Token::Group(count), Shape::List(item)) => (0..*count).for_each(|_| _ = self.skip(item)),
            (Token::Group(count), Shape::Map(value)) => (0..*count).for_each(|_| _ = (self.take(), self.skip(value))),
            _ => {}
        }
        &all[..all.len() - self.rest.len()]
    }

    fn fields(&mut self, members: &[Member], columns: &[Column], row: &mut [Datum]) -> Result<(), Fault> {
        for member in members {
            // Other case and earlier names count only for a column that no field has exactly.
            let is_own =
                |at: &usize| columns[*at].name == member.name || members.iter().all(|it| it.name != columns[*at].name);
            let mut names = std::iter::once(&member.name).chain(&member.aliases);
            match names.find_map(|name| position(columns, name).filter(is_own)) {
                Some(at) => {
                    let value = self.value(&member.shape, member.declared, &columns[at].kind);
                    row[at] = value.map_err(|fault| format!("field `{}`: {fault}", member.name))?;
                }
                None => _ = self.skip(&member.shape),
            }
        }
        Ok(())
    }

    fn value(&mut self, shape: &Shape, declared: Option<Declared>, kind: &Type) -> Result<Datum, Fault> {
        if self.rest.first() == Some(&Token::Null) {
            self.take();
            return Ok(Datum::Null);
        }
        if *kind == Type::Json && type_of(shape, declared) != Type::Json {
            let (own, mut json) = (type_of(shape, declared), Vec::new());
            write::value(&self.value(shape, declared, &own)?, &own, &mut json);
            return read::whole(&json, kind);
        }
        if let Some(declared) = declared
            && let Some(Shape::Scalar(scalar)) = column_shape(declared, shape)
        {
            return match convert(declared, shape, self.skip(shape), self.bytes) {
                Some(Converted::Exact(token) | Converted::Near(token)) => of_token(&token, self.bytes, scalar, kind),
                Some(Converted::Text(text)) => of_token(&Token::Bytes(0..text.len()), text.as_bytes(), scalar, kind),
                None => Err(format!("its value does not fit {kind}")),
            };
        }
        let values = match (self.take(), shape, kind) {
            (Token::Bytes(range), Shape::Scalar(Scalar::Json), _) => {
                return read::part(&self.bytes[range.clone()], kind, &mut self.read);
            }
            (token, Shape::Scalar(scalar), _) => return of_token(token, self.bytes, *scalar, kind),
            (_, Shape::Struct(members), Type::Struct(columns)) => {
                self.read.add(columns.len())?;
                let mut fields = vec![Datum::Null; columns.len()];
                self.fields(members, columns, &mut fields).map(|()| fields)
            }
            (Token::Group(count), Shape::List(item), Type::List(kind)) => {
                self.read.add(*count)?;
                (0..*count).map(|_| self.value(item, declared, kind)).collect()
            }
            (Token::Group(count), Shape::Map(value), Type::List(entry))
                if let Type::Struct(columns) = &**entry
                    && let [key, own] = &columns[..] =>
            {
                self.read.add(3 * *count)?;
                let mut entry = || {
                    let key = self.value(&Shape::Scalar(Scalar::String), None, &key.kind)?;
                    Ok(Datum::List(vec![key, self.value(value, declared, &own.kind)?]))
                };
                (0..*count).map(|_| entry()).collect()
            }
            _ => Err(format!("{} does not fit {kind}", type_of(shape, declared))),
        };
        values.map(Datum::List)
    }
}

/// Converts a value to a column's type, as far as JSON would be.
fn of_token(token: &Token, bytes: &[u8], scalar: Scalar, kind: &Type) -> Result<Datum, Fault> {
    let timestamp =
        |micros: i128| time::checked(micros).map(Datum::Int).ok_or("the time is outside the years 1 to 9999");
    let value = match (token, scalar) {
        (Token::Bytes(range), Scalar::Bytes) => Datum::Text(BASE64_STANDARD.encode(&bytes[range.clone()])),
        (Token::Bytes(range), _) => {
            Datum::Text(str::from_utf8(&bytes[range.clone()]).map_err(|_| "the text is not UTF-8")?.to_owned())
        }
        (Token::Integer(number), Scalar::Boolean) => Datum::Bool(*number != 0),
        (Token::Integer(days), Scalar::Date) => timestamp(i128::from(*days) * i128::from(time::DAY))?,
        (Token::Integer(micros), Scalar::Timestamp | Scalar::LocalTimestamp) => timestamp((*micros).into())?,
        (Token::Integer(micros), Scalar::Time) => {
            Datum::Text(time::text(micros.rem_euclid(time::DAY), ' ').split_off("1970-01-01 ".len()))
        }
        (Token::Integer(number), _) => Datum::Int(*number),
        (Token::Fraction(number), _) => Datum::Double(*number),
        (Token::Decimal(digits), _) => Datum::Wide(*digits),
        (Token::Null | Token::Group(_), _) => Datum::Null,
    };
    let own = type_of(&Shape::Scalar(scalar), None);
    let fitted = match (&value, kind) {
        _ if own == *kind => return Ok(value),
        (Datum::Text(text), _) => read::of_text(text.as_bytes(), kind),
        (Datum::Int(millis), Type::Timestamp) => time::of_millis(*millis).map(Datum::Int),
        _ if own.is_number() && kind.is_number() => cast::converted(&value, &own, kind)
            .filter(|fitted| !kind.is_integer() || cast::converted(fitted, kind, &own).as_ref() == Some(&value)),
        _ => None,
    };
    fitted.ok_or_else(|| format!("a value of the type {own} does not fit {kind}"))
}
