//! Invariant: each record of a replica, from its log start on, is in its files or in its catalog. That would also
//! be so after a crash, when the replica begins with the catalog of its durable checkpoint.

use flowstone_replication::Role;

use super::{Held, Invariant, Sight};

#[derive(Debug, Default)]
pub(super) struct LocalOrArchived;

impl Invariant for LocalOrArchived {
    fn replica(&mut self, sight: &Sight<'_>) -> Held {
        let log = sight.replica.log();
        if !log.is_offloaded() || matches!(sight.status.role, Role::Opening | Role::Pulling) {
            return Ok(());
        }
        let (start, local) = (log.log_start(), log.first_local_offset());
        let objects = log.catalog().objects();
        let covered = objects.iter().fold(start, |to, it| if it.name.first <= to { to.max(it.end) } else { to });
        let covered = covered.min(log.checkpoint().offloadable_to());
        if covered >= local {
            return Ok(());
        }
        Err(format!(
            "{}: replica {} has files from offset {local} on, and durably lists objects only from its log start {start} to {covered}",
            sight.who.tp, sight.who.replica
        ))
    }
}
