//! Notes in the cluster's health: what an operator should know, although it does not make the cluster unhealthy.

use flowstone_coordination::metadata::table::{METADATA_TOPIC, MetadataTable};
use flowstone_protocol::peer::BrokerNote;
use flowstone_protocol::{Advice, PartitionId, pb};
use parking_lot::RwLock;

/// Maximum number of topics whose partitions one note lists.
const TOPICS_MAX: usize = 1000;
/// Maximum number of topics that a note's text names.
const NAMED_TOPICS_MAX: usize = 5;
/// Maximum number of a topic's partitions that a note's text names.
const NAMED_PARTITIONS_MAX: usize = 12;

type Source = Box<dyn Fn(&MetadataTable) -> Vec<pb::HealthNote> + Send + Sync>;
type OwnSource = Box<dyn Fn() -> Vec<BrokerNote> + Send + Sync>;

/// The functions that supply the notes of crates above this one.
#[derive(Default)]
pub struct NoteSources {
    of_cluster: RwLock<Vec<Source>>,
    own: RwLock<Vec<OwnSource>>,
}

impl NoteSources {
    /// Adds a function that the controller calls for each report of the health. It must not hold the node.
    pub fn add(&self, source: impl Fn(&MetadataTable) -> Vec<pb::HealthNote> + Send + Sync + 'static) {
        self.of_cluster.write().push(Box::new(source));
    }

    /// Adds a function with notes about this broker, which reports them to the controller. It must not hold the node.
    pub fn add_own(&self, source: impl Fn() -> Vec<BrokerNote> + Send + Sync + 'static) {
        self.own.write().push(Box::new(source));
    }

    pub(crate) fn own(&self) -> Vec<BrokerNote> {
        self.own.read().iter().flat_map(|source| source()).collect()
    }

    pub(crate) fn gather(&self, table: &MetadataTable) -> Vec<pb::HealthNote> {
        self.of_cluster.read().iter().flat_map(|source| source(table)).collect()
    }
}

/// Returns a note about no broker and no partition. `kind` is a word that programs may rely on.
pub fn note(kind: &str, what: impl Into<String>, remedy: Advice) -> pb::HealthNote {
    let (kind, what, remedy) = (kind.to_owned(), what.into(), remedy.into());
    pb::HealthNote { kind, what, remedy, broker_id: -1, partitions: 0, topics: Vec::new() }
}

/// The partitions that a note is about.
#[derive(Debug, Default)]
pub struct Concerned {
    count: usize,
    topics: Vec<pb::NotedTopic>,
    has_metadata: bool,
}

impl Concerned {
    /// Adds a partition. Those of one topic must follow each other.
    pub fn add(&mut self, topic: &str, partition: PartitionId) {
        self.count += 1;
        self.has_metadata |= topic == METADATA_TOPIC;
        if let Some(last) = self.topics.last_mut().filter(|last| last.topic == topic) {
            last.partitions.push(partition.get());
        } else if self.topics.len() < TOPICS_MAX {
            self.topics.push(pb::NotedTopic { topic: topic.to_owned(), partitions: vec![partition.get()] });
        }
    }

    /// Returns a note about these partitions. `what` gets their description: "the metadata and 2 partitions (t/0,3)".
    pub fn note(self, kind: &str, what: impl FnOnce(&str) -> String, remedy: Advice) -> pb::HealthNote {
        let note = note(kind, what(&self.described()), remedy);
        pb::HealthNote { partitions: self.count as i32, topics: self.topics, ..note }
    }

    fn described(&self) -> String {
        let count = self.count - usize::from(self.has_metadata);
        let (mut names, mut named) = (Vec::new(), 0);
        for topic in self.topics.iter().filter(|it| it.topic != METADATA_TOPIC).take(NAMED_TOPICS_MAX) {
            let numbers: Vec<String> = topic.partitions.iter().take(NAMED_PARTITIONS_MAX).map(i32::to_string).collect();
            named += numbers.len();
            names.push(format!("{}/{}", topic.topic, numbers.join(",")));
        }
        if count > named {
            names.push(format!("and {} more", count - named));
        }
        let partitions = format!("{count} partition{} ({})", if count == 1 { "" } else { "s" }, names.join(" "));
        match (self.has_metadata, count) {
            (true, 0) => "the metadata".to_owned(),
            (true, _) => format!("the metadata and {partitions}"),
            (false, _) => partitions,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noted(topics: &[(&str, i32)]) -> pb::HealthNote {
        let mut concerned = Concerned::default();
        for (topic, partitions) in topics {
            (0..*partitions).for_each(|partition| concerned.add(topic, PartitionId::new(partition)));
        }
        concerned.note("racks", str::to_owned, Advice::NONE)
    }

    #[test]
    fn text_names_the_first_partitions_and_the_list_has_all() {
        assert_eq!(noted(&[(METADATA_TOPIC, 1)]).what, "the metadata");
        assert_eq!(noted(&[("t", 1)]).what, "1 partition (t/0)");
        let note = noted(&[(METADATA_TOPIC, 1), ("a", 2), ("b", 20)]);
        assert_eq!(note.what, "the metadata and 22 partitions (a/0,1 b/0,1,2,3,4,5,6,7,8,9,10,11 and 8 more)");
        assert_eq!((note.partitions, note.topics[2].partitions.len()), (23, 20));
    }
}
