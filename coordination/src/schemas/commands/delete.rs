//! Deletes versions: first softly, so that their ids still resolve, and then permanently.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_protocol::internal::SchemaVersionValue;
use flowstone_protocol::{Error, ErrorCode, pb};

use crate::schemas::record::SchemaRecord;
use crate::schemas::table::{LATEST, SchemaTable};

type Versions = BTreeMap<i32, SchemaVersionValue>;

/// Returns the numbers of the deleted versions.
pub(super) fn decide(
    table: &SchemaTable,
    request: &pb::DeleteSchemaVersionsRequest,
    records: &mut Vec<SchemaRecord>,
) -> Result<Vec<i32>, Error> {
    let subject = &request.subject;
    let chosen = if request.version == 0 { all_versions(table, request)? } else { one_version(table, request)? };
    if !(request.permanent && request.import) {
        table.check_changeable(subject)?;
    }
    let stays = |(holder, number): &(&str, i32)| holder != subject || !chosen.contains_key(number);
    for number in chosen.keys() {
        // A deleted schema is still read by its id, so what it refers to must not be removed or replaced.
        let holders = table.referrers(subject, *number).flat_map(|id| table.holders(id)).filter(stays);
        let mut holders = holders.filter(|(holder, number)| table.version(holder, *number, request.permanent).is_ok());
        if let Some((holder, version)) = holders.next() {
            let how = if request.permanent { "permanently " } else { "" };
            let what = format!(
                "version {version} of the subject `{holder}` refers to version {number} of `{subject}`; delete it \
                 {how}first"
            );
            return Err(Error::new(ErrorCode::SchemaReferenced, what));
        }
    }
    for (number, value) in &chosen {
        let value = (!request.permanent).then_some(SchemaVersionValue { deleted: true, ..*value });
        records.push(SchemaRecord::Version(subject.clone(), *number, value));
    }
    if request.permanent {
        let ids: BTreeSet<i32> = chosen.values().map(|value| value.id).collect();
        let unused = ids.into_iter().filter(|id| !table.holders(*id).any(|holder| stays(&holder)));
        for id in unused {
            let identity = table.schema(id).map(|schema| schema.identity.clone()).unwrap_or_default();
            records.extend([SchemaRecord::Retired(id, Some(identity)), SchemaRecord::Schema(id, None)]);
        }
    } else if table.settings.contains_key(subject) && table.versions(subject, false).count() == chosen.len() {
        // As in Confluent's registry, a subject's settings end with its last version.
        records.push(SchemaRecord::Settings(subject.clone(), None));
    }
    Ok(chosen.into_keys().collect())
}

fn all_versions(table: &SchemaTable, request: &pb::DeleteSchemaVersionsRequest) -> Result<Versions, Error> {
    let subject = &request.subject;
    table.version(subject, LATEST, true)?;
    let (code, what) = match (table.versions(subject, false).next().is_some(), request.permanent) {
        (false, false) => (ErrorCode::SubjectDeleted, "is deleted already; a permanent deletion removes it"),
        (true, true) => (ErrorCode::SubjectNotDeleted, "must be deleted before it can be deleted permanently"),
        _ => return Ok(table.versions(subject, request.permanent).collect()),
    };
    Err(Error::new(code, format!("the subject `{subject}` {what}")))
}

fn one_version(table: &SchemaTable, request: &pb::DeleteSchemaVersionsRequest) -> Result<Versions, Error> {
    let subject = &request.subject;
    let (number, value) = table.version(subject, request.version, request.permanent || request.version != LATEST)?;
    let (code, what) = match (value.deleted, request.permanent) {
        (true, false) => (ErrorCode::SchemaVersionDeleted, "is deleted already; a permanent deletion removes it"),
        (false, true) => (ErrorCode::SchemaVersionNotDeleted, "must be deleted before it can be deleted permanently"),
        _ => return Ok(Versions::from([(number, value)])),
    };
    Err(Error::new(code, format!("version {number} of the subject `{subject}` {what}")))
}
