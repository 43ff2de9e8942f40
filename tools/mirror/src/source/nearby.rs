//! Fetches records from replicas in the copier's rack (KIP-392).
//!
//! A copier trusts only the leader's connection on which it has checked the source's history. So every fetch still goes
//! there first. The leader answers with its offsets, and names an in-sync follower in place of the records. That follower
//! is then asked with the leader's epoch. Whatever it does not deliver is fetched from the leader.
//!
//! Compacted topics always come from the leader. Replicas compact at their own times, so one could give a key's old
//! value, and another lack the key's tombstone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use flowstone_protocol::{BrokerId, Offset, PartitionId, TopicId};
use futures::future::join_all;
use tokio::time::{Instant, sleep_until, timeout};

use super::answers::{Broker, Cluster, FetchFrom, Fetched, Partition, Result, Setting};
use super::client::Source;
use super::link::Link;

/// Time that a follower gets to answer, besides its wait for records.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for which a follower is not asked after its connection has failed.
const AVOIDED_FOR: Duration = Duration::from_secs(30);

/// The source's replicas in one rack.
#[derive(Debug)]
pub(crate) struct Nearby {
    source: Source,
    rack: Arc<str>,
    /// Locked only briefly, and never across an `await`.
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    brokers: Vec<Broker>,
    uncompacted: BTreeSet<TopicId>,
    failed_at: BTreeMap<BrokerId, Instant>,
    /// The high watermark that each leader told when it last named a follower.
    ends: BTreeMap<(TopicId, PartitionId), Offset>,
}

impl Nearby {
    /// Returns `None` unless the source's settings name a rack.
    pub(crate) fn of(source: &Source) -> Option<Self> {
        Some(Self { rack: source.settings.rack.clone()?, source: source.clone(), known: Mutex::default() })
    }

    /// Takes the source's latest listing, with the settings of each of its topics.
    pub(crate) fn learn(&self, cluster: &Cluster, settings: &[Result<Vec<Setting>>]) {
        let only_deletes = |setting: &Setting| setting.name == "cleanup.policy" && !setting.value.contains("compact");
        let topics = cluster.topics.iter().zip(settings);
        let uncompacted = topics.filter(|(_, settings)| settings.iter().flatten().any(only_deletes));
        let uncompacted: BTreeSet<TopicId> = uncompacted.map(|(topic, _)| topic.id).collect();
        let mut known = self.known();
        known.ends.retain(|(topic, _), _| uncompacted.contains(topic));
        known.uncompacted = uncompacted;
        known.brokers.clone_from(&cluster.brokers);
    }

    /// Does what [`Link::fetch`] does on the connection to `leader`. The records may be a few batches above `bytes_max`.
    pub(crate) async fn fetch(
        &self,
        leader: &mut Link,
        asked: &[FetchFrom<'_>],
        bytes_max: usize,
        wait: Duration,
    ) -> Result<Vec<Result<Fetched>>> {
        let began = Instant::now();
        let (mut answers, followers): (Vec<_>, Vec<_>) =
            leader.fetch_in_rack(&self.rack, asked, bytes_max, wait).await?.into_iter().unzip();
        // The places in `asked` that each follower is asked for, and those that are left to the leader.
        let (mut near, mut far) = (BTreeMap::<Broker, Vec<usize>>::new(), Vec::new());
        for (place, follower) in followers.iter().enumerate() {
            let Some(follower) = follower else { continue };
            let from = &asked[place];
            match (&answers[place], self.usable(*follower, from.partition.topic_id)) {
                (Ok(told), _) if (told.last_stable..=told.high_watermark).contains(&from.offset) => {}
                (Ok(told), Some(broker)) if (told.log_start..told.last_stable).contains(&from.offset) => {
                    near.entry(broker).or_default().push(place);
                }
                _ => far.push(place),
            }
        }
        let subset = |places: &[usize]| Vec::from_iter(places.iter().map(|place| asked[*place]));
        let share = bytes_max.saturating_sub(size(&answers)) / (near.len() + usize::from(!far.is_empty())).max(1);
        let calls: Vec<_> = near.iter().map(|(broker, places)| self.ask(broker, subset(places), share, wait)).collect();
        for (places, fetched) in near.values().zip(join_all(calls).await) {
            // A size limit leaves some partitions without records. They come first in the next fetch.
            let has_records = size(&fetched) > 0;
            let mut fetched = fetched.into_iter();
            for &place in places {
                match (fetched.next(), &mut answers[place]) {
                    (Some(Ok(found)), Ok(told))
                        if has_records && self.keeps_up(asked[place].partition, told, &found) =>
                    {
                        *told = with_records(told, found)
                    }
                    _ => far.push(place),
                }
            }
        }
        if !far.is_empty() {
            far.sort_unstable();
            let bytes_left = bytes_max.saturating_sub(size(&answers)).max(1);
            for (place, fetched) in far.iter().zip(leader.fetch(&subset(&far), bytes_left, Duration::ZERO).await?) {
                answers[*place] = fetched;
            }
        } else if size(&answers) == 0 && followers.iter().any(Option::is_some) {
            // Kafka names a follower at once, even if there are no records.
            sleep_until(began + wait / 2).await;
        }
        Ok(answers)
    }

    /// Returns whether a follower has all that the leader had one fetch ago. Otherwise it may lack an erasure. No follower
    /// of a busy partition has the leader's newest end.
    fn keeps_up(&self, partition: &Partition, leader: &Fetched, follower: &Fetched) -> bool {
        let before = self.known().ends.insert((partition.topic_id, partition.index), leader.high_watermark);
        follower.high_watermark >= before.unwrap_or(leader.high_watermark)
    }

    fn usable(&self, follower: BrokerId, topic: TopicId) -> Option<Broker> {
        let known = self.known();
        let is_avoided = known.failed_at.get(&follower).is_some_and(|at| at.elapsed() < AVOIDED_FOR);
        let broker = known.brokers.iter().find(|broker| broker.id == follower);
        broker.filter(|_| !is_avoided && known.uncompacted.contains(&topic)).cloned()
    }

    /// Returns a follower's answers; none if its connection fails.
    async fn ask(
        &self,
        follower: &Broker,
        asked: Vec<FetchFrom<'_>>,
        bytes_max: usize,
        wait: Duration,
    ) -> Vec<Result<Fetched>> {
        let fetch = async {
            let mut link = self.source.borrow(&follower.address, Some(&follower.cluster)).await?;
            let fetched = link.fetch_in_rack(&self.rack, &asked, bytes_max.max(1), wait).await;
            self.source.put_back(link);
            fetched
        };
        let Ok(Ok(fetched)) = timeout(wait + ANSWER_TIMEOUT, fetch).await else {
            self.known().failed_at.insert(follower.id, Instant::now());
            return Vec::new();
        };
        fetched.into_iter().map(|(fetched, _)| fetched).collect()
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Joins the leader's offsets with a follower's records. A follower's ends may be older than the leader's, or newer.
fn with_records(leader: &Fetched, follower: Fetched) -> Fetched {
    Fetched {
        log_start: leader.log_start,
        last_stable: leader.last_stable.max(follower.last_stable),
        high_watermark: leader.high_watermark.max(follower.high_watermark),
        ..follower
    }
}

fn size(answers: &[Result<Fetched>]) -> usize {
    answers.iter().flatten().map(|fetched| fetched.records.len()).sum()
}
