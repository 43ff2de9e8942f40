//! Finds out whether a key has records outside its own partition, before a call says that the key is absent or that its
//! history is complete.
//!
//! Only the index of the other partition can tell. So each broker asks the leaders of all partitions whether they have
//! any key that belongs elsewhere, and remembers those that have none. A call searches the remaining ones for its key.

mod known;
mod question;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_broker_node::cluster::feature_calls;
use flowstone_coordination::config::topic::{has_key_index, key_partitioner};
use flowstone_coordination::metadata::table::Topic;
use flowstone_protocol::partitioner::KEY_PARTITIONER;
use flowstone_protocol::{BrokerId, Error, ErrorCode, PartitionId, TopicId, TopicPartition};
use futures::future::join_all;
use futures::{StreamExt, stream};
use parking_lot::{Mutex, RwLock};

use self::known::{Age, Known};
use crate::Keys;
use crate::broker_calls::{Answers, KeyStrays, Question, Told};

/// Time limits of a question without a key, and of one that may wait for an index.
const ASKING_MAX: Duration = Duration::from_millis(500);
const SEARCHING_MAX: Duration = Duration::from_secs(3);
/// Pause of the task that asks ahead of the calls, and the number of topics that it asks about at the same time.
const FOLLOW_EVERY: Duration = Duration::from_millis(200);
const TOPICS_AT_ONCE: usize = 16;

/// What this broker knows of the indexed topics with several partitions.
#[derive(Default)]
pub(crate) struct Placements(RwLock<HashMap<TopicId, Arc<Watched>>>);

#[derive(Default)]
struct Watched {
    known: Mutex<Known>,
    /// Held while the leaders are asked, so that calls share one round.
    asking: tokio::sync::Mutex<()>,
}

/// Why the records in a key's own partition may not be all of them.
pub(crate) struct Doubt {
    /// Retriable if the cause is only that another partition does not answer.
    pub(crate) error: Error,
    /// Whether the key may be present, and not only have been so.
    pub(crate) may_be_present: bool,
    /// Whether the cause is likely to pass in a moment, as after a start.
    pub(crate) is_passing: bool,
}

/// Looks for records of `key` outside its partition `own`.
pub(crate) async fn doubt(keys: &Keys, own: TopicPartition, key: &Bytes) -> Option<Doubt> {
    let topic = keys.node.table.with(|table| table.topic(own.topic).filter(|it| it.partitions.len() > 1).cloned())?;
    let watched = keys.placements.of(topic.id);
    let age = watched.known.lock().age(topic.changed_at, Instant::now());
    match age {
        Age::Fresh => {}
        Age::Old => {
            // If a broker hangs, only one call waits for it.
            if let Ok(_asking) = watched.asking.try_lock() {
                refresh(keys, &topic, &watched).await;
            }
        }
        Age::Outdated => {
            let _asking = watched.asking.lock().await;
            let age = watched.known.lock().age(topic.changed_at, Instant::now());
            if age == Age::Outdated {
                refresh(keys, &topic, &watched).await;
            }
        }
    }
    let (mut others, is_passing) = {
        let known = watched.known.lock();
        (known.doubtful().to_vec(), known.is_recent(Instant::now()))
    };
    others.retain(|other| *other != own.partition);
    if others.is_empty() {
        return None;
    }
    let told = ask(keys, &topic, others, Some(key)).await;
    let first = |wanted: &[Told]| told.iter().find(|(_, told)| wanted.contains(told)).map(|(partition, _)| *partition);
    let (present, unknown) = (first(&[Told::KeyPresent]), first(&[Told::Silent, Told::Building]));
    match (present, unknown, first(&[Told::KeyDeleted])) {
        (Some(other), ..) | (None, None, Some(other)) => {
            let error = misplaced(&topic, own.partition, other);
            Some(Doubt { error, may_be_present: present.is_some(), is_passing: false })
        }
        (None, Some(other), _) => Some(Doubt { error: not_known(other), may_be_present: true, is_passing }),
        (None, None, None) => None,
    }
}

/// Fails unless `key`, which is absent in its partition `own`, is so in all others too.
pub(crate) async fn check_absent(keys: &Keys, own: TopicPartition, key: &Bytes) -> Result<(), Error> {
    doubt(keys, own, key).await.filter(|doubt| doubt.may_be_present).map_or(Ok(()), |doubt| Err(doubt.error))
}

/// Asks about new and changed topics before a call needs it, so that calls go on if another partition fails later.
/// Never ends.
pub(crate) async fn follow(keys: &Keys) {
    let mut metadata = keys.node.table.changes();
    loop {
        let is_here =
            |topic: &Topic| topic.entries().any(|(_, entry)| entry.places().any(|place| place.broker == keys.node.id));
        let topics: HashMap<TopicId, Arc<Topic>> = keys.node.table.with(|table| {
            let indexed = table.topics().filter(|topic| has_key_index(&topic.overrides) && topic.partitions.len() > 1);
            indexed.filter(|topic| is_here(topic)).map(|topic| (topic.id, Arc::clone(topic))).collect()
        });
        keys.placements.0.write().retain(|id, _| topics.contains_key(id));
        let mut open: Vec<_> = topics.into_values().map(|topic| (keys.placements.of(topic.id), topic)).collect();
        open.retain(|(watched, topic)| !watched.known.lock().is_settled(topic.changed_at));
        if open.is_empty() && metadata.changed().await.is_err() {
            return std::future::pending().await;
        }
        let rounds: Vec<_> = open.iter().map(|(watched, topic)| refresh_in_turn(keys, topic, watched)).collect();
        stream::iter(rounds).buffer_unordered(TOPICS_AT_ONCE).count().await;
        tokio::time::sleep(FOLLOW_EVERY).await;
    }
}

impl Placements {
    fn of(&self, topic: TopicId) -> Arc<Watched> {
        let known = self.0.read().get(&topic).cloned();
        known.unwrap_or_else(|| Arc::clone(self.0.write().entry(topic).or_default()))
    }
}

async fn refresh_in_turn(keys: &Keys, topic: &Topic, watched: &Watched) {
    let _asking = watched.asking.lock().await;
    refresh(keys, topic, watched).await;
}

async fn refresh(keys: &Keys, topic: &Topic, watched: &Watched) {
    let all = topic.entries().map(|(tp, _)| tp.partition).collect();
    let told: Vec<Told> = ask(keys, topic, all, None).await.into_iter().map(|(_, told)| told).collect();
    watched.known.lock().learn(topic.changed_at, key_partitioner(&topic.overrides), &told, Instant::now());
}

/// Asks the leaders of `partitions`, and returns the answers in the order of the partitions.
async fn ask(
    keys: &Keys,
    topic: &Topic,
    partitions: Vec<PartitionId>,
    key: Option<&Bytes>,
) -> Vec<(PartitionId, Told)> {
    let mut by_leader: BTreeMap<Option<BrokerId>, Vec<PartitionId>> = BTreeMap::new();
    for partition in partitions {
        let leader = keys.node.leader(TopicPartition { topic: topic.id, partition }).by;
        by_leader.entry(leader).or_default().push(partition);
    }
    let partitioner = key_partitioner(&topic.overrides);
    let asked = by_leader.into_iter().map(|(leader, partitions)| {
        ask_leader(keys, leader, Question { topic: topic.id, partitioner, partitions, key: key.cloned() })
    });
    let mut told = join_all(asked.collect::<Vec<_>>()).await.concat();
    told.sort_unstable_by_key(|(partition, _)| *partition);
    told
}

async fn ask_leader(keys: &Keys, leader: Option<BrokerId>, question: Question) -> Vec<(PartitionId, Told)> {
    let limit = if question.key.is_some() { SEARCHING_MAX } else { ASKING_MAX };
    let call = KeyStrays(question);
    let answer = match leader {
        Some(leader) => Some(feature_calls::call(&keys.node, leader, &call, limit).await),
        None => None,
    };
    let KeyStrays(question) = call;
    let told = |(at, partition): (usize, &PartitionId)| {
        let told = match &answer {
            Some(Ok(Answers(answers))) => answers.get(at).copied().unwrap_or(Told::Silent),
            _ => Told::Silent,
        };
        (*partition, told)
    };
    question.partitions.iter().enumerate().map(told).collect()
}

fn misplaced(topic: &Topic, own: PartitionId, other: PartitionId) -> Error {
    let message = format!(
        "this key has records in partition {other}, but calls by key look in partition {own}, because the topic's \
         `{KEY_PARTITIONER}` is {}; `flowstone topic describe {}` tells which partitioner the records follow",
        key_partitioner(&topic.overrides),
        topic.name
    );
    Error::new(ErrorCode::InvalidConfig, message)
}

fn not_known(other: PartitionId) -> Error {
    let message = format!(
        "whether this key has misplaced records in partition {other} is not known, because that partition has no leader \
         that answers, or its index is being built; try again, and see `flowstone topic describe`"
    );
    Error::new(ErrorCode::IndexNotReady, message)
}
