//! Reads the checksums of one side's partitions, one partition after another.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use flowstone_client::{Client, Cursor, OffsetSpec, Reader};
use flowstone_mirror::source::{Bound, Broker, ErrorKind, FetchFrom, Link, Partition, Source};
use flowstone_protocol::Offset;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::batches;
use super::checksum::Sums;
use super::meter::Meter;
use super::named_schemas::NamedSchemas;
use crate::calls::{Known, why};
use crate::read::partition_now;
use crate::report::SIDES;
use crate::side::{Api, reworded};

/// Pause before a Kafka fetch is repeated.
const RETRY_AFTER: Duration = Duration::from_millis(250);

pub(super) struct Feed<'a> {
    api: &'a Api,
    side: usize,
    meter: &'a Meter<'a>,
    fetch_bytes: usize,
    timeout: Duration,
    topic: String,
    partition: i32,
    /// Flowstone's reader, and the offset at which it continues in the partition.
    reader: Option<Reader>,
    position: Option<i64>,
    /// A task that has the reader, and computes the next checksums, so that both sides use a core each.
    ahead: Option<JoinHandle<Known<(Reader, Sums)>>>,
    /// Kafka's partition as it was last looked up, and the connections to leaders.
    located: Option<Partition>,
    links: BTreeMap<Broker, Link>,
    /// The schemas that the records name, of all that were read since this was last taken.
    pub(super) named_schemas: NamedSchemas,
}

impl<'a> Feed<'a> {
    pub(super) fn new(api: &'a Api, side: usize, meter: &'a Meter<'a>, fetch_bytes: usize, timeout: Duration) -> Self {
        Self {
            api,
            side,
            meter,
            fetch_bytes,
            timeout,
            topic: String::new(),
            partition: 0,
            reader: None,
            position: None,
            ahead: None,
            located: None,
            links: BTreeMap::new(),
            named_schemas: NamedSchemas::default(),
        }
    }

    pub(super) fn select(&mut self, topic: String, partition: i32) {
        if let Some(reader) = &mut self.reader {
            reader.remove(&self.topic, self.partition);
        }
        self.topic = topic;
        self.partition = partition;
        self.position = None;
        self.ahead = None;
        self.located = None;
    }

    /// Returns the checksums of the first part of `offsets`. That part has at least one offset, but maybe no record.
    pub(super) async fn read(&mut self, offsets: Range<i64>, with_keys: bool) -> Known<Sums> {
        let mut sums = Sums { next: offsets.start, with_keys, ..Sums::default() };
        let read = match self.api {
            Api::Flowstone(client) => self.read_flowstone(client, &mut sums, offsets.end).await,
            Api::Kafka(source) => self.read_kafka(source, &mut sums).await,
        };
        read.map_err(|why| format!("in {}, the records from offset {} on: {why}", SIDES[self.side], offsets.start))?;
        self.meter.read(self.side, sums.bytes).await;
        self.named_schemas.add_all(std::mem::take(&mut sums.named_schemas));

        sums.records.truncate(sums.records.partition_point(|record| record.offset < offsets.end));
        sums.next = sums.next.min(offsets.end);
        Ok(sums)
    }

    /// Returns the offsets that can be read now.
    pub(super) async fn readable(&self) -> Known<Range<i64>> {
        let read = async {
            match self.api {
                Api::Flowstone(client) => {
                    let query = [(self.topic.as_str(), self.partition, OffsetSpec::End)];
                    let found = client.admin().list_offsets_linearizable(&query).await.map_err(why)?.remove(0);
                    Known::Ok(found.log_start..found.last_stable_offset)
                }
                Api::Kafka(source) => {
                    let partition = partition_now(source, &self.topic, self.partition).await?;
                    let offset = async |bound| source.offsets(&[&partition], bound).await.remove(0).map_err(reworded);
                    Ok(offset(Bound::Start).await?.get()..offset(Bound::Stable).await?.get())
                }
            }
        };
        read.await.map_err(|why| format!("in {}, {why}", SIDES[self.side]))
    }

    async fn read_flowstone(&mut self, client: &Client, sums: &mut Sums, end: i64) -> Known<()> {
        let Sums { next: from, with_keys, .. } = *sums;
        let continues = self.position.take() == Some(from);
        let (reader, read) = match self.ahead.take().filter(|_| continues) {
            Some(task) => task.await.map_err(why)??,
            None => {
                let new = || client.consumer().prefetch_bytes(self.fetch_bytes).reader().map_err(why);
                let mut reader = self.reader.take().map_or_else(new, Ok)?;
                if !continues {
                    reader.remove(&self.topic, self.partition);
                    let cursor = Cursor { offset: from, leader_epoch: -1 };
                    reader.add(&self.topic, self.partition, cursor).await.map_err(why)?;
                }
                next_sums(reader, from, with_keys, self.timeout).await?
            }
        };
        // A caller that has come back once will most likely read to the end.
        if continues && read.next < end {
            self.ahead = Some(tokio::spawn(next_sums(reader, read.next, with_keys, self.timeout)));
        } else {
            self.reader = Some(reader);
        }
        self.position = Some(read.next);
        *sums = read;
        Ok(())
    }

    async fn read_kafka(&mut self, source: &Source, sums: &mut Sums) -> Known<()> {
        let began = Instant::now();
        while let Some(obstacle) = self.fetch(source, sums).await? {
            if began.elapsed() >= self.timeout {
                return Err(obstacle);
            }
            sleep(RETRY_AFTER).await;
        }
        Ok(())
    }

    /// Fetches once from Kafka. Returns the obstacle if nothing has come, and another attempt may help.
    async fn fetch(&mut self, source: &Source, sums: &mut Sums) -> Known<Option<String>> {
        let partition = match self.located.take() {
            Some(partition) => partition,
            None => partition_now(source, &self.topic, self.partition).await?,
        };
        let Some(leader) = &partition.leader else { return Ok(Some("the partition has no leader".to_owned())) };
        let from = sums.next;
        let bytes_max = self.fetch_bytes;
        let fetched = async {
            let mut link = match self.links.remove(leader) {
                Some(link) => link,
                None => source.connect(leader).await?,
            };
            let asked = [FetchFrom { partition: &partition, offset: Offset::new(from), bytes_max }];
            let fetched = link.fetch(&asked, bytes_max, RETRY_AFTER).await?.remove(0);
            self.links.insert(leader.clone(), link);
            fetched
        }
        .await;
        match fetched {
            Ok(fetched) => batches::add(&fetched, sums).map_err(why)?,
            Err(error) if matches!(error.kind, ErrorKind::Unreachable | ErrorKind::Outdated) => {
                return Ok(Some(reworded(error)));
            }
            Err(error) => return Err(reworded(error)),
        }
        self.located = Some(partition);
        Ok((sums.next == from).then(|| silence(self.timeout)))
    }
}

/// Returns the checksums of the reader's next records, which begin at `from`. A reader that fails is dropped.
async fn next_sums(mut reader: Reader, from: i64, with_keys: bool, patience: Duration) -> Known<(Reader, Sums)> {
    let mut sums = Sums { next: from, with_keys, ..Sums::default() };
    while sums.next <= from {
        let Ok(fetched) = timeout(patience, reader.next()).await else {
            return Err(reader.obstacle().map_or_else(|| silence(patience), why));
        };
        let fetched = fetched.map_err(why)?;
        sums.records.reserve(fetched.batch.len());
        for record in &fetched.batch {
            let content = [record.key_bytes(), record.value_bytes()];
            sums.add((record.offset(), record.timestamp()), content, record.headers());
        }
        sums.next = fetched.next.offset;
    }
    Ok((reader, sums))
}

fn silence(patience: Duration) -> String {
    format!("nothing has come for {patience:?}; --timeout allows more")
}
