//! The answers of `flowstone cluster compare`.

use crate::answer::Answer::{self, Carried, LeftOut, Partly};
use crate::kind::Kind;
use crate::setting::SettingGroup;

pub(crate) fn answer(kind: Kind) -> Answer {
    match kind {
        Kind::Topics
        | Kind::TopicSettings
        | Kind::GroupOffsets
        | Kind::Queues
        | Kind::QueueProgress
        | Kind::Schemas
        | Kind::SchemaSettings
        | Kind::Users
        | Kind::Roles
        | Kind::Acls
        | Kind::Quotas
        | Kind::ClusterSettings
        | Kind::Erasures
        | Kind::LostRanges
        | Kind::Pins => Carried,
        Kind::Records => Partly("without `--records`, only the first and last offsets are compared"),
        Kind::AuditLog => LeftOut("each cluster has its own"),
    }
}

pub(crate) fn setting(group: SettingGroup) -> Answer {
    match group {
        SettingGroup::Keeping
        | SettingGroup::Tuning
        | SettingGroup::Keys
        | SettingGroup::Validation
        | SettingGroup::Durability
        | SettingGroup::Archive => Carried,
    }
}
