//! Adds a version to a subject, and gives out ids.

use std::sync::Arc;

use flowstone_protocol::internal::{SchemaCounterValue, SchemaReferenceValue, SchemaValue, SchemaVersionValue};
use flowstone_protocol::{Error, ErrorCode, Timestamp, pb};
use prost::Message;

use crate::schemas::record::SchemaRecord;
use crate::schemas::table::{LATEST, SchemaTable, Version, derived_guid};

/// Number of ids that are skipped when the end of the log may have been lost. Records may name the lost ids, and an
/// unknown id is better than a wrong schema.
pub const IDS_SKIPPED: i32 = 100_000;
/// Maximum number of versions of one subject. One command must be able to delete them all.
pub const SUBJECT_VERSIONS_MAX: usize = 20_000;

/// The end of the advice for an id that is taken.
const REUSE: &str = "import with `--reuse-ids` (over HTTP, `force=true`). Otherwise its records would be misread, so keep the two registries apart";

/// The broker's `limits.schemas` and `limits.schema_bytes`.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub versions: usize,
    pub bytes: usize,
}

/// All that the check of a new schema has read from the registry.
#[derive(Clone, Debug, PartialEq)]
pub struct Basis {
    pub settings: pb::SchemaSettings,
    /// The versions that the schema must be compatible with.
    pub compared: Vec<Version>,
    /// The version that each reference names.
    referenced: Vec<Option<Version>>,
}

impl Basis {
    pub fn of(table: &SchemaTable, subject: &str, references: &[SchemaReferenceValue]) -> Self {
        Self {
            settings: table.effective_settings(subject),
            compared: table.compared_versions(subject),
            referenced: references.iter().map(|it| table.version(&it.subject, it.version, true).ok()).collect(),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Import {
    pub id: i32,
    pub deleted: bool,
    /// The subject does not have to be in the mode `IMPORT`.
    pub in_any_mode: bool,
    /// The id may be that of another schema, which was deleted permanently.
    pub reuses_id: bool,
}

#[derive(Clone, Debug)]
pub struct Registration {
    pub subject: String,
    /// Its GUID is empty, unless an import gives one.
    pub schema: SchemaValue,
    /// The version that it must get; 0 for the next one. With [`LATEST`], only the latest version counts as a repetition.
    pub version: i32,
    pub import: Option<Import>,
    pub basis: Basis,
    /// Grows with each event after which records may name ids that this log lacks.
    pub losses: u64,
    pub limits: Limits,
    pub validate_only: bool,
}

fn refused(what: String) -> Error {
    Error::new(ErrorCode::SchemaChangeRefused, what)
}

/// Returns the version and whether it is new; `None` if the basis has changed.
pub(super) fn decide(
    table: &SchemaTable,
    mut new: Registration,
    unlisted: bool,
    now: Timestamp,
    records: &mut Vec<SchemaRecord>,
) -> Result<Option<(pb::SchemaVersion, bool)>, Error> {
    let subject = std::mem::take(&mut new.subject);
    let known = match unlisted {
        true => table.find(&subject, true, &|schema| schema.identity == new.schema.identity),
        false => known_version(table, &subject, &new)?,
    };
    if let (Some(known), None) = (known, new.import) {
        return Ok(Some((table.described(&subject, known), false)));
    }
    if !new.import.is_some_and(|import| import.in_any_mode) {
        table.check_takes_versions(&subject, new.import.is_some())?;
    }
    if Basis::of(table, &subject, &new.schema.references) != new.basis {
        return Ok(None);
    }
    let id = match new.import {
        Some(import) => imported_id(table, import, &new.schema, records)?,
        None => match table.ids_of(&new.schema.identity).next() {
            Some(id) => id,
            None => next_id(table, new.losses, records)?,
        },
    };
    let stored = table.schema(id).ok();
    if new.schema.guid.is_empty() {
        new.schema.guid = stored.map_or_else(|| derived_guid(&new.schema.identity), |stored| stored.guid.clone());
    }
    let deleted = unlisted || new.import.is_some_and(|import| import.deleted);
    let (number, value) = match known {
        Some((number, value)) => (number, SchemaVersionValue { deleted, ..value }),
        None => {
            let added_bytes = if stored.is_some() { 0 } else { new.schema.encoded_len() };
            check_limits(table, &subject, added_bytes, new.limits)?;
            (next_version(table, &subject, &new)?, SchemaVersionValue { id, deleted, created_at_ms: now.get() })
        }
    };
    let (guid, format) = (new.schema.guid.clone(), new.schema.format);
    let mut version = pb::SchemaVersion { guid, format, ..table.described(&subject, (number, value)) };
    if new.validate_only {
        records.clear();
        version.id = if stored.is_none() && new.import.is_none() { 0 } else { id };
        return Ok(Some((version, known.is_none())));
    }
    if stored.is_none_or(|stored| stored.guid != new.schema.guid) {
        records.push(SchemaRecord::Schema(id, Some(Arc::new(new.schema))));
    }
    if known != Some((number, value)) {
        records.push(SchemaRecord::Version(subject.clone(), number, Some(value)));
    }
    if new.import.is_none() {
        // As in Confluent's registry, the new version replaces deleted ones that have the same schema.
        let replaced = table
            .versions(&subject, true)
            .filter(|(old, value)| value.deleted && value.id == id && table.referrers(&subject, *old).next().is_none());
        records.extend(replaced.map(|(old, _)| SchemaRecord::Version(subject.clone(), old, None)));
    }
    Ok(Some((version, known.is_none())))
}

/// Returns the version of the subject that `new` repeats.
fn known_version(table: &SchemaTable, subject: &str, new: &Registration) -> Result<Option<Version>, Error> {
    let has_schema = |id| table.schema(id).is_ok_and(|schema| schema.identity == new.schema.identity);
    Ok(match (new.import, new.version) {
        (None, 0) => table.find(subject, false, &|schema| schema.identity == new.schema.identity),
        (None, number) => table.version(subject, number, false).ok().filter(|(_, value)| has_schema(value.id)),
        (Some(import), 0) => table.versions(subject, import.deleted).rfind(|(_, value)| value.id == import.id),
        (Some(import), number) => match table.version(subject, number, true) {
            Ok((_, value)) if value.id != import.id => {
                return Err(refused(format!(
                    "version {number} of the subject `{subject}` has the id {}, not {}; delete that version \
                     permanently first",
                    value.id, import.id
                )));
            }
            found => found.ok(),
        },
    })
}

fn next_version(table: &SchemaTable, subject: &str, new: &Registration) -> Result<i32, Error> {
    let last = table.versions(subject, true).next_back().map_or(0, |(number, _)| number);
    match (new.version, last.checked_add(1)) {
        (number @ 1.., _) if new.import.is_some() => Ok(number),
        (number, Some(next)) if [0, LATEST, next].contains(&number) => Ok(next),
        (number, Some(next)) => {
            let what = format!("the next version of the subject `{subject}` is {next}, not {number}");
            Err(Error::new(ErrorCode::InvalidSchema, what))
        }
        (_, None) => Err(refused(format!("the subject `{subject}` has the highest version; use another subject"))),
    }
}

fn next_id(table: &SchemaTable, losses: u64, records: &mut Vec<SchemaRecord>) -> Result<i32, Error> {
    // One step for each loss, because the record of an earlier step may be among the lost ones. A recovery of the
    // metadata can lower the number.
    let steps = losses.checked_sub(table.counter.losses).unwrap_or(1);
    let skipped = i32::try_from(steps).ok().and_then(|steps| steps.checked_mul(IDS_SKIPPED));
    let Some(id) = skipped.and_then(|skipped| table.counter.id_max.checked_add(skipped)?.checked_add(1)) else {
        let highest = table.counter.id_max;
        return Err(refused(format!("no id is left above {highest}; only an import can add schemas to this registry")));
    };
    records.push(SchemaRecord::Counter(SchemaCounterValue { id_max: id, losses }));
    Ok(id)
}

fn imported_id(
    table: &SchemaTable,
    Import { id, reuses_id, .. }: Import,
    new: &SchemaValue,
    records: &mut Vec<SchemaRecord>,
) -> Result<i32, Error> {
    let taken = |what: String, by: i32| {
        let holder = table.holders(by).next().map(|(subject, version)| format!(", version {version} of `{subject}`"));
        let holder = holder.unwrap_or_default();
        Err(refused(format!(
            "{what} belongs to another schema{holder}. If no record names that one, delete it permanently and {REUSE}"
        )))
    };
    let is_other = |id| table.schema(id).is_ok_and(|stored| stored.identity != new.identity);
    if is_other(id) {
        return taken(format!("the id {id}"), id);
    }
    if let Some(identity) = table.retired.get(&id) {
        if *identity != new.identity && !reuses_id {
            return Err(refused(format!(
                "the id {id} belonged to another schema until that was deleted permanently. If no record names that one, {REUSE}"
            )));
        }
        records.push(SchemaRecord::Retired(id, None));
    }
    if let Some(other) = table.ids_of(&new.guid).find(|id| is_other(*id)) {
        return taken(format!("the GUID of the schema {id}"), other);
    }
    // A derived GUID still finds the schema after it is replaced. An imported one would not.
    if let Ok(stored) = table.schema(id)
        && !new.guid.is_empty()
        && ![&new.guid, &derived_guid(&stored.identity)].contains(&&stored.guid)
    {
        return Err(refused(format!("the schema {id} was imported with another GUID; delete it permanently first")));
    }
    if id > table.counter.id_max {
        records.push(SchemaRecord::Counter(SchemaCounterValue { id_max: id, ..table.counter }));
    }
    Ok(id)
}

fn check_limits(table: &SchemaTable, subject: &str, added_bytes: usize, limits: Limits) -> Result<(), Error> {
    let size = table.size();
    let what = if size.versions >= limits.versions {
        format!("the registry has reached limits.schemas ({} versions); raise it, or", limits.versions)
    } else if added_bytes > 0 && size.bytes + added_bytes > limits.bytes {
        format!("the registry has reached limits.schema_bytes ({}); raise it, or", limits.bytes)
    } else if table.versions(subject, true).count() >= SUBJECT_VERSIONS_MAX {
        format!("the subject `{subject}` has reached the limit of {SUBJECT_VERSIONS_MAX} versions;")
    } else {
        return Ok(());
    };
    Err(Error::new(ErrorCode::SchemaTooLarge, format!("{what} delete versions permanently")))
}
