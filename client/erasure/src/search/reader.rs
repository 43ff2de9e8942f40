//! Reads the pages of a partition's search, and decides which of their keys are the named ones.

use bytes::Bytes;
use flowstone_client::{Error, ErrorCode, Keys, Result};
use flowstone_notation::binary;
use flowstone_protocol::pb;
use flowstone_registry::{Decoded, Decoder, ErrorKind, Named, Part, Registry, SchemaId};

use super::SCHEMAS_MAX;
use super::partition::{Hit, Partition};
use crate::forms;
use crate::key::Key;
use crate::matcher::{Match, Matcher};

/// What the searches of a topic's partitions share.
pub(super) struct Reader<'a> {
    pub(super) topic: &'a Keys,
    pub(super) keys: &'a [Key],
    pub(super) registry: &'a Registry,
    pub(super) matcher: Matcher,
    /// The first request of any partition.
    pub(super) request: pb::FindKeysRequest,
}

impl Reader<'_> {
    /// Searches a partition from where its last search has ended.
    pub(super) async fn read(&self, number: i32, partition: &mut Partition) -> Result<()> {
        partition.damage = None;

        let mut request = pb::FindKeysRequest { partition: number, ..self.request.clone() };
        let mut decoder = Decoder::new(self.registry.clone());
        loop {
            request.from = partition.next;
            request.lists_encoded &= !partition.is_unread;
            let page = match self.topic.call_leader(number, &request).await {
                Ok(page) => page,
                Err(error) if error.code() == ErrorCode::PermissionDenied && request.lists_encoded => {
                    partition.is_unread = true;
                    continue;
                }
                // Waiting would not help, and the readable records must not stay for that.
                Err(error) if is_damage(&error) => {
                    partition.damage = Some(error);
                    return Ok(());
                }
                Err(error) => return Err(error),
            };

            self.take_keys(&page.keys, &mut decoder, partition).await;
            partition.next = page.next;
            if page.next >= page.end {
                return Ok(());
            }
            request.end = Some(page.end);
        }
    }

    async fn take_keys(&self, keys: &[pb::FoundKey], decoder: &mut Decoder, partition: &mut Partition) {
        decoder.clear();
        for named in keys.iter().filter_map(with_schema) {
            decoder.note(named);
        }
        // Decoding reports a failure for each key that it concerns.
        let _ = decoder.load().await;

        for found in keys {
            let decoded = with_schema(found).map(|named| decoder.decode(named));
            self.take_key(found, decoded, partition);
        }
    }

    fn take_key(&self, found: &pb::FoundKey, decoded: Option<Decoded>, partition: &mut Partition) {
        let json = decoded.as_ref().and_then(|decoded| decoded.json.as_deref().ok());
        let schema = json.and(decoded.as_ref()).map(|decoded| decoded.id);
        if let Some(SchemaId::Id(id)) = schema {
            note_schema(id, partition);
        }

        match self.matcher.compare(&found.key, json) {
            Some(Match::Same(key)) => self.add_hit(found, key, schema, partition),
            Some(Match::Similar(key)) => {
                let shown = || json.map_or_else(|| String::from_utf8_lossy(&found.key).into_owned(), str::to_owned);
                partition.similar.entry(key).or_insert_with(shown);
            }
            None => {
                if let Some(why) = decoded.and_then(|decoded| decoded.json.err()) {
                    note_undecoded(found, why, partition);
                }
            }
        }
    }

    fn add_hit(&self, found: &pb::FoundKey, key: usize, schema: Option<SchemaId>, partition: &mut Partition) {
        // This is a copy, so that the key does not keep the memory of its page.
        let stored = Bytes::copy_from_slice(&found.key);
        let form = form_name(&self.keys[key], &stored, schema);

        let hit = partition.hits.entry(stored).or_insert(Hit { key, records: 0, last_tombstone: None, form });
        hit.records += found.records;
        hit.last_tombstone = hit.last_tombstone.max(found.last_tombstone);
    }
}

/// Says how `stored` reads as `key`.
fn form_name(key: &Key, stored: &Bytes, schema: Option<SchemaId>) -> String {
    if *stored == key.given {
        return "as given".to_owned();
    }
    if forms::binary(key).contains(stored) {
        return "binary".to_owned();
    }
    match schema {
        Some(id) => format!("schema {id}"),
        None => "respelled".to_owned(),
    }
}

fn note_schema(id: i32, partition: &mut Partition) {
    if partition.schema_ids.len() < SCHEMAS_MAX && !partition.schema_ids.contains(&id) {
        partition.schema_ids.push(id);
    }
}

/// Notes that a key could not be decoded. A failure of the registry replaces any other reason, since it fails the topic.
fn note_undecoded(found: &pb::FoundKey, why: flowstone_registry::Error, partition: &mut Partition) {
    let has_registry_failed = why.is_outage() || why.kind() == ErrorKind::Denied;
    if has_registry_failed || (partition.undecoded.is_none() && seems_encoded(found)) {
        partition.undecoded = Some(why);
    }
}

/// Returns the key with the schema that its prefix or its header names, if there is one.
fn with_schema(found: &pb::FoundKey) -> Option<Named<'_>> {
    let header = found.schema_header.as_deref().map(|value| (Part::Key.header().as_bytes(), Some(value)));
    Part::Key.named(Some(&found.key), header.into_iter())
}

/// Returns whether a serializer has likely written the key. Numbers, UUIDs and hashes can begin like such a key.
fn seems_encoded(found: &pb::FoundKey) -> bool {
    let has_small_schema_id = matches!(found.key[..], [0, 0, 0..16, ..]);
    found.schema_header.is_some() || (has_small_schema_id && binary::guess(&found.key).is_none())
}

fn is_damage(error: &Error) -> bool {
    matches!(error.code(), ErrorCode::CorruptBatch | ErrorCode::RecordsLost | ErrorCode::BatchTooLarge)
}
