//! The connections that the writers of a process share.
//!
//! A client follows the metadata of all topics, so one for each table would cost the square of their number.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use flowstone_client::{Client, ClientBuilder, Reader};
use flowstone_tables::Result;
use parking_lot::Mutex;

use crate::topic::of_cluster;

/// Most members of groups on one client. Each keeps a call open, of which a connection has 256 by default.
const MEMBERS_PER_CLIENT: usize = 32;
/// Time for which a reader is kept for the next turn. Nobody would notice the failure of its connections meanwhile.
const READER_KEPT_FOR: Duration = Duration::from_secs(1);

/// The clients with which writers join their groups, and the readers that turns have left. Clones share them.
#[derive(Clone)]
pub struct Connections {
    builder: ClientBuilder,
    clients: Arc<Mutex<Vec<Weak<Client>>>>,
    /// At most as many as turns have run at once, each with the end of its last one.
    readers: Arc<Mutex<Vec<(Reader, Instant)>>>,
}

impl Connections {
    /// `builder` has the settings of a client of the topics' cluster. Nothing is connected yet.
    pub fn new(builder: ClientBuilder) -> Self {
        Self { builder, clients: Arc::default(), readers: Arc::default() }
    }

    /// Returns a client for one more member, which counts until the result is dropped.
    pub(super) fn for_member(&self) -> Result<Arc<Client>> {
        let mut clients = self.clients.lock();
        clients.retain(|client| client.strong_count() > 0);
        if let Some(client) = clients.iter().filter(|it| it.strong_count() < MEMBERS_PER_CLIENT).find_map(Weak::upgrade)
        {
            return Ok(client);
        }
        let client = Arc::new(self.builder.clone().client_id("flowstone-table").connect_lazy().map_err(of_cluster)?);
        clients.push(Arc::downgrade(&client));
        Ok(client)
    }

    /// Returns a reader without partitions that is connected already, if a turn has just left one.
    pub(super) fn take_reader(&self) -> Option<Reader> {
        let mut readers = self.readers.lock();
        readers.retain(|(_, since)| since.elapsed() < READER_KEPT_FOR);
        readers.pop().map(|(reader, _)| reader)
    }

    /// Keeps a reader without partitions for the next turn of any table.
    pub(super) fn leave_reader(&self, reader: Reader) {
        self.readers.lock().push((reader, Instant::now()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn members_share_clients_and_an_ended_one_makes_room() {
        // The clients' tasks never run, since this test does not wait.
        let connections = Connections::new(Client::builder("127.0.0.1:1"));
        let mut members = Vec::from_iter((0..2 * MEMBERS_PER_CLIENT).map(|_| connections.for_member().unwrap()));
        members.swap_remove(0);
        members.push(connections.for_member().unwrap());
        assert_eq!(connections.clients.lock().len(), 2);

        members.push(connections.for_member().unwrap());
        assert_eq!(connections.clients.lock().len(), 3);
    }
}
