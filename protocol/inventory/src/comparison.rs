//! The answers of `flowstone cluster compare`.

use crate::answer::Answer::{self, Carried, LeftOut, Partly};
use crate::kind::Kind;
use crate::setting::SettingGroup;

/// Returns whether `kind` is compared. Here, [`Carried`] means that all of it is.
pub(crate) fn answer(kind: Kind) -> Answer {
    match kind {
        Kind::Topics
        | Kind::TopicSettings
        | Kind::GroupOffsets
        | Kind::Queues
        | Kind::QueueProgress
        | Kind::Schemas
        | Kind::SchemaSettings
        | Kind::Roles
        | Kind::Acls
        | Kind::Quotas
        | Kind::Spaces
        | Kind::Erasures
        | Kind::LostRanges => Carried,
        Kind::Users => Partly("a password is equal only if it was copied, and not set in each cluster by itself"),
        Kind::ClusterSettings => Partly("`cluster.name` may differ"),
        Kind::Pins => Partly("the pinned partitions are compared, but not their brokers"),
        Kind::Records => Partly("with `--offsets-only`, only the first and last offsets are compared"),
        Kind::AuditLog | Kind::Usage | Kind::DeletedTopics => LeftOut("each cluster has its own"),
    }
}

/// Returns whether the topic settings of `group` are compared. The groups are listed so that a new one needs an answer.
pub(crate) fn setting(group: SettingGroup) -> Answer {
    match group {
        SettingGroup::Keeping
        | SettingGroup::Tuning
        | SettingGroup::Keys
        | SettingGroup::Validation
        | SettingGroup::Durability
        | SettingGroup::Archive
        | SettingGroup::Parcels
        | SettingGroup::Protection => Carried,
    }
}
