//! JSON Schema, drafts 4 to 2020-12.
//!
//! [`parse`] turns a schema and its references into one [`graph`], which is independent of the draft and has every
//! `$ref` resolved. Both validation and the compatibility check use that graph. No file or URL is ever opened.

mod backtracking;
mod build;
mod check;
mod compare;
mod defaults;
mod example;
mod format;
mod graph;
mod link;
mod number;
mod pattern;
mod record;
mod resources;
mod stop;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod twin;
mod typed;
pub(crate) mod url;
mod wording;

use std::any::Any;
use std::sync::OnceLock;

use flowstone_basics::text::unmarked;

use self::graph::{Graph, Id, ROOT};
use self::record::Record;
use crate::dialect::{Dialect, Form, Newer, Referenced, Strictness};
use crate::error::{RecordError, SchemaError};
use crate::json::Json;
use crate::limits::LEVELS_MAX;
use crate::typed::{Nesting, Omission, RecordType, Shape, Tokens};
use crate::wire::Payload;

#[derive(Debug)]
struct JsonSchema {
    canonical: String,
    graph: Graph,
    /// The result of [`typed::record_types`].
    record_types: OnceLock<Vec<Id>>,
}

pub(crate) fn parse(
    text: &str,
    referenced: &[Referenced],
    strictness: Strictness,
) -> Result<impl Dialect + use<>, SchemaError> {
    let json = Json::parse(text, LEVELS_MAX)?;
    let canonical = json.to_string();
    let documents = resources::documents(text, json, referenced)?;
    Ok(JsonSchema { canonical, graph: build::graph(&documents, strictness)?, record_types: OnceLock::new() })
}

impl JsonSchema {
    fn of(schema: &dyn Any) -> &Self {
        schema.downcast_ref().expect("both schemas have the same format")
    }

    fn record_types(&self) -> &[Id] {
        self.record_types.get_or_init(|| typed::record_types(&self.graph))
    }
}

impl Dialect for JsonSchema {
    fn text(&self, form: Form) -> String {
        if !form.is_sorted() {
            return self.canonical.clone();
        }
        let mut json = Json::parse(&self.canonical, LEVELS_MAX).expect("printed JSON is valid");
        json.sort();
        json.to_string()
    }

    fn cannot_read(&self, writer: &dyn Any, newer: Newer) -> Vec<String> {
        compare::cannot_read(&self.graph, &Self::of(writer).graph, newer, false)
    }

    fn cannot_read_leniently(&self, writer: &dyn Any, newer: Newer) -> Vec<String> {
        compare::cannot_read(&self.graph, &Self::of(writer).graph, newer, true)
    }

    fn unchecked_parts(&self) -> Vec<String> {
        wording::unchecked_parts(&self.graph)
    }

    fn record_name(&self, _: Payload<'_>) -> Result<Option<String>, RecordError> {
        Ok(self.graph[ROOT].title.as_deref().map(str::to_owned))
    }

    fn check(&self, payload: Payload<'_>) -> Result<(), RecordError> {
        check::record(&self.graph, &Record::from_bytes(payload.body)?, false)
    }

    fn check_with_formats(&self, payload: Payload<'_>) -> Result<(), RecordError> {
        check::record(&self.graph, &Record::from_bytes(payload.body)?, true)
    }

    fn decode(&self, payload: Payload<'_>) -> Result<String, RecordError> {
        Ok(Record::from_bytes(payload.body)?.compact().into_owned())
    }

    fn decode_for(&self, reader: &dyn Any, payload: Payload<'_>) -> Result<String, RecordError> {
        defaults::add(&Self::of(reader).graph, &Record::from_bytes(payload.body)?)
    }

    fn encode(&self, json: &str, _: Option<&str>, out: &mut Vec<u8>) -> Result<(), RecordError> {
        // The step limit depends on the record's size. Checking the compact text gives the same verdict as a broker.
        let given = Record::parse(unmarked(json))?;
        let compact = given.compact();
        let record = if compact.len() == given.size() { given } else { Record::parse(&compact)? };
        // The topic may check formats, and a `oneOf` of two formats passes only then.
        check::record(&self.graph, &record, false)
            .or_else(|error| check::record(&self.graph, &record, true).or(Err(error)))?;
        out.extend_from_slice(compact.as_bytes());
        Ok(())
    }

    fn variant(&self, payload: Payload<'_>) -> Result<usize, RecordError> {
        Ok(typed::type_of(&self.graph, self.record_types(), payload.body).unwrap_or(ROOT))
    }

    fn shape(&self, _: Payload<'_>) -> Result<Shape, RecordError> {
        Ok(typed::shape(&self.graph, &[ROOT], &mut Nesting::new()))
    }

    fn read(&self, shape: &Shape, payload: Payload<'_>, out: &mut Tokens) -> Result<(), RecordError> {
        let record = Record::from_bytes(payload.body)?;
        // The columns of `null` would equal those of `{}`.
        out.is_partial |= record.kind(0) == graph::NULL && matches!(shape, Shape::Struct(_));
        typed::read(&record, 0, shape, out)
    }

    fn record_type(&self, payload: Payload<'_>) -> Result<RecordType, RecordError> {
        let name = self.graph[self.variant(payload)?].title.as_deref().map(str::to_owned);
        Ok(RecordType { name, has_others: !self.record_types().is_empty() })
    }

    fn without(&self, payload: Payload<'_>, omission: &Omission) -> Option<Vec<u8>> {
        omission.apply_to_json(str::from_utf8(payload.body).ok()?)
    }

    fn example(&self) -> String {
        example::of(&self.graph)
    }
}
