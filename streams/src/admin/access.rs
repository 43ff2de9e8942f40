//! Reads and writes an app's topics and groups. Unlike the app, a command gives up when a broker stays away.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use flowstone_client::{Client, Cursor, ErrorCode, GroupDescription, Record};

use super::{Exit, Failure, Outcome};
use crate::engine::{Extent, OwnedRecord, Raw};
use crate::runtime::lookups;
use crate::store::Pair;

const PREFETCH_BYTES: usize = 4 << 20;
/// Most memory for the newest records of one partition. A topic of somebody else may have the name of a manifest.
const NEWEST_BYTES_MAX: usize = 16 << 20;
/// Offsets at the end of a partition in which a key is looked for first.
const TAIL_OFFSETS: i64 = 1000;

/// A command's way to the cluster.
pub struct Access {
    pub client: Client,
    /// Longest wait for one answer.
    pub timeout: Duration,
    /// Prints a line for the user, apart from the result.
    pub say: fn(&str),
}

impl Access {
    /// Returns 0 if there is no such topic.
    pub(super) async fn partitions(&self, topic: &str) -> Outcome<i32> {
        match self.client.partition_count(topic).await {
            Err(error) if error.is_not_found() => Ok(0),
            count => Ok(count?),
        }
    }

    /// Returns the extent of each partition of a topic, and none if there is no such topic.
    pub(super) async fn extents(&self, topic: &str) -> Outcome<Vec<Extent>> {
        let partitions: Vec<_> = (0..self.partitions(topic).await?).map(|number| (topic.to_owned(), number)).collect();
        if partitions.is_empty() {
            return Ok(Vec::new());
        }
        Ok(lookups::extents(&self.client, &partitions, true).await?)
    }

    pub(super) async fn extent(&self, topic: &str, partition: i32) -> Outcome<Extent> {
        Ok(lookups::extents(&self.client, &[(topic.to_owned(), partition)], true).await?.pop().unwrap_or_default())
    }

    /// Returns `None` if there is no such group.
    pub(super) async fn group(&self, name: &str) -> Outcome<Option<GroupDescription>> {
        match self.client.admin().describe_group(name).await {
            Err(error) if error.code() == ErrorCode::UnknownGroup => Ok(None),
            group => Ok(Some(group?)),
        }
    }

    /// Passes the committed records with these offsets to `visit`, and waits for the open transactions among them.
    /// Returns each offset below which an answer may have lacked tombstones.
    pub(super) async fn read(
        &self,
        topic: &str,
        partition: i32,
        offsets: Range<i64>,
        mut visit: impl FnMut(Raw<'_>) -> Outcome,
    ) -> Outcome<BTreeSet<i64>> {
        let (mut next, mut tombstones_removed_to) = (offsets.start, BTreeSet::new());
        let mut reader = self.client.consumer().prefetch_bytes(PREFETCH_BYTES).reader()?;
        reader.add(topic, partition, Cursor { offset: next, leader_epoch: -1 }).await?;
        while next < offsets.end {
            let Ok(fetched) = tokio::time::timeout(self.timeout, reader.next()).await else {
                let message = format!(
                    "partition {partition} of `{topic}` cannot be read beyond offset {next}: its leader is away, or a \
                     transaction is open there; see `flowstone txn list`, or try again with a longer --timeout"
                );
                return Err(Failure::new(Exit::Unreachable, message));
            };
            let fetched = fetched?;
            for record in fetched.batch.iter().filter(|record| offsets.contains(&record.offset())) {
                visit(Raw::from(record))?;
            }
            tombstones_removed_to.insert(fetched.tombstones_removed_to);
            next = fetched.next.offset;
        }
        Ok(tombstones_removed_to)
    }

    /// Returns the newest record of each key among these offsets.
    pub(super) async fn newest(&self, topic: &str, partition: i32, offsets: Range<i64>) -> Outcome<Vec<OwnedRecord>> {
        let size = |record: &OwnedRecord| {
            size_of::<OwnedRecord>() + record.key.iter().chain(&record.value).map(Vec::len).sum::<usize>()
        };
        let (mut newest, mut bytes) = (BTreeMap::new(), 0);
        self.read(topic, partition, offsets, |raw| {
            let record = owned(raw);
            bytes += size(&record);
            bytes -= newest.insert(record.key.clone(), record).map_or(0, |old| size(&old));
            if bytes > NEWEST_BYTES_MAX {
                let message = format!("`{topic}` holds more than an app writes there; check the app's name");
                return Err(Failure::new(Exit::NotFound, message));
            }
            Ok(())
        })
        .await?;
        Ok(newest.into_values().collect())
    }

    /// Returns the committed value of a key. It reads ever longer pieces from the end, so a recent change costs little.
    pub(super) async fn value(&self, topic: &str, partition: i32, key: &[u8]) -> Outcome<Option<Vec<u8>>> {
        let Extent { start, mut end, .. } = self.extent(topic, partition).await?;
        let (mut length, mut found): (i64, Option<OwnedRecord>) = (TAIL_OFFSETS, None);
        while found.is_none() && end > start {
            let from = start.max(end - length);
            self.read(topic, partition, from..end, |raw| {
                if raw.key == Some(key) {
                    found = Some(owned(raw));
                }
                Ok(())
            })
            .await?;
            (end, length) = (from, length.saturating_mul(8));
        }
        Ok(found.and_then(|record| record.value))
    }

    /// Writes records, each into the partition with its number, and waits until they are stored.
    pub(super) async fn write(&self, topic: &str, records: Vec<(i32, Pair)>) -> Outcome {
        if records.is_empty() {
            return Ok(());
        }
        let producer = self.client.producer().build().await?;
        let mut acks = Vec::new();
        for (partition, (key, value)) in records {
            acks.push(producer.send(Record::to(topic).partition(partition).key(key).value(value)).await?);
        }
        producer.close(self.timeout).await?;
        for ack in acks {
            ack.await?;
        }
        Ok(())
    }
}

fn owned(Raw { offset, timestamp, key, value }: Raw<'_>) -> OwnedRecord {
    let (key, value) = (key.map(<[u8]>::to_vec), value.map(<[u8]>::to_vec));
    OwnedRecord { offset, timestamp, key, value, headers: Vec::new() }
}
