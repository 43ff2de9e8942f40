//! Has brokers search the partitions of one topic, and decodes the keys that they return.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_client::{Client, Error, ErrorCode, Keys, Result};
use flowstone_notation::binary;
use flowstone_protocol::{ErrorCode as Code, pb};
use flowstone_registry::{Decoded, Decoder, ErrorKind, Named, Part, Registry, Schema, SchemaId, Version};
use futures::FutureExt;

use crate::calls::{self, CALL_KEYS_MAX, error, several};
use crate::forms;
use crate::key::Key;
use crate::letters::{Hits, Left, Origins};
use crate::matcher::{Match, Matcher};
use crate::report::Found;

/// Maximum number of schemas with which keys are encoded. Records with further ones are still found by decoding.
const SCHEMAS_MAX: usize = 64;
/// Maximum size of all forms of all keys, which go into one request.
const FORMS_BYTES_MAX: usize = 4_000_000;

/// What is known of the keys' records in one topic. It can go on later, with the records that were written since.
#[derive(Debug)]
pub(crate) struct Search {
    pub(crate) topic: Keys,
    pub(crate) topic_id: Bytes,
    pub(crate) partitions: Vec<Partition>,
    pub(crate) keys: Arc<[Key]>,
    registry: Registry,
    schemas: Vec<(i32, Schema)>,
}

#[derive(Debug, Default)]
pub(crate) struct Partition {
    /// By stored key.
    pub(crate) hits: BTreeMap<Bytes, Hit>,
    /// Whether the broker has only asked its index, as one of release 0.3 does.
    pub(crate) is_from_index: bool,
    /// What stays here; `None` unless the topic is erased only for its dead letters.
    left: Option<Left>,
    /// The offset at which the search goes on.
    next: i64,
    /// Why the rest of the log cannot be read.
    damage: Option<Error>,
    /// Whether the user may not read, so that only predicted forms are found.
    is_unread: bool,
    schema_ids: Vec<i32>,
    /// Why a key with a schema could not be decoded.
    undecoded: Option<flowstone_registry::Error>,
    /// For each named key, the text of a similar stored one.
    similar: BTreeMap<usize, String>,
}

#[derive(Debug)]
pub(crate) struct Hit {
    /// Index of the named key.
    pub(crate) key: usize,
    pub(crate) records: u64,
    last_tombstone: Option<i64>,
    form: String,
}

/// The keys with their predicted forms.
pub(crate) struct Wanted {
    matcher: Matcher,
    /// For each key, its forms other than its own bytes. No form occurs twice.
    forms: Vec<Vec<Bytes>>,
}

impl Partition {
    /// Returns whether the named key with this index is to be erased here.
    pub(crate) fn erases(&self, key: usize) -> bool {
        self.left.as_ref().is_none_or(|left| !left.keys.contains(&key))
    }
}

impl Search {
    /// `sources` are the topics whose dead letters `topic` has. It has keys of their schemas too.
    pub(crate) async fn new(topic: Keys, sources: &[String], keys: Arc<[Key]>, registry: Registry) -> Self {
        let mut names = vec![topic.topic().to_owned()];
        names.extend_from_slice(sources);
        let mut search =
            Self { topic, topic_id: Bytes::new(), partitions: Vec::new(), keys, registry, schemas: Vec::new() };
        for name in names {
            let subject = Part::Key.subject(&name);
            // A registry that fails is reported only if a record needs it.
            let Ok(latest) = search.registry.load_version(&subject, Version::Latest).await else { continue };
            search.learn(latest.id, latest.schema);
            for number in (1..latest.version.unwrap_or(1)).rev().take(SCHEMAS_MAX) {
                if let Ok(loaded) = search.registry.load_version(&subject, Version::Number(number)).await {
                    search.learn(loaded.id, loaded.schema);
                }
            }
        }
        search
    }

    fn learn(&mut self, id: Option<i32>, schema: Schema) {
        let is_new = |id: &i32| self.schemas.len() < SCHEMAS_MAX && self.schemas.iter().all(|(known, _)| known != id);
        if let Some(id) = id.filter(is_new) {
            self.schemas.push((id, schema));
        }
    }

    /// Searches every partition up to its present end.
    pub(crate) async fn go_on(&mut self) -> Result<()> {
        let known = self.schemas.len();
        self.read().await?;
        let ids: Vec<i32> = self.partitions.iter_mut().flat_map(|it| std::mem::take(&mut it.schema_ids)).collect();
        for id in ids {
            if let Ok(loaded) = self.registry.load(SchemaId::Id(id)).await {
                self.learn(loaded.id, loaded.schema);
            }
        }
        // A version with more or fewer fields decodes to other JSON, so only its predicted form finds the key.
        if self.schemas.len() > known && self.keys.iter().any(|key| key.bytes.starts_with(b"{")) {
            self.partitions.clear();
            self.read().await?;
        }
        Ok(())
    }

    /// Takes the found keys out of the erasure where they have dead letters of other topics.
    pub(crate) async fn leave_foreign_letters(&mut self, client: &Client, origins: &Origins) {
        for (partition, number) in self.partitions.iter_mut().zip(0..) {
            let hits: Hits = partition.hits.iter().map(|(stored, hit)| (stored.clone(), hit.key)).collect();
            partition.left = Some(match hits.is_empty() {
                true => Left::default(),
                false => origins.left(client, self.topic.topic(), number, &hits).await,
            });
        }
    }

    /// Names the dead letters of other topics that stay.
    pub(crate) fn foreign_letters(&self) -> Vec<String> {
        self.partitions.iter().filter_map(|partition| partition.left.as_ref()?.foreign.clone()).collect()
    }

    async fn read(&mut self) -> Result<()> {
        let metadata = calls::metadata(&self.topic).await?;
        if std::mem::replace(&mut self.topic_id, metadata.topic_id) != self.topic_id {
            self.partitions.clear();
        }
        self.partitions.resize_with(metadata.partitions.len(), Partition::default);
        let Wanted { matcher, forms } = self.wanted();
        let mut keys: Vec<Bytes> = self.keys.iter().map(|key| key.bytes.clone()).chain(forms.concat()).collect();
        let size = |keys: &[Bytes]| keys.iter().map(|key| key.len() + 4).sum::<usize>();
        if size(&keys) > FORMS_BYTES_MAX {
            return Err(error(Code::MessageTooLarge, "the keys and their encodings exceed 4 MB; erase fewer at once"));
        }
        let similar: Vec<Bytes> = self.keys.iter().flat_map(forms::similar).map(Bytes::from).collect();
        if size(&keys) + size(&similar) <= FORMS_BYTES_MAX {
            keys.extend(similar);
        }
        let (topic_id, lists_encoded) = (self.topic_id.clone(), self.keys.iter().any(|key| key.as_text().is_some()));
        let request = pb::FindKeysRequest { topic_id, keys, lists_encoded, ..Default::default() };
        let reader = Reader { topic: &self.topic, keys: &self.keys, registry: &self.registry, matcher, request };
        let reads = self.partitions.iter_mut().zip(0..).map(|(it, number)| reader.read(number, it).boxed()).collect();
        several(reads).await.into_iter().collect()
    }

    pub(crate) fn wanted(&self) -> Wanted {
        let mut wanted = Wanted { matcher: Matcher::new(&self.keys), forms: Vec::new() };
        for (index, key) in self.keys.iter().enumerate() {
            let mut forms = [forms::plain(key), forms::encoded(key, &self.schemas)].concat();
            forms.sort();
            forms.dedup();
            wanted.matcher.add(index, forms.clone());
            forms.retain(|form| *form != key.bytes && wanted.matcher.find(form, None) == Some(index));
            wanted.forms.push(forms);
        }
        wanted
    }

    /// Returns the requests that erase the keys from one partition. Each named key is followed by its forms.
    pub(crate) fn requests(&self, wanted: &Wanted, partition: i32, validate_only: bool) -> Vec<pb::EraseKeysRequest> {
        let searched = &self.partitions[partition as usize];
        let Partition { hits, damage, left, .. } = searched;
        let mut forms = wanted.forms.clone();
        forms.iter_mut().for_each(|forms| forms.retain(|form| !hits.contains_key(form)));
        for (stored, hit) in hits.iter().filter(|(stored, hit)| **stored != self.keys[hit.key].bytes) {
            forms[hit.key].push(stored.clone());
        }
        let entry = |key: &Bytes, form_of| {
            let (records, last_tombstone) = hits.get(key).map_or((0, None), |hit| (hit.records, hit.last_tombstone));
            pb::KeyToErase { key: key.clone(), records, last_tombstone, form_of }
        };
        let (mut lists, mut list) = (Vec::new(), Vec::new());
        for (index, (key, forms)) in self.keys.iter().zip(forms).enumerate() {
            if !searched.erases(index) {
                continue;
            }
            if list.len() + forms.len() >= CALL_KEYS_MAX {
                lists.push(std::mem::take(&mut list));
            }
            let named = list.len() as u32;
            list.push(entry(&key.bytes, None));
            list.extend(forms.iter().map(|form| entry(form, Some(named))));
        }
        let topic_id = &self.topic_id;
        // This erases records unseen, which may be dead letters of other topics.
        let is_search_incomplete = damage.is_some() && left.is_none();
        let request = |keys| pb::EraseKeysRequest {
            topic_id: topic_id.clone(),
            partition,
            keys,
            validate_only,
            is_search_incomplete,
        };
        lists.into_iter().chain([list]).filter(|list| !list.is_empty()).map(request).collect()
    }

    pub(crate) fn found(&self) -> Vec<Found> {
        let mut found = Vec::new();
        for (of, partition) in self.partitions.iter().zip(0..) {
            found.extend(of.hits.iter().filter(|(_, hit)| of.erases(hit.key)).map(|(stored, hit)| Found {
                key: self.keys[hit.key].clone(),
                stored: Key::bytes(stored),
                form: hit.form.clone(),
                partition,
                records: hit.records,
            }));
        }
        found
    }

    /// Returns why some records could not be examined or must stay, if another request or user could erase them.
    pub(crate) fn gap(&self) -> Option<Error> {
        self.partitions.iter().zip(0..).find_map(|(partition, number): (_, i32)| {
            if let Some(damage) = &partition.damage {
                let why = damage.message();
                return Some(error(
                    Code::StorageFailed,
                    format!("partition {number} was not searched to its end: {why}"),
                ));
            }
            if let Some(Left { error: Some(error), .. }) = &partition.left {
                return Some(error.clone());
            }
            let why = partition.undecoded.as_ref()?;
            let code = match why.kind() {
                ErrorKind::Denied => Code::PermissionDenied,
                _ if why.is_outage() => Code::TimedOut,
                _ => return None,
            };
            Some(error(code, format!("keys with a schema could not be decoded, so their records stay: {why}")))
        })
    }

    /// Says that the topic has keys which seem to have a schema, but not one of this registry.
    pub(crate) fn undecoded(&self) -> Option<String> {
        self.partitions.iter().any(|partition| partition.undecoded.is_some()).then(|| {
            format!(
                "{} has keys that name a schema but cannot be decoded; use the registry of their producer, or give the \
                 key's bytes in base64",
                self.topic.topic()
            )
        })
    }

    /// Names a stored key that is similar to a named one. The sentence has both keys.
    pub(crate) fn similar(&self) -> Option<String> {
        let (key, json) = self.partitions.iter().find_map(|partition| partition.similar.first_key_value())?;
        let (topic, key, json) = (self.topic.topic(), &self.keys[*key], Key::text(json));
        Some(format!(
            "{topic} keeps keys that are similar to `{key}`, such as `{json}`; to erase one, name it as shown"
        ))
    }

    /// Says that the brokers have looked only for the predicted forms.
    pub(crate) fn limitation(&self) -> Option<String> {
        let why = match self.partitions.iter().find(|it| it.is_unread || it.is_from_index)?.is_unread {
            true => "this user may not read it",
            false => "a broker of an older release neither lists keys nor counts records",
        };
        Some(format!("{} was searched only for the usual encodings of a key, because {why}", self.topic.topic()))
    }
}

/// What the searches of a topic's partitions share.
struct Reader<'a> {
    topic: &'a Keys,
    keys: &'a [Key],
    registry: &'a Registry,
    matcher: Matcher,
    request: pb::FindKeysRequest,
}

impl Reader<'_> {
    async fn read(&self, number: i32, partition: &mut Partition) -> Result<()> {
        let mut request = pb::FindKeysRequest { partition: number, ..self.request.clone() };
        let mut decoder = Decoder::new(self.registry.clone());
        if partition.is_from_index {
            *partition = Partition::default();
        }
        partition.damage = None;
        loop {
            request.from = partition.next;
            request.lists_encoded &= !partition.is_unread;
            let (page, has_read_log) = match calls::find(self.topic, &request).await {
                Ok(answer) => answer,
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
            decoder.clear();
            page.keys.iter().filter_map(named).for_each(|named| decoder.note(named));
            // Decoding reports a failure for each key that it concerns.
            let _ = decoder.load().await;
            for found in &page.keys {
                self.take(found, named(found).map(|named| decoder.decode(named)), partition);
            }
            (partition.next, partition.is_from_index, request.end) = (page.next, !has_read_log, Some(page.end));
            if page.next >= page.end {
                return Ok(());
            }
        }
    }

    fn take(&self, found: &pb::FoundKey, decoded: Option<Decoded>, partition: &mut Partition) {
        let json = decoded.as_ref().and_then(|decoded| decoded.json.as_deref().ok());
        let id = decoded.as_ref().filter(|_| json.is_some()).map(|decoded| decoded.id);
        if let Some(SchemaId::Id(id)) = id
            && partition.schema_ids.len() < SCHEMAS_MAX
            && !partition.schema_ids.contains(&id)
        {
            partition.schema_ids.push(id);
        }
        match self.matcher.compare(&found.key, json) {
            Some(Match::Same(key)) => {
                let form = match id {
                    _ if found.key == self.keys[key].given => "as given".to_owned(),
                    _ if forms::binary(&self.keys[key]).contains(&found.key) => "binary".to_owned(),
                    Some(id) => format!("schema {id}"),
                    None => "respelled".to_owned(),
                };
                // A copy, so that the key does not keep the memory of its page.
                let hit = partition.hits.entry(Bytes::copy_from_slice(&found.key));
                let hit = hit.or_insert(Hit { key, records: 0, last_tombstone: None, form });
                hit.records += found.records;
                hit.last_tombstone = hit.last_tombstone.max(found.last_tombstone);
            }
            Some(Match::Similar(key)) => {
                let shown = || json.map_or_else(|| String::from_utf8_lossy(&found.key).into_owned(), str::to_owned);
                partition.similar.entry(key).or_insert_with(shown);
            }
            None => match decoded.and_then(|decoded| decoded.json.err()) {
                Some(why) if why.is_outage() || why.kind() == ErrorKind::Denied => partition.undecoded = Some(why),
                Some(why) if seems_encoded(found) => _ = partition.undecoded.get_or_insert(why),
                _ => {}
            },
        }
    }
}

fn named(found: &pb::FoundKey) -> Option<Named<'_>> {
    let header = found.schema_header.as_deref().map(|value| (Part::Key.header().as_bytes(), Some(value)));
    Part::Key.named(Some(&found.key), header.into_iter())
}

/// Returns whether a serializer has likely written the key. Numbers, UUIDs and hashes can begin like such a key.
fn seems_encoded(found: &pb::FoundKey) -> bool {
    found.schema_header.is_some() || (matches!(found.key[..], [0, 0, 0..16, ..]) && binary::guess(&found.key).is_none())
}

fn is_damage(error: &Error) -> bool {
    matches!(error.code(), ErrorCode::CorruptBatch | ErrorCode::RecordsLost | ErrorCode::BatchTooLarge)
}
