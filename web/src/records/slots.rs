//! Counts what runs at once on a broker, in all and for each user.

use std::collections::HashMap;
use std::sync::Arc;

use flowstone_client::ErrorCode;
use parking_lot::Mutex;

use crate::failure::Failure;

/// Taken slots by principal. A principal without slots has no entry. Nothing awaits under the lock.
type Taken = Arc<Mutex<HashMap<String, usize>>>;

/// A limited number of slots, of which one user gets half.
pub(super) struct Slots {
    what: &'static str,
    setting: &'static str,
    max: usize,
    taken: Taken,
}

/// One slot. Dropping it frees it.
pub(super) struct Slot {
    principal: String,
    taken: Taken,
}

impl Slots {
    pub(super) fn new(what: &'static str, setting: &'static str, max: usize) -> Self {
        Self { what, setting, max, taken: Taken::default() }
    }

    pub(super) fn take(&self, principal: &str) -> Result<Slot, Failure> {
        let Self { what, setting, max, .. } = *self;
        let mut taken = self.taken.lock();
        let own = taken.get(principal).copied().unwrap_or(0);
        let refusal = if taken.values().sum::<usize>() >= max {
            format!("this broker runs {max} {what} at once ({setting}); try again later, or use another broker")
        } else if own >= max.div_ceil(2) {
            format!("{principal} runs {own} {what} on this broker, which is half of {setting}; end one, or try later")
        } else {
            taken.insert(principal.to_owned(), own + 1);
            return Ok(Slot { principal: principal.to_owned(), taken: Arc::clone(&self.taken) });
        };
        Err(Failure::new(ErrorCode::Overloaded, refusal))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut taken = self.taken.lock();
        match taken.get_mut(&self.principal) {
            Some(own @ 2..) => *own -= 1,
            _ => _ = taken.remove(&self.principal),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_user_gets_half_and_dropped_slots_are_free() {
        let slots = Slots::new("searches", "limits.http_searches", 3);
        let refusal = |user| slots.take(user).err().map(|failure| failure.message().to_owned()).unwrap_or_default();
        let mut held = vec![slots.take("ann").expect("first"), slots.take("ann").expect("second")];
        assert!(refusal("ann").starts_with("ann runs 2 searches"));
        held.push(slots.take("bob").expect("the last"));
        assert!(refusal("cy").starts_with("this broker runs 3 searches"));
        held.remove(0);
        assert_eq!(refusal("ann"), "");
        held.clear();
        assert!(slots.taken.lock().is_empty());
    }
}
