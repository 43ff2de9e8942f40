//! [`Logs`]: reads a frozen partition of the former source, and the promoted partition that should continue it.

use std::collections::btree_map::{BTreeMap, Entry};
use std::ops::Range;
use std::time::Duration;

use flowstone_client::Client;
use flowstone_client::admin::PartitionDescription;
use flowstone_protocol::{Offset, Record};

use crate::batches::{Decoded, decode};
use crate::compare::{Comparison, Step, Verdict};
use crate::file::MirrorFile;
use crate::requests::MirrorRecords;
use crate::settings::Settings;
use crate::source::{Bound, Broker, FetchFrom, Fetched, Link, Partition, Source};
use crate::task::mirror_records;

/// Time for which a fetch waits. A broker that must load the records from its archive has none to send at once.
const FETCH_WAIT: Duration = Duration::from_secs(10);

/// One connection to each leader of the promoted partitions.
pub(super) struct Links<'a> {
    source: &'a Source,
    open: BTreeMap<Broker, Link>,
}

impl<'a> Links<'a> {
    pub(super) fn new(source: &'a Source) -> Self {
        Self { source, open: BTreeMap::new() }
    }

    async fn of_leader(&mut self, partition: &Partition) -> Result<&mut Link, String> {
        let Some(leader) = partition.leader.clone() else {
            return Err(format!("the promoted partition {} has no leader", partition.index));
        };
        match self.open.entry(leader) {
            Entry::Occupied(open) => Ok(open.into_mut()),
            Entry::Vacant(place) => {
                let link = self.source.connect(place.key()).await.map_err(|error| error.message)?;
                Ok(place.insert(link))
            }
        }
    }
}

pub(super) struct Logs<'a> {
    former: &'a Client,
    former_topic: &'a str,
    link: &'a mut Link,
    pub(super) partition: &'a Partition,
    /// The offsets of the former source's partition.
    pub(super) own: Range<Offset>,
    /// The offsets of the promoted partition, when it was opened.
    pub(super) promoted: Range<Offset>,
    /// Its last stable offset at that time.
    pub(super) promoted_stable: Offset,
}

impl<'a> Logs<'a> {
    pub(super) async fn open(
        former: &'a Client,
        former_topic: &'a str,
        own: &PartitionDescription,
        partition: &'a Partition,
        links: &'a mut Links<'_>,
    ) -> Result<Self, String> {
        let link = links.of_leader(partition).await?;
        let start = offset_of(link, partition, Bound::Start).await?;
        let promoted_stable = offset_of(link, partition, Bound::Stable).await?;
        let end = offset_of(link, partition, Bound::End).await?;

        let own = Offset::new(own.log_start)..Offset::new(own.high_watermark);
        Ok(Self { former, former_topic, link, partition, own, promoted: start..end, promoted_stable })
    }

    /// Returns the offsets that both logs have.
    pub(super) fn shared(&self) -> Range<Offset> {
        self.own.start.max(self.promoted.start)..self.own.end.min(self.promoted.end)
    }

    /// Reads the first of the former source's `offsets`.
    pub(super) async fn read_own(&self, offsets: Range<Offset>) -> Result<MirrorRecords, String> {
        read(self.former, self.former_topic, self.partition.index.get(), offsets).await
    }

    /// Returns the offset of the former source's first committed record among `offsets`.
    pub(super) async fn first_own_record(&self, offsets: Range<Offset>) -> Result<Option<Offset>, String> {
        let mut offsets = self.own.start.max(offsets.start)..self.own.end.min(offsets.end);
        while !offsets.is_empty() {
            let part = self.read_own(offsets.clone()).await?;
            if let Some(first) = part.records.first() {
                return Ok(Some(first.offset));
            }
            offsets.start = part.offsets.end;
        }
        Ok(None)
    }

    /// Counts the former source's committed records from `from` on.
    pub(super) async fn count_own(&self, from: Offset) -> Result<u64, String> {
        count(self.former, self.former_topic, self.partition.index.get(), from..self.own.end).await
    }

    /// Fetches the promoted partition's batches.
    pub(super) async fn fetch(&mut self, offset: Offset) -> Result<Fetched, String> {
        let bytes_max = Settings::default().fetch_bytes;
        let wait = if offset < self.promoted_stable { FETCH_WAIT } else { Duration::ZERO };
        let asked = [FetchFrom { partition: self.partition, offset, bytes_max }];

        let mut answers = self.link.fetch(&asked, bytes_max, wait).await.map_err(|error| error.message)?;
        answers.pop().ok_or_else(|| self.unreadable(offset))?.map_err(|error| error.message)
    }

    /// Reads the first of the promoted partition's `offsets`. Only a read at its stable end makes no progress.
    async fn read_promoted(&mut self, offsets: Range<Offset>) -> Result<Decoded, String> {
        let from = offsets.start;
        let decoded = decode(&self.fetch(from).await?, offsets).map_err(|stop| stop.to_string())?;
        if decoded.next <= from && from < self.promoted_stable {
            return Err(self.unreadable(from));
        }
        Ok(decoded)
    }

    fn unreadable(&self, offset: Offset) -> String {
        format!("the promoted partition {} cannot be read at offset {offset} now", self.partition.index)
    }

    /// Passes the promoted partition's committed records among `offsets` to `visit`, until that returns false.
    pub(super) async fn visit_promoted(
        &mut self,
        mut offsets: Range<Offset>,
        mut visit: impl FnMut(&Record) -> bool,
    ) -> Result<(), String> {
        offsets.end = offsets.end.min(self.promoted_stable);
        while !offsets.is_empty() {
            let read = self.read_promoted(offsets.clone()).await?;
            if !read.records.iter().filter(|record| offsets.contains(&record.offset)).all(&mut visit) {
                break;
            }
            offsets.start = read.next;
        }
        Ok(())
    }

    /// Runs one of the copier's comparisons. It reads the promoted partition up to `end` at most.
    pub(super) async fn compare(&mut self, mut comparison: Comparison, end: Offset) -> Result<Verdict, String> {
        loop {
            let verdict = match comparison.step() {
                Step::Mirror(offsets) => comparison.mirror_read(&self.read_own(offsets).await?),
                Step::Source(offset) => comparison.source_read(&self.read_promoted(offset..end).await?),
            };
            if let Some(verdict) = verdict {
                return Ok(verdict);
            }
        }
    }
}

async fn offset_of(link: &mut Link, partition: &Partition, bound: Bound) -> Result<Offset, String> {
    let mut answers = link.offsets(&[partition], bound).await.map_err(|error| error.message)?;
    let unanswered = || format!("the promoted partition {} does not tell its offsets", partition.index);
    answers.pop().ok_or_else(unanswered)?.map_err(|error| error.message)
}

/// Reads the first of `offsets` as a consumer does.
pub(super) async fn read(
    client: &Client,
    topic: &str,
    partition: i32,
    offsets: Range<Offset>,
) -> Result<MirrorRecords, String> {
    let answer = mirror_records::read(client, topic, partition, offsets).await;
    answer.map_err(|error| error.to_string())?.map_err(|error| error.message)
}

/// Counts the committed records among `offsets`.
pub(super) async fn count(
    client: &Client,
    topic: &str,
    partition: i32,
    mut offsets: Range<Offset>,
) -> Result<u64, String> {
    let mut count = 0;
    while !offsets.is_empty() {
        let part = read(client, topic, partition, offsets.clone()).await?;
        count += part.records.len() as u64;
        offsets.start = part.offsets.end;
    }
    Ok(count)
}

/// Connects to the promoted cluster's client ports.
pub(super) async fn promoted_client(file: &MirrorFile, timeout: Duration) -> Result<Client, String> {
    let source = Source::new(file.from.clone());
    let cluster = source.cluster(&|name| file.topics.matches(name)).await.map_err(|error| error.message)?;
    let client = source.client(&cluster, timeout).await.map_err(|error| error.message)?;
    client.ok_or_else(|| "`from` does not tell its client ports; set `from.server`".to_owned())
}
