//! Enforces a listener's limits on the number of open connections.
//!
//! If the listener requires a login, unauthenticated connections may use a part of the total limit. When a limit is
//! reached, an unauthenticated connection is closed to admit the new one. So a flood of connections neither closes
//! authenticated ones nor keeps new clients from logging in.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;

use tokio::sync::oneshot;

/// The limit that causes a new connection to be refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    Total,
    PerAddress,
    /// The limit on the connections of all listeners together.
    Shared,
}

/// Identifies an admitted connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot {
    address: IpAddr,
    /// Serial number of the connection: how many connections the listener admitted before it.
    number: u64,
}

/// The open connections of one listener.
#[derive(Debug)]
pub(super) struct Slots {
    total_max: usize,
    per_address_max: usize,
    unauthenticated_max: usize,
    by_address: HashMap<IpAddr, FromAddress>,
    /// The addresses that have unauthenticated connections. The last one is the first to lose a connection, so a flood
    /// from a few addresses does not interrupt logins from others.
    ranking: BTreeSet<(Rank, IpAddr)>,
    total: usize,
    unauthenticated: usize,
    admitted: u64,
}

/// The number of an address's unauthenticated connections, and the serial number of the oldest.
type Rank = (usize, Reverse<u64>);

/// The open connections from one IP address, keyed by their order of admission. Each connection is stored as a
/// `oneshot::Sender`; dropping that sender closes the connection.
#[derive(Debug, Default)]
struct FromAddress {
    authenticated: HashMap<u64, oneshot::Sender<()>>,
    unauthenticated: BTreeMap<u64, oneshot::Sender<()>>,
}

impl FromAddress {
    fn count(&self) -> usize {
        self.authenticated.len() + self.unauthenticated.len()
    }

    fn rank(&self) -> Option<Rank> {
        self.unauthenticated.keys().next().map(|oldest| (self.unauthenticated.len(), Reverse(*oldest)))
    }
}

/// A new connection that was admitted under the listener's connection limits, as returned by [`Slots::admit`].
#[derive(Debug)]
pub(super) struct Admitted {
    pub(super) slot: Slot,
    /// Signal that this connection must close to make room for a newer connection.
    pub(super) evicted: oneshot::Receiver<()>,
    /// The address whose older connection was closed for this one, and the limit that required it.
    pub(super) displaced: Option<(IpAddr, Limit)>,
}

impl Slots {
    pub(super) fn new(total_max: usize, per_address_max: usize, unauthenticated_max: usize) -> Self {
        Self {
            total_max,
            per_address_max,
            unauthenticated_max,
            by_address: HashMap::new(),
            ranking: BTreeSet::new(),
            total: 0,
            unauthenticated: 0,
            admitted: 0,
        }
    }

    /// Changes the limits. Connections above a lower limit stay open.
    pub(super) fn allow(&mut self, total_max: usize, per_address_max: usize, unauthenticated_max: usize) {
        self.total_max = total_max;
        self.per_address_max = per_address_max;
        self.unauthenticated_max = unauthenticated_max;
    }

    pub(super) fn by_address(&self) -> Vec<(IpAddr, usize)> {
        self.by_address.iter().map(|(address, from)| (*address, from.count())).collect()
    }

    /// Admits a new, still unauthenticated connection from `address`, or returns the connection limit that prevents
    /// this. If the listener requires a login (`needs_login`), an older unauthenticated connection is closed to stay
    /// within the limits. Unless the listener `may_grow`, the connection needs the place of such an older one.
    pub(super) fn admit(&mut self, address: IpAddr, needs_login: bool, may_grow: bool) -> Result<Admitted, Limit> {
        let is_address_full = self.by_address.get(&address).is_some_and(|from| from.count() >= self.per_address_max);
        let reached = if is_address_full && needs_login {
            Some(Limit::PerAddress)
        } else if self.total >= self.total_max {
            Some(Limit::Total)
        } else if is_address_full {
            Some(Limit::PerAddress)
        } else {
            (!may_grow).then_some(Limit::Shared)
        };
        // Closing one connection is enough, because no count grows then.
        let waits_too_many = needs_login && self.unauthenticated >= self.unauthenticated_max;
        let displaced = match reached.or(waits_too_many.then_some(Limit::Total)) {
            None => None,
            Some(limit) if !needs_login => return Err(limit),
            Some(limit) => {
                let from = if is_address_full { address } else { self.ranking.last().ok_or(limit)?.1 };
                self.evict_from(from).ok_or(limit)?;
                Some((from, limit))
            }
        };
        let (evict, evicted) = oneshot::channel();
        let slot = Slot { address, number: self.admitted };
        self.change(address, |from| from.unauthenticated.insert(slot.number, evict).is_none());
        self.admitted += 1;
        Ok(Admitted { slot, evicted, displaced })
    }

    /// Marks a connection as authenticated, so that it is no longer closed to admit newer ones. Returns false if it is
    /// already closed or already authenticated.
    pub(super) fn authenticate(&mut self, slot: Slot) -> bool {
        self.change(slot.address, |from| {
            let evict = from.unauthenticated.remove(&slot.number);
            evict.is_some_and(|evict| from.authenticated.insert(slot.number, evict).is_none())
        })
    }

    /// Closes a connection, and stops counting it against the connection limits. A second call for the same connection
    /// has no effect.
    pub(super) fn release(&mut self, slot: Slot) {
        self.change(slot.address, |from| {
            from.unauthenticated.remove(&slot.number).or_else(|| from.authenticated.remove(&slot.number)).is_some()
        });
    }

    /// Closes the oldest unauthenticated connection from `address`. Returns `None` if there is none.
    fn evict_from(&mut self, address: IpAddr) -> Option<()> {
        let number = *self.by_address.get(&address)?.unauthenticated.keys().next()?;
        self.release(Slot { address, number });
        Some(())
    }

    /// Applies `change` to the connections from `address`, updates the counts and the ranking, and returns its result.
    fn change(&mut self, address: IpAddr, change: impl FnOnce(&mut FromAddress) -> bool) -> bool {
        let from = self.by_address.entry(address).or_default();
        if let Some(rank) = from.rank() {
            self.ranking.remove(&(rank, address));
        }
        self.total -= from.count();
        self.unauthenticated -= from.unauthenticated.len();
        let has_changed = change(from);
        self.total += from.count();
        self.unauthenticated += from.unauthenticated.len();
        self.ranking.extend(from.rank().map(|rank| (rank, address)));
        if from.count() == 0 {
            self.by_address.remove(&address);
        }
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(slots: &mut Slots, host: u8) -> Admitted {
        slots.admit([10, 0, 0, host].into(), true, true).expect("admitted")
    }

    fn log_in(slots: &mut Slots, host: u8) -> Admitted {
        let admitted = admit(slots, host);
        slots.authenticate(admitted.slot);
        admitted
    }

    fn is_open(admitted: &mut Admitted) -> bool {
        admitted.evicted.try_recv() == Err(oneshot::error::TryRecvError::Empty)
    }

    #[test]
    fn flood_keeps_a_quarter_and_closes_only_its_own_oldest_connections() {
        let mut slots = Slots::new(1024, 512, 256);
        let (mut user, mut logging_in) = (log_in(&mut slots, 1), admit(&mut slots, 2));
        let mut flood: Vec<Admitted> = (0..100_000).map(|_| admit(&mut slots, 1)).collect();
        assert!(is_open(&mut user) && is_open(&mut logging_in));
        let open: Vec<usize> = (0..flood.len()).filter(|number| is_open(&mut flood[*number])).collect();
        assert_eq!(open, (100_000 - 255..100_000).collect::<Vec<_>>());
        for admitted in flood.iter().chain([&user, &logging_in]) {
            slots.release(admitted.slot);
        }
        assert_eq!((slots.total, slots.unauthenticated, slots.by_address.len(), slots.ranking.len()), (0, 0, 0, 0));
    }

    #[test]
    fn unauthenticated_connections_give_way_at_both_limits() {
        let mut slots = Slots::new(12, 2, 3);
        let (_user, mut idle) = (log_in(&mut slots, 1), admit(&mut slots, 1));
        let _second = log_in(&mut slots, 1);
        assert!(!is_open(&mut idle));
        assert_eq!(slots.admit([10, 0, 0, 1].into(), true, true).expect_err("full"), Limit::PerAddress);
        let _others: Vec<Admitted> = (2..11).map(|host| log_in(&mut slots, host)).collect();
        let mut idle = admit(&mut slots, 20);
        let _last = log_in(&mut slots, 21);
        assert!(!is_open(&mut idle));
        assert_eq!(slots.admit([10, 0, 0, 22].into(), true, true).expect_err("full"), Limit::Total);
    }

    #[test]
    fn listener_that_may_not_grow_replaces_one_unauthenticated_connection_or_refuses() {
        let mut slots = Slots::new(100, 100, 25);
        let (mut user, mut older, mut newer) = (log_in(&mut slots, 1), admit(&mut slots, 3), admit(&mut slots, 2));
        let address = [10, 0, 0, 4].into();
        assert_eq!(slots.admit(address, false, false).expect_err("no logins"), Limit::Shared);
        let admitted = slots.admit(address, true, false).expect("in the place of another");
        assert!(is_open(&mut user) && !is_open(&mut older) && is_open(&mut newer));
        assert!(slots.authenticate(admitted.slot) && slots.authenticate(newer.slot) && !slots.authenticate(older.slot));
        assert_eq!(slots.admit(address, true, false).expect_err("all have logged in"), Limit::Shared);
    }

    #[test]
    fn without_logins_no_connection_is_closed_for_another() {
        let mut slots = Slots::new(4, 4, 1);
        let mut open: Vec<Admitted> =
            (0..4).map(|_| slots.admit([10, 0, 0, 1].into(), false, true).expect("free")).collect();
        assert_eq!(slots.admit([10, 0, 0, 2].into(), false, true).expect_err("full"), Limit::Total);
        assert!(open.iter_mut().all(is_open));
    }
}
