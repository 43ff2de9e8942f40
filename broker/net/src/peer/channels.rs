//! Connections on which this broker calls other brokers.

use std::collections::HashMap;

use flowstone_protocol::BrokerId;
use parking_lot::Mutex;
use tonic::transport::Channel;

/// Connections for calls to other brokers. They are opened when needed. Snapshot transfers and relays use separate
/// connections, so that small calls do not wait behind them.
#[derive(Debug, Default)]
pub(crate) struct Channels {
    /// Open connections to other brokers, each with the address to which it was opened. The lock is held only briefly,
    /// to read or change the map.
    pub(super) open: Mutex<HashMap<(BrokerId, Lane), (String, Channel)>>,
}

impl Channels {
    /// Removes the connections to a broker. They close when their calls have ended.
    pub(crate) fn forget(&self, broker: BrokerId) {
        self.open.lock().retain(|(to, _), _| *to != broker);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Lane {
    Calls,
    Ranges,
    /// Heartbeats and measurements of the round trip. They must not wait behind a large call either, nor for a free
    /// stream while calls wait for slow disks.
    Probes,
    /// One of the connections for relays, by its number.
    Relays(usize),
}
