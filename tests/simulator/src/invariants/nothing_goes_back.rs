//! Invariant: the term, applied index, high watermark, last stable offset and log start of an open replica never
//! decrease. When a replica is opened again, it still has all entries that it had flushed, unless its disk was damaged.

use std::collections::BTreeMap;

use flowstone_protocol::{Offset, RaftIndex, Term};
use flowstone_replication::Role;

use super::super::machine::Listener;
use super::{Held, Invariant, Sight};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Seen {
    life: u64,
    term: Term,
    applied: RaftIndex,
    high_watermark: Offset,
    last_stable: Offset,
    log_start: Offset,
    /// Raft index up to which the log is flushed, according to the replica's hard state. The replica lowers this index
    /// before it truncates its log.
    flushed: RaftIndex,
}

#[derive(Debug, Default)]
pub(super) struct NothingGoesBack {
    seen: BTreeMap<Listener, Seen>,
}

impl Invariant for NothingGoesBack {
    fn replica(&mut self, sight: &Sight<'_>) -> Held {
        let Sight { who, replica, status, life, is_relaxed } = *sight;
        if matches!(status.role, Role::Opening | Role::Pulling) {
            return Ok(());
        }
        let now = Seen {
            life,
            term: status.term,
            applied: replica.applied(),
            high_watermark: status.high_watermark,
            last_stable: status.last_stable_offset,
            log_start: status.log_start,
            flushed: replica.hard_state().flushed,
        };
        let Some(before) = self.seen.insert(who, now) else { return Ok(()) };
        let went_back = if before.life == life {
            now.term < before.term
                || now.applied < before.applied
                || now.high_watermark < before.high_watermark
                || now.last_stable < before.last_stable
                || now.log_start < before.log_start
        } else {
            !is_relaxed && replica.log().last_index() < before.flushed
        };
        if went_back {
            return Err(format!("{}: replica {} was at {before:?} and is at {now:?}", who.tp, who.replica));
        }
        Ok(())
    }

    fn damaged(&mut self, who: Listener) {
        self.seen.remove(&who);
    }

    // The replica may have truncated its log in the same round in which it ended.
    fn ended(&mut self, who: Listener) {
        self.seen.remove(&who);
    }

    fn interrupted(&mut self, who: Listener) {
        self.seen.remove(&who);
    }
}
