//! The answers of backups and restores.

use crate::answer::Answer::{self, Carried, LeftOut, OnRequest, Partly};
use crate::kind::Kind;
use crate::setting::SettingGroup;

// The answers that several of the ways below share.
const ARCHIVED: Answer = Partly("a backup has the records of a topic only with `remote.storage.enable=true`");
const AUDIT: Answer = LeftOut("each cluster has its own; to keep them, read `__audit` into a file or another system");
const USAGE: Answer = LeftOut("each cluster has its own; `flowstone space usage -o json` prints the figures of a bill");
const ERASURES: Answer = Partly(
    "a key that was erased after the backup is back if the backup has no list of erasures, or with `--without-erasures`",
);
const DELETED: Answer = LeftOut(
    "only their own cluster can undelete them; `flowstone topic restore` takes one from a backup before its deletion",
);
const PINS: Answer = LeftOut("restored partitions get other brokers; `flowstone partition move` pins them again");

/// Returns whether a backup contains `kind`.
pub(crate) fn backup(kind: Kind) -> Answer {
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
        | Kind::Spaces
        | Kind::ClusterSettings
        | Kind::Erasures
        | Kind::LostRanges
        | Kind::Pins => Carried,
        Kind::Records => ARCHIVED,
        Kind::AuditLog => AUDIT,
        Kind::Usage => USAGE,
        Kind::DeletedTopics => DELETED,
    }
}

/// Returns whether the restore of a whole cluster brings `kind` back.
pub(crate) fn cluster_restore(kind: Kind) -> Answer {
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
        | Kind::LostRanges => Carried,
        Kind::Quotas => Partly("a user, client id or address that has quotas in the new cluster already keeps those"),
        Kind::Spaces => {
            Partly("a space of the new cluster stays, in place of one with its name or an overlapping prefix")
        }
        Kind::Records => ARCHIVED,
        Kind::Users => Partly("a user that the new cluster has already keeps its new password"),
        Kind::ClusterSettings => Partly(
            "the new cluster keeps its own name and the state of its autopilot, asks for no more replicas than it has \
             brokers, and never relaxes its `security.access`",
        ),
        Kind::Erasures => ERASURES,
        Kind::Pins => PINS,
        Kind::AuditLog => AUDIT,
        Kind::Usage => USAGE,
        Kind::DeletedTopics => DELETED,
    }
}

/// Returns whether the restore of one topic brings `kind` back.
pub(crate) fn topic_restore(kind: Kind) -> Answer {
    match kind {
        Kind::Topics | Kind::TopicSettings | Kind::LostRanges => Carried,
        Kind::Records => ARCHIVED,
        Kind::GroupOffsets => OnRequest("`--with-groups` restores them"),
        Kind::Queues => {
            LeftOut("a topic's restore changes no queue; use `flowstone queue create` or `flowstone queue alter`")
        }
        Kind::QueueProgress => {
            Partly("a queue that was created or moved after the backup begins at its own start, and may repeat jobs")
        }
        Kind::Schemas | Kind::SchemaSettings => LeftOut(
            "the registry belongs to the whole cluster; `flowstone schema import --from URL` copies another one",
        ),
        Kind::Acls => LeftOut("the ACLs that this cluster has for the topic's name apply; see `flowstone acl list`"),
        Kind::Spaces => {
            LeftOut("the space that this cluster has for the topic's name applies; see `flowstone space list`")
        }
        Kind::Users
        | Kind::Roles
        | Kind::Quotas
        | Kind::ClusterSettings
        | Kind::AuditLog
        | Kind::Usage
        | Kind::DeletedTopics => LeftOut("they belong to the whole cluster"),
        Kind::Erasures => ERASURES,
        Kind::Pins => PINS,
    }
}

/// Returns whether a restored topic has its former settings of `group`, in both kinds of restore.
pub(crate) fn restored_setting(group: SettingGroup) -> Answer {
    match group {
        SettingGroup::Keeping => Partly("`retention.ms` is raised if it would delete restored records at once"),
        SettingGroup::Durability => Partly("`min.insync.replicas` is lowered to the majority of the new replicas"),
        SettingGroup::Tuning
        | SettingGroup::Keys
        | SettingGroup::Validation
        | SettingGroup::Archive
        | SettingGroup::Protection => Carried,
        SettingGroup::Parcels => Partly("it has no effect until the new brokers have the section `[parcels]`"),
    }
}
