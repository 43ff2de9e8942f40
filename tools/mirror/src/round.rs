//! [`SyncRound`]: copies the groups' offsets of a snapshot, once the mirror has all records of that snapshot.
//!
//! So a group never skips an input whose output the mirror lacks. The snapshot's time then is the recovery point.
//!
//! A round leaves out the topics that have trouble. The destination first stores that the groups' offsets have passed
//! them, so that a forced promotion keeps them apart from the others.

mod activity;
mod queues;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::{Error, ErrorCode, TopicId, pb};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use self::activity::Activity;
use crate::context::{Context, Purpose};
use crate::problems::Until;
use crate::readiness::{Readiness, explain, has_stopped_topic};
use crate::report::problems;
use crate::requests::{Note, REQUEST_BYTES, Request};
use crate::snapshot::Snapshot;
use crate::source::GroupOffset;
use crate::topics::{Standing, Topics};

/// Most groups that the operator is told to have moved.
const MOVED_MAX: usize = 10_000;
/// Most groups in one `CopyOffsets` request.
const GROUPS_MAX: usize = 1000;
/// More than an offset needs in a request, apart from its metadata.
const OFFSET_BYTES: usize = 60;
/// Most topics in one report of those that are left out.
const PASSED_MAX: usize = REQUEST_BYTES / 50;

#[derive(Debug, Default)]
pub(crate) struct SyncRound {
    /// The snapshot of the present round.
    present: Option<Arc<Snapshot>>,
    /// The newest snapshot, if it is a later one.
    next: Option<Arc<Snapshot>>,
    /// Number of the present round's requests that are unanswered.
    unanswered: usize,
    /// The topics for which the present round has not failed so far.
    included: BTreeSet<TopicId>,
    /// The offsets that wait until the destination knows which topics they pass.
    unsent: Vec<pb::CopyOffsetsRequest>,
    unsent_queues: Vec<pb::CopyQueueRequest>,
    activity: Activity,
    /// The groups that have been found to have moved to the destination.
    moved: BTreeSet<String>,
    /// Whether the operator has been told that the source has no wanted group.
    is_lack_noted: bool,
    /// Whether the operator has been told that the group without a name is left out.
    is_unnamed_noted: bool,
}

impl SyncRound {
    /// Tells the partitions their ends, and keeps the snapshot for a round.
    pub(crate) fn take(&mut self, cx: &mut Context, topics: &mut Topics, snapshot: Arc<Snapshot>) {
        let at = cx.clock.at_least(snapshot.at);
        for (source, ends) in snapshot.topics() {
            let Some(topic) = topics.by_source.get(&*source.name).and_then(|id| topics.mirrored.get_mut(id)) else {
                // A new topic gets its mirror before the round would go on without it.
                cx.is_outdated |= !topics.left_out.contains(&source.name);
                continue;
            };
            if topic.standing == Standing::Copied(source.id) {
                for (partition, end) in topic.partitions.iter_mut().zip(ends) {
                    let Some(end) = end else { continue };
                    cx.is_outdated |=
                        partition.source.as_ref().is_some_and(|source| source.leader_epoch < end.leader_epoch);
                    partition.copy.saw_end(at, end);
                }
            }
        }
        if snapshot.failure.is_none() {
            let lacks_groups =
                cx.job.has_groups && snapshot.groups.read.is_empty() && snapshot.groups.unread.is_empty();
            if !std::mem::replace(&mut self.is_lack_noted, lacks_groups) && lacks_groups {
                let text = "no group of the source matches `groups` and has offsets, or the copier's user may not describe one";
                cx.note(Note::Problem(text.to_owned()));
            }
            let has_unnamed = snapshot.groups.read.iter().any(|group| is_unnamed(cx, &group.name));
            if has_unnamed && !std::mem::replace(&mut self.is_unnamed_noted, true) {
                let text = "the offsets of the group with the empty name are left out; old Kafka clients without a \
                            `group.id` commit there, so give them one if they must continue at the destination";
                cx.note(Note::Problem(text.to_owned()));
            }
            self.present.take_if(|present| self.unanswered == 0 && is_out_of_reach(present, &snapshot));
            self.activity.observe(&cx.clock, &snapshot);
            self.next = Some(snapshot);
            if let Some(present) = self.present.as_ref().filter(|_| self.has_waited(cx)) {
                explain(present, topics).into_iter().for_each(|text| cx.problem(Until::Round, text));
            }
        }
    }

    /// Returns whether the source has answered a round's time after the present snapshot. If the whole source is lost,
    /// no topic is left out, and all can be promoted together.
    fn has_waited(&self, cx: &Context) -> bool {
        let both = self.present.as_ref().zip(self.next.as_ref());
        both.is_some_and(|(present, next)| next.at >= present.at + cx.settings.round_interval)
    }

    /// Returns whether no snapshot waits for its round.
    pub(crate) fn is_idle(&self) -> bool {
        self.present.is_none() && self.next.is_none()
    }

    /// Begins or continues a round. Returns whether one has just succeeded.
    pub(crate) fn poll(&mut self, cx: &mut Context, topics: &mut Topics) -> bool {
        if self.unanswered > 0 {
            return false;
        }
        // A snapshot of another history must not be written later either.
        self.present.take_if(|present| cx.clearance.of(present.listed_at) == Some(false));
        self.next.take_if(|next| cx.clearance.of(next.listed_at) == Some(false));
        let is_ready = |snapshot: &Snapshot| Readiness::of(cx, snapshot, topics).allows_round(false);
        if let Some(next) = self.next.take_if(|next| self.present.is_none() || is_ready(next)) {
            self.present = Some(next);
        }
        let Some(snapshot) = self.present.clone() else { return false };
        let readiness = Readiness::of(cx, &snapshot, topics);
        if !readiness.allows_round(self.has_waited(cx)) || cx.clearance.of(snapshot.listed_at) != Some(true) {
            return false;
        }
        self.included = readiness.ready;
        self.unsent = requests(cx, &snapshot, topics, &self.included, &self.activity);
        self.unsent_queues = queues::requests(cx, &snapshot, topics, &mut self.included);
        if !(self.unsent.is_empty() && self.unsent_queues.is_empty()) {
            self.report_passed(cx, &snapshot, &readiness.behind);
        }
        self.go_on(cx, topics)
    }

    fn report_passed(&mut self, cx: &mut Context, snapshot: &Snapshot, behind: &[TopicId]) {
        let passed_at_ms = cx.clock.at_least(snapshot.at).get();
        for behind in behind.chunks(PASSED_MAX) {
            let topic = |id: &TopicId| pb::MirrorTopicReport {
                topic_id: Bytes::copy_from_slice(&id.to_bytes()),
                passed_at_ms,
                ..Default::default()
            };
            let mirror = cx.job.name.clone();
            let topics = behind.iter().map(topic).collect();
            let request = pb::ReportMirrorRequest { mirror, topics, problems: problems(cx), ..Default::default() };
            cx.ask(Purpose::Pass, Request::Report(request));
            self.unanswered += 1;
        }
    }

    /// Handles the answer to a report of the topics that are left out. Returns whether the round has just succeeded.
    pub(crate) fn passed(&mut self, cx: &mut Context, topics: &mut Topics, error: Option<Error>) -> bool {
        self.unanswered -= 1;
        if let Some(error) = error {
            cx.problem(Until::Round, format!("cannot use the destination: {error}"));
            self.unsent.clear();
            self.unsent_queues.clear();
            self.included.clear();
        }
        self.go_on(cx, topics)
    }

    /// Handles the answer to a request with these groups. Returns whether the round has just succeeded.
    pub(crate) fn answered(
        &mut self,
        cx: &mut Context,
        topics: &mut Topics,
        groups: &[(String, Vec<TopicId>)],
        answer: Result<pb::CopyOffsetsResponse, Error>,
    ) -> bool {
        self.unanswered -= 1;
        for (index, (group, read)) in groups.iter().enumerate() {
            let failure = match answer.as_ref().map(|response| response.results.get(index)) {
                Err(error) => Some(format!("cannot copy the groups' offsets: {}", error.message)),
                Ok(None) => Some("the destination has left out a group in its answer".to_owned()),
                Ok(Some(result)) => {
                    self.note_own_offsets(cx, group, result);
                    failure_of(group, result)
                }
            };
            if let Some(text) = failure {
                self.included.retain(|id| !read.contains(id));
                cx.problem(Until::Round, text);
            }
        }
        self.go_on(cx, topics)
    }

    /// Tells the operator, once, that a group does not take the source's offsets.
    fn note_own_offsets(&mut self, cx: &mut Context, group: &str, result: &pb::CopiedGroupResult) {
        if result.kept == 0 && result.error.as_ref().is_none_or(|error| error.code() != ErrorCode::GroupNotEmpty) {
            self.moved.remove(group);
        } else if self.moved.len() < MOVED_MAX && self.moved.insert(group.to_owned()) {
            cx.note(Note::Problem(format!(
                "group {} has members or offsets of its own at the destination, so it does not continue at the \
                 source's; if that was only a trial, run `flowstone group delete` for it there",
                group.escape_debug()
            )));
        }
    }

    /// Once all is answered, sends the offsets or concludes the round. Returns whether that has succeeded for a topic.
    fn go_on(&mut self, cx: &mut Context, topics: &mut Topics) -> bool {
        if self.unanswered > 0 {
            return false;
        }
        for request in std::mem::take(&mut self.unsent) {
            let read = |group: &pb::CopiedGroup| {
                group.offsets.iter().filter_map(|offset| TopicId::from_slice(&offset.topic_id)).collect()
            };
            let groups = request.groups.iter().map(|group| (group.group.clone(), read(group))).collect();
            cx.ask(Purpose::CopyOffsets(groups), Request::CopyOffsets(request));
            self.unanswered += 1;
        }
        for request in std::mem::take(&mut self.unsent_queues) {
            let read = request.offsets.iter().filter_map(|offset| TopicId::from_slice(&offset.topic_id)).collect();
            cx.ask(Purpose::CopyQueue(request.name.clone(), read), Request::CopyQueue(request));
            self.unanswered += 1;
        }
        let Some(snapshot) = self.present.take_if(|_| self.unanswered == 0) else { return false };
        // A topic may have been deleted at the destination, and created again, since the offsets were sent.
        let Readiness { ready, lacks_topic, .. } = Readiness::of(cx, &snapshot, topics);
        let at = cx.clock.at_least(if is_injected(Bug::SyncedAtRoundEnd) { cx.now } else { snapshot.at });
        let is_alone = lacks_topic || has_stopped_topic(&snapshot, topics);
        let mut has_synced = false;
        for (_, topic) in topics.mirrored.iter_mut().filter(|(id, _)| ready.contains(id) && self.included.contains(id))
        {
            if !snapshot.groups.unread.iter().any(|unread| unread.concerns(&|name| name == topic.source.topic)) {
                // The offsets are copied all the same, so that a broken registry does not make groups repeat their work.
                if !snapshot.lacks_schemas {
                    topic.synced_at = Some(at);
                    topic.is_synced_alone = is_alone;
                    topic.round_at = Some(snapshot.at);
                }
                // The topic may have got its mirror after the snapshot's ends were handed out.
                let read = topic.partitions.iter_mut().filter(|partition| partition.source.is_some());
                read.for_each(|partition| partition.copy.was_caught_up(at));
                has_synced = true;
            }
        }
        if has_synced {
            cx.problems.end(Until::Round, snapshot.at);
        }
        has_synced
    }
}

/// Returns whether a group would have no name at the destination, which refuses to copy offsets into it.
fn is_unnamed(cx: &Context, group: &str) -> bool {
    group.is_empty() && cx.job.name_at_destination(group).is_empty()
}

/// Describes why offsets of a group are not copied, if some are not.
fn failure_of(group: &str, result: &pb::CopiedGroupResult) -> Option<String> {
    let error = result.error.iter().chain(&result.refused).find(|error| !is_harmless(error.code()))?;
    let hint = match error.code() {
        ErrorCode::UnstableOffsets => " (if that lasts, compare the clocks of the destination's brokers)",
        _ if error.kind() == pb::ErrorKind::Retriable => "",
        _ => "; it holds back the topics that it reads, unless `exclude_groups` names it",
    };
    Some(format!("cannot copy the offsets of group {}: {}{hint}", group.escape_debug(), error.message))
}

/// Returns whether a refused offset needs no copy: its group has moved here, or its topic is promoted.
///
/// An offset that seems to have been read later is no such reason. The destination's clocks may have gone back since.
fn is_harmless(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::GroupNotEmpty | ErrorCode::NotAMirror)
}

/// Returns whether a round for `older` may never end, because the source has gained or lost a topic, or lost records,
/// or because only `newer` has one of the ends.
fn is_out_of_reach(older: &Snapshot, newer: &Snapshot) -> bool {
    older.cluster.topics.len() != newer.cluster.topics.len()
        || older.topics().zip(newer.topics()).any(|((old, old_ends), (new, new_ends))| {
            old.id != new.id
                || old_ends.iter().zip(&new_ends).any(|ends| match ends {
                    (Some(old), Some(new)) => new.offset < old.offset || new.leader_epoch < old.leader_epoch,
                    (old, new) => old.is_none() && new.is_some(),
                })
        })
}

/// Returns the requests that store the snapshot's offsets in the `included` topics.
fn requests(
    cx: &Context,
    snapshot: &Snapshot,
    topics: &Topics,
    included: &BTreeSet<TopicId>,
    activity: &Activity,
) -> Vec<pb::CopyOffsetsRequest> {
    let read_at_ms = cx.clock.at_least(snapshot.at).get();
    let mut requests = Vec::<pb::CopyOffsetsRequest>::new();
    let mut bytes = 0;
    for group in snapshot.groups.read.iter().filter(|group| group.queue.is_none() && !is_unnamed(cx, &group.name)) {
        let name = cx.job.name_at_destination(&group.name);
        for original in &group.offsets {
            let Some(mut offset) = copied(original, topics, included) else { continue };
            offset.active_after_ms = activity.active_after_ms(&group.name, &original.topic);
            if requests.last().is_none_or(|request| bytes >= REQUEST_BYTES || request.groups.len() >= GROUPS_MAX) {
                requests.push(pb::CopyOffsetsRequest { groups: Vec::new(), read_at_ms });
                bytes = 0;
            }
            let last = requests.len() - 1;
            let groups = &mut requests[last].groups;
            if groups.last().is_none_or(|last| last.group != name) {
                groups.push(pb::CopiedGroup { group: name.clone(), offsets: Vec::new() });
                bytes += name.len();
            }
            let last = groups.len() - 1;
            bytes += OFFSET_BYTES + offset.metadata.len();
            groups[last].offsets.push(offset);
        }
    }
    requests
}

/// Returns an offset of the source as one of the destination, if its partition is copied and its topic `included`.
fn copied(offset: &GroupOffset, topics: &Topics, included: &BTreeSet<TopicId>) -> Option<pb::CopiedOffset> {
    let (id, topic) = topics.of_source(&offset.topic)?;
    let is_known = usize::try_from(offset.partition.get()).is_ok_and(|index| index < topic.partitions.len());
    (is_known && included.contains(&id) && matches!(topic.standing, Standing::Copied(_))).then(|| pb::CopiedOffset {
        topic_id: Bytes::copy_from_slice(&id.to_bytes()),
        partition: offset.partition.get(),
        offset: offset.offset.get(),
        metadata: offset.metadata.clone(),
        active_after_ms: 0,
    })
}
