//! Writes and reads the internal topics that brokers fill with plain records: `__audit` and `__usage`.

use bytes::Bytes;
use flowstone_protocol::{
    BatchHeader, Compression, Error, ErrorCode, Offset, RecordBatchBuilder, Timestamp, TopicPartition,
};
use flowstone_replication::{Acks, OffsetQuery, Produce, Reply};
use tokio::sync::oneshot;

use super::lookup::find_offset;
use super::offsets::confirm_leadership;
use super::read::{PartitionReader, ReadFrom};
use crate::node::Node;
use crate::routing::local_replica;

/// Size of the batches that one read returns.
const READ_BYTES: usize = 1 << 20;

/// Appends `values` as one batch to a partition that this broker leads, and returns when they are committed.
pub async fn append(node: &Node, tp: TopicPartition, compression: Compression, values: &[Bytes]) -> Result<(), Error> {
    let partition = local_replica(node, tp)?;
    node.disk_space.check()?;
    let (mut batch, now) = (RecordBatchBuilder::new(compression), node.clock.stamp());
    for value in values {
        batch.append(now, None, Some(value), [])?;
    }
    let batch = batch.build();
    let header = BatchHeader::parse(&batch)?;
    let permit = partition.replica.reserve(batch.len()).await;
    let (sender, appended) = oneshot::channel();
    let reply = Reply::new(move |produced| drop(sender.send(produced)));
    partition.replica.append(Produce {
        batch,
        header,
        number: None,
        keys: None,
        passes_holds: true,
        acks: Acks::Quorum,
        permit,
        reply,
    });
    appended.await.map_err(|_| Error::shutting_down())?.map(drop)
}

/// Reads a partition that this broker leads, up to the end that the partition had when the scan began.
#[derive(Debug)]
pub struct Scan {
    reader: PartitionReader,
    next: Offset,
    end: Offset,
}

impl Scan {
    /// Begins at the first record that was written at `time` or later.
    pub async fn since(node: &Node, tp: TopicPartition, time: Timestamp) -> Result<Self, Error> {
        let partition = local_replica(node, tp)?;
        confirm_leadership(node, &partition).await?;
        let end = partition.replica.status().high_watermark;
        let next = find_offset(node, &partition, OffsetQuery::Timestamp(time)).await?.map_or(end, |found| found.offset);
        let from = ReadFrom {
            offset: next,
            last_epoch: None,
            any_replica: false,
            known_high_watermark: None,
            committed: false,
        };
        Ok(Self { reader: PartitionReader::new(partition, from), next, end })
    }

    /// Returns the next verified batches, in chunks of whole ones; `None` at the end.
    pub async fn batches(&mut self, node: &Node) -> Result<Option<Vec<Bytes>>, Error> {
        while self.next < self.end {
            let read = self.reader.read_now(READ_BYTES).await;
            let Some(answer) = self.reader.finish(node, read)? else { continue };
            if answer.bytes.next <= self.next {
                return Err(Error::new(ErrorCode::LeaderNotReady, "the partition's leader has changed; try again"));
            }
            self.next = answer.bytes.next;
            return Ok(Some(answer.bytes.chunks));
        }
        Ok(None)
    }
}
