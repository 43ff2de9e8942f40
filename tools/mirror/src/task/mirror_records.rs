//! Reads records of a mirror at the destination, as any consumer does.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use flowstone_client::{Client, Cursor, Isolation, OffsetSpec, RecordRef};
use flowstone_protocol::{Error, ErrorCode, Offset, Record, Timestamp};
use tokio::time::timeout;

use crate::requests::MirrorRecords;

/// Size at which the answers that are being read together are full.
const ANSWER_BYTES: usize = 2 << 20;
/// Small, because what arrives behind the last wanted record has crossed the link in vain.
const PREFETCH_BYTES: usize = 256 << 10;
/// Time for which a read waits for one batch. The link may be slow.
const BATCH_WAIT: Duration = Duration::from_secs(30);
/// The same for several partitions together. One that is in trouble must not hold the others up for long.
const SHARED_WAIT: Duration = Duration::from_secs(1);

/// The offsets that are wanted of one partition.
#[derive(Clone, Debug)]
pub(super) struct Wanted {
    pub(super) topic: Arc<str>,
    pub(super) partition: i32,
    pub(super) offsets: Range<Offset>,
}

/// Takes the records for the [`Wanted`] with this index.
type OnRead<'a> = dyn FnMut(usize, MirrorRecords) + Send + 'a;

/// Reads the first of `offsets`. The inner error says that no batch has arrived in time.
pub(super) async fn read(
    client: &Client,
    topic: &str,
    partition: i32,
    offsets: Range<Offset>,
) -> flowstone_client::Result<Result<MirrorRecords, Error>> {
    let wanted = [Wanted { topic: topic.into(), partition, offsets }];
    let starts = starts(client, &wanted).await?;
    let mut found = None;
    let ended = gather(client, &wanted, starts, BATCH_WAIT, &mut |_, read| found = Some(read)).await;
    match found {
        Some(read) => Ok(Ok(read)),
        None => Ok(Err(ended?.expect_err("a read without an obstacle has an answer"))),
    }
}

/// Does what [`read`] does for many partitions, with one lookup and one connection to each leader. At the first
/// obstacle it leaves out the partitions that have got nothing yet; [`read`] then tells whose obstacle it is.
pub(super) async fn read_together(client: &Client, wanted: &[Wanted], on_read: &mut OnRead<'_>) {
    if let Ok(Ok(starts)) = timeout(SHARED_WAIT, starts(client, wanted)).await {
        drop(gather(client, wanted, starts, SHARED_WAIT, on_read).await);
    }
}

/// Returns where each read begins. One below the log start may wait at the log's end, if only empty batches were deleted.
async fn starts(client: &Client, wanted: &[Wanted]) -> flowstone_client::Result<Vec<Offset>> {
    let queries = Vec::from_iter(wanted.iter().map(|one| (&*one.topic, one.partition, OffsetSpec::Start)));
    let found = client.admin().list_offsets(&queries).await?;
    Ok(wanted.iter().zip(found).map(|(one, start)| one.offsets.start.max(Offset::new(start.offset))).collect())
}

/// Reads from `starts` until each partition has its answer, or an error or a silence of `wait` ends the reading.
async fn gather(
    client: &Client,
    wanted: &[Wanted],
    starts: Vec<Offset>,
    wait: Duration,
    on_read: &mut OnRead<'_>,
) -> flowstone_client::Result<Result<(), Error>> {
    // Only the leader knows where the mirror ends.
    let settings = client.consumer().rack("").isolation(Isolation::ReadCommitted);
    let mut reader = settings.prefetch_bytes(PREFETCH_BYTES).reader()?;
    // By their indexes in `wanted`, each with the size of its batches.
    let mut open = BTreeMap::<usize, (MirrorRecords, usize)>::new();
    let place_of =
        |topic: &str, partition: i32| wanted.iter().position(|one| one.partition == partition && *one.topic == *topic);
    for (index, (one, from)) in wanted.iter().zip(starts).enumerate() {
        let read = MirrorRecords { offsets: from..from, records: Vec::new(), mirror_end: from };
        if from >= one.offsets.end {
            on_read(index, read);
        // A reader has only one position in a partition.
        } else if place_of(&one.topic, one.partition) == Some(index) {
            reader.add(&one.topic, one.partition, Cursor { offset: from.get(), leader_epoch: -1 }).await?;
            open.insert(index, (read, 0));
        }
    }

    let mut ended = Ok(Ok(()));
    while !open.is_empty() && matches!(ended, Ok(Ok(()))) {
        match timeout(wait, reader.next()).await {
            Ok(Ok(fetched)) => {
                let Some(index) = place_of(fetched.batch.topic(), fetched.batch.partition()) else { continue };
                let Some((read, bytes)) = open.get_mut(&index) else { continue };
                let end = wanted[index].offsets.end;
                read.records.extend(fetched.batch.iter().filter(|record| record.offset() < end.get()).map(plain));
                read.offsets.end = Offset::new(fetched.next.offset).min(end);
                // A mirror has no open transaction.
                read.mirror_end = Offset::new(fetched.last_stable_offset);
                *bytes += fetched.batch.memory_bytes();
            }
            Ok(Err(error)) => ended = Err(error),
            Err(_) => {
                let why =
                    reader.obstacle().map_or("no record has arrived".to_owned(), |error| error.message().to_owned());
                ended = Ok(Err(Error::new(ErrorCode::TimedOut, why)));
            }
        }

        let is_full = open.values().map(|(_, bytes)| bytes).sum::<usize>() >= ANSWER_BYTES;
        let takes_parts = is_full || !matches!(ended, Ok(Ok(())));
        let answered = open.extract_if(.., |index, (read, _)| {
            read.offsets.end >= wanted[*index].offsets.end || (takes_parts && !read.offsets.is_empty())
        });
        for (index, (read, _)) in answered {
            reader.remove(&wanted[index].topic, wanted[index].partition);
            on_read(index, read);
        }
    }
    ended
}

fn plain(record: RecordRef<'_>) -> Record {
    let record = record.to_record();
    let offset = Offset::new(record.offset);
    let timestamp = Timestamp::new(record.timestamp);
    Record { offset, timestamp, key: record.key, value: record.value, headers: record.headers }
}
