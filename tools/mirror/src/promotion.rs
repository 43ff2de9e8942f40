//! A planned promotion: waits until the source stands still and the mirror equals it, ends the mirror, and then looks
//! whether the source has moved after all.

mod queues;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flowstone_basics::backoff::Backoff;
use flowstone_protocol::{Error, Offset, TopicId, pb};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use crate::context::{Context, Purpose};
use crate::problems::some_of;
use crate::requests::{Outcome, Request};
use crate::settings::Selection;
use crate::snapshot::Snapshot;
use crate::topics::{Standing, Topics};

/// What the source has of the selected topics. Partitions are written as `topic/0`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Contents {
    ends: BTreeMap<String, (TopicId, Option<Offset>)>,
    /// By group, then partition.
    offsets: BTreeMap<(String, String), Offset>,
    queues: queues::Contents,
}

#[derive(Debug)]
enum Phase {
    Watching,
    /// The destination has been asked to promote these topics.
    Ending {
        names: Vec<String>,
        since: Duration,
        is_asking: bool,
        backoff: Backoff,
    },
    /// The topics are promoted. A snapshot that begins after `since` ends the promotion.
    Verifying {
        names: Vec<String>,
        since: Duration,
    },
}

pub(crate) struct Promotion {
    selection: Selection,
    phase: Phase,
    began: Option<Duration>,
    /// The source's contents, and the first snapshot of an unbroken series that has found them.
    still: Option<(Contents, Arc<Snapshot>)>,
    /// Beginning of the last snapshot of that series.
    still_at: Duration,
    /// When the mirror last moved, with the sum of its ends and comparisons, and the time of its last round.
    progress: (Duration, (i64, Option<Duration>)),
}

impl Promotion {
    pub(crate) fn new(selection: Selection) -> Self {
        let phase = Phase::Watching;
        let still_at = Duration::ZERO;
        let progress = Default::default();
        Self { selection, phase, began: None, still: None, still_at, progress }
    }

    /// Returns whether the destination may have promoted the topics.
    pub(crate) fn is_ending(&self) -> bool {
        !matches!(self.phase, Phase::Watching)
    }

    pub(crate) fn observe(&mut self, cx: &mut Context, topics: &Topics, snapshot: &Arc<Snapshot>) {
        let began = *self.began.get_or_insert(snapshot.at);
        match &self.phase {
            Phase::Watching => {}
            Phase::Verifying { names, since } if snapshot.at >= *since => {
                return self.verify(cx, snapshot, names, *since);
            }
            Phase::Verifying { .. } | Phase::Ending { .. } => return,
        }
        let is_selected = |name: &str| {
            let is_promoted = topics.of_source(name).is_some_and(|(_, topic)| topic.standing == Standing::Promoted);
            (self.selection)(name) && !is_promoted && !topics.left_out.contains(name)
        };
        let contents = contents(snapshot, &is_selected);
        let open = snapshot.open_transactions().filter(|partition| is_selected(&partition.topic));
        let open: Vec<_> = open.map(|partition| format!("{}/{}", partition.topic, partition.index)).collect();
        let failure = snapshot.failure_of(&is_selected);
        let work = queues::work(snapshot, &is_selected);
        let obstacle = match (failure, &self.still) {
            (Some(failure), _) => Some(format!("the source cannot be read completely: {failure}")),
            _ if !open.is_empty() => Some(format!(
                "a transaction is open at the source in {}; let it end, or abort it",
                some_of(&open, ", ")
            )),
            _ if work.is_some() => work.clone(),
            (None, Some((before, _))) => difference(before, &contents),
            (None, None) => None,
        };
        if let Some(obstacle) = &obstacle
            && snapshot.at >= began + cx.settings.promote_patience
        {
            return cx.finish(Outcome::NotPromoted(obstacle.clone()));
        }
        if failure.is_some() || !open.is_empty() || work.is_some() {
            self.still = None;
        } else if obstacle.is_some() || self.still.is_none() {
            self.still = Some((contents, snapshot.clone()));
        }
        self.still_at = snapshot.at;
    }

    pub(crate) fn poll(&mut self, cx: &mut Context, topics: &Topics) {
        if !self.is_ending() {
            self.watch(cx, topics);
        }
        if let Phase::Ending { names, is_asking: is_asking @ false, backoff, .. } = &mut self.phase
            && backoff.is_over(cx.now)
        {
            *is_asking = true;
            let mirror = cx.job.name.clone();
            let topics = names.clone();
            cx.ask(Purpose::End, Request::End(pb::EndMirrorRequest { mirror, topics, validate_only: false }));
        }
    }

    fn watch(&mut self, cx: &mut Context, topics: &Topics) {
        let selected = topics.live().map(|(_, topic)| topic).filter(|topic| (self.selection)(&topic.source.topic));
        let selected: Vec<_> = selected.collect();
        let mut stops = Vec::new();
        for topic in &selected {
            let mut partitions = topic.partitions.iter().enumerate();
            stops.extend(partitions.find_map(|(at, partition)| {
                Some(format!("{}/{at} is stopped: {}", topic.name, topic.stop_of(partition)?))
            }));
        }
        if !stops.is_empty() {
            let hint = if stops.len() < selected.len() { "\n`--topic` promotes the other topics" } else { "" };
            return cx.finish(Outcome::NotPromoted(format!("{}{hint}", some_of(&stops, "\n"))));
        }
        let copies = selected.iter().flat_map(|topic| &topic.partitions).map(|partition| &partition.copy);
        let work = copies.map(|copy| copy.committed().unwrap_or_default().get().wrapping_add(copy.compared() as i64));
        let synced_at = selected.iter().map(|topic| topic.round_at).min().unwrap_or(Some(Duration::MAX));
        // Rounds that succeed are no progress while a selected topic has no mirror.
        let mut wanted = self.still.iter().flat_map(|(_, first)| &first.cluster.topics).map(|topic| &*topic.name);
        let synced_at = synced_at.filter(|_| !wanted.any(|name| (self.selection)(name) && topics.lacks_mirror(name)));
        let done = (work.fold(0, i64::wrapping_add), synced_at);
        if self.began.is_none() || done != self.progress.1 {
            self.progress = (cx.now, done);
        } else if cx.now >= self.progress.0 + cx.settings.promote_patience + cx.settings.rival_pause * 2 {
            let problems: Vec<_> = cx.problems.present().map(|text| format!("\n{text}")).collect();
            return cx.finish(Outcome::NotPromoted(format!("the mirror does not catch up{}", some_of(&problems, ""))));
        }
        let Some((_, first)) = &self.still else { return };
        let is_synced = synced_at >= Some(first.at) || is_injected(Bug::PromoteWhileBehind);
        if !is_synced || self.still_at < first.read_at + cx.settings.quiet_time {
            return;
        }
        // Topics that are promoted already are named too, so that a repeated promotion waits for their partitions.
        let selected = topics.by_source.keys().filter(|name| (self.selection)(name));
        let names: Vec<_> = selected.map(|name| cx.job.name_at_destination(name)).collect();
        if names.is_empty() {
            return cx.finish(Outcome::NotPromoted("the mirror has none of the selected topics".to_owned()));
        }
        self.phase = Phase::Ending { names, since: cx.now, is_asking: false, backoff: Backoff::default() };
    }

    pub(crate) fn ended(&mut self, cx: &mut Context, result: Result<(), Error>) {
        let Phase::Ending { names, since, is_asking, backoff } = &mut self.phase else { return };
        match result {
            Ok(()) => self.phase = Phase::Verifying { names: std::mem::take(names), since: cx.now },
            Err(error) if error.is_retriable() && cx.now < *since + cx.settings.promote_patience => {
                *is_asking = false;
                backoff.failed_at(cx.now, cx.settings.delays());
            }
            Err(error) => cx.finish(Outcome::NotPromoted(format!(
                "the destination has not confirmed the promotion ({}); the command can be repeated",
                error.message
            ))),
        }
    }

    fn verify(&self, cx: &mut Context, snapshot: &Snapshot, names: &[String], since: Duration) {
        let Some((before, _)) = &self.still else { return };
        let was_copied = |name: &str| before.ends.contains_key(&format!("{name}/0"));
        let Contents { ends: after, queues, .. } = contents(snapshot, &was_copied);
        let is_moved =
            |(partition, (id, end)): &(&String, &(TopicId, Option<Offset>))| match before.ends.get(*partition) {
                Some(old) => end.is_some() && *old != (*id, *end),
                None => *end > Some(Offset::ZERO),
            };
        let mut moved: Vec<_> = after.iter().filter(is_moved).map(|(partition, _)| partition.clone()).collect();
        moved.extend(before.queues.worked_until(&queues));
        let is_read = before.ends.keys().all(|partition| after.get(partition).is_some_and(|(_, end)| end.is_some()));
        let unverified = snapshot.failure_of(&was_copied).filter(|_| !is_read).cloned();
        if unverified.is_none() || !moved.is_empty() || cx.now >= since + cx.settings.promote_patience {
            cx.finish(Outcome::Promoted { topics: names.to_vec(), moved, unverified });
        }
    }
}

fn contents(snapshot: &Snapshot, is_selected: &dyn Fn(&str) -> bool) -> Contents {
    let mut contents = Contents { queues: queues::Contents::of(snapshot, is_selected), ..Contents::default() };
    for (topic, ends) in snapshot.topics().filter(|(topic, _)| is_selected(&topic.name)) {
        for (index, end) in ends.iter().enumerate() {
            contents.ends.insert(format!("{}/{index}", topic.name), (topic.id, end.map(|end| end.offset)));
        }
    }
    for group in &snapshot.groups.read {
        for offset in &group.offsets {
            let partition = format!("{}/{}", offset.topic, offset.partition);
            if contents.ends.contains_key(&partition) {
                contents.offsets.insert((group.name.clone(), partition), offset.offset);
            }
        }
    }
    contents
}

/// Describes what has changed at the source, if anything has.
fn difference(before: &Contents, after: &Contents) -> Option<String> {
    fn changed<'a, K: Ord, V: PartialEq>(a: &'a BTreeMap<K, V>, b: &'a BTreeMap<K, V>) -> BTreeSet<&'a K> {
        a.keys().chain(b.keys()).filter(|key| a.get(key) != b.get(key)).collect()
    }
    let ends: Vec<_> = changed(&before.ends, &after.ends).into_iter().cloned().collect();
    if !ends.is_empty() {
        return Some(format!(
            "the source still gets records in {}; stop its producers, or run `flowstone topic freeze` there",
            some_of(&ends, ", ")
        ));
    }
    let offsets = changed(&before.offsets, &after.offsets).into_iter();
    let offsets: Vec<_> = offsets.map(|(group, partition)| format!("group {group} in {partition}")).collect();
    let text = || format!("offsets still move at the source: {}; stop these consumers", some_of(&offsets, ", "));
    before.queues.difference(&after.queues).or_else(|| (!offsets.is_empty()).then(text))
}
