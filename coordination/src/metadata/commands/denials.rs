//! Keeps a topic from losing its denials by coming back under another name.

use flowstone_protocol::{Error, ErrorCode, pb};

use super::super::table::MetadataTable;
use crate::access::Acl;

/// Checks that each ACL which denies something on the topic `old` denies it on the topic `new` too.
///
/// # Errors
/// `INVALID_REQUEST` if one does not. The text names no principal, since the caller may not be allowed to list ACLs.
pub fn check_keeps_denials(table: &MetadataTable, old: &str, new: &str) -> Result<(), Error> {
    let kept: Vec<&Acl> = denials_on(table, new).collect();
    let lacking = denials_on(table, old).filter(|denial| !kept.iter().any(|kept| covers(kept, denial))).count();
    if lacking == 0 {
        return Ok(());
    }
    let text = format!(
        "{lacking} ACL(s) deny access to topic `{old}`, and would not protect its records under the name `{new}`; first \
         add the same denials for that name: see `flowstone acl list --topic {old}`"
    );
    Err(Error::new(ErrorCode::InvalidRequest, text).with_topic(new))
}

fn denials_on<'a>(table: &'a MetadataTable, topic: &'a str) -> impl Iterator<Item = &'a Acl> {
    let denials = table.access().acls().filter(|acl| acl.denies && acl.resource_type == pb::ResourceType::Topic);
    denials.filter(
        move |acl| if acl.is_prefix { topic.starts_with(&acl.name) } else { acl.name == topic || acl.name == "*" },
    )
}

/// Returns whether `wider` denies all that `denial` does, apart from the names of their topics.
fn covers(wider: &Acl, denial: &Acl) -> bool {
    (wider.principal == denial.principal || wider.principal == "User:*")
        && (wider.host.is_none() || wider.host == denial.host)
        && [pb::AclOperation::All, denial.operation].contains(&wider.operation)
}
