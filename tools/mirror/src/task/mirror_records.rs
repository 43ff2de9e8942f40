//! Reads records of a mirror at the destination, as any consumer does.

use std::ops::Range;
use std::time::Duration;

use flowstone_client::{Client, Cursor, Isolation, RecordRef, StartAt};
use flowstone_protocol::{Error, ErrorCode, Offset, Record, Timestamp};
use tokio::time::timeout;

use crate::requests::MirrorRecords;

/// Size at which an answer is full.
const ANSWER_BYTES: usize = 2 << 20;
/// Small, because what arrives behind the last wanted record has crossed the link in vain.
const PREFETCH_BYTES: usize = 256 << 10;
/// Time for which a read waits for one batch. The link may be slow.
const BATCH_WAIT: Duration = Duration::from_secs(30);

/// Reads the first of `offsets`. The inner error says that no batch has arrived in time.
pub(super) async fn read(
    client: &Client,
    topic: &str,
    partition: i32,
    offsets: Range<Offset>,
) -> flowstone_client::Result<Result<MirrorRecords, Error>> {
    // A read below the log start may wait at the log's end, if only empty batches were deleted.
    let consumer = client.consumer().partition_at(topic, partition, StartAt::Earliest).build().await?;
    let from = offsets.start.max(Offset::new(consumer.position(topic, partition)?));
    drop(consumer);
    // Only the leader knows where the mirror ends.
    let settings = client.consumer().rack("").isolation(Isolation::ReadCommitted);
    let mut reader = settings.prefetch_bytes(PREFETCH_BYTES).reader()?;
    reader.add(topic, partition, Cursor { offset: from.get(), leader_epoch: -1 }).await?;
    let mut read = MirrorRecords { offsets: from..from, records: Vec::new(), mirror_end: from };
    let mut bytes = 0;
    while read.offsets.end < offsets.end && bytes < ANSWER_BYTES {
        match timeout(BATCH_WAIT, reader.next()).await {
            Ok(Ok(fetched)) => {
                let wanted = fetched.batch.iter().filter(|record| record.offset() < offsets.end.get());
                read.records.extend(wanted.map(plain));
                read.offsets.end = Offset::new(fetched.next.offset).min(offsets.end);
                // A mirror has no open transaction.
                read.mirror_end = Offset::new(fetched.last_stable_offset);
                bytes += fetched.batch.memory_bytes();
            }
            _ if !read.offsets.is_empty() => break,
            Ok(Err(error)) => return Err(error),
            Err(_) => {
                let why =
                    reader.obstacle().map_or("no record has arrived".to_owned(), |error| error.message().to_owned());
                return Ok(Err(Error::new(ErrorCode::TimedOut, why)));
            }
        }
    }
    Ok(Ok(read))
}

fn plain(record: RecordRef<'_>) -> Record {
    let record = record.to_record();
    let offset = Offset::new(record.offset);
    let timestamp = Timestamp::new(record.timestamp);
    Record { offset, timestamp, key: record.key, value: record.value, headers: record.headers }
}
