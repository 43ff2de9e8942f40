//! Reads the committed records of one partition, batch by batch.

use std::time::Duration;

use flowstone_client::{Client, Isolation, OffsetInfo, Reader, RecordBatch};
use flowstone_tables::{ErrorKind, Position, Result};

use crate::topic::{cursor, of_cluster};

/// Time after which a partition that has further records counts as unreachable.
const SILENCE_MAX: Duration = Duration::from_secs(60);

pub(super) struct Records<'a> {
    client: &'a Client,
    pub(super) of: &'a OffsetInfo,
    /// `None` until there is something to read.
    reader: Option<Reader>,
    next: i64,
    /// The highest offset below which a broker has said that it may have removed tombstones.
    pub(super) tombstones_removed_to: i64,
}

impl<'a> Records<'a> {
    pub(super) fn new(client: &'a Client, of: &'a OffsetInfo, from: i64) -> Self {
        Self { client, of, reader: None, next: from, tombstones_removed_to: 0 }
    }

    /// Returns the next batch, unless all records below `end` were read. It may have records beyond `end`.
    pub(super) async fn next_below(&mut self, end: i64) -> Result<Option<RecordBatch>> {
        if self.next >= end {
            return Ok(None);
        }
        let OffsetInfo { topic, partition, .. } = self.of;
        let reader = match &mut self.reader {
            Some(reader) => reader,
            none => {
                let mut reader =
                    self.client.consumer().isolation(Isolation::ReadCommitted).reader().map_err(of_cluster)?;
                reader.add(topic, *partition, cursor(Position::at(self.next))).await.map_err(of_cluster)?;
                none.insert(reader)
            }
        };

        let Ok(fetched) = tokio::time::timeout(SILENCE_MAX, reader.next()).await else {
            return Err(
                ErrorKind::Unavailable.because(format!("partition {partition} sends nothing at offset {}", self.next))
            );
        };
        let fetched = fetched.map_err(of_cluster)?;
        self.next = fetched.next.offset;
        self.tombstones_removed_to = self.tombstones_removed_to.max(fetched.tombstones_removed_to);
        Ok(Some(fetched.batch))
    }
}
