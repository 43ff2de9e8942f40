//! The answers of the copier, of a promotion and of a reversal.

use crate::answer::Answer::{self, Carried, LeftOut, OnRequest};
use crate::kind::Kind;
use crate::setting::SettingGroup;

pub(crate) fn copier(kind: Kind) -> Answer {
    match kind {
        Kind::Topics | Kind::TopicSettings | Kind::Records | Kind::LostRanges => Carried,
        Kind::GroupOffsets | Kind::Queues | Kind::QueueProgress => {
            OnRequest("`groups` in the copier's file copies them")
        }
        Kind::Schemas | Kind::SchemaSettings => OnRequest("`registry` in the copier's file copies them"),
        Kind::Users | Kind::Roles | Kind::Acls | Kind::Quotas => OnRequest("`access` in the copier's file copies them"),
        Kind::ClusterSettings => LeftOut("they depend on a cluster's machines; use `flowstone cluster config set`"),
        Kind::Erasures => LeftOut("the mirror keeps the erased records; run `flowstone key erase` there too"),
        Kind::Pins => LeftOut("they name the brokers of one cluster"),
        Kind::AuditLog => LeftOut("each cluster has its own"),
    }
}

/// A promoted cluster has what the copier has brought.
pub(crate) fn promotion(kind: Kind) -> Answer {
    copier(kind)
}

/// A reversal starts a copier in the other direction.
pub(crate) fn reversal(kind: Kind) -> Answer {
    copier(kind)
}

/// Returns whether a copier that carries `kind` also removes what the source has removed of it.
pub fn removal(kind: Kind) -> Answer {
    match kind {
        Kind::Topics => LeftOut("the copier never deletes a topic, since the deletion may be the disaster"),
        Kind::GroupOffsets => LeftOut("offsets that the source deletes stay until they expire"),
        Kind::TopicSettings
        | Kind::Records
        | Kind::Queues
        | Kind::QueueProgress
        | Kind::Schemas
        | Kind::SchemaSettings
        | Kind::Users
        | Kind::Roles
        | Kind::Acls
        | Kind::Quotas
        | Kind::LostRanges => Carried,
        Kind::ClusterSettings | Kind::Erasures | Kind::Pins | Kind::AuditLog => copier(kind),
    }
}

pub(crate) fn setting(group: SettingGroup) -> Answer {
    match group {
        SettingGroup::Keeping | SettingGroup::Tuning | SettingGroup::Keys => Carried,
        SettingGroup::Validation | SettingGroup::Durability | SettingGroup::Archive => {
            OnRequest("`topic` in the copier's file sets them")
        }
    }
}
