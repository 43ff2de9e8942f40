//! Spreads the partitions over connections to their leaders, and decides what each connection asks next.
//!
//! A connection has one request at a time, because a fetch's offset follows from the answer before it. So each broker
//! gets two, and one transfers while the other waits for its round trip. Appends are never waited for.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flowstone_basics::backoff::Backoff;
use flowstone_protocol::{Offset, TopicPartition};

use crate::appends::Appends;
use crate::batches::Rules;
use crate::context::{Context, Purpose};
use crate::partition::Need;
use crate::problems::Until;
use crate::requests::{Checked, Effect, LinkId, Request};
use crate::source::{self, Broker, ErrorKind, Fetched, SourceError};
use crate::topics::{MirrorPartition, Topics, key};

const LINKS_PER_BROKER: usize = 2;
/// A broker with more partitions gets more connections. Each fetch names all partitions of its connection.
const PARTITIONS_PER_LINK_MAX: usize = 500;
/// A full fetch that takes longer than this comes over a far link, and a larger one wastes less on the round trip.
const FAR: Duration = Duration::from_millis(40);
/// Fetches do not grow beyond this time, and shrink at twice it. A link that often breaks still completes them.
const FETCH_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Link {
    broker: Broker,
    /// In the order of the next fetch. A partition that has got records moves to the end.
    partitions: Vec<TopicPartition>,
    running: Option<Running>,
    backoff: Backoff,
    /// Size of a fetch for partitions that are behind.
    fetch_bytes: usize,
}

#[derive(Debug)]
struct Running {
    /// The partitions of the request, each with its ticket.
    asked: Vec<(TopicPartition, u64)>,
    /// Size of a fetch that is sure to find records, otherwise 0.
    reserved_bytes: usize,
    /// Time for which the source may hold the request.
    wait: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct Links {
    links: BTreeMap<LinkId, Link>,
    opened: u64,
    /// The connection that last got a share of the memory. The next one in order comes first.
    last_served: u64,
    reserved_bytes: usize,
    /// When the bytes fetched so far are within `bytes_per_second`.
    paid_at: Duration,
}

impl Links {
    /// Gives each partition that has a leader a connection to it. Call it when the topics have changed.
    pub(crate) fn arrange(&mut self, cx: &Context, topics: &mut Topics) {
        for (id, link) in &mut self.links {
            link.partitions.retain(|tp| {
                let Some(partition) = topics.partition(*tp).filter(|partition| partition.link == Some(*id)) else {
                    return false;
                };
                partition.link.take_if(|_| {
                    partition.source.as_ref().and_then(|source| source.leader.as_ref()) != Some(&link.broker)
                });
                partition.link.is_some()
            });
        }
        for (id, topic) in &mut topics.mirrored {
            for (index, partition) in
                topic.partitions.iter_mut().enumerate().filter(|(_, partition)| partition.link.is_none())
            {
                partition.copy.distrust_source();
                if let Some(leader) = partition.source.as_ref().and_then(|source| source.leader.as_ref()) {
                    partition.link = Some(self.add(cx, leader, key(*id, index)));
                }
            }
        }
    }

    fn add(&mut self, cx: &Context, broker: &Broker, tp: TopicPartition) -> LinkId {
        let sizes = self.links.iter().filter(|(_, link)| link.broker == *broker);
        let sizes = sizes.map(|(id, link)| (link.partitions.len(), *id));
        let id = match sizes.clone().min() {
            Some((size, id)) if sizes.count() >= LINKS_PER_BROKER && size < PARTITIONS_PER_LINK_MAX => id,
            _ => {
                self.opened += 1;
                LinkId(self.opened)
            }
        };
        let link = self.links.entry(id).or_insert_with(|| Link {
            broker: broker.clone(),
            partitions: Vec::new(),
            running: None,
            backoff: Backoff::default(),
            fetch_bytes: cx.settings.fetch_bytes,
        });
        link.partitions.push(tp);
        id
    }

    /// Starts a request on each idle connection that has something to ask.
    pub(crate) fn poll(&mut self, cx: &mut Context, topics: &mut Topics, appends: &Appends) {
        let after = self.links.range(LinkId(self.last_served + 1)..);
        let up_to = self.links.range(..=LinkId(self.last_served));
        let idle: Vec<LinkId> =
            after.chain(up_to).filter(|(_, link)| link.running.is_none()).map(|(id, _)| *id).collect();
        for id in idle {
            let free_bytes = cx.settings.total_bytes_max.saturating_sub(appends.unanswered_bytes + self.reserved_bytes);
            let Some(link) = self.links.get_mut(&id) else { continue };
            if link.partitions.is_empty() {
                self.links.remove(&id);
                cx.effects.push(Effect::Close(id));
            } else if link.backoff.is_over(cx.now) {
                link.start(cx, id, topics, if cx.now >= self.paid_at { free_bytes } else { 0 });
                if let Some(running) = link.running.as_ref().filter(|running| running.reserved_bytes > 0) {
                    self.reserved_bytes += running.reserved_bytes;
                    self.last_served = id.0;
                }
            }
        }
    }

    /// Returns the number of connections if each waits for new records, and has no partition that waits for anything else.
    pub(crate) fn waiting_fetches(&self, cx: &Context) -> Option<usize> {
        let is_waiting = |running: &Running| running.reserved_bytes == 0 && running.wait == cx.settings.fetch_wait;
        self.links.values().all(|link| link.running.as_ref().is_some_and(is_waiting)).then_some(self.links.len())
    }

    pub(crate) fn checked(
        &mut self,
        cx: &mut Context,
        topics: &mut Topics,
        (id, asked_at): (LinkId, Duration),
        answer: source::Result<Vec<source::Result<Checked>>>,
    ) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let Some(running) = link.running.take() else { return };
        let results = match answer {
            Ok(results) => results,
            Err(error) => return link.failed(cx, topics, &error),
        };
        for (asked, result) in running.asked.into_iter().zip(results) {
            let Some(partition) = still_asking(topics, asked) else { continue };
            match (result, &partition.source) {
                (Ok(checked), Some(source)) => {
                    let has_gone_back = cx.clearance.is_parted;
                    if !partition.copy.checked(
                        (asked_at, cx.now),
                        &checked,
                        source.leader_epoch,
                        has_gone_back,
                        &cx.settings,
                    ) {
                        let message =
                            format!("the source's leader of {}/{} is behind the mirror", source.topic, source.index);
                        cx.is_outdated = true;
                        cx.problem(Until::Round, message);
                    }
                }
                (Ok(_), None) => {}
                (Err(error), _) => refused(cx, partition, &error),
            }
        }
    }

    pub(crate) fn fetched(
        &mut self,
        cx: &mut Context,
        topics: &mut Topics,
        appends: &mut Appends,
        (id, asked_at): (LinkId, Duration),
        answer: source::Result<Vec<source::Result<Fetched>>>,
    ) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let Some(running) = link.running.take() else { return };
        self.reserved_bytes -= running.reserved_bytes;
        let results = match answer {
            Ok(results) => results,
            Err(error) => return link.failed(cx, topics, &error),
        };
        let bytes: usize = results.iter().flatten().map(|fetched| fetched.records.len()).sum();
        let mut served = BTreeSet::new();
        for (asked @ (tp, _), result) in running.asked.into_iter().zip(results) {
            let Some(partition) = still_asking(topics, asked) else { continue };
            match result {
                Ok(fetched) => served.extend(take(cx, topics, appends, tp, &fetched, asked_at).then_some(tp)),
                Err(error) => refused(cx, partition, &error),
            }
        }
        link.partitions.sort_by_key(|tp| served.contains(tp));
        let took = cx.now - asked_at;
        link.backoff.succeeded();
        // A source that answers at once, without anything to copy, must not be asked in a tight loop.
        if served.is_empty() && took < running.wait / 2 {
            link.backoff.failed_at(cx.now, cx.settings.delays());
        }
        if running.reserved_bytes > 0 {
            link.resize(cx, bytes, took);
        }
        if let Some(rate) = cx.job.bytes_per_second {
            // A second of unused rate may be made up for, so that round trips do not count against it.
            let from = self.paid_at.max(cx.now.saturating_sub(Duration::from_secs(1)));
            self.paid_at = from + Duration::from_secs_f64(bytes as f64 / rate as f64);
        }
    }
}

impl Link {
    /// Starts a check if a partition needs one, and otherwise a fetch that fits into `free_bytes`.
    fn start(&mut self, cx: &mut Context, id: LinkId, topics: &mut Topics, free_bytes: usize) {
        let mut checks = Vec::new();
        let mut fetches = Vec::new();
        let mut is_behind = false;
        let settings = &cx.settings;
        let quarter_second = cx.job.bytes_per_second.map_or(usize::MAX, |rate| (rate / 4).max(1) as usize);
        let least_bytes = settings.fetch_bytes.min(self.fetch_bytes).min(quarter_second);
        let may_fetch = free_bytes >= least_bytes.min(settings.total_bytes_max);
        // Partitions that cannot be fetched now must not wait long for the fetch of the others.
        let mut wait = settings.fetch_wait;
        for tp in &self.partitions {
            let Some(MirrorPartition { copy, source: Some(source), .. }) = topics.partition(*tp) else { continue };
            match copy.need(cx.now, cx.clearance.checks_to, settings) {
                Need::Check(epoch) => checks.push(((*tp, copy.ticket()), (source.clone(), epoch))),
                Need::Fetch(offset) if may_fetch => {
                    is_behind |= copy.is_behind();
                    fetches.push(((*tp, copy.ticket()), (source.clone(), offset)));
                }
                Need::Answers => wait = wait.min(settings.tick / 5),
                Need::Time => wait = wait.min(settings.tick * 2),
                Need::Fetch(_) | Need::Nothing => {}
            }
        }
        if !checks.is_empty() {
            let (asked, partitions) = checks.into_iter().unzip();
            self.running = Some(Running { asked, reserved_bytes: 0, wait: Duration::ZERO });
            cx.ask(Purpose::Read(id), Request::Check { link: id, broker: self.broker.clone(), partitions });
        } else if !fetches.is_empty() {
            let (asked, partitions) = fetches.into_iter().unzip();
            let bytes_max = if is_behind { self.fetch_bytes.min(quarter_second).min(free_bytes) } else { least_bytes };
            self.running = Some(Running { asked, reserved_bytes: if is_behind { bytes_max } else { 0 }, wait });
            cx.ask(Purpose::Read(id), Request::Fetch { link: id, partitions, bytes_max, wait });
        }
    }

    /// Adapts the size of fetches to one that has brought `bytes` in the time `took`.
    fn resize(&mut self, cx: &Context, bytes: usize, took: Duration) {
        let is_far_or_small = took > FAR || self.fetch_bytes < cx.settings.fetch_bytes;
        if took > FETCH_TIME_MAX * 2 {
            self.shrink(cx);
        } else if bytes >= self.fetch_bytes / 2 && took < FETCH_TIME_MAX && is_far_or_small {
            self.fetch_bytes = (self.fetch_bytes * 2).min(cx.settings.partition_bytes_max);
        }
    }

    fn shrink(&mut self, cx: &Context) {
        self.fetch_bytes = (self.fetch_bytes / 2).max(cx.settings.fetch_bytes.div_ceil(16));
    }

    /// Handles the loss of the connection.
    fn failed(&mut self, cx: &mut Context, topics: &mut Topics, error: &SourceError) {
        for tp in &self.partitions {
            if let Some(partition) = topics.partition(*tp) {
                partition.copy.distrust_source();
            }
        }
        self.backoff.failed_at(cx.now, cx.settings.delays());
        self.shrink(cx);
        cx.is_outdated = true;
        cx.problem(Until::Round, error.message.clone());
    }
}

/// Returns the partition, unless it has lost its interest in the answer since it had this ticket.
fn still_asking(topics: &mut Topics, (tp, ticket): (TopicPartition, u64)) -> Option<&mut MirrorPartition> {
    topics.partition(tp).filter(|partition| partition.copy.ticket() == ticket)
}

fn refused(cx: &mut Context, partition: &mut MirrorPartition, error: &SourceError) {
    partition.copy.read_failed(cx.now, &cx.settings);
    match error.kind {
        // The next check finds out whether the offset is too low or too high.
        ErrorKind::OutOfRange => {}
        ErrorKind::Outdated | ErrorKind::TopicGone | ErrorKind::OtherCluster => cx.is_outdated = true,
        _ => cx.problem(Until::Round, error.message.clone()),
    }
}

/// Sends what a fetch has brought for one partition. Returns whether it was of any use.
fn take(
    cx: &mut Context,
    topics: &mut Topics,
    appends: &mut Appends,
    tp: TopicPartition,
    fetched: &Fetched,
    asked_at: Duration,
) -> bool {
    let Some(topic) = topics.mirrored.get_mut(&tp.topic) else { return false };
    let copy = &mut topic.partitions[tp.partition.get() as usize].copy;
    let since = copy.has_tombstones_of().max(topic.created_at);
    let compared = copy.compared();
    let compaction = &topic.compaction;
    let is_unknown = !copy.is_new() && !copy.is_read_denied() && compaction.is_unknown(cx, since);
    let rules = Rules {
        append_bytes: appends.size(cx),
        batch_bytes_max: cx.batch_bytes_max,
        may_miss_tombstones: compaction.has_had_time(cx, since) || is_unknown,
        proven_to: Offset::ZERO,
    };
    let new = copy.fetched(cx.now, fetched, (asked_at, cx.clock.at_least(asked_at)), cx.clearance.checks_to, rules);
    let is_served = !new.is_empty() || copy.compared() > compared;
    for append in new {
        appends.send(cx, &topic.name, tp, append);
    }
    is_served
}
