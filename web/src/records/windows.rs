//! Reads the windows that a merge asks for.

use flowstone_client::{ErrorCode, OffsetSpec};
use tokio::time::Instant;

use super::feed::{Fault, Feed};
use super::merge::Merge;
use super::scan::{Scanner, Tally};
use crate::failure::Failure;

/// Scans the next slice of a window, or waits for one until `deadline` at the latest.
pub(super) async fn advance(
    merge: &mut Merge,
    feed: &mut Feed,
    scanner: &mut Scanner,
    deadline: Instant,
) -> Result<Tally, Failure> {
    merge.is_narrow = feed.keeps_all();
    while let Some((partition, offsets)) = merge.open_window() {
        feed.start(partition, offsets);
    }
    let error = match feed.next(deadline).await {
        Ok(None) => return Ok(Tally::default()),
        Ok(Some(slice)) => {
            scanner.load_schemas(|decoder, parts| slice.note(decoder, parts)).await?;
            let (partition, scanner) = (slice.partition(), &*scanner);
            let records = slice.records().map(|record| {
                let mark = slice.mark_of(record);
                (record.offset(), move || scanner.scan(record.into(), mark))
            });
            let closed = merge.add(partition, records, slice.next_offset());
            return Ok(closed.inspect(|_| feed.stop(partition, merge.unread(partition))).unwrap_or_default());
        }
        Err(Fault::Fetch(error)) => error,
        Err(Fault::Other(failure)) => return Err(failure),
    };
    // Retention deletes the oldest records while a long search is on its way back to them.
    if let (ErrorCode::OffsetOutOfRange, Some(partition)) = (error.code(), error.partition()) {
        let logs = feed.topic.look_up(&[partition], OffsetSpec::Start).await?;
        if logs.iter().any(|log| merge.forget_below(partition, log.log_start)) {
            feed.stop(partition, merge.unread(partition));
            return Ok(Tally::default());
        }
    }
    Err(error.into())
}
