//! Shares out what a broker has a limited amount of: reads, searches, memory. One user gets half.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use flowstone_client::ErrorCode;
use parking_lot::Mutex;

use crate::failure::Failure;

/// A limited number of units. Clones share them.
#[derive(Clone, Debug)]
pub struct Slots {
    /// The units in a refusal, such as `searches (limits.http_searches)`.
    what: &'static str,
    max: Arc<AtomicUsize>,
    /// Taken units by principal. A principal without any has no entry. Nothing awaits under the lock.
    taken: Arc<Mutex<HashMap<Arc<str>, usize>>>,
}

/// Units that one user has taken. Dropping it frees them.
pub(super) struct Slot {
    slots: Slots,
    principal: Arc<str>,
    units: usize,
}

impl Slots {
    pub(super) fn new(what: &'static str, max: usize) -> Self {
        Self { what, max: Arc::new(max.into()), taken: Arc::default() }
    }

    /// Returns the limit.
    pub fn max(&self) -> usize {
        self.max.load(Ordering::Relaxed)
    }

    /// Changes the limit. Units above a lower limit stay taken.
    pub fn allow(&self, max: usize) {
        self.max.store(max, Ordering::Relaxed);
    }

    /// Returns the taken units by principal.
    pub fn taken(&self) -> HashMap<Arc<str>, usize> {
        self.taken.lock().clone()
    }

    pub(super) fn take(&self, principal: &str, units: usize) -> Result<Slot, Failure> {
        let mut slot = Slot { slots: self.clone(), principal: principal.into(), units: 0 };
        slot.resize(units).map(|()| slot)
    }
}

impl Slot {
    /// Returns a slot of the same user, without units.
    pub(super) fn another(&self) -> Self {
        Self { slots: self.slots.clone(), principal: Arc::clone(&self.principal), units: 0 }
    }

    /// Takes or frees units, so that the slot has `units`. A refusal changes nothing.
    pub(super) fn resize(&mut self, units: usize) -> Result<(), Failure> {
        if units == self.units {
            return Ok(());
        }
        let (Slots { what, max, taken }, principal) = (&self.slots, &self.principal);
        let max = max.load(Ordering::Relaxed);
        let mut taken = taken.lock();
        let own = taken.get(principal).copied().unwrap_or(0) - self.units + units;
        let refuse = |message| Err(Failure::new(ErrorCode::Overloaded, message));
        if units > self.units && taken.values().sum::<usize>() - self.units + units > max {
            return refuse(format!("this broker is at its limit of {max} {what}; try again later, or use another"));
        }
        let half = max.div_ceil(2);
        if units > self.units && own > half {
            return refuse(format!(
                "{principal} may have {half} of this broker's {max} {what}; end a read, or try later"
            ));
        }
        match own {
            0 => taken.remove(principal),
            _ => taken.insert(Arc::clone(principal), own),
        };
        self.units = units;
        Ok(())
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        // Freeing is never refused.
        let _ = self.resize(0);
    }
}

/// The body of an answer, or a part of it. Its slot is taken until the connection has sent it.
pub(super) struct Counted<T>(pub(super) T, #[expect(dead_code, reason = "it is only dropped")] pub(super) Slot);

impl<T: AsRef<[u8]>> AsRef<[u8]> for Counted<T> {
    fn as_ref(&self) -> &[u8] {
        self.0.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_above_a_lowered_limit_can_be_freed() {
        let slots = Slots::new("reads", 2);
        slots.allow(8);
        let held: Vec<Slot> = (0..4).map(|_| slots.take("ann", 1).expect("within the raised limit")).collect();
        slots.allow(2);
        assert!(slots.take("bob", 1).is_err());
        drop(held);
        assert!(slots.taken().is_empty());
    }

    #[test]
    fn one_user_gets_half_and_dropped_slots_are_free() {
        let slots = Slots::new("searches", 5);
        let refusal = |user| slots.take(user, 1).err().map(|failure| failure.message().to_owned()).unwrap_or_default();
        let (mut first, second) = (slots.take("ann", 2).expect("first"), slots.take("ann", 1).expect("second"));
        assert!(refusal("ann").starts_with("ann may have 3 of this broker's 5 searches") && first.resize(3).is_err());
        let last = slots.take("bob", 2).expect("the last");
        assert!(refusal("cy").starts_with("this broker is at its limit of 5 searches"));
        first.resize(1).expect("freed");
        assert_eq!(refusal("ann"), "");
        drop((first, second, last));
        assert!(slots.taken.lock().is_empty());
    }
}
