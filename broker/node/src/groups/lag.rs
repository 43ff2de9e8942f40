//! Computes the lag of the consumer groups that this broker coordinates, in records and in seconds.
//!
//! The lag is computed repeatedly, and each computation redoes only the work for what has changed:
//!
//! 1. Read each group's committed offset in each partition from `__consumer_offsets`. A partition of that topic is read
//!    again only if new offsets were committed there.
//! 2. Get the end offset of each consumed partition from its leader, which is on this broker or on another one.
//! 3. Count the unread records of a partition again only if the committed offset or the end offset has changed. Look up
//!    the timestamp of the first unread batch again only if that batch is another one.
//! 4. Sum the counts by group and topic, and publish the sums as [`ShownLag`].
//!
//! If this broker does not lead a partition, it asks the leader's broker for the partition's end offset. The call is a
//! long poll ([`ListOffsetsOnceNew`]) that waits until an end offset changes, so an idle cluster exchanges only one
//! message in several minutes.

pub(super) mod count;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_coordination::groups::state::{Group, GroupTable};
use flowstone_protocol::{BrokerId, Error, Offset, PartitionId, TopicId, TopicPartition, pb};
use futures::{StreamExt, stream};
use tokio::task::{AbortHandle, JoinSet};

use self::count::{Counted, Uncounted, count_at, count_here, query};
use super::classic_members::{read_topics, readable_members};
use super::shown_lag::{ShownLag, TopicLag};
use crate::clock::now;
use crate::cluster::broker_calls::{ListOffsetsOnceNew, send};
use crate::node::Node;
use crate::partitions::open::{LocalReplica, OpenPartition};

/// Minimum pause between two computations of the consumer groups' lag. After a long computation the pause is longer, so
/// that the broker spends at most a tenth of its time on them.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// Maximum number of (group, partition) pairs whose lag is computed.
const PLACES_MAX: usize = 100_000;
/// Maximum number of concurrent requests that ask local replicas how many records a consumer group has not read.
const COUNTS_AT_ONCE: usize = 32;
/// Timeout of the long poll that asks another broker for new end offsets. That broker answers before this timeout, even
/// if no end offset has changed.
const NEWS_MAX: Duration = Duration::from_secs(330);
/// Pause before a failed request for end offsets is sent again.
const AGAIN: Duration = Duration::from_secs(10);

/// Value at which [`LagEntry::offsets_read`] begins again at 0. Clients may commit any offset, and the sum of all
/// entries must not overflow.
const OFFSETS_READ_END: u64 = u64::MAX / PLACES_MAX as u64;

/// A partition that a consumer group reads, with the group's position and its lag.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LagEntry {
    group: Arc<str>,
    tp: TopicPartition,
    /// Next offset that the group will read.
    from: Offset,
    /// Lag as last computed, with the partition's end offset at that time; `None` if the lag has yet to be computed.
    counted: Option<Counted>,
    /// Number of offsets by which `from` has advanced since this entry exists.
    offsets_read: u64,
}

/// Returns the group's next offset in every partition that has a committed offset or is assigned to a member. Leaves
/// out topics to which no member subscribes any more.
pub(super) fn positions(node: &Node, group: &Group) -> BTreeMap<TopicPartition, Offset> {
    let members = readable_members(node, group);
    let read = group.has_classic_members().then(|| read_topics(node, group)).flatten();
    let is_read = |tp: TopicPartition| read.as_ref().map_or(!group.is_unread(tp), |read| read.contains(&tp.topic));
    let targets = members.values().flat_map(|member| &member.target).map(|tp| (*tp, Offset::ZERO));
    let committed = group.offsets.iter().filter(|(tp, committed)| is_read(**tp) && committed.is_position());
    targets.chain(committed.map(|(tp, committed)| (*tp, committed.offset.max(Offset::ZERO)))).collect()
}

/// Returns the number of partitions of `topic`; `None` if this broker knows no such topic.
fn partition_count(node: &Node, topic: TopicId) -> Option<usize> {
    node.table.with(|table| table.topic(topic).map(|topic| topic.partitions.len()))
}

/// Adds the other partitions of each topic in `positions`, at their start. Kafka's consumers commit only in the
/// partitions from which they have got records.
fn with_whole_topics(node: &Node, mut positions: BTreeMap<TopicPartition, Offset>) -> BTreeMap<TopicPartition, Offset> {
    for topic in positions.keys().map(|tp| tp.topic).collect::<BTreeSet<_>>() {
        for partition in (0..).take(partition_count(node, topic).unwrap_or(0)) {
            positions.entry(TopicPartition::new(topic, PartitionId::new(partition))).or_insert(Offset::ZERO);
        }
    }
    positions
}

/// Returns whether a topic has got partitions that `places` lack.
fn lacks_partitions(node: &Node, places: &[LagEntry]) -> bool {
    let mut topics = places.chunk_by(|a, b| a.group == b.group && a.tp.topic == b.tp.topic);
    topics.any(|places| partition_count(node, places[0].tp.topic).is_some_and(|count| count > places.len()))
}

/// Builds a sorted list with one `LagEntry` per partition for each consumer group in `names`. The closure `read`
/// returns a group's next offset in each partition. `before` is the previous list. An entry whose offset has not
/// changed takes its lag from `before`.
///
/// The list has at most `places_max` entries. It holds either all or none of a group's entries for a topic.
fn places(
    names: &[Arc<str>],
    read: impl Fn(&str) -> Option<BTreeMap<TopicPartition, Offset>>,
    before: &[LagEntry],
    places_max: usize,
) -> Vec<LagEntry> {
    let mut places: Vec<LagEntry> = Vec::new();
    for name in names {
        for (tp, from) in read(name).unwrap_or_default() {
            if places.len() >= places_max {
                let is_cut = |place: &LagEntry| place.group == *name && place.tp.topic == tp.topic;
                let whole = places.iter().rposition(|place| !is_cut(place)).map_or(0, |last| last + 1);
                places.truncate(whole);
                return places;
            }
            let known = before.binary_search_by(|place| (&place.group, place.tp).cmp(&(name, tp))).ok();
            let known = known.map(|at| &before[at]);
            let counted = known.filter(|known| known.from == from).and_then(|known| known.counted);
            // A group's first commit may be far into the log, although it has read nothing.
            let offsets_read = known.filter(|known| known.from > Offset::ZERO).map_or(0, |known| {
                known.offsets_read.wrapping_add((from.get() - known.from.get()).max(0).unsigned_abs())
                    % OFFSETS_READ_END
            });
            places.push(LagEntry { group: Arc::clone(name), tp, from, counted, offsets_read });
        }
    }
    places
}

/// Sums the lag entries `places` by group and topic, and sorts the sums. The closure `name` looks up a topic's name.
fn summed<'a>(
    places: impl IntoIterator<Item = &'a LagEntry>,
    name: impl Fn(TopicId) -> Option<String>,
) -> Vec<TopicLag> {
    let mut places: Vec<&LagEntry> = places.into_iter().collect();
    places.sort_unstable_by(|a, b| (&a.group, a.tp.topic).cmp(&(&b.group, b.tp.topic)));
    let sum = |places: &[&LagEntry]| {
        let (group, topic_id) = (Arc::clone(&places[0].group), places[0].tp.topic);
        let counts = || places.iter().map(|place| place.counted);
        // Without one partition the sum would be too low. `None` is also less than every timestamp.
        let records = counts().map(|counted| Some(counted?.records)).sum();
        let unread = counts().filter(|counted| counted.is_none_or(|counted| counted.records > 0));
        let unread_since = unread.map(|counted| counted?.first_timestamp).min().flatten();
        let offsets_read = places.iter().map(|place| place.offsets_read).sum();
        Some(TopicLag { group, topic_id, topic: name(topic_id)?, records, unread_since, offsets_read })
    };
    places.chunk_by(|a, b| a.group == b.group && a.tp.topic == b.tp.topic).filter_map(sum).collect()
}

/// Location of the replica that is asked to count a partition's records: this broker or another broker.
enum Replica {
    Here(Arc<OpenPartition>),
    At(BrokerId),
}

/// Long poll to another broker, which responds when a partition that it leads has a new end offset.
struct News {
    /// Partitions whose end offsets this long poll watches.
    of: BTreeSet<TopicPartition>,
    /// Task that awaits the response to the long poll for end offsets; `None` if no request is in flight.
    waiting: Option<AbortHandle>,
    not_before: Instant,
}

type Answered = (BrokerId, Vec<TopicPartition>, Result<pb::ListOffsetsResponse, Error>);

struct Follower {
    node: Arc<Node>,
    /// Lag data for each partition of `__consumer_offsets` that this broker leads. Each entry holds the offset up to
    /// which the partition was read, and the positions and lags of the partition's consumer groups.
    led: BTreeMap<TopicPartition, (Offset, Vec<LagEntry>)>,
    /// Last known end offset of each partition that another broker leads.
    ends: HashMap<TopicPartition, Offset>,
    news: HashMap<BrokerId, News>,
    waiting: JoinSet<Answered>,
    /// Whether lag values were discarded since the last computation, so that the sums need an update.
    has_dropped: bool,
}

/// Computes the lag of all groups repeatedly and stores it in [`ShownLag`], until aborted.
pub(crate) async fn run(node: Arc<Node>) {
    let mut follower = Follower {
        node,
        led: BTreeMap::new(),
        ends: HashMap::new(),
        news: HashMap::new(),
        waiting: JoinSet::new(),
        has_dropped: false,
    };
    loop {
        let began = Instant::now();
        follower.look().await;
        let pause = tokio::time::sleep(LOOK_EVERY.max(began.elapsed() * 9));
        tokio::pin!(pause);
        loop {
            tokio::select! {
                () = &mut pause => break,
                Some(answered) = follower.waiting.join_next() => {
                    if let Ok(answered) = answered {
                        follower.heard(answered);
                    }
                }
            }
        }
    }
}

impl Follower {
    async fn look(&mut self) {
        let at = now();
        let mut is_new = self.read_groups() | std::mem::take(&mut self.has_dropped);
        let tps: BTreeSet<TopicPartition> =
            self.led.values().flat_map(|(_, places)| places.iter().map(|place| place.tp)).collect();
        let mut replicas: HashMap<TopicPartition, (Replica, Offset)> = HashMap::new();
        let mut elsewhere: HashMap<BrokerId, BTreeSet<TopicPartition>> = HashMap::new();
        for tp in tps {
            match self.replica(tp) {
                Some((Replica::At(broker), end)) => {
                    elsewhere.entry(broker).or_default().insert(tp);
                    if let Some(end) = end {
                        replicas.insert(tp, (Replica::At(broker), end));
                    }
                }
                Some((here, Some(end))) => drop(replicas.insert(tp, (here, end))),
                _ => {}
            }
        }
        self.ends.retain(|tp, _| elsewhere.values().any(|tps| tps.contains(tp)));
        self.ask_for_news(elsewhere);
        is_new |= self.count(&replicas).await;
        let table = &self.node.table;
        let name = |topic| table.with(|table| table.topic(topic).map(|topic| topic.name.to_string()));
        let topics = match is_new {
            true => summed(self.led.values().flat_map(|(_, places)| places), name).into(),
            false => self.node.groups.lag().topics,
        };
        *self.node.groups.lag.write() = ShownLag { at, topics, covered: self.led.keys().copied().collect() };
    }

    /// Reloads the groups' positions from each partition of `__consumer_offsets` that has changed. Returns whether
    /// anything changed.
    fn read_groups(&mut self) -> bool {
        let all = self.node.groups.all();
        let count = self.led.len();
        self.led.retain(|tp, _| all.iter().any(|led| led.partition.tp == *tp));
        let mut is_new = self.led.len() < count;
        for led in all {
            let tp = led.partition.tp;
            let version = *led.view.changes().borrow();
            let (seen, before) = self.led.remove(&tp).unwrap_or((Offset::new(-1), Vec::new()));
            if seen == version && !lacks_partitions(&self.node, &before) {
                self.led.insert(tp, (seen, before));
                continue;
            }
            is_new = true;
            let others: usize = self.led.values().map(|(_, places)| places.len()).sum();
            let mut names: Vec<Arc<str>> =
                led.view.with(|table: &GroupTable| table.groups().map(|(name, _)| Arc::clone(name)).collect());
            names.sort_unstable();
            // Reads one group at a time, because the coordinator has to wait while its table is read.
            let read = |name: &str| {
                let group = led.view.with(|table| table.shared_group(name))?;
                Some(with_whole_topics(&self.node, positions(&self.node, &group)))
            };
            let places = places(&names, read, &before, PLACES_MAX.saturating_sub(others));
            self.led.insert(tp, (version, places));
        }
        is_new
    }

    /// Locates the leader of partition `tp`, because only the leader can count unread records. Also returns the
    /// partition's end offset if it is known. Returns `None` if no leader is known, or if this broker is the leader but
    /// is not ready yet.
    fn replica(&self, tp: TopicPartition) -> Option<(Replica, Option<Offset>)> {
        if let Some(LocalReplica::Open(partition)) = self.node.replicas.get(tp) {
            let status = partition.replica.status();
            // Only the leader can count records.
            if status.is_ready() {
                return Some((Replica::Here(partition), Some(status.high_watermark)));
            }
        }
        let leader = self.node.leader(tp).by.filter(|leader| *leader != self.node.id)?;
        Some((Replica::At(leader), self.ends.get(&tp).copied()))
    }

    /// Starts a long poll for new end offsets at each broker in `elsewhere`, which maps brokers to the partitions that
    /// they lead. A broker answers when the end offset of one of its listed partitions changes.
    fn ask_for_news(&mut self, elsewhere: HashMap<BrokerId, BTreeSet<TopicPartition>>) {
        self.news.retain(|broker, news| {
            let stays = elsewhere.contains_key(broker);
            if let (false, Some(waiting)) = (stays, &news.waiting) {
                waiting.abort();
            }
            stays
        });
        let now = Instant::now();
        for (broker, tps) in elsewhere {
            if let Some(news) = self.news.get(&broker) {
                let is_asked = news.waiting.is_some() && tps.is_subset(&news.of);
                if is_asked || now < news.not_before {
                    continue;
                }
                if let Some(waiting) = &news.waiting {
                    waiting.abort();
                }
            }
            let asked: Vec<TopicPartition> = tps.iter().copied().collect();
            let queries = asked.iter().map(|tp| query(*tp, self.ends.get(tp).map_or(-1, |end| end.get())));
            let request = pb::ListOffsetsRequest { queries: queries.collect(), ..Default::default() };
            let node = Arc::clone(&self.node);
            let waiting = self.waiting.spawn(async move {
                let answer = send(&node.control.peers, broker, &ListOffsetsOnceNew(request), NEWS_MAX).await;
                (broker, asked, answer)
            });
            self.news.insert(broker, News { of: tps, waiting: Some(waiting), not_before: now });
        }
    }

    /// Stores the partition end offsets that another broker has returned from a long poll. If the poll failed,
    /// schedules a retry.
    fn heard(&mut self, (broker, tps, answer): Answered) {
        let Some(news) = self.news.get_mut(&broker) else { return };
        news.waiting = None;
        match answer {
            Ok(answer) => {
                for (tp, answer) in tps.into_iter().zip(answer.answers) {
                    match answer.high_watermark {
                        end @ 0.. => drop(self.ends.insert(tp, Offset::new(end))),
                        // The broker does not lead the partition, or no longer does.
                        _ => drop(self.ends.remove(&tp)),
                    }
                }
            }
            Err(error) => {
                tracing::debug!(%broker, %error, "cannot get end offsets from a broker; retrying");
                news.not_before = Instant::now() + AGAIN;
                self.drop_counts(broker, &tps);
            }
        }
    }

    /// Handles an unreachable `broker`: forgets the end offset and lag of each partition in `tps` that it still leads,
    /// because such a partition may have grown unnoticed. A partition in `tps` that now has no leader cannot grow, so
    /// it keeps its values.
    fn drop_counts(&mut self, broker: BrokerId, tps: &[TopicPartition]) {
        let node = &self.node;
        let unknown: HashSet<TopicPartition> =
            tps.iter().filter(|tp| node.leader(**tp).by == Some(broker)).copied().collect();
        self.ends.retain(|tp, _| !unknown.contains(tp));
        for place in self.led.values_mut().flat_map(|(_, places)| places) {
            if unknown.contains(&place.tp) {
                self.has_dropped |= place.counted.take().is_some();
            }
        }
    }

    /// Recomputes each consumer group's lag in the partitions where the committed offset or the end offset has changed.
    /// Returns whether any lag was recomputed.
    async fn count(&mut self, replicas: &HashMap<TopicPartition, (Replica, Offset)>) -> bool {
        let mut is_new = false;
        let mut here = Vec::new();
        let mut elsewhere: HashMap<BrokerId, Vec<Uncounted>> = HashMap::new();
        for (at, place) in self.led.values_mut().flat_map(|(_, places)| places).enumerate() {
            let Some((replica, end)) = replicas.get(&place.tp) else { continue };
            if place.counted.is_some_and(|counted| counted.is_current(*end)) {
                continue;
            }
            is_new = true;
            let uncounted = Uncounted { at, tp: place.tp, from: place.from, end: *end, before: place.counted };
            match replica {
                _ if place.from >= *end => place.counted = Some(Counted::nothing(*end)),
                Replica::Here(partition) => here.push((Arc::clone(partition), uncounted)),
                Replica::At(broker) => elsewhere.entry(*broker).or_default().push(uncounted),
            }
        }
        let here = here.into_iter().map(|(partition, place)| count_here(Arc::clone(&self.node), partition, place));
        let here = stream::iter(here);
        let mut counts: HashMap<usize, Option<Counted>> = here.buffer_unordered(COUNTS_AT_ONCE).collect().await;
        let calls = elsewhere.into_iter().map(|(broker, places)| count_at(Arc::clone(&self.node), broker, places));
        counts.extend(futures::future::join_all(calls).await.into_iter().flatten());
        for (at, place) in self.led.values_mut().flat_map(|(_, places)| places).enumerate() {
            if let Some(counted) = counts.remove(&at) {
                place.counted = counted;
            }
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::Timestamp;

    use super::*;

    fn tp(topic: u128, partition: i32) -> TopicPartition {
        TopicPartition::new(TopicId::new(topic), PartitionId::new(partition))
    }

    fn place(group: &str, tp: TopicPartition, from: i64, counted: Option<(i64, u64)>) -> LagEntry {
        // The more records are unread, the older they are.
        let counted = counted.map(|(end, records)| {
            let mut counted = Counted::nothing(Offset::new(end));
            (counted.records, counted.first_timestamp) = (records, Some(Timestamp::new(100 - records as i64)));
            counted
        });
        LagEntry { group: group.into(), tp, from: Offset::new(from), counted, offsets_read: 0 }
    }

    #[test]
    fn count_is_kept_where_the_committed_offset_did_not_change() {
        let before = [place("a", tp(1, 0), 5, Some((9, 4))), place("a", tp(1, 1), 5, Some((9, 4)))];
        let read =
            |name: &str| (name != "gone").then(|| [(tp(1, 0), Offset::new(5)), (tp(1, 1), Offset::new(6))].into());
        let names: Vec<Arc<str>> = ["a", "b", "gone"].map(Into::into).to_vec();
        let wanted = [
            place("a", tp(1, 0), 5, Some((9, 4))),
            LagEntry { offsets_read: 1, ..place("a", tp(1, 1), 6, None) },
            place("b", tp(1, 0), 5, None),
            place("b", tp(1, 1), 6, None),
        ];
        assert_eq!(places(&names, read, &before, 100), wanted);
        assert_eq!(places(&names, read, &before, 3), wanted[..2], "a bounded number, and no part of a topic");
    }

    #[test]
    fn topic_is_summed_if_all_partitions_are_counted() {
        let places = [
            place("a", tp(1, 0), 5, Some((9, 4))),
            place("a", tp(1, 1), 5, Some((6, 1))),
            place("a", tp(2, 0), 5, Some((9, 4))),
            place("a", tp(2, 1), 5, None),
            place("a", tp(2, 2), 5, Some((9, 4))),
            place("a", tp(3, 0), 5, Some((6, 1))),
            place("b", tp(1, 0), 9, Some((9, 0))),
        ];
        let name = |topic: TopicId| (topic != TopicId::new(3)).then(|| "orders".to_owned());
        let sums = summed(&places, name);
        let sums: Vec<_> =
            sums.iter().map(|it| (&*it.group, it.records, it.unread_since.map(Timestamp::get))).collect();
        assert_eq!(sums, [("a", Some(5), Some(96)), ("a", None, None), ("b", Some(0), None)], "topic 3 was deleted");
    }
}
