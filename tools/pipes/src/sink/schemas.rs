//! Turns the keys and values that name a schema into JSON, and finds their units.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use flowstone_client::{Client, RecordBatch, RecordRef};
use flowstone_registry::{Decoder, Format, Part, Registry, SchemaId};
use flowstone_schemas::{Form, wire};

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
    is_json: bool,
    units: Arc<Units>,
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
            let Some((id, _)) = schema_of_value(record) else { continue };
            if !self.known.contains_key(&id) {
                let known = match self.registry.load(id).await {
                    Ok(loaded) => Ok(Known {
                        is_json: loaded.schema.format() == Format::Json,
                        units: Arc::new(units::of(&loaded.schema.text(Form::Canonical))),
                    }),
                    Err(error) if error.is_outage() => return Err(error.into()),
                    Err(error) => Err(error.to_string()),
                };
                self.known.insert(id, known);
            }
            if self.known[&id].as_ref().is_ok_and(|known| !known.is_json)
                && let Some(named) = Part::Value.named(record.value_bytes(), record.headers())
            {
                self.decoder.note(named.in_topic(record.topic()));
            }
        }
        Ok(self.decoder.load().await?)
    }

    /// `record` is one of the batch that was loaded last. An error says why it is bad.
    pub(super) fn read<'a>(&'a self, record: RecordRef<'a>) -> Result<Plain<'a>, String> {
        let decode = |part: Part, bytes| {
            let named = part.named(bytes, record.headers())?.in_topic(record.topic());
            Some(self.decoder.decode(named).json.map(|json| Cow::Owned(json.into_bytes())))
        };
        // A binary key may only seem to name a schema.
        let key = decode(Part::Key, record.key_bytes()).and_then(Result::ok).or(record.key_bytes().map(Cow::Borrowed));
        let Some((id, body)) = schema_of_value(record) else {
            return Ok(Plain { key, value: record.value_bytes().map(Cow::Borrowed), units: None });
        };
        let known = self.known[&id].as_ref().map_err(String::clone)?;
        let value = match known.is_json {
            true => Cow::Borrowed(body),
            false => decode(Part::Value, record.value_bytes()).ok_or("it is not JSON")?.map_err(|it| it.to_string())?,
        };
        Ok(Plain { key, value: Some(value), units: Some(&known.units) })
    }
}

/// Returns the schema that the value names, and the value without that prefix.
fn schema_of_value(record: RecordRef<'_>) -> Option<(SchemaId, &[u8])> {
    let header = record.headers().filter(|(name, _)| *name == wire::VALUE_HEADER.as_bytes()).last();
    wire::split(record.value_bytes()?, header.and_then(|(_, id)| id)).map(|(id, payload)| (id, payload.body))
}
