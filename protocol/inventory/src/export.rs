//! The answers of `flowstone export`.

use crate::answer::Answer::{self, Carried, LeftOut, Partly};
use crate::kind::Kind;

/// Returns whether the exported file contains `kind`.
pub(crate) fn answer(kind: Kind) -> Answer {
    match kind {
        Kind::Topics => Partly("only a copier can create a mirror topic"),
        Kind::TopicSettings | Kind::Queues | Kind::Roles | Kind::Acls | Kind::Quotas | Kind::Spaces => Carried,
        Kind::Records
        | Kind::GroupOffsets
        | Kind::QueueProgress
        | Kind::Erasures
        | Kind::LostRanges
        | Kind::AuditLog
        | Kind::Usage
        | Kind::DeletedTopics => LeftOut("the file describes a set-up, and is no backup"),
        Kind::Schemas => LeftOut("the file cannot keep their ids; `flowstone schema import` does"),
        Kind::SchemaSettings => Partly("the file has only the levels of compatibility"),
        Kind::Users => LeftOut("the file has no passwords; use `flowstone user create`"),
        Kind::ClusterSettings => LeftOut("they depend on a cluster's machines; use `flowstone cluster config set`"),
        Kind::Pins => LeftOut("they name the brokers of one cluster"),
    }
}
