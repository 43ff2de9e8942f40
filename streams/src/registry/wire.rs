//! Turns the records of one topic into their plain form, and back. It never waits for a schema.

use std::collections::{BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, OnceLock};

use flowstone_client::RecordBatch;
use flowstone_registry::Part;
use flowstone_schemas::Schema as Parsed;
use flowstone_schemas::wire::{SchemaId, prefix, split};

use super::schema::{KeySchema, Schema, Schemas, parse};
use crate::locked;

/// The schemas that records have named, or why one cannot be used. An id never changes its meaning, so entries stay.
/// The lock is held for one entry.
pub(super) type Known = Arc<Mutex<HashMap<SchemaId, Result<Parsed, String>>>>;

type Headers = Vec<(Vec<u8>, Option<Vec<u8>>)>;
/// A record's key and value.
type Pair<B> = (Option<B>, Option<B>);

/// What an app does with a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// Tasks read it: the input, and the index among its decoders.
    Source(usize, usize),
    /// Each process has it whole: the index of the copy.
    Copy(usize),
    /// The sink with this name reads it.
    Sink(String),
    Output,
}

/// One use of a topic whose keys or values have a schema.
pub(crate) struct Wire {
    pub(crate) topic: String,
    pub(crate) role: Role,
    key: Option<(Half, KeySchema)>,
    value: Option<Half>,
    known: Known,
}

/// The keys or the values of a [`Wire`].
pub(super) struct Half {
    part: Part,
    pub(super) subject: String,
    pub(super) declared: Schema,
    /// Set at the start. In a test it stays empty if the app gives no text, and JSON then passes unchecked.
    pub(super) fixed: OnceLock<Fixed>,
}

/// The schema in which the app reads and writes.
pub(super) struct Fixed {
    pub(super) schema: Parsed,
    /// It may be 0 if nothing is written.
    pub(super) id: i32,
}

/// As [`Wire::add_missing`], for the keys or the values of a batch.
pub(super) fn add_missing(
    known: &Known,
    (batch, part): (&RecordBatch, Part),
    value_header: Option<&[u8]>,
    ids: &mut BTreeSet<SchemaId>,
) {
    let mut last = None;
    let mut note = |bytes: Option<&[u8]>, header: Option<&[u8]>| {
        // No registry gives an id below 1, and one may refuse the question.
        if let Some((id, _)) = bytes.and_then(|bytes| split(bytes, header))
            && last.replace(id) != Some(id)
            && !matches!(id, SchemaId::Id(..=0))
            && !matches!(locked(known).get(&id), Some(Ok(_)))
        {
            ids.insert(id);
        }
    };
    for record in batch {
        let header = |name: &[u8]| record.headers().filter(|(it, _)| *it == name).last()?.1;
        let named = header(part.header().as_bytes());
        if part == Part::Key {
            note(record.key_bytes(), named);
        } else {
            note(record.value_bytes(), named);
            note(value_header.and_then(header), named);
        }
    }
}

/// Returns the schema that a record names. The error is a whole reason to refuse the record.
pub(super) fn writer(known: &Known, part: Part, id: SchemaId) -> Result<Parsed, String> {
    let (writer, part) = (locked(known).get(&id).cloned(), part.as_str());
    let writer = writer.ok_or_else(|| format!("its {part} names schema {id}, which the registry does not have"))?;
    writer.map_err(|why| format!("its {part} cannot be read: {why}"))
}

impl Wire {
    /// Returns `None` if neither keys nor values have a schema.
    pub(super) fn new(topic: &str, Schemas { key, value }: Schemas, role: Role, known: &Known) -> Option<Self> {
        let half = |part: Part, declared: Schema| {
            let subject = declared.subject.map_or_else(|| part.subject(topic), str::to_owned);
            Half { part, subject, declared, fixed: OnceLock::new() }
        };
        let (key, value) = (key.map(|key| (half(Part::Key, key.schema), key)), value.map(|it| half(Part::Value, it)));
        (key.is_some() || value.is_some()).then(|| Self {
            topic: topic.to_owned(),
            role,
            key,
            value,
            known: known.clone(),
        })
    }

    pub(super) fn halves(&self) -> impl Iterator<Item = &Half> {
        self.key.iter().map(|(half, _)| half).chain(&self.value)
    }

    /// Fixes the app's own schemas without a registry, for a test. An id is a hash of the text.
    pub(crate) fn fix_for_test(&self) -> Result<(), String> {
        for half in self.halves() {
            let Some(own) = half.declared.own else { continue };
            let mut hasher = DefaultHasher::new();
            own.hash(&mut hasher);
            let id = (hasher.finish() >> 33) as i32 | 1;
            let mut known = locked(&self.known);
            let parsed = known.entry(SchemaId::Id(id)).or_insert_with(|| parse(own)).clone();
            let schema = parsed.map_err(|why| format!("subject `{}`: {why}", half.subject))?;
            half.fixed.get_or_init(|| Fixed { schema, id });
        }
        Ok(())
    }

    /// Adds the ids that a batch names, and that are not loaded. `value_header` is a header that holds another value.
    pub(crate) fn add_missing(&self, batch: &RecordBatch, value_header: Option<&[u8]>, ids: &mut BTreeSet<SchemaId>) {
        self.halves().for_each(|half| add_missing(&self.known, (batch, half.part), value_header, ids));
    }

    /// Returns the plain form of a record, and removes the headers that name its schemas. The ids of its batch must have
    /// been looked up. The error is a whole reason to refuse the record.
    pub(crate) fn read(&self, (key, value): Pair<&[u8]>, headers: &mut Headers) -> Result<Pair<Vec<u8>>, String> {
        let key = key.map(|bytes| match &self.key {
            Some((half, key)) => (key.from_json)(&half.read(bytes, headers, &self.known)?)
                .map_err(|error| format!("its key does not fit the app's type: {error}")),
            None => Ok(bytes.to_vec()),
        });
        let value = value.map(|bytes| match &self.value {
            Some(half) => half.read(bytes, headers, &self.known),
            None => Ok(bytes.to_vec()),
        });
        self.remove_ids(headers);
        Ok((key.transpose()?, value.transpose()?))
    }

    /// Returns the record for a plain key and value, and removes the headers that would name other schemas for them.
    pub(crate) fn write(&self, (key, value): Pair<&[u8]>, headers: &mut Headers) -> Result<Pair<Vec<u8>>, String> {
        let key = key.map(|bytes| match &self.key {
            Some((half, key)) => half.write(&(key.to_json)(bytes).map_err(|error| error.to_string())?),
            None => Ok(bytes.to_vec()),
        });
        let value = value.map(|bytes| match &self.value {
            Some(half) => half.write(bytes),
            None => Ok(bytes.to_vec()),
        });
        self.remove_ids(headers);
        Ok((key.transpose()?, value.transpose()?))
    }

    /// Results take the headers of their records, and an id in a header wins over the one that a result begins with.
    fn remove_ids(&self, headers: &mut Headers) {
        headers.retain(|(name, _)| self.halves().all(|half| name != half.part.header().as_bytes()));
    }
}

impl Half {
    fn read(&self, bytes: &[u8], headers: &Headers, known: &Known) -> Result<Vec<u8>, String> {
        let (part, fixed) = (self.part.as_str(), self.fixed.get());
        let header = headers.iter().rfind(|(name, _)| name == self.part.header().as_bytes());
        let Some((id, payload)) = split(bytes, header.and_then(|(_, value)| value.as_deref())) else {
            return if fixed.is_none() { Ok(bytes.to_vec()) } else { Err(format!("its {part} names no schema")) };
        };
        let writer = writer(known, self.part, id)?;
        let json = writer.decode_for(fixed.map_or(&writer, |fixed| &fixed.schema), payload);
        json.map(String::into_bytes).map_err(|error| format!("its {part}, of schema {id}, cannot be read: {error}"))
    }

    fn write(&self, json: &[u8]) -> Result<Vec<u8>, String> {
        let Some(Fixed { schema, id }) = self.fixed.get() else { return Ok(json.to_vec()) };
        let mut record = prefix(*id).to_vec();
        schema.encode(&String::from_utf8_lossy(json), self.declared.message, &mut record).map_err(|error| {
            format!("the {} does not fit schema {id} of subject `{}`: {error}", self.part.as_str(), self.subject)
        })?;
        Ok(record)
    }
}
