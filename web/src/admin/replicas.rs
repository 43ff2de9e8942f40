//! The map of replicas and leaders: by partition, or by topic if that would be too much to look at.

use std::collections::BTreeMap;

use flowstone_client::security::Resource;
use flowstone_client::{PartitionDescription, TopicDescription};
use serde::Serialize;

use super::answers::{Totals, ok};
use super::asking::{Id, read};
use super::list::{Listed, Listing, Page};
use crate::call::Call;
use crate::route::Answer;

/// Maximum number of partitions in a map that shows each of them.
const CELLS_MAX: usize = 500;

#[derive(Serialize)]
struct Map {
    by: &'static str,
    partitions: usize,
    brokers: Vec<i32>,
    #[serde(flatten)]
    page: Page<Row>,
}

#[derive(Serialize)]
struct Row {
    topic: String,
    internal: bool,
    partitions: usize,
    leaderless: usize,
    under_replicated: usize,
    brokers: Vec<Share>,
    cells: Option<Vec<PartitionDescription>>,
}

/// What one broker has of a topic.
#[derive(Default, Serialize)]
struct Share {
    broker: i32,
    replicas: usize,
    leaders: usize,
    behind: usize,
}

impl Row {
    fn new(TopicDescription { name, internal, partitions, .. }: TopicDescription, has_cells: bool) -> Self {
        let mut shares = BTreeMap::new();
        for partition in &partitions {
            for &broker in partition.replicas.iter().chain(&partition.leaving) {
                let share = shares.entry(broker).or_insert(Share { broker, ..Share::default() });
                share.replicas += 1;
                share.leaders += usize::from(partition.leader == Some(broker));
                let lags = !partition.in_sync.contains(&broker) && !partition.leaving.contains(&broker);
                // The new replica of a healthy partition is work, not a fault.
                share.behind += usize::from(lags && (partition.under_replicated || partition.error.is_some()));
            }
        }
        let Totals { leaderless, under_replicated, .. } = Totals::of(&partitions);
        Self {
            topic: name,
            internal,
            partitions: partitions.len(),
            leaderless,
            under_replicated,
            brokers: shares.into_values().collect(),
            cells: has_cells.then_some(partitions),
        }
    }
}

impl Listed for Row {
    const SORTS: &'static [&'static str] = &["topic", "problems", "partitions"];

    fn name(&self) -> String {
        self.topic.clone()
    }

    fn figure(&self, sort: &str) -> Option<u64> {
        Some(match sort {
            // One partition that cannot serve is worse than any number that can.
            "problems" => ((self.leaderless as u64) << 32) + self.under_replicated as u64,
            _ => self.partitions as u64,
        })
    }
}

pub(super) async fn map(call: Call) -> Answer {
    let (listing, admin) = (Listing::of::<Row>(&call.query)?, call.admin()?);
    let (topic, broker, internal) =
        (call.query.text("topic")?, call.query.get("broker")?, call.query.flag("internal")?);
    let brokers = read(admin.describe_cluster()).await?.brokers.iter().map(|broker| broker.id).collect();
    let (mut topics, missing) = match topic {
        Some(topic) => (vec![read(admin.describe_topic(topic)).await?], Vec::new()),
        None => read(admin.survey_topics(internal)).await.map(|found| (found.items, found.missing))?,
    };
    if let Some(Id(broker)) = broker {
        for topic in &mut topics {
            topic.partitions.retain(|it| it.replicas.contains(&broker) || it.leaving.contains(&broker));
        }
    }
    topics.retain(|topic| !topic.partitions.is_empty() && listing.matches(&topic.name));
    let partitions = topics.iter().map(|topic| topic.partitions.len()).sum();
    let has_cells = partitions <= CELLS_MAX || topic.is_some();
    let (by, sort) = if has_cells { ("partition", "topic") } else { ("topic", "-problems") };
    let rows = topics.into_iter().map(|topic| Row::new(topic, has_cells)).collect();
    let page = listing.or_sorted_by(sort).page(rows, missing)?.allowing(call.allowed(&Resource::Cluster));
    ok(&Map { by, partitions, brokers, page })
}
