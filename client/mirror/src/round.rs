//! [`SyncRound`]: copies the groups' offsets of a snapshot, once the mirror has all records of that snapshot.
//!
//! So a group never skips an input whose output the mirror lacks. The snapshot's time then is the recovery point.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::{Error, ErrorCode, pb};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use crate::context::{Context, Purpose};
use crate::problems::Lasts;
use crate::requests::{Note, REQUEST_BYTES, Request};
use crate::snapshot::Snapshot;
use crate::topics::{Standing, Topics};

/// Most groups that the operator is told to have moved.
const MOVED_MAX: usize = 10_000;
/// Most groups in one `CopyOffsets` request.
const GROUPS_MAX: usize = 1000;
/// More than an offset needs in a request, apart from its metadata.
const OFFSET_BYTES: usize = 50;

#[derive(Debug, Default)]
pub(crate) struct SyncRound {
    /// The snapshot of the present round.
    present: Option<Arc<Snapshot>>,
    /// The newest snapshot, if it is a later one.
    next: Option<Arc<Snapshot>>,
    /// Number of the present round's requests that are unanswered.
    unanswered: usize,
    has_failed: bool,
    /// The groups that have been found to have moved to the destination.
    moved: BTreeSet<String>,
    /// Whether the operator has been told that the source has no wanted group.
    is_lack_noted: bool,
    /// Beginning of the last round that has succeeded.
    pub(crate) synced_at: Option<Duration>,
}

impl SyncRound {
    /// Tells the partitions their ends, and keeps a complete snapshot for a round.
    pub(crate) fn take(&mut self, cx: &mut Context, topics: &mut Topics, snapshot: Arc<Snapshot>) {
        let at = cx.clock.at_least(snapshot.at);
        for (source, ends) in snapshot.topics() {
            let Some(topic) = topics.by_source.get(&*source.name).and_then(|id| topics.mirrored.get_mut(id)) else {
                continue;
            };
            if topic.standing == Standing::Copied(source.id) {
                for (partition, end) in topic.partitions.iter_mut().zip(ends) {
                    let Some(end) = end else { continue };
                    cx.is_outdated |= partition.source.as_ref().is_some_and(|it| it.leader_epoch < end.leader_epoch);
                    partition.copy.saw_end(at, end);
                }
            }
        }
        if snapshot.failure.is_none() {
            let lacks_groups = cx.job.has_groups && snapshot.groups.as_ref().is_some_and(Vec::is_empty);
            if !std::mem::replace(&mut self.is_lack_noted, lacks_groups) && lacks_groups {
                let text = "no group of the source matches `groups` and has offsets, or the copier's user may not describe one";
                cx.note(Note::Problem(text.to_owned()));
            }
            self.present.take_if(|present| self.unanswered == 0 && is_out_of_reach(present, &snapshot));
            self.next = Some(snapshot);
        }
    }

    /// Begins or continues a round. Returns whether one has just succeeded.
    pub(crate) fn poll(&mut self, cx: &mut Context, topics: &mut Topics) -> bool {
        if self.unanswered > 0 {
            return false;
        }
        let is_ready =
            |snapshot: &mut Arc<Snapshot>| is_copied(snapshot, topics) || is_injected(Bug::OffsetsBeforeRecords);
        if let Some(next) = self.next.take_if(|next| self.present.is_none() || is_ready(next)) {
            self.present = Some(next);
        }
        if !self.present.as_mut().is_some_and(is_ready) {
            return false;
        }
        self.has_failed = false;
        for request in self.present.iter().flat_map(|snapshot| requests(cx, snapshot, topics)).collect::<Vec<_>>() {
            let groups = request.groups.iter().map(|group| group.group.clone()).collect();
            cx.ask(Purpose::CopyOffsets(groups), Request::CopyOffsets(request));
            self.unanswered += 1;
        }
        self.conclude(cx, topics)
    }

    /// Handles the answer to a request with these groups. Returns whether the round has just succeeded.
    pub(crate) fn answered(
        &mut self,
        cx: &mut Context,
        topics: &mut Topics,
        groups: &[String],
        answer: Result<pb::CopyOffsetsResponse, Error>,
    ) -> bool {
        self.unanswered -= 1;
        let failures = match answer {
            Err(error) => vec![format!("cannot copy the groups' offsets: {}", error.message)],
            Ok(response) => {
                for (group, result) in groups.iter().zip(&response.results) {
                    self.note_own_offsets(cx, group, result);
                }
                let failure = |(group, result): (&String, &pb::CopiedGroupResult)| {
                    let error = result.error.iter().chain(&result.refused).find(|error| !is_harmless(error.code()))?;
                    let hint = match error.code() {
                        ErrorCode::UnstableOffsets => {
                            " (if that lasts, compare the clocks of the destination's brokers)"
                        }
                        _ => "",
                    };
                    Some(format!("cannot copy the offsets of group {group}: {}{hint}", error.message))
                };
                groups.iter().zip(&response.results).filter_map(failure).collect()
            }
        };
        for text in failures {
            self.has_failed = true;
            cx.problem(Lasts::UntilRound, text);
        }
        self.conclude(cx, topics)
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

    fn conclude(&mut self, cx: &mut Context, topics: &mut Topics) -> bool {
        let Some(snapshot) = self.present.take_if(|_| self.unanswered == 0).filter(|_| !self.has_failed) else {
            return false;
        };
        // A topic may have been deleted at the destination, and created again, since the offsets were sent.
        if !is_copied(&snapshot, topics) && !is_injected(Bug::OffsetsBeforeRecords) {
            return false;
        }
        let at = cx.clock.at_least(if is_injected(Bug::SyncedAtRoundEnd) { cx.now } else { snapshot.at });
        for topic in topics.mirrored.values_mut().filter(|topic| topic.standing != Standing::Promoted) {
            topic.synced_at = Some(at);
        }
        cx.problems.end(Lasts::UntilRound, snapshot.at);
        self.synced_at = Some(snapshot.at);
        true
    }
}

/// Returns whether a refused offset needs no copy: its group has moved here, or its topic is promoted.
///
/// An offset that seems to have been read later is no such reason. The destination's clocks may have gone back since.
fn is_harmless(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::GroupNotEmpty | ErrorCode::NotAMirror)
}

/// Returns whether the mirror has all records of the snapshot.
fn is_copied(snapshot: &Snapshot, topics: &Topics) -> bool {
    let has_sources = topics.live().all(|(_, topic)| match topic.standing {
        // A topic that the snapshot lacks is newer than it, or the listing was out of date.
        Standing::Copied(_) => snapshot.topic(&topic.source.topic).is_some(),
        Standing::Missing { gone, .. } => gone,
        _ => false,
    });
    has_sources
        && snapshot.topics().all(|(source, ends)| match topics.of_source(&source.name) {
            None => topics.left_out.contains(&source.name),
            Some((_, topic)) if topic.standing == Standing::Promoted => true,
            Some((_, topic)) => {
                let mut pairs = topic.partitions.iter().zip(&ends);
                topic.standing == Standing::Copied(source.id)
                    && topic.partitions.len() >= ends.len()
                    && pairs.all(|(partition, end)| end.is_some_and(|end| partition.copy.has(end)))
            }
        })
}

/// Returns whether a round for `older` may never end, because the source has gained or lost a topic, or lost records.
fn is_out_of_reach(older: &Snapshot, newer: &Snapshot) -> bool {
    older.cluster.topics.len() != newer.cluster.topics.len()
        || older.topics().zip(newer.topics()).any(|((old, old_ends), (new, new_ends))| {
            let mut ends = old_ends.iter().flatten().zip(new_ends.iter().flatten());
            old.id != new.id || ends.any(|(old, new)| new.offset < old.offset || new.leader_epoch < old.leader_epoch)
        })
}

/// Returns the requests that store the snapshot's offsets of mirror topics.
fn requests(cx: &Context, snapshot: &Snapshot, topics: &Topics) -> Vec<pb::CopyOffsetsRequest> {
    let read_at_ms = cx.clock.at_least(snapshot.at).get();
    let (mut requests, mut bytes) = (Vec::<pb::CopyOffsetsRequest>::new(), 0);
    for group in snapshot.groups.iter().flatten() {
        let name = cx.job.name_at_destination(&group.name);
        for offset in &group.offsets {
            let Some((id, topic)) = topics.of_source(&offset.topic) else { continue };
            let is_known = usize::try_from(offset.partition.get()).is_ok_and(|index| index < topic.partitions.len());
            if !is_known || !matches!(topic.standing, Standing::Copied(_)) {
                continue;
            }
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
            groups[last].offsets.push(pb::CopiedOffset {
                topic_id: Bytes::copy_from_slice(&id.to_bytes()),
                partition: offset.partition.get(),
                offset: offset.offset.get(),
                metadata: offset.metadata.clone(),
            });
            bytes += OFFSET_BYTES + offset.metadata.len();
        }
    }
    requests
}
