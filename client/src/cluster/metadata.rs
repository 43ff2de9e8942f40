//! The client's view of the cluster: brokers, topics, leaders and replicas. A pure state machine without I/O.
//!
//! Updates can arrive out of order, because they come from several brokers. The client streams metadata from one
//! broker, may switch the stream to another, and also queries brokers directly. Two numbers order the updates:
//!
//! - The offset in the metadata log orders everything except partition leaders.
//! - The leader epoch orders the leaders of one partition. Leaders need their own order, because brokers tell each
//!   other of an election before the metadata log reports it.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::pb;

use super::release::OldBroker;
use crate::address::{Addressing, ServerAddress};
use crate::error::Error;
use crate::placement::KeyPartitioner;

/// Last known state of a topic: its partitions and their leaders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TopicInfo {
    pub(crate) name: Arc<str>,
    /// The topic's 16-byte id, in wire format.
    pub(crate) id: Bytes,
    /// Broker that leads each partition, by partition number; `None` if the partition has no leader.
    pub(crate) leaders: Vec<Option<i32>>,
    /// Leader epoch of each partition, by partition number.
    epochs: Vec<i32>,
    /// For each partition, by partition number: the ids of the live brokers that hold one of its replicas.
    alive: Vec<Box<[i32]>>,
    pub(crate) internal: bool,
    pub(crate) partitioner: KeyPartitioner,
    /// Whether the leaders answer a write at once: they wait neither for a flush nor for another replica.
    pub(crate) answers_at_once: bool,
    /// Whether a write may wait for a parcel, which takes some hundred milliseconds.
    pub(crate) uses_parcels: bool,
    pub(crate) is_compacted: bool,
    /// Whether the topic has got more partitions, another partitioner or the key index.
    pub(crate) was_rearranged: bool,
}

impl TopicInfo {
    pub(crate) fn partition_count(&self) -> i32 {
        i32::try_from(self.leaders.len()).unwrap_or(i32::MAX)
    }

    pub(crate) fn from_pb(topic: &pb::TopicMetadata) -> Self {
        let count = topic.partitions.len();
        let mut info = Self {
            name: Arc::from(topic.name.as_str()),
            id: topic.topic_id.clone(),
            leaders: vec![None; count],
            epochs: vec![-1; count],
            alive: vec![Box::default(); count],
            internal: topic.internal,
            partitioner: KeyPartitioner::named(&topic.key_partitioner).unwrap_or_default(),
            answers_at_once: topic.relaxed && topic.partitions.iter().all(|partition| partition.replicas.len() == 1),
            uses_parcels: topic.uses_parcels && topic.partitions.iter().any(|partition| partition.replicas.len() > 1),
            is_compacted: topic.compacted,
            was_rearranged: topic.rearranged,
        };
        for partition in &topic.partitions {
            let place = usize::try_from(partition.partition).ok().filter(|number| *number < count);
            if let Some(place) = place {
                info.leaders[place] = (partition.leader_id >= 0).then_some(partition.leader_id);
                info.epochs[place] = partition.leader_epoch;
                info.alive[place] = partition.alive.clone().into();
            }
        }
        info
    }

    /// Returns whether `other`, another view of the same topic, has a higher leader epoch for any partition.
    fn is_behind(&self, other: &Self) -> bool {
        self.id == other.id && self.epochs.iter().zip(&other.epochs).any(|(ours, theirs)| theirs > ours)
    }

    /// Copies partition leaders from `other`, another view of the same topic, wherever `other` has the higher leader
    /// epoch.
    fn apply_later_leaders(&mut self, other: &Self) {
        if self.id == other.id {
            for (number, epoch) in self.epochs.iter_mut().enumerate().take(other.epochs.len()) {
                if other.epochs[number] > *epoch {
                    *epoch = other.epochs[number];
                    self.leaders[number] = other.leaders[number];
                }
            }
        }
    }
}

/// Last known state of a broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BrokerInfo {
    pub(crate) address: ServerAddress,
    /// Rack of the broker; empty if it has none.
    pub(crate) rack: Arc<str>,
}

/// A leader hint: the broker that an error response names as a partition's current leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hint {
    number: usize,
    broker: i32,
    address: ServerAddress,
}

/// The cluster's metadata at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Snapshot {
    addressing: Addressing,
    pub(crate) cluster_id: String,
    pub(crate) controller: Option<i32>,
    pub(crate) brokers: HashMap<i32, BrokerInfo>,
    pub(super) old_broker: Option<OldBroker>,
    topics: HashMap<Arc<str>, Arc<TopicInfo>>,
    metadata_offset: i64,
    metadata_recovery: i64,
    /// Topics whose cached metadata is ahead of the metadata stream, because it came from a separate request. Maps each
    /// topic name to the metadata log offset in the response. Updates from the stream may lack the topic until they
    /// reach that offset.
    ahead: HashMap<Arc<str>, i64>,
}

impl Snapshot {
    /// Returns a snapshot that knows nothing yet.
    pub(crate) fn new(addressing: Addressing) -> Self {
        Self { addressing, ..Self::default() }
    }

    pub(crate) fn topic(&self, name: &str) -> Option<&Arc<TopicInfo>> {
        self.topics.get(name)
    }

    pub(crate) fn leader(&self, topic: &str, partition: i32) -> Option<i32> {
        let topic = self.topics.get(topic)?;
        *topic.leaders.get(usize::try_from(partition).ok()?)?
    }

    pub(crate) fn leader_epoch(&self, topic: &str, partition: i32) -> Option<i32> {
        self.topics.get(topic)?.epochs.get(usize::try_from(partition).ok()?).copied()
    }

    pub(crate) fn address(&self, broker: i32) -> Option<&ServerAddress> {
        self.brokers.get(&broker).map(|broker| &broker.address)
    }

    /// Returns the broker in this rack from which to read a partition: its leader if the leader is in the rack, else
    /// one of the live replicas there. Different partitions use different replicas. Skips brokers for which `avoided`
    /// returns true. Returns `None` if the rack has no usable replica; the partition is then read from its leader.
    pub(crate) fn nearest(
        &self,
        topic: &str,
        partition: i32,
        rack: &str,
        avoided: impl Fn(i32) -> bool,
    ) -> Option<i32> {
        let info = self.topics.get(topic)?;
        let number = usize::try_from(partition).ok()?;
        let near =
            |broker: &i32| self.brokers.get(broker).is_some_and(|known| &*known.rack == rack) && !avoided(*broker);
        let leader = info.leaders.get(number).copied().flatten();
        if let Some(leader) = leader.filter(near) {
            return Some(leader);
        }
        let there: Vec<i32> = info.alive.get(number)?.iter().copied().filter(near).collect();
        there.get(number % there.len().max(1)).copied()
    }

    /// Applies an update from a broker's metadata stream, and removes the topics whose ids are in `deleted`. If `whole`
    /// is true, the update replaces all known topics, except those for which a separate request has returned newer
    /// metadata.
    ///
    /// If the update is older than the metadata in `self`, only its partition leaders with a higher leader epoch are
    /// applied.
    pub(crate) fn apply(&mut self, update: &pb::MetadataResponse, deleted: &[Bytes], whole: bool) {
        let same_cluster = self.cluster_id == update.cluster_id;
        if same_cluster && reach(update) < (self.metadata_recovery, self.metadata_offset) {
            self.apply_leaders(update);
            return;
        }
        // A recovery of the metadata starts a new history. The old state is dropped, because the update contains
        // everything.
        let same_history = same_cluster && self.metadata_recovery == update.metadata_recovery;
        let whole = whole || !same_history;
        self.ahead.retain(|_, known_at| same_history && *known_at > update.metadata_offset);
        let mut before = HashMap::new();
        if whole {
            let (kept, gone) =
                std::mem::take(&mut self.topics).into_iter().partition(|(name, _)| self.ahead.contains_key(name));
            self.topics = kept;
            if same_cluster {
                before = gone;
            }
            self.cluster_id.clone_from(&update.cluster_id);
        }
        (self.metadata_recovery, self.metadata_offset) = reach(update);
        self.controller = (update.controller_id >= 0).then_some(update.controller_id);
        if !update.brokers.is_empty() {
            self.brokers = brokers(&update.brokers, self.addressing).collect();
            self.old_broker = OldBroker::among(&update.brokers);
        }
        if !deleted.is_empty() {
            // A topic that is ahead of the update has been undeleted since.
            self.topics.retain(|name, topic| !deleted.contains(&topic.id) || self.ahead.contains_key(name));
        }
        self.forget_former_names(update);
        for topic in update.topics.iter().filter(|topic| topic.error.is_none()) {
            let mut info = TopicInfo::from_pb(topic);
            if let Some(known) = self.topics.get(&info.name).or_else(|| before.get(&info.name)) {
                info.apply_later_leaders(known);
            }
            self.topics.insert(info.name.clone(), Arc::new(info));
        }
    }

    /// Merges a metadata response for specific topics into the client's cached metadata. Returns whether a leader
    /// changed or a topic was created or deleted.
    pub(crate) fn learn(&mut self, answer: &pb::MetadataResponse) -> bool {
        if self.cluster_id != answer.cluster_id {
            return false;
        }
        for (id, broker) in brokers(&answer.brokers, self.addressing) {
            self.brokers.entry(id).or_insert(broker);
        }
        if reach(answer) < (self.metadata_recovery, self.metadata_offset) {
            let mut news = self.apply_leaders(answer);
            // A missing topic is added even from an old answer. If the topic was deleted since, the next request for it
            // fails.
            for topic in answer.topics.iter().filter(|topic| topic.error.is_none()) {
                if !self.topics.contains_key(topic.name.as_str()) {
                    let info = TopicInfo::from_pb(topic);
                    self.topics.insert(info.name.clone(), Arc::new(info));
                    news = true;
                }
            }
            return news;
        }
        self.forget_former_names(answer);
        let mut news = false;
        for topic in &answer.topics {
            if topic.error.is_some() {
                let heard_later = self.ahead.get(topic.name.as_str()).is_some_and(|at| *at > answer.metadata_offset);
                news |= !heard_later && self.topics.remove(topic.name.as_str()).is_some();
                continue;
            }
            let mut info = TopicInfo::from_pb(topic);
            match self.topics.get(&info.name) {
                Some(known) => {
                    info.apply_later_leaders(known);
                    news |= info.leaders != known.leaders
                        || info.id != known.id
                        || info.partitioner != known.partitioner
                        || info.answers_at_once != known.answers_at_once
                        || info.uses_parcels != known.uses_parcels;
                }
                None => news = true,
            }
            // After another recovery the watch delivers all topics, so no topic is recorded as newer than the watch.
            if answer.metadata_recovery == self.metadata_recovery && answer.metadata_offset > self.metadata_offset {
                self.ahead.insert(info.name.clone(), answer.metadata_offset);
            }
            self.topics.insert(info.name.clone(), Arc::new(info));
        }
        news
    }

    /// Adds a newly created topic to the client's cached metadata, without waiting until all brokers know the topic.
    pub(crate) fn know_created(&mut self, topic: &pb::TopicDescription) {
        let partitions = topic.partitions.iter().map(|partition| pb::PartitionMetadata {
            partition: partition.partition,
            leader_id: partition.leader_id,
            leader_epoch: partition.leader_epoch,
            replicas: partition.replicas.clone(),
            alive: partition.replicas.clone(),
        });
        let told = pb::TopicMetadata {
            name: topic.name.clone(),
            topic_id: topic.topic_id.clone(),
            partitions: partitions.collect(),
            internal: topic.internal,
            error: None,
            key_partitioner: topic.key_partitioner.clone(),
            relaxed: false,
            uses_parcels: topic.configs.iter().any(|it| it.key == "flowstone.replication" && it.value == "bucket"),
            compacted: topic.configs.iter().any(|it| it.key == "cleanup.policy" && it.value.contains("compact")),
            rearranged: false,
        };
        let mut info = TopicInfo::from_pb(&told);
        if let Some(known) = self.topics.get(&info.name) {
            info.apply_later_leaders(known);
        }
        self.ahead.insert(info.name.clone(), self.metadata_offset.saturating_add(1));
        self.topics.insert(info.name.clone(), Arc::new(info));
    }

    /// Removes the cached topics that `told` has under another name, because they were deleted and undeleted. Requests
    /// name a topic by its id, so the old name would still lead to the topic.
    fn forget_former_names(&mut self, told: &pb::MetadataResponse) {
        let is_cached =
            |topic: &pb::TopicMetadata| self.topic(&topic.name).is_some_and(|known| known.id == topic.topic_id);
        let new_topics = told.topics.iter().filter(|topic| topic.error.is_none() && !is_cached(topic));
        let new_ids: HashSet<&[u8]> = new_topics.map(|topic| &*topic.topic_id).collect();
        if !new_ids.is_empty() {
            let is_newer = |name: &str| self.ahead.get(name).is_some_and(|at| *at > told.metadata_offset);
            self.topics.retain(|name, topic| !new_ids.contains(&*topic.id) || is_newer(name));
        }
    }

    /// Updates the cached partition leaders from an otherwise outdated metadata response. Accepts a leader only if its
    /// epoch is higher than the cached epoch. Returns whether any leader was updated.
    fn apply_leaders(&mut self, answer: &pb::MetadataResponse) -> bool {
        let mut heeded = false;
        for topic in answer.topics.iter().filter(|topic| topic.error.is_none()) {
            let told = TopicInfo::from_pb(topic);
            if let Some(known) = self.topics.get_mut(&told.name).filter(|known| known.is_behind(&told)) {
                Arc::make_mut(known).apply_later_leaders(&told);
                heeded = true;
            }
        }
        heeded
    }

    /// Returns the broker that `error` names as a partition's new leader. Returns `None` if the client's cached
    /// metadata already has that leader, or if the broker's address is not known.
    pub(crate) fn usable_hint(&self, topic: &str, partition: i32, error: &Error) -> Option<Hint> {
        let (broker, address) = error.leader_hint().filter(|(broker, _)| *broker >= 0)?;
        let leaders = &self.topics.get(topic)?.leaders;
        let number = usize::try_from(partition).ok().filter(|number| *number < leaders.len())?;
        let address = self.addressing.locate(broker, address).ok().or_else(|| self.address(broker).cloned())?;
        (leaders[number] != Some(broker)).then_some(Hint { number, broker, address })
    }

    /// Sets a partition's leader to the broker that an error response has named (`hint`). Such a hint has no leader
    /// epoch, so the next metadata update overrides it.
    pub(crate) fn apply_hint(&mut self, topic: &str, hint: Hint) {
        let Hint { number, broker, address } = hint;
        let rack = self.brokers.get(&broker).map_or_else(|| Arc::from(""), |known| known.rack.clone());
        self.brokers.insert(broker, BrokerInfo { address, rack });
        if let Some(info) = self.topics.get_mut(topic) {
            Arc::make_mut(info).leaders[number] = Some(broker);
        }
    }

    pub(crate) fn forget(&mut self, name: &str) {
        self.topics.remove(name);
    }

    pub(crate) fn forget_ids(&mut self, deleted: &[Bytes]) {
        self.topics.retain(|_, topic| !deleted.contains(&topic.id));
    }
}

/// Returns a key that sorts metadata responses from oldest to newest: (recovery number, offset in the metadata log).
/// The recovery number increases with each forced recovery of that log. It comes first because such a recovery may
/// discard records, so that the offset goes back.
fn reach(told: &pb::MetadataResponse) -> (i64, i64) {
    (told.metadata_recovery, told.metadata_offset)
}

fn brokers(list: &[pb::Broker], addressing: Addressing) -> impl Iterator<Item = (i32, BrokerInfo)> {
    list.iter().filter_map(move |broker| {
        let address = addressing.locate(broker.id, &broker.address).ok()?;
        Some((broker.id, BrokerInfo { address, rack: Arc::from(broker.rack.as_str()) }))
    })
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::{BrokerId, ErrorCode};

    use super::*;

    /// Builds the metadata of a test topic whose id is made from the byte `id`. `leaders` has the leader's broker id
    /// for each partition. Every partition has leader epoch 1 and replicas on brokers 1 to 3.
    fn topic(name: &str, id: u8, leaders: &[i32]) -> pb::TopicMetadata {
        led_since(name, id, &leaders.iter().map(|leader| (*leader, 1)).collect::<Vec<_>>())
    }

    /// Builds the metadata of a test topic. `leaders` has one (leader's broker id, leader epoch) pair per partition.
    fn led_since(name: &str, id: u8, leaders: &[(i32, i32)]) -> pb::TopicMetadata {
        let partitions = leaders.iter().zip(0..).map(|((leader, epoch), partition)| pb::PartitionMetadata {
            partition,
            leader_id: *leader,
            leader_epoch: *epoch,
            replicas: vec![1, 2, 3],
            alive: vec![1, 2, 3],
        });
        pb::TopicMetadata {
            name: name.into(),
            topic_id: Bytes::copy_from_slice(&[id; 16]),
            partitions: partitions.collect(),
            ..Default::default()
        }
    }

    fn broker(id: i32, rack: &str) -> pb::Broker {
        pb::Broker { id, address: format!("127.0.0.1:{}", 7000 + id), rack: rack.into(), ..Default::default() }
    }

    fn update(offset: i64, topics: Vec<pb::TopicMetadata>) -> pb::MetadataResponse {
        pb::MetadataResponse {
            cluster_id: "c".into(),
            brokers: vec![broker(1, "a"), broker(2, "b"), broker(3, "b")],
            controller_id: 1,
            topics,
            metadata_offset: offset,
            metadata_recovery: 0,
        }
    }

    fn knowing(update: &pb::MetadataResponse) -> Snapshot {
        let mut snapshot = Snapshot::default();
        snapshot.apply(update, &[], true);
        snapshot
    }

    #[test]
    fn recovered_metadata_replaces_longer_history() {
        let mut snapshot = knowing(&update(500, vec![topic("lost", 1, &[1]), topic("kept", 2, &[1])]));
        let recovered = pb::MetadataResponse { metadata_recovery: 7, ..update(450, vec![topic("kept", 2, &[2])]) };
        snapshot.apply(&recovered, &[], false);
        assert!(snapshot.topic("lost").is_none() && snapshot.topic("kept").is_some());
        // An update from a broker that has not applied the recovery changes nothing.
        snapshot.apply(&update(501, vec![topic("lost", 1, &[1])]), &[], false);
        assert!(snapshot.topic("lost").is_none());
    }

    #[test]
    fn whole_update_replaces_and_partial_update_adds() {
        let mut snapshot = knowing(&update(5, vec![topic("a", 1, &[1, -1]), topic("b", 2, &[1])]));
        assert_eq!((snapshot.leader("a", 0), snapshot.leader("a", 1), snapshot.leader("a", 2)), (Some(1), None, None));
        snapshot.apply(&update(6, vec![topic("a", 1, &[2, 2])]), &[Bytes::copy_from_slice(&[2; 16])], false);
        assert_eq!(snapshot.leader("a", 1), Some(2));
        assert!(snapshot.topic("b").is_none());
        snapshot.apply(&update(7, vec![topic("c", 3, &[1])]), &[], true);
        assert!(snapshot.topic("a").is_none() && snapshot.topic("c").is_some());
    }

    #[test]
    fn undeleted_topic_is_known_only_under_its_present_name() {
        let id = [Bytes::copy_from_slice(&[1; 16])];
        for (name, deleted) in [("a", &id[..]), ("b", &id[..]), ("b", &[][..])] {
            let mut snapshot = knowing(&update(5, vec![topic("a", 1, &[1])]));
            snapshot.apply(&update(7, vec![topic(name, 1, &[2])]), deleted, false);
            assert_eq!(snapshot.topics.keys().map(|known| &**known).collect::<Vec<_>>(), [name], "{deleted:?}");
        }
        let mut snapshot = knowing(&update(5, vec![topic("a", 1, &[1])]));
        assert!(snapshot.learn(&update(7, vec![topic("b", 1, &[1])])));
        assert!(snapshot.topic("a").is_none());
        // The watch reports the deletion only now.
        snapshot.apply(&update(6, vec![]), &id, false);
        assert!(snapshot.topic("b").is_some());
    }

    #[test]
    fn topic_fetched_by_name_survives_older_watch_update() {
        let mut snapshot = knowing(&update(5, vec![]));
        assert!(snapshot.learn(&update(8, vec![topic("new", 3, &[1])])));
        snapshot.apply(&update(7, vec![]), &[], true);
        assert!(snapshot.topic("new").is_some(), "the watch is behind the answer");
        snapshot.apply(&update(8, vec![]), &[], true);
        assert!(snapshot.topic("new").is_none(), "the watch knows better");
    }

    #[test]
    fn created_topic_survives_older_update() {
        let mut snapshot = knowing(&update(5, vec![]));
        let partition = pb::PartitionDescription { leader_id: -1, replicas: vec![1, 2], ..Default::default() };
        let described = pb::TopicDescription { name: "new".into(), partitions: vec![partition], ..Default::default() };
        snapshot.know_created(&described);
        assert_eq!(snapshot.topic("new").map(|topic| topic.partition_count()), Some(1));
        // An update without the topic does not remove it. A later update names the leader.
        snapshot.apply(&update(5, vec![]), &[], true);
        let mut led = led_since("new", 0, &[(2, 1)]);
        led.topic_id = Bytes::new();
        snapshot.apply(&update(6, vec![led]), &[], false);
        assert_eq!(snapshot.leader("new", 0), Some(2));
    }

    #[test]
    fn older_update_of_same_cluster_changes_nothing() {
        let mut snapshot = knowing(&update(9, vec![topic("a", 1, &[1])]));
        snapshot.apply(&update(4, vec![]), &[], true);
        assert!(snapshot.topic("a").is_some());
        // Another cluster at the same address replaces everything, even with lower offsets.
        let other = pb::MetadataResponse { cluster_id: "other".into(), ..update(1, vec![]) };
        snapshot.apply(&other, &[], true);
        assert!(snapshot.topic("a").is_none());
    }

    #[test]
    fn later_leader_epoch_wins_regardless_of_metadata_offset() {
        let mut snapshot = knowing(&update(9, vec![led_since("a", 1, &[(1, 5), (2, 5)])]));
        // An update with an older metadata offset can have a newer leader.
        snapshot.apply(&update(4, vec![led_since("a", 1, &[(3, 6), (3, 4)])]), &[], true);
        assert_eq!((snapshot.leader("a", 0), snapshot.leader("a", 1)), (Some(3), Some(2)));
        // A newer metadata offset with an older leader epoch does not undo the election, in a partial or a whole
        // update.
        for (offset, whole) in [(10, false), (11, true)] {
            snapshot.apply(&update(offset, vec![led_since("a", 1, &[(1, 5), (1, 6)])]), &[], whole);
            assert_eq!((snapshot.leader("a", 0), snapshot.leader("a", 1)), (Some(3), Some(1)), "{whole}");
        }
        // The same epoch without a leader: the partition has no leader now.
        snapshot.apply(&update(12, vec![led_since("a", 1, &[(-1, 6), (1, 6)])]), &[], false);
        assert_eq!(snapshot.leader("a", 0), None);
        // A topic that was deleted and created again starts with new epochs.
        snapshot.apply(&update(13, vec![led_since("a", 2, &[(2, 1)])]), &[], false);
        assert_eq!(snapshot.leader("a", 0), Some(2));
    }

    #[test]
    fn answer_by_name_reports_whether_anything_changed() {
        let mut snapshot = knowing(&update(9, vec![led_since("a", 1, &[(1, 5)]), topic("b", 2, &[1])]));
        assert!(!snapshot.learn(&update(9, vec![led_since("a", 1, &[(1, 5)])])));
        assert!(!snapshot.learn(&update(12, vec![led_since("a", 1, &[(2, 4)])])), "an older epoch");
        assert!(snapshot.learn(&update(3, vec![led_since("a", 1, &[(2, 6)])])), "behind, but with a later epoch");
        assert_eq!(snapshot.leader("a", 0), Some(2));
        let error = flowstone_protocol::Error::new(ErrorCode::UnknownTopic, "gone").to_detail();
        let gone = pb::TopicMetadata { name: "b".into(), error: Some(error), ..Default::default() };
        assert!(!snapshot.learn(&update(8, vec![gone.clone()])), "it may not have heard of it yet");
        assert!(snapshot.topic("b").is_some());
        assert!(snapshot.learn(&update(10, vec![gone])));
        assert!(snapshot.topic("b").is_none());
        let other = pb::MetadataResponse { cluster_id: "other".into(), ..update(99, vec![topic("x", 7, &[1])]) };
        assert!(!snapshot.learn(&other) && snapshot.topic("x").is_none());
    }

    #[test]
    fn leader_hint_changes_one_partition() {
        let mut snapshot = knowing(&update(1, vec![topic("a", 1, &[1, 1])]));
        let hint = |broker, address: &str| {
            let error = flowstone_protocol::Error::new(ErrorCode::NotLeader, "no");
            Error::from(error.with_leader(BrokerId::new(broker), address))
        };
        let mut heed = |partition, error: Error| {
            let hint = snapshot.usable_hint("a", partition, &error);
            let heeds = hint.is_some();
            hint.into_iter().for_each(|hint| snapshot.apply_hint("a", hint));
            heeds
        };
        assert!(heed(1, hint(7, "h:1")));
        assert!(!heed(1, hint(7, "h:1")), "known");
        assert!(!heed(9, hint(7, "h:1")), "no such partition");
        assert!(!heed(0, hint(8, "")), "nobody knows where that is");
        assert!(heed(0, hint(2, "")), "this one is known");
        assert_eq!((snapshot.leader("a", 0), snapshot.leader("a", 1)), (Some(2), Some(7)));
        assert_eq!(snapshot.address(7).unwrap().to_string(), "h:1");
    }

    #[test]
    fn nearest_replica_is_alive_and_in_same_rack() {
        let mut partitions = led_since("a", 1, &[(1, 1), (1, 1), (2, 1), (-1, 1)]);
        partitions.partitions[1].alive = vec![1, 3];
        let snapshot = knowing(&update(1, vec![partitions]));
        let nearest = |partition, rack| snapshot.nearest("a", partition, rack, |_| false);
        assert_eq!(nearest(0, "a"), Some(1), "the leader itself");
        assert_eq!([nearest(0, "b"), nearest(1, "b")], [Some(2), Some(3)], "only 3 holds the second and lives");
        assert_eq!(nearest(2, "b"), Some(2), "the leader is there");
        assert_eq!(nearest(3, "b"), Some(3), "no leader is needed; spread by number");
        assert_eq!([nearest(0, "c"), nearest(9, "b")], [None, None]);
        assert_eq!(snapshot.nearest("a", 0, "b", |broker| broker == 2), Some(3));
        assert_eq!(snapshot.nearest("a", 0, "b", |_| true), None);
    }
}
