//! What every call begins with: a valid subject, the caller's permission, and the coordinator.

use std::collections::BTreeSet;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::limit_uses::schema_limits;
use flowstone_broker_node::schemas_routing::{SchemasCoordinator, coordinator};
use flowstone_coordination::schemas::commands::Limits;
use flowstone_coordination::schemas::table::SchemaTable;
use flowstone_protocol::{Error, ErrorCode};
use futures::future::BoxFuture;

use crate::state::Schemas;

/// Maximum length of a subject's name, in bytes. It leaves room for a topic's name and a record's.
const SUBJECT_BYTES_MAX: usize = 512;

pub(super) type Answer<'a, T> = BoxFuture<'a, Result<T, Error>>;

pub(super) fn check_name(subject: &str) -> Result<(), Error> {
    let what = if subject.is_empty() || subject.len() > SUBJECT_BYTES_MAX {
        format!("a subject's name must have 1 to {SUBJECT_BYTES_MAX} bytes")
    } else if subject.contains(char::is_control) {
        format!("the subject {subject:?} has a control character")
    } else if subject.starts_with(":.") || subject.starts_with(":*:") {
        format!("the subject `{subject}` names a context, and this registry has no contexts; use a prefix instead")
    } else if ["*", "__GLOBAL", "__EMPTY"].contains(&subject) {
        format!("the name `{subject}` is reserved; choose another subject")
    } else {
        return Ok(());
    };
    Err(Error::new(ErrorCode::InvalidSubject, what))
}

/// Checks the subject's name, and the caller's permission on it.
pub(super) fn check_subject(caller: &Caller, operation: Operation, subject: &str) -> Result<(), Error> {
    check_name(subject)?;
    caller.check(operation, Resource::Subject(subject))
}

/// Returns the coordinator once its table has all that was acknowledged before this call.
pub(super) async fn current(schemas: &Schemas) -> Result<SchemasCoordinator<'_>, Error> {
    let coordinator = coordinator(&schemas.node)?;
    coordinator.confirmed().await?;
    Ok(coordinator)
}

pub(super) fn limits(schemas: &Schemas) -> Limits {
    schema_limits(&schemas.node)
}

/// Returns whether the caller may describe a subject that has one of the schemas `ids`, or that reaches one of them by
/// references. A reader of a schema needs those too.
pub(super) fn reaches(table: &SchemaTable, caller: &Caller, mut ids: Vec<i32>) -> bool {
    let mut seen: BTreeSet<i32> = ids.iter().copied().collect();
    while let Some(id) = ids.pop() {
        for (subject, version) in table.holders(id) {
            if caller.may(Operation::Describe, Resource::Subject(subject)) {
                return true;
            }
            ids.extend(table.referrers(subject, version).filter(|id| seen.insert(*id)));
        }
    }
    false
}

/// Checks that the caller may read the schema `id`.
pub(super) fn check_schema(table: &SchemaTable, caller: &Caller, id: i32) -> Result<(), Error> {
    // A forced recovery can leave a schema without any version.
    let is_orphan = table.holders(id).next().is_none();
    if reaches(table, caller, vec![id]) || (is_orphan && caller.may(Operation::Describe, Resource::Cluster)) {
        return Ok(());
    }
    // This writes the audit log. The refusal must not name a subject that the caller may not see.
    if let Some((subject, _)) = table.holders(id).next() {
        drop(caller.check(Operation::Describe, Resource::Subject(subject)));
    }
    let user = caller.principal();
    let what = format!("{user} may not read the schema {id}; allow `describe` on its topic or on its subject");
    Err(Error::new(ErrorCode::PermissionDenied, what))
}

/// Checks that the caller may read a version, which does not have to exist.
pub(super) fn check_version(table: &SchemaTable, caller: &Caller, subject: &str, version: i32) -> Result<(), Error> {
    check_name(subject)?;
    let is_referenced = || reaches(table, caller, table.referrers(subject, version).collect());
    match !caller.may(Operation::Describe, Resource::Subject(subject)) && is_referenced() {
        true => Ok(()),
        false => caller.check(Operation::Describe, Resource::Subject(subject)),
    }
}

pub(super) fn odd_reply() -> Error {
    Error::new(ErrorCode::Internal, "the schema registry gave the reply to another command; report this bug")
}
