//! The result of a permission check.

use super::acl::Acl;

/// Whether an operation is allowed, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision<'a> {
    /// The operation is allowed because the client has the role `admin`.
    Admin,
    /// The operation is allowed because the client has the role `viewer`, which may describe everything.
    Viewer,
    /// The operation is allowed because the client owns the space of the resource.
    Owner,
    /// Allowed or denied by this ACL.
    ByAcl(&'a Acl),
    /// The operation is denied because no ACL allows it.
    NoAcl,
    /// The operation is denied because the resource is an internal topic. Only an ACL with the topic's full name can
    /// allow access to such a topic, and no such ACL allows this operation.
    InternalTopic,
    /// Denied, because only administrators may read the metadata log.
    MetadataLog,
    /// Denied, because the user is disabled.
    Disabled,
}

impl<'a> Decision<'a> {
    pub fn is_allowed(self) -> bool {
        match self {
            Self::Admin | Self::Viewer | Self::Owner => true,
            Self::ByAcl(acl) => !acl.denies,
            Self::NoAcl | Self::InternalTopic | Self::MetadataLog | Self::Disabled => false,
        }
    }

    /// Returns the ACL that allowed or denied the operation; `None` if the decision was not based on an ACL.
    pub fn acl(self) -> Option<&'a Acl> {
        match self {
            Self::ByAcl(acl) => Some(acl),
            _ => None,
        }
    }

    /// Explains to users why access was allowed or denied. Returns one sentence without a full stop.
    pub fn reason(self) -> String {
        let reason = match self {
            Self::ByAcl(acl) if acl.denies => return format!("an ACL denies it: {acl}"),
            Self::ByAcl(acl) => return format!("an ACL allows it: {acl}"),
            Self::Admin => "the role `admin` allows everything",
            Self::Viewer => "the role `viewer` allows describing everything",
            Self::Owner => "the owner of a space may do everything in it",
            Self::NoAcl => "no ACL allows it",
            Self::InternalTopic => "no ACL allows it; wildcards and prefixes do not cover internal topics",
            Self::MetadataLog => "only the role `admin` may read the metadata log",
            Self::Disabled => "the user is disabled",
        };
        reason.to_owned()
    }
}
