//! Reads what an earlier version of an app has left in its shuffles and changelogs.

use std::collections::BTreeSet;
use std::ops::Range;

use flowstone_client::placement::KeyPartitioner;
use flowstone_client::{Client, ErrorCode, GroupDescription, StartAt, StopAt};

use super::existing;
use crate::engine::{Extent, Ledger, OwnedRecord, Raw, shuffle, tag};
use crate::error::Result;
use crate::manifest::StoreEntry;
use crate::manifest::change::Holder;
use crate::manifest::placement::{PARTITIONERS, Survey};
use crate::operators::lookup::is_waiting;
use crate::plan::tasks_topic;
use crate::runtime::lookups::{extents, newest_records};

const PREFETCH_BYTES: usize = 4 << 20;

/// Returns `None` if there is no such group.
pub(super) async fn group(client: &Client, app: &str) -> Result<Option<GroupDescription>> {
    match client.admin().describe_group(app).await {
        Err(error) if error.code() == ErrorCode::UnknownGroup => Ok(None),
        group => Ok(Some(group?)),
    }
}

/// Returns how many records of a shuffle, or pages of a lookup, this version would never process.
pub(super) async fn count(client: &Client, app: &str, topic: &str, holder: &Holder) -> Result<u64> {
    match holder {
        Holder::Shuffle(reads) => unread(client, app, topic, reads.unwrap_or(|_| false)).await,
        Holder::Lookup => waiting(client, topic).await,
    }
}

async fn unread(client: &Client, app: &str, topic: &str, reads: fn(Raw<'_>) -> bool) -> Result<u64> {
    let (Some(found), tasks) = (existing(client, topic).await?, tasks_topic(app)) else { return Ok(0) };
    let (numbers, mut of_tasks) = (existing(client, &tasks).await?.map_or(0, |it| it.partitions), Vec::new());
    for number in 0..numbers.min(found.partitions) {
        let mut ledger = Ledger::of(newest_records(client, &tasks, number).await?.iter().map(OwnedRecord::raw))?;
        of_tasks.push(ledger.inputs.remove(topic).filter(|it| it.topic_id == found.id).map(|it| it.offset));
    }
    // Reading the ledgers has waited for the last transactions, so their positions are in the group now.
    let (of_group, mut count) = (group(client, app).await?.map(|group| group.offsets).unwrap_or_default(), 0);
    for (partition, Extent { start, end, .. }) in (0..).zip(all_extents(client, topic).await?) {
        let of_group = of_group.iter().find(|it| it.topic == topic && it.partition == partition).map(|it| it.offset);
        let position = of_group.into_iter().chain(of_tasks.get(partition as usize).copied().flatten()).min();
        let offsets = position.unwrap_or(start).max(start)..end;
        read(client, topic, partition, offsets, |raw| count += u64::from(!shuffle::is_mark(raw) && !reads(raw)))
            .await?;
    }
    Ok(count)
}

async fn waiting(client: &Client, changelog: &str) -> Result<u64> {
    let mut count = 0;
    for (partition, Extent { start, end, .. }) in (0..).zip(all_extents(client, changelog).await?) {
        let mut pages = BTreeSet::new();
        let take = |raw: Raw<'_>| match raw.key {
            Some([tag::EXTRA, id @ ..]) if raw.value.is_some_and(is_waiting) => drop(pages.insert(id.to_vec())),
            Some([tag::EXTRA, id @ ..]) => drop(pages.remove(id)),
            _ => {}
        };
        read(client, changelog, partition, start..end, take).await?;
        count += pages.len() as u64;
    }
    Ok(count)
}

/// Returns the partitioners that would put each key of a store where its state is.
pub(super) async fn fitting(client: &Client, store: &StoreEntry) -> Result<Vec<KeyPartitioner>> {
    let mut fitting = PARTITIONERS.to_vec();
    for (partition, Extent { start, end, .. }) in (0..).zip(all_extents(client, &store.changelog).await?) {
        let mut survey = Survey::new(store, partition);
        read(client, &store.changelog, partition, start..end, |raw| survey.take(raw)).await?;
        fitting.retain(|partitioner| survey.fits(*partitioner));
    }
    Ok(fitting)
}

/// Returns the extent of each partition, and none if there is no such topic.
async fn all_extents(client: &Client, topic: &str) -> Result<Vec<Extent>> {
    let Some(found) = existing(client, topic).await? else { return Ok(Vec::new()) };
    extents(client, &(0..found.partitions).map(|number| (topic.to_owned(), number)).collect::<Vec<_>>(), true).await
}

/// Passes the committed records with these offsets to `visit`, and waits for the open transactions among them.
async fn read(
    client: &Client,
    topic: &str,
    partition: i32,
    offsets: Range<i64>,
    mut visit: impl FnMut(Raw<'_>),
) -> Result<()> {
    if offsets.is_empty() {
        return Ok(());
    }
    let consumer = client.consumer().leader_checks(true).partition_at(topic, partition, StartAt::Offset(offsets.start));
    let mut consumer = consumer.stop_at(StopAt::Offset(offsets.end)).prefetch_bytes(PREFETCH_BYTES).build().await?;
    while let Some(batch) = consumer.next_batch().await {
        batch?.iter().for_each(|record| visit(Raw::from(record)));
    }
    Ok(())
}
