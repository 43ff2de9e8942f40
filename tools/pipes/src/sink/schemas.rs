//! Turns the keys and values that name a schema into JSON, and finds their units.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use flowstone_client::{Client, RecordBatch, RecordRef};
use flowstone_registry::{Decoder, Format, Part, Registry, SchemaId, Version};
use flowstone_schemas::typed::{Member, Shape};
use flowstone_schemas::wire::Payload;
use flowstone_schemas::{Form, Schema, wire};

use super::json::Fields;
use super::units::{self, Units};
use crate::error::Result;

/// Number of remembered schemas above which all are forgotten.
const KNOWN_MAX: usize = 4096;

pub(super) struct Schemas {
    registry: Registry,
    decoder: Decoder,
    /// The schemas of values. An error says why one cannot be used, and is kept only for its batch.
    known: HashMap<SchemaId, Result<Known, String>>,
}

struct Known {
    schema: Schema,
    units: Arc<Units>,
    /// The fields of the Protobuf messages that records have named, by their variants.
    messages: HashMap<usize, Vec<Member>>,
}

/// A record's key and value, without the encoding of a schema.
pub(super) struct Plain<'a> {
    pub(super) key: Option<Cow<'a, [u8]>>,
    pub(super) value: Option<Cow<'a, [u8]>>,
    pub(super) units: Option<&'a Arc<Units>>,
}

impl Schemas {
    pub(super) fn new(client: &Client) -> Self {
        let registry = Registry::of(client);
        Self { decoder: Decoder::new(registry.clone()), registry, known: HashMap::new() }
    }

    /// Loads the schemas that `records` name.
    pub(super) async fn load(&mut self, records: &RecordBatch) -> Result<()> {
        self.decoder.clear();
        let has_room = self.known.len() < KNOWN_MAX;
        self.known.retain(|_, known| has_room && known.is_ok());
        for record in records {
            if let Some(named) = Part::Key.named(record.key_bytes(), record.headers()) {
                self.decoder.note(named.in_topic(record.topic()));
            }
            let Some((id, payload)) = schema_of_value(record) else { continue };
            if !self.known.contains_key(&id) {
                let known = match self.registry.load(id).await {
                    Ok(loaded) => Ok(Known {
                        schema: loaded.schema.clone(),
                        messages: HashMap::new(),
                        units: Arc::new(units::of(&loaded.schema.text(Form::Canonical))),
                    }),
                    Err(error) if error.is_outage() => return Err(error.into()),
                    Err(error) => Err(error.to_string()),
                };
                self.known.insert(id, known);
            }
            let Some(Ok(Known { schema, messages, .. })) = self.known.get_mut(&id) else { continue };
            if schema.format() == Format::Protobuf
                && let Ok(variant) = schema.variant(payload)
                && !messages.contains_key(&variant)
                && let Ok(Shape::Struct(members)) = schema.shape(payload)
            {
                messages.insert(variant, members);
            }
            if schema.format() != Format::Json
                && let Some(named) = Part::Value.named(record.value_bytes(), record.headers())
            {
                self.decoder.note(named.in_topic(record.topic()));
            }
        }
        Ok(self.decoder.load().await?)
    }

    /// Returns the units in the latest schema of a topic's values, if there is one that the user may read.
    pub(super) async fn latest_units(&self, topic: &str) -> Result<Option<Arc<Units>>> {
        match self.registry.load_version(&Part::Value.subject(topic), Version::Latest).await {
            Ok(loaded) => Ok(Some(Arc::new(units::of(&loaded.schema.text(Form::Canonical))))),
            Err(error) if error.is_outage() => Err(error.into()),
            Err(_) => Ok(None),
        }
    }

    /// `record` is one of the batch that was loaded last. An error says why it is bad.
    pub(super) fn read<'a>(&'a self, record: RecordRef<'a>) -> Result<Plain<'a>, String> {
        let decode = |part: Part, bytes| {
            let named = part.named(bytes, record.headers())?.in_topic(record.topic());
            Some(self.decoder.decode(named).json.map(|json| Cow::Owned(json.into_bytes())))
        };
        // A binary key may only seem to name a schema.
        let key = decode(Part::Key, record.key_bytes()).and_then(Result::ok).or(record.key_bytes().map(Cow::Borrowed));
        let Some((id, payload)) = schema_of_value(record) else {
            return Ok(Plain { key, value: record.value_bytes().map(Cow::Borrowed), units: None });
        };
        let known = self.known[&id].as_ref().map_err(String::clone)?;
        let mut value = match known.schema.format() == Format::Json {
            true => Cow::Borrowed(payload.body),
            false => decode(Part::Value, record.value_bytes()).ok_or("it is not JSON")?.map_err(|it| it.to_string())?,
        };
        if !known.messages.is_empty()
            && let Some(members) = known.schema.variant(payload).ok().and_then(|variant| known.messages.get(&variant))
        {
            let whole = with_unset(&String::from_utf8_lossy(&value), members)?;
            value = Cow::Owned(whole.into_bytes());
        }
        Ok(Plain { key, value: Some(value), units: Some(&known.units) })
    }
}

/// Adds the fields that the JSON of a Protobuf message leaves out. Otherwise their columns would keep old values.
fn with_unset(json: &str, members: &[Member]) -> Result<String, String> {
    let (fields, mut parts) = (Fields::parse(json)?, Vec::new());
    let is_envelope = members.iter().any(|member| member.name == "op");
    let part = |name: &str, json: &str| format!("{}:{json}", serde_json::Value::from(name));
    for (name, json) in &fields.0 {
        let is_row = is_envelope && matches!(&**name, "before" | "after");
        parts.push(match members.iter().find(|member| is_row && member.name == **name).map(|member| &member.shape) {
            Some(Shape::Struct(columns)) => part(name, &with_unset(json, columns)?),
            _ => part(name, json),
        });
    }
    let unset = members.iter().filter(|member| fields.get(&member.name).is_none());
    parts.extend(unset.map(|member| part(&member.name, member.default.as_deref().unwrap_or("null"))));
    Ok(format!("{{{}}}", parts.join(",")))
}

/// Returns the schema that the value names, and the value without that prefix.
fn schema_of_value(record: RecordRef<'_>) -> Option<(SchemaId, Payload<'_>)> {
    let header = record.headers().filter(|(name, _)| *name == wire::VALUE_HEADER.as_bytes()).last();
    wire::split(record.value_bytes()?, header.and_then(|(_, id)| id))
}
