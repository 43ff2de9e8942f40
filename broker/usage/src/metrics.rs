//! Writes the bytes of each space to `/metrics`. A scrape derives them from the counters of the topics, so requests pay
//! nothing for them.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::{Arc, Weak};

use flowstone_broker_node::node::Node;
use flowstone_protocol::TopicId;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Unit;

pub(crate) fn watch(node: &Arc<Node>) {
    node.metrics.watch(SpaceCollector { node: Arc::downgrade(node), totals: Mutex::default() });
}

#[derive(Debug)]
struct SpaceCollector {
    /// The reference is weak, because the node owns the collector.
    node: Weak<Node>,
    /// Locked only by scrapes.
    totals: Mutex<Totals>,
}

/// Bytes in and out. A space's total grows by what its topics have gained since the last scrape, so it does not fall
/// when a topic is deleted.
#[derive(Debug, Default)]
struct Totals {
    topics: HashMap<TopicId, [u64; 2]>,
    spaces: BTreeMap<String, [u64; 2]>,
}

impl Totals {
    fn update(&mut self, node: &Node) {
        let (topics, earlier) = (node.metrics.topics.all(&node.table), std::mem::take(self));
        node.table.with(|table| {
            let names = table.spaces().all().map(|space| space.name.to_string());
            self.spaces
                .extend(names.map(|name| (name.clone(), earlier.spaces.get(&name).copied().unwrap_or_default())));
            for topic in topics {
                let bytes = [topic.traffic.bytes_in, topic.traffic.bytes_out];
                let before = earlier.topics.get(&topic.id).copied().unwrap_or_default();
                self.topics.insert(topic.id, bytes);
                if let Some(space) = table.space_of_topic(&topic.name) {
                    let total = self.spaces.entry(space.name.to_string()).or_default();
                    *total = [0, 1].map(|at| total[at] + bytes[at].saturating_sub(before[at]));
                }
            }
        });
    }
}

impl Collector for SpaceCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(node) = self.node.upgrade() else { return Ok(()) };
        let mut totals = self.totals.lock();
        totals.update(&node);
        let families = [
            ("space_in", "Bytes of the batches that clients have written to a space's topics"),
            ("space_out", "Bytes of the batches that clients have read from a space's topics"),
        ];
        for (at, (name, help)) in families.into_iter().enumerate() {
            let mut family = encoder.encode_descriptor(name, help, Some(&Unit::Bytes), MetricType::Counter)?;
            for (space, bytes) in &totals.spaces {
                ConstCounter::new(bytes[at]).encode(family.encode_family(&[("space", space.as_str())])?)?;
            }
        }
        Ok(())
    }
}
