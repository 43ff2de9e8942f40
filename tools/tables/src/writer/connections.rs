//! The connections that the writers of a process share.
//!
//! A client follows the metadata of all topics, so one for each table would cost the square of their number.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_client::{Client, ClientBuilder, Reader};
use flowstone_tables::Result;
use parking_lot::Mutex;

use crate::topic::of_cluster;

/// Time for which a reader is kept for the next turn. Nobody would notice the failure of its connections meanwhile.
const READER_KEPT_FOR: Duration = Duration::from_secs(1);

/// The client with which writers join their groups, and the readers that turns have left. Clones share them.
#[derive(Clone)]
pub struct Connections {
    builder: ClientBuilder,
    of_members: Arc<Mutex<Option<Client>>>,
    /// At most as many as turns have run at once, each with the end of its last one.
    readers: Arc<Mutex<Vec<(Reader, Instant)>>>,
}

impl Connections {
    /// `builder` has the settings of a client of the topics' cluster. Nothing is connected yet.
    pub fn new(builder: ClientBuilder) -> Self {
        Self { builder, of_members: Arc::default(), readers: Arc::default() }
    }

    /// Returns the client with which writers join their groups.
    pub(super) fn for_member(&self) -> Result<Client> {
        let mut of_members = self.of_members.lock();
        if let Some(client) = &*of_members {
            return Ok(client.clone());
        }
        let client = self.builder.clone().client_id("flowstone-table").connect_lazy().map_err(of_cluster)?;
        Ok(of_members.insert(client).clone())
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
