//! The list of topics, with their sizes, rates and readers.

use std::cmp::Reverse;
use std::collections::HashMap;

use flowstone_client::admin::QueueListing;
use flowstone_client::security::{Operation, Resource};
use flowstone_client::{GroupSummary, HistoryOf};
use serde::Serialize;

use super::answers::{Totals, ok};
use super::asking::{if_known, read};
use super::history::{Latest, Rates};
use super::list::{Listed, Listing};
use crate::call::Call;
use crate::route::Answer;

/// Maximum number of groups that a row names, and of queues.
const READERS_MAX: usize = 10;

#[derive(Serialize)]
struct Row<'a> {
    name: String,
    topic_id: String,
    partitions: usize,
    replication_factor: i32,
    internal: bool,
    /// Name of the mirror that fills the topic.
    mirror: Option<String>,
    frozen: bool,
    #[serde(flatten)]
    totals: Totals,
    rates: Rates,
    groups: Vec<Reader<'a>>,
    group_count: usize,
    queues: Vec<&'a str>,
    queue_count: usize,
    allowed: Vec<Operation>,
}

/// A group's lag in one topic.
#[derive(Serialize)]
struct Reader<'a> {
    group: &'a str,
    lag: Option<u64>,
    lag_seconds: Option<u64>,
}

impl Listed for Row<'_> {
    const SORTS: &'static [&'static str] =
        &["name", "partitions", "bytes", "records", "bytes_in", "records_in", "bytes_out", "lag", "lag_seconds"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn figure(&self, sort: &str) -> Option<u64> {
        match sort {
            "partitions" => Some(self.partitions as u64),
            "bytes" => self.totals.bytes,
            "records" => self.totals.records,
            "lag" => self.groups.iter().filter_map(|reader| reader.lag).max(),
            "lag_seconds" => self.groups.iter().filter_map(|reader| reader.lag_seconds).max(),
            rate => self.rates.figure(rate),
        }
    }
}

pub(super) async fn list(call: Call) -> Answer {
    let listing = Listing::of::<Row<'_>>(&call.query)?;
    let (admin, internal) = (call.admin()?, call.query.flag("internal")?);
    let (topics, groups, queues, mut latest) = tokio::join!(
        read(admin.survey_topics(internal)),
        read(admin.survey_groups(None)),
        read(admin.list_queues(false)),
        Latest::ask(&admin, HistoryOf::Topics(Vec::new())),
    );
    let mut topics = topics?;
    let mut missing = std::mem::take(&mut topics.missing);
    let groups = if_known("the groups", groups, &mut missing);
    missing.extend(groups.iter().flat_map(|groups| groups.missing.clone()));
    let queues = if_known("the queues", queues, &mut missing).unwrap_or_default();
    missing.append(&mut latest.missing);

    let mut readers = readers_by_topic(groups.as_ref().map_or(&[], |groups| &groups.items));
    let mut queues = queues_by_topic(&queues);
    let rows = topics.items.into_iter().map(|topic| {
        let groups = readers.remove(topic.name.as_str()).unwrap_or_default();
        let queues = queues.remove(topic.name.as_str()).unwrap_or_default();
        Row {
            partitions: topic.partitions.len(),
            totals: Totals::of(&topic.partitions),
            rates: latest.of(&topic.name),
            group_count: groups.len(),
            groups,
            queue_count: queues.len(),
            queues,
            name: topic.name,
            topic_id: topic.topic_id,
            replication_factor: topic.replication_factor,
            internal: topic.internal,
            mirror: topic.mirror.filter(|origin| origin.promoted_at_ms.is_none()).map(|origin| origin.mirror),
            frozen: topic.frozen,
            allowed: Vec::new(),
        }
    });
    let page = listing.page(rows.collect(), missing)?.map(|mut row| {
        row.groups.sort_by_key(|reader| Reverse((reader.lag_seconds, reader.lag)));
        row.groups.truncate(READERS_MAX);
        row.queues.truncate(READERS_MAX);
        Row { allowed: call.allowed(&Resource::topic(&row.name)), ..row }
    });
    ok(&page.allowing(call.allowed(&Resource::Cluster)))
}

fn readers_by_topic(groups: &[GroupSummary]) -> HashMap<&str, Vec<Reader<'_>>> {
    let mut readers = HashMap::<_, Vec<_>>::new();
    for group in groups {
        for topic in &group.topics {
            let reader = Reader { group: &group.group, lag: topic.lag, lag_seconds: topic.lag_seconds };
            readers.entry(topic.topic.as_str()).or_default().push(reader);
        }
    }
    readers
}

fn queues_by_topic(listings: &[QueueListing]) -> HashMap<&str, Vec<&str>> {
    let mut names = HashMap::<_, Vec<_>>::new();
    for QueueListing { queue, .. } in listings {
        for topic in &queue.topics {
            names.entry(topic.name.as_str()).or_default().push(queue.name.as_str());
        }
    }
    names
}
