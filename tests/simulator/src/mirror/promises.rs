//! Checks what a copier claims with a request, at the moment at which it makes the request. A forced promotion at any
//! later moment relies on these claims.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_mirror::Request;
use flowstone_protocol::{Offset, Timestamp, TopicId, TopicPartition, pb};

use super::COPIED_GROUP;
use super::destination::topic_id;
use crate::World;
use crate::clients::members::GROUP;
use crate::invariants::Held;
use crate::names::Kind;
use crate::time::moment_of_wall;
use crate::transcript::{Committed, Fate};

/// The copier that makes a request.
#[derive(Clone)]
pub(super) struct Claimant {
    began: Duration,
    /// When it first asked to append to each mirror topic. It has known the topic since.
    knows_since: BTreeMap<TopicId, Duration>,
}

impl Claimant {
    pub(super) fn new(began: Duration) -> Self {
        Self { began, knows_since: BTreeMap::new() }
    }

    pub(super) fn note(&mut self, request: &Request, now: Duration) {
        if let Request::Append { request, .. } = request {
            self.knows_since.entry(topic_id(&request.topic_id)).or_insert(now);
        }
    }
}

impl World {
    /// Notes the offsets that a broker's group coordinator has committed, at the source and at the destination.
    pub(crate) fn note_group_offsets(&mut self, broker: usize) {
        if !std::mem::take(&mut self.mirroring.has_new_offsets) {
            return;
        }
        let Some(view) = self.groups_view(broker) else { return };
        for (group, kind) in [(GROUP, Kind::Records), (COPIED_GROUP, Kind::Mirror)] {
            for tp in (0..self.plan.groups as i32).map(|number| kind.partition(number)) {
                let known = self.mirroring.offsets.entry(tp).or_default();
                let offset = view.offset(group, tp).0.filter(|new| known.last().is_none_or(|(_, old)| new > old));
                known.extend(offset.map(|offset| (self.now, offset)));
            }
        }
    }

    /// Fails the run if a request claims more than the mirrors have.
    pub(super) fn judge_request(&mut self, request: &Request, claimant: &Claimant) {
        // The destination ignores the claims about promoted topics.
        if self.mirroring.has_ended {
            return;
        }
        let held = match request {
            Request::CopyOffsets(request) => {
                let mut offsets = request.groups.iter().flat_map(|group| &group.offsets);
                offsets.try_for_each(|it| self.judge_copied_offset(it, Timestamp::new(request.read_at_ms), claimant))
            }
            Request::Report(request) => request.topics.iter().try_for_each(|topic| self.judge_report(topic)),
            Request::End(_) => {
                self.mirroring.end_asked_at = self.now;
                let began = claimant.began;
                let has_all = |pair| self.has_records(pair, began).and_then(|()| self.has_offset(pair, began));
                self.mirrored().into_iter().try_for_each(has_all).map_err(|what| format!("promoted early: {what}"))
            }
            _ => Ok(()),
        };
        if let Err(what) = held {
            self.fail(&what);
        }
    }

    /// Notes that the destination has stored that offsets of the time `at` pass a mirror topic.
    pub(super) fn note_pass(&mut self, topic: TopicId, at: Timestamp) {
        let passed_at = self.mirroring.passed_at.entry(topic).or_default();
        *passed_at = at.max(*passed_at);
    }

    /// Checks a planned promotion that has found the source's ends unchanged.
    pub(super) fn judge_promotion(&mut self) {
        let time = self.mirroring.end_asked_at;
        if let Err(what) = self.mirrored().into_iter().try_for_each(|pair| self.has_records(pair, time)) {
            self.fail(&format!("promoted early, and says that nothing has moved: {what}"));
        }
    }

    /// Checks that the mirrors have all that the source had when the group got to this offset. That includes the
    /// outputs of the records before it. Only another topic that is known to be passed may lack them.
    fn judge_copied_offset(&self, copied: &pb::CopiedOffset, read_at: Timestamp, claimant: &Claimant) -> Held {
        let (tp, offset) = (Kind::Records.partition(copied.partition), Offset::new(copied.offset));
        let known = self.mirroring.offsets.get(&tp).into_iter().flatten().find(|(_, known)| *known >= offset);
        let (time, _) = known.ok_or_else(|| format!("offset ahead: the group has never committed {offset} in {tp}"))?;
        let is_passed = |mirror: TopicPartition| {
            // A copier cannot mark a topic that it does not know. Its lack of a recovery point says the same.
            let is_unknown = claimant.knows_since.get(&mirror.topic).is_none_or(|since| since >= time);
            self.mirroring.passed_at.get(&mirror.topic).is_some_and(|at| *at >= read_at)
                || (is_unknown && !self.mirroring.caught_up.contains(&mirror.topic))
        };
        self.mirrored()
            .into_iter()
            .filter(|(source, mirror)| source.topic == tp.topic || !is_passed(*mirror))
            .try_for_each(|pair| self.has_records(pair, *time))
            .map_err(|what| format!("offset ahead: the group's offset {offset} in {tp} is copied, but {what}"))
    }

    fn judge_report(&mut self, report: &pb::MirrorTopicReport) -> Held {
        let id = topic_id(&report.topic_id);
        self.mirroring.caught_up.extend((report.caught_up_at_ms > 0).then_some(id));
        for pair in self.mirrored().into_iter().filter(|(_, mirror)| mirror.topic == id) {
            let reported = report.partitions.iter().find(|it| it.partition == pair.1.partition.get());
            if let Some(stop) = reported.filter(|it| !it.stopped.is_empty()) {
                self.judge_stop(pair, &stop.stopped)?;
            }
            // The times are those of the controller's wall clock.
            if self.counts.clock_jumps == 0 {
                let [synced, caught_up] = [report.synced_at_ms.max(report.synced_alone_at_ms), report.caught_up_at_ms]
                    .map(|time| moment_of_wall(Timestamp::new(time)));
                let held = self.has_records(pair, synced.max(caught_up)).and_then(|()| self.has_offset(pair, synced));
                let lacking = reported.and_then(|it| it.offsets_before_start).unwrap_or(0);
                held.and_then(|()| self.is_equal(pair, synced, lacking)).map_err(|what| {
                    format!("recovery point: synced at {synced:?}, caught up at {caught_up:?}, but {what}")
                })?;
                self.counts.recovery_points += u64::from(report.synced_at_ms > 0);
            }
        }
        if id == Kind::Mirror.topic_id() {
            self.mirroring.synced_at =
                self.mirroring.synced_at.max(moment_of_wall(Timestamp::new(report.synced_at_ms)));
        }
        Ok(())
    }

    fn judge_stop(&mut self, (source, mirror): (TopicPartition, TopicPartition), why: &str) -> Held {
        let is_new = u64::from(self.mirroring.stopped.insert(mirror));
        if self.is_compacted(source) && why.contains("tombstone") {
            self.counts.stops_for_tombstones += is_new;
        } else if self.may_have_lost(source) && (why.contains("lost records") || why.contains("logs differ")) {
            self.counts.stops_for_lost_records += is_new;
        } else {
            return Err(format!("mirror: {mirror} is stopped without a cause: {why}"));
        }
        Ok(())
    }

    /// Checks that a mirror has committed all that its source had before `time`.
    fn has_records(&self, (source, mirror): (TopicPartition, TopicPartition), time: Duration) -> Held {
        let copy = self.transcripts.of(mirror);
        let (had, has) = (self.transcripts.of(source).end_before(time), copy.end());
        if has >= had || copy.has_gap || self.may_have_lost(source) {
            return Ok(());
        }
        Err(format!("{source} had reached offset {had} before {time:?}, and its mirror ends at {has}"))
    }

    /// Checks that a mirror has the very batches that its source had before `time`, and still has. Unlike
    /// [`Self::has_records`], it also holds for a source that has lost records. It leaves out the offsets before the
    /// mirror's log start only as far as the copier reports them as `lacking`.
    fn is_equal(&self, (source, mirror): (TopicPartition, TopicPartition), time: Duration, lacking: u64) -> Held {
        let (log, copy) = (self.transcripts.of(source), self.transcripts.of(mirror));
        if log.has_gap || copy.has_gap || self.is_compacted(source) {
            return Ok(());
        }
        let start = log.start_at(self.now);
        let start = copy.start_at(self.now).clamp(start, start.plus(lacking as i64));
        let is_due = |it: &&Committed| it.at < time && it.fate == Fate::Visible && it.header.base_offset >= start;
        let is_copied = |original: &&Committed| {
            let at = copy.batches.binary_search_by_key(&original.header.base_offset, |it| it.header.base_offset);
            at.is_ok_and(|at| copy.batches[at].header.crc == original.header.crc)
        };
        match log.batches.iter().filter(is_due).find(|original| !is_copied(original)) {
            Some(batch) => Err(format!("{mirror} is not equal to {source} at offset {}", batch.header.base_offset)),
            None => Ok(()),
        }
    }

    /// Checks that the group has the offset in a mirror that it had in its source before `time`, or a later one.
    fn has_offset(&self, (source, mirror): (TopicPartition, TopicPartition), time: Duration) -> Held {
        let before = |tp, time| {
            let known = self.mirroring.offsets.get(&tp)?;
            known.iter().rfind(|(at, _)| *at < time).map(|(_, offset)| *offset)
        };
        let (had, has) = (before(source, time), before(mirror, Duration::MAX));
        if has >= had {
            return Ok(());
        }
        Err(format!("the group was at {had:?} in {source} before {time:?}, and is at {has:?} in its mirror"))
    }
}
