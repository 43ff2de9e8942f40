//! Reads ranges of partitions as a reader of committed records gets them, within a time limit.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};

use crate::cluster::Cluster;
use crate::consumer::{ConsumerBuilder, ConsumerRecord, Cursor, Isolation, Reader, RecordRef};
use crate::error::{Error, ErrorCode, Result};

/// Longest time for all ranges of one scan.
const SCAN_MAX: Duration = Duration::from_secs(60);
/// How far a broker may send ahead. This much is fetched in vain at the end of each range.
const PREFETCH_BYTES: usize = 512 << 10;

/// Gets each record of a range, and says whether more are wanted.
pub(crate) type Visit<'a> = dyn FnMut(RecordRef<'_>) -> ControlFlow<()> + Send + 'a;

/// Reads one range after another.
pub(crate) struct Scan {
    reader: Reader,
    /// Longest wait for one answer. The reader itself would retry for ever.
    stall_max: Duration,
    deadline: Option<Instant>,
}

impl Scan {
    pub(crate) fn new(cluster: &Arc<Cluster>) -> Result<Self> {
        Self::with(cluster, Isolation::ReadCommitted, Some(Instant::now() + SCAN_MAX))
    }

    /// Returns a scan that has no time limit, and may read up to the high watermark.
    pub(crate) fn exhaustive(cluster: &Arc<Cluster>) -> Result<Self> {
        Self::with(cluster, Isolation::ReadUncommitted, None)
    }

    fn with(cluster: &Arc<Cluster>, isolation: Isolation, deadline: Option<Instant>) -> Result<Self> {
        let settings = ConsumerBuilder::new(Arc::clone(cluster)).isolation(isolation);
        let reader = settings.prefetch_bytes(PREFETCH_BYTES).reader()?;
        Ok(Self { reader, stall_max: cluster.request_timeout(), deadline })
    }

    /// Passes the records at `offsets` to `visit`. The range must end at or before the last stable offset.
    pub(crate) async fn read(
        &mut self,
        topic: &str,
        partition: i32,
        offsets: Range<i64>,
        visit: &mut Visit<'_>,
    ) -> Result<()> {
        if offsets.is_empty() {
            return Ok(());
        }
        self.reader.add(topic, partition, Cursor { offset: offsets.start, leader_epoch: -1 }).await?;
        loop {
            if self.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                let message = format!("reading took more than {SCAN_MAX:?}; choose fewer records or partitions");
                return Err(Error::new(ErrorCode::InvalidRequest, message).at(topic, partition));
            }
            let Ok(fetched) = timeout(self.stall_max, self.reader.next()).await else {
                let silence = || Error::unreachable(format!("no records arrived for {:?}; try again", self.stall_max));
                return Err(self.reader.obstacle().unwrap_or_else(silence).at(topic, partition));
            };
            let fetched = fetched?;
            let flow = fetched.batch.iter().take_while(|it| it.offset() < offsets.end).try_for_each(&mut *visit);
            if flow.is_break() || fetched.next.offset >= offsets.end {
                self.reader.remove(topic, partition);
                return Ok(());
            }
            tokio::task::yield_now().await;
        }
    }
}

/// Copies a record, so that it does not keep the memory of its batch.
pub(crate) fn detached(record: RecordRef<'_>) -> ConsumerRecord {
    let copy = |bytes: Option<&[u8]>| bytes.map(Bytes::copy_from_slice);
    ConsumerRecord {
        topic: record.topic().into(),
        partition: record.partition(),
        offset: record.offset(),
        timestamp: record.timestamp(),
        key: copy(record.key_bytes()),
        value: copy(record.value_bytes()),
        headers: record.headers().map(|(key, value)| (Bytes::copy_from_slice(key), copy(value))).collect(),
    }
}
