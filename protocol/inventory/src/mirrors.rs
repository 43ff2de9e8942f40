//! The answers of the copier, of a promotion and of a reversal.

use crate::answer::Answer::{self, Carried, LeftOut, OnRequest, Partly};
use crate::kind::Kind;
use crate::setting::SettingGroup;

/// Returns whether a copier brings `kind` to its destination.
pub(crate) fn copier(kind: Kind) -> Answer {
    match kind {
        Kind::Records | Kind::LostRanges => Carried,
        Kind::Topics => Partly("the copier takes those that its file selects and that its user may describe"),
        Kind::TopicSettings => Partly("some settings need `everything = true` or `topic` in the copier's file"),
        Kind::GroupOffsets | Kind::Queues | Kind::QueueProgress => {
            OnRequest("`everything = true` or `groups` in the copier's file copies those that its user may describe")
        }
        Kind::Schemas | Kind::SchemaSettings => OnRequest(
            "`everything = true` in the copier's file copies them from Flowstone, and `registry` from any registry",
        ),
        Kind::Users | Kind::Roles | Kind::Spaces => {
            OnRequest("`everything = true` or `access` in the copier's file copies them, but only from Flowstone")
        }
        Kind::Acls | Kind::Quotas => OnRequest("`everything = true` or `access` in the copier's file copies them"),
        Kind::ClusterSettings => LeftOut(
            "only `security.access=enforce` is copied, with `everything = true`; set the others with `flowstone cluster config set`",
        ),
        Kind::Erasures => Partly("the copier repeats them, unless its file has `erasures = false`"),
        Kind::Pins => LeftOut("they name the brokers of one cluster"),
        Kind::AuditLog | Kind::Usage => LeftOut("each cluster has its own"),
        Kind::DeletedTopics => {
            LeftOut("only their own cluster can undelete them; a mirror topic stays when its source is deleted")
        }
    }
}

/// A promoted cluster has what the copier has brought.
pub(crate) fn promotion(kind: Kind) -> Answer {
    copier(kind)
}

/// A reversal prepares a copier in the other direction.
pub(crate) fn reversal(kind: Kind) -> Answer {
    copier(kind)
}

/// Returns whether a copier that carries `kind` also removes what the source has removed of it.
pub fn removal(kind: Kind) -> Answer {
    match kind {
        Kind::Topics => LeftOut("the copier never deletes a topic, since the deletion may be the disaster"),
        Kind::GroupOffsets => OnRequest(
            "with `everything = true`, a group that a Flowstone source deletes is deleted; other offsets stay until they expire",
        ),
        Kind::Records => Partly("a mirror that is protected, or has a retention of its own, keeps them"),
        Kind::Schemas => Partly("with `registry`, a permanent deletion becomes a soft one, or is only reported"),
        Kind::Users | Kind::Roles | Kind::Acls | Kind::Quotas | Kind::Spaces => {
            Partly("the copier removes its copies, and leaves what is the destination's own")
        }
        Kind::TopicSettings => Partly("a protected copy stays protected"),
        Kind::Queues | Kind::QueueProgress | Kind::SchemaSettings | Kind::LostRanges => Carried,
        Kind::ClusterSettings => LeftOut("the copier never relaxes `security.access`"),
        Kind::Erasures | Kind::Pins | Kind::AuditLog | Kind::Usage | Kind::DeletedTopics => copier(kind),
    }
}

/// Returns whether a mirror topic gets its source's settings of `group`.
pub(crate) fn setting(group: SettingGroup) -> Answer {
    match group {
        SettingGroup::Keeping => Partly("`max.message.bytes` is lowered to what the destination takes"),
        SettingGroup::Tuning | SettingGroup::Keys => Carried,
        SettingGroup::Validation => {
            OnRequest("`everything = true` in the copier's file copies them, so that a promoted topic validates too")
        }
        SettingGroup::Durability => OnRequest(
            "`everything = true` in the copier's file copies them, and lowers `min.insync.replicas` to a majority",
        ),
        SettingGroup::Archive => LeftOut("each cluster has its own archive; `topic` in the copier's file sets them"),
        SettingGroup::Parcels => LeftOut("each cluster has its own racks; `topic` in the copier's file sets it"),
        SettingGroup::Protection => Partly("the copier turns it on, but never off, since that may begin the disaster"),
    }
}
