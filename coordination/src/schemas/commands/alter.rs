//! Changes the settings of a subject, or the global ones.

use std::ops::Bound;

use flowstone_protocol::internal::{SchemaCounterValue, SchemaSettingsValue};
use flowstone_protocol::pb::{SchemaCompatibility, SchemaMode, SchemaPolicy};
use flowstone_protocol::{Error, ErrorCode, pb};

use crate::schemas::record::SchemaRecord;
use crate::schemas::settings::effective;
use crate::schemas::table::SchemaTable;

/// At most `subjects_max` subjects have settings.
pub(super) fn decide(
    table: &SchemaTable,
    request: &pb::AlterSchemaSettingsRequest,
    subjects_max: usize,
    records: &mut Vec<SchemaRecord>,
) -> Result<pb::AlterSchemaSettingsResponse, Error> {
    let (subject, set) = (&request.subject, request.set.unwrap_or_default());
    if SchemaCompatibility::try_from(set.compatibility).is_err()
        || SchemaMode::try_from(set.mode).is_err()
        || SchemaPolicy::try_from(set.policy).is_err()
    {
        return Err(Error::new(ErrorCode::InvalidRequest, "this broker does not know that level, mode or policy"));
    }
    let previous = table.own_settings(subject);
    let changed = |old, reset, new| if new != 0 || reset { new } else { old };
    let own = pb::SchemaSettings {
        compatibility: changed(previous.compatibility, request.reset_compatibility, set.compatibility),
        mode: changed(previous.mode, request.reset_mode, set.mode),
        normalize: set.normalize.or(previous.normalize.filter(|_| !request.reset_normalize)),
        policy: changed(previous.policy, request.reset_policy, set.policy),
        validate_new: set.validate_new.or(previous.validate_new.filter(|_| !request.reset_validate_new)),
    };
    if own != previous && own.mode == previous.mode && !request.import {
        table.check_changeable(subject)?;
    }
    if set.mode() == SchemaMode::Import && !request.force {
        check_empty(table, subject)?;
    }
    if own != previous {
        if !table.settings.contains_key(subject) && !subject.is_empty() && table.settings.len() >= subjects_max {
            let what = format!("the number of subjects with settings has reached limits.schemas ({subjects_max})");
            return Err(Error::new(ErrorCode::SchemaTooLarge, what + "; raise it, or remove settings"));
        }
        let pb::SchemaSettings { compatibility, mode, normalize, policy, validate_new } = own;
        let value = SchemaSettingsValue { compatibility, mode, normalize, policy, validate_new };
        records.push(SchemaRecord::Settings(subject.clone(), (own != Default::default()).then_some(value)));
    }
    if request.reserve_ids_to > table.id_max() {
        records.push(SchemaRecord::Counter(SchemaCounterValue { id_max: request.reserve_ids_to, ..table.counter }));
    }
    let effective = effective(own, if subject.is_empty() { own } else { table.own_settings("") });
    Ok(pb::AlterSchemaSettingsResponse { previous: Some(previous), own: Some(own), effective: Some(effective) })
}

/// Refuses to begin an import into a subject, or a registry, that has versions.
fn check_empty(table: &SchemaTable, subject: &str) -> Result<(), Error> {
    let has_versions = |subject: &&str| table.versions(subject, false).next().is_some();
    let used = match subject {
        _ if table.effective_settings(subject).mode() == SchemaMode::Import => None,
        "" => table.subjects_from(Bound::Unbounded).find(has_versions),
        _ => Some(subject).filter(has_versions),
    };
    let Some(used) = used else { return Ok(()) };
    let what = format!("the subject `{used}` has versions already, so the mode IMPORT needs `force`");
    Err(Error::new(ErrorCode::SchemaChangeRefused, what))
}
