//! The registry's state, and what can be read from it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::internal::{SchemaCounterValue, SchemaSettingsValue, SchemaValue, SchemaVersionValue};
use flowstone_protocol::{Error, ErrorCode, Offset, pb};
use prost::Message;

use super::record::{SchemaRecord, of_newer_release};

/// In place of a version's number, the subject's latest version.
pub const LATEST: i32 = -1;
/// Length of a GUID, in bytes.
pub const GUID_BYTES: usize = 16;

/// A subject's version: its number and what is stored for it.
pub type Version = (i32, SchemaVersionValue);

/// What the limits of the registry count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    pub subjects: usize,
    pub schemas: usize,
    /// Deleted versions count until they are deleted permanently.
    pub versions: usize,
    /// Bytes of all schemas.
    pub bytes: usize,
}

#[derive(Clone, Debug, PartialEq)]
pub struct SchemaTable {
    pub(super) counter: SchemaCounterValue,
    schemas: BTreeMap<i32, Arc<SchemaValue>>,
    subjects: BTreeMap<Arc<str>, BTreeMap<i32, SchemaVersionValue>>,
    pub(super) settings: BTreeMap<String, SchemaSettingsValue>,
    /// The identities of the schemas that were deleted permanently, by id.
    pub(super) retired: BTreeMap<i32, Bytes>,
    pub(super) applied: Offset,

    // These follow from the fields above.
    /// Each schema's id under its identity, under its GUID, and under the GUID that its identity would give it. An
    /// import can give one schema several ids.
    names: BTreeSet<(Bytes, i32)>,
    /// (id, subject, version) of all versions.
    holders: BTreeSet<(i32, Arc<str>, i32)>,
    /// (subject, version, id) for each reference of the schema `id`.
    referrers: BTreeSet<(String, i32, i32)>,
    bytes: usize,
}

impl Default for SchemaTable {
    fn default() -> Self {
        Self {
            counter: SchemaCounterValue::default(),
            schemas: BTreeMap::new(),
            subjects: BTreeMap::new(),
            settings: BTreeMap::new(),
            retired: BTreeMap::new(),
            applied: Offset::new(-1),
            names: BTreeSet::new(),
            holders: BTreeSet::new(),
            referrers: BTreeSet::new(),
            bytes: 0,
        }
    }
}

/// Returns the GUID of a schema that was not imported with one.
pub fn derived_guid(identity: &Bytes) -> Bytes {
    identity.slice(..GUID_BYTES.min(identity.len()))
}

impl SchemaTable {
    pub fn size(&self) -> Size {
        let (subjects, schemas, versions) = (self.subjects.len(), self.schemas.len(), self.holders.len());
        Size { subjects, schemas, versions, bytes: self.bytes }
    }

    pub fn is_empty(&self) -> bool {
        self.size() == Size::default() && self.settings.is_empty() && self.counter == SchemaCounterValue::default()
    }

    /// Returns the highest id that was given out, imported or skipped.
    pub fn id_max(&self) -> i32 {
        self.counter.id_max
    }

    /// # Errors
    /// `UNKNOWN_SCHEMA`.
    pub fn schema(&self, id: i32) -> Result<&Arc<SchemaValue>, Error> {
        self.schemas.get(&id).ok_or_else(|| {
            let cause = if self.retired.contains_key(&id) { ", because it was deleted permanently" } else { "" };
            Error::new(ErrorCode::UnknownSchema, format!("no schema has the id {id}{cause}"))
        })
    }

    /// Returns the ids of the schema with this GUID or identity, the lowest first.
    pub fn ids_of(&self, name: &[u8]) -> impl Iterator<Item = i32> {
        let name = Bytes::copy_from_slice(name);
        self.names.range((name.clone(), i32::MIN)..=(name, i32::MAX)).map(|(_, id)| *id)
    }

    /// Returns the subject and number of each version that has the schema `id`, deleted ones too.
    pub fn holders(&self, id: i32) -> impl Iterator<Item = (&str, i32)> {
        let all = self.holders.range((id, Arc::from(""), i32::MIN)..);
        all.take_while(move |holder| holder.0 == id).map(|(_, subject, version)| (&**subject, *version))
    }

    /// Returns the ids of the schemas that refer to a version.
    pub fn referrers(&self, subject: &str, version: i32) -> impl Iterator<Item = i32> {
        let bound = |id| (subject.to_owned(), version, id);
        self.referrers.range(bound(i32::MIN)..=bound(i32::MAX)).map(|(_, _, id)| *id)
    }

    /// Returns a subject's versions in order; with `deleted`, those too.
    pub fn versions(&self, subject: &str, deleted: bool) -> impl DoubleEndedIterator<Item = Version> {
        let all = self.subjects.get(subject).into_iter().flatten();
        all.filter(move |(_, value)| deleted || !value.deleted).map(|(number, value)| (*number, *value))
    }

    /// Returns the version `number`, which may be [`LATEST`].
    ///
    /// # Errors
    /// `UNKNOWN_SUBJECT`, `UNKNOWN_SCHEMA_VERSION`.
    pub fn version(&self, subject: &str, number: i32, deleted: bool) -> Result<Version, Error> {
        if let Some(value) = self.subjects.get(subject).and_then(|versions| versions.get(&number))
            && (deleted || !value.deleted)
        {
            return Ok((number, *value));
        }
        let latest = self.versions(subject, deleted).next_back().ok_or_else(|| self.unknown_subject(subject))?;
        if number == LATEST {
            return Ok(latest);
        }
        let what = match self.subjects.get(subject).is_some_and(|versions| versions.contains_key(&number)) {
            true => format!("version {number} of the subject `{subject}` is deleted; its latest is {}", latest.0),
            false => format!("the subject `{subject}` has no version {number}; its latest is {}", latest.0),
        };
        Err(Error::new(ErrorCode::UnknownSchemaVersion, what))
    }

    pub fn unknown_subject(&self, subject: &str) -> Error {
        let what = match self.subjects.contains_key(subject) {
            true => format!("all versions of the subject `{subject}` are deleted"),
            false => format!("there is no subject `{subject}`"),
        };
        Error::new(ErrorCode::UnknownSubject, what)
    }

    /// Returns the subject's latest version whose schema `matches`. One that is not deleted is preferred.
    pub fn find(&self, subject: &str, deleted: bool, matches: &dyn Fn(&SchemaValue) -> bool) -> Option<Version> {
        let has_it = |(_, value): &Version| self.schemas.get(&value.id).is_some_and(|schema| matches(schema));
        let found = self.versions(subject, false).rfind(has_it);
        found.or_else(|| self.versions(subject, deleted).filter(|(_, value)| value.deleted).rfind(has_it))
    }

    /// Returns a version as clients get it.
    pub fn described(&self, subject: &str, (version, value): Version) -> pb::SchemaVersion {
        let schema = self.schemas.get(&value.id);
        pb::SchemaVersion {
            subject: subject.to_owned(),
            version,
            id: value.id,
            guid: schema.map(|schema| schema.guid.clone()).unwrap_or_default(),
            format: schema.map_or(0, |schema| schema.format),
            deleted: value.deleted,
            created_at_ms: value.created_at_ms,
        }
    }

    /// Returns the subjects that have settings. The empty name stands for the whole registry.
    pub(crate) fn subjects_with_settings(&self) -> impl Iterator<Item = &str> {
        self.settings.keys().map(String::as_str)
    }

    /// Returns the subjects from `first` on that have versions or settings, in order.
    pub fn subjects_from<'a>(&'a self, first: Bound<&'a str>) -> impl Iterator<Item = &'a str> {
        let range = (first, Bound::Unbounded);
        let mut with_versions = self.subjects.range::<str, _>(range).map(|(name, _)| &**name).peekable();
        let with_settings = self.settings.range::<str, _>(range).map(|(name, _)| name.as_str());
        let mut with_settings = with_settings.filter(|name| !name.is_empty()).peekable();
        std::iter::from_fn(move || {
            let next = with_versions.peek().into_iter().chain(with_settings.peek()).min().copied()?;
            with_versions.next_if_eq(&next);
            with_settings.next_if_eq(&next);
            Some(next)
        })
    }

    /// Returns the records that build this state.
    pub(super) fn records(&self) -> impl Iterator<Item = SchemaRecord> {
        let schemas = self.schemas.iter().map(|(id, schema)| SchemaRecord::Schema(*id, Some(Arc::clone(schema))));
        let versions = self.subjects.iter().flat_map(|(subject, versions)| {
            versions.iter().map(|(number, value)| SchemaRecord::Version(subject.to_string(), *number, Some(*value)))
        });
        let settings = self.settings.iter().map(|(name, value)| SchemaRecord::Settings(name.clone(), Some(*value)));
        let retired = self.retired.iter().map(|(id, identity)| SchemaRecord::Retired(*id, Some(identity.clone())));
        [SchemaRecord::Counter(self.counter)].into_iter().chain(schemas).chain(versions).chain(settings).chain(retired)
    }

    /// Returns whether `record` sets a key that has no value, or raises the counter.
    pub(super) fn lacks(&self, record: &SchemaRecord) -> bool {
        match record {
            SchemaRecord::Counter(it) => it.id_max > self.counter.id_max || it.losses > self.counter.losses,
            SchemaRecord::Schema(id, _) => !self.schemas.contains_key(id),
            SchemaRecord::Version(subject, number, _) => self.version(subject, *number, true).is_err(),
            SchemaRecord::Settings(subject, _) => !self.settings.contains_key(subject),
            SchemaRecord::Retired(id, _) => !self.retired.contains_key(id),
            SchemaRecord::Unknown => false,
        }
    }

    pub(super) fn set(&mut self, record: SchemaRecord) -> Result<(), Error> {
        match record {
            SchemaRecord::Counter(counter) => {
                self.counter = SchemaCounterValue { id_max: self.counter.id_max.max(counter.id_max), ..counter };
            }
            SchemaRecord::Schema(id, schema) => self.set_schema(id, schema),
            SchemaRecord::Version(subject, number, value) => self.set_version(&subject, number, value),
            SchemaRecord::Settings(subject, Some(value)) => drop(self.settings.insert(subject, value)),
            SchemaRecord::Settings(subject, None) => drop(self.settings.remove(&subject)),
            SchemaRecord::Retired(id, Some(identity)) => drop(self.retired.insert(id, identity)),
            SchemaRecord::Retired(id, None) => drop(self.retired.remove(&id)),
            SchemaRecord::Unknown => return Err(of_newer_release()),
        }
        if let Some((highest, _)) = self.schemas.last_key_value() {
            let counted = self.counter.id_max;
            assert!(*highest <= counted, "the id {highest} would be given out again: the counter is at {counted}");
        }
        Ok(())
    }

    fn set_schema(&mut self, id: i32, schema: Option<Arc<SchemaValue>>) {
        let names = |it: &SchemaValue| [it.identity.clone(), it.guid.clone(), derived_guid(&it.identity)];
        if let Some(old) = self.schemas.remove(&id) {
            self.bytes -= old.encoded_len();
            for name in names(&old) {
                self.names.remove(&(name, id));
            }
            for reference in &old.references {
                self.referrers.remove(&(reference.subject.clone(), reference.version, id));
            }
        }
        let Some(schema) = schema else { return };
        self.bytes += schema.encoded_len();
        self.names.extend(names(&schema).map(|name| (name, id)));
        self.referrers.extend(schema.references.iter().map(|it| (it.subject.clone(), it.version, id)));
        self.schemas.insert(id, schema);
        // The counter's record may be missing from a log that was recovered from damage.
        self.counter.id_max = self.counter.id_max.max(id);
    }

    fn set_version(&mut self, subject: &str, number: i32, value: Option<SchemaVersionValue>) {
        let (name, mut versions) =
            self.subjects.remove_entry(subject).unwrap_or_else(|| (subject.into(), BTreeMap::new()));
        if let Some(old) = versions.remove(&number) {
            let was_listed = self.holders.remove(&(old.id, Arc::clone(&name), number));
            assert!(was_listed, "version {number} of `{name}` did not keep its schema {} from deletion", old.id);
        }
        if let Some(value) = value {
            versions.insert(number, value);
            self.counter.id_max = self.counter.id_max.max(value.id);
            self.holders.insert((value.id, Arc::clone(&name), number));
        }
        if !versions.is_empty() {
            self.subjects.insert(name, versions);
        }
    }
}
