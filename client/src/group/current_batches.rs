//! Tells group members the result of a transaction that ran while its task was processing their current batch.
//!
//! A transaction learns of its batch from `Transaction::consumed`, but may fail before that call:
//!
//! 1. The closure fails on a record, and has not reached `consumed`.
//! 2. The program goes on, and asks for the next batch.
//! 3. The next commit would pass the failed batch.
//!
//! Only the program's task connects the producer with the member then. So the members are looked up by that task.

use std::sync::{Arc, Mutex, Weak};

use super::caller::Caller;
use super::shared::SharedMember;
use crate::locked;

/// The group members of this process. The lock is held only to change or copy the list.
static MEMBERS: Mutex<Vec<Weak<SharedMember>>> = Mutex::new(Vec::new());

pub(super) fn register(member: &Arc<SharedMember>) {
    let mut members = locked(&MEMBERS);
    members.retain(|member| member.strong_count() > 0);
    members.push(Arc::downgrade(member));
}

/// Reports the result of a transaction to each member whose current batch the calling task has received.
pub(crate) fn transaction_ended(is_committed: bool) {
    let members: Vec<_> = locked(&MEMBERS).iter().filter_map(Weak::upgrade).collect();
    let caller = Caller::current();
    for member in members {
        member.state().transaction_ended(caller, is_committed);
    }
}
