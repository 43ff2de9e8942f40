//! Chooses the connection for a relay, and limits the relays to each broker.

use std::collections::HashMap;
use std::sync::Arc;

use flowstone_protocol::{BrokerId, Error, ErrorCode};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::peer::channels::Lane;
use crate::peer::config::{RELAY_CONNECTIONS_MAX, STREAMS_PER_CONNECTION};

/// Counts the relays on each connection to another broker.
#[derive(Debug, Default)]
pub(crate) struct RelayLanes {
    /// The free streams of each connection. Locked only to choose one.
    free: Mutex<HashMap<(BrokerId, Lane), Arc<Semaphore>>>,
}

impl RelayLanes {
    /// Takes a stream of the first connection to `to` that has one free.
    pub(in crate::peer) fn take(&self, to: BrokerId) -> Result<(Lane, OwnedSemaphorePermit), Error> {
        let (mut free, streams) = (self.free.lock(), STREAMS_PER_CONNECTION as usize);
        let taken = (0..RELAY_CONNECTIONS_MAX).map(Lane::Relays).find_map(|lane| {
            let free = free.entry((to, lane)).or_insert_with(|| Arc::new(Semaphore::new(streams)));
            Some((lane, Arc::clone(free).try_acquire_owned().ok()?))
        });
        taken.ok_or_else(|| {
            let message = format!(
                "this broker already relays {} connections of HTTP users to broker {to}; try again later, or spread \
                 the requests over all brokers",
                RELAY_CONNECTIONS_MAX * streams
            );
            Error::new(ErrorCode::Overloaded, message)
        })
    }
}
