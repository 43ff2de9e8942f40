//! A round's part for queues. Each is copied with its settings, and with its exact progress or its lowest unfinished
//! offsets.

use std::collections::BTreeSet;

use flowstone_coordination::config::queue::DEAD_LETTER_TOPIC;
use flowstone_protocol::{Error, ErrorCode, TopicId, pb};

use super::{SyncRound, copied};
use crate::context::Context;
use crate::problems::Until;
use crate::snapshot::Snapshot;
use crate::source::{ExactQueue, Group, Queue};
use crate::topics::{Standing, Topics};

/// Returns the requests that copy the snapshot's queues in the `included` topics. Removes the topics whose queues wait.
pub(super) fn requests(
    cx: &mut Context,
    snapshot: &Snapshot,
    topics: &Topics,
    included: &mut BTreeSet<TopicId>,
) -> Vec<pb::CopyQueueRequest> {
    let ready = included.clone();
    let mut requests = Vec::new();
    let outputs = check_outputs(cx, snapshot, topics, &ready);
    for (group, queue) in snapshot.groups.read.iter().filter_map(|group| Some((group, group.queue.as_ref()?))) {
        let mut request = pb::CopyQueueRequest {
            name: cx.job.name_at_destination(&group.name),
            configs: queue.settings.iter().map(|entry| setting(cx, entry)).collect(),
            offsets: group.offsets.iter().filter_map(|offset| copied(offset, topics, &ready)).collect(),
            exact: None,
        };
        let Some(exact) = &queue.exact else {
            requests.extend((!request.offsets.is_empty()).then_some(request));
            continue;
        };
        // Without a ready topic, the source may be another cluster, such as an empty one after a disaster.
        if ready.is_empty() || (request.offsets.is_empty() && !exact.needs_no_offsets) {
            continue;
        }
        let results = check_letters(queue, snapshot, topics, &ready).and(outputs.clone());
        match results.and(made_exact(cx, (group, exact), topics, &ready)) {
            Ok(exact) => {
                request.exact = Some(pb::ExactQueue { read_at_ms: cx.clock.at_least(snapshot.at).get(), ..exact });
                requests.push(request);
            }
            Err(why) => {
                for id in request.offsets.iter().filter_map(|offset| TopicId::from_slice(&offset.topic_id)) {
                    included.remove(&id);
                }
                cx.problem(Until::Round, format!("queue {} is held back: {why}", request.name.escape_debug()));
            }
        }
    }
    requests
}

fn setting(cx: &Context, (key, value): &(String, String)) -> pb::ConfigEntry {
    let names_topic = key == DEAD_LETTER_TOPIC && !value.is_empty();
    pb::ConfigEntry {
        key: key.clone(),
        value: if names_topic { cx.job.name_at_destination(value) } else { value.clone() },
    }
}

/// Returns whether the source's topic `name` has a mirror that lacks records of the round.
fn is_behind(name: &str, topics: &Topics, ready: &BTreeSet<TopicId>) -> bool {
    topics.of_source(name).is_some_and(|(id, topic)| topic.standing != Standing::Promoted && !ready.contains(&id))
}

/// Checks that the mirror has the dead letters of the queue's finished jobs, if it is to get them at all.
fn check_letters(queue: &Queue, snapshot: &Snapshot, topics: &Topics, ready: &BTreeSet<TopicId>) -> Result<(), String> {
    let Some((_, name)) = queue.settings.iter().find(|(key, _)| key == DEAD_LETTER_TOPIC) else { return Ok(()) };
    if is_behind(name, topics, ready) || (topics.lacks_mirror(name) && snapshot.topic(name).is_some()) {
        return Err(format!("the mirror may lack its dead letters in topic {name}"));
    }
    Ok(())
}

/// Checks that a whole standby has all that workers may have written. In a promotion, the operator chooses the topics.
fn check_outputs(cx: &Context, snapshot: &Snapshot, topics: &Topics, ready: &BTreeSet<TopicId>) -> Result<(), String> {
    let behind = topics.live().find(|(id, _)| !ready.contains(id)).map(|(_, topic)| topic.source.topic.as_str());
    let lacking = snapshot.cluster.topics.iter().map(|topic| &*topic.name).find(|name| topics.lacks_mirror(name));
    match behind.or(lacking).filter(|_| cx.job.everything && !cx.is_promoting()) {
        Some(name) => Err(format!("the mirror may lack what its workers have written to topic {name}")),
        None => Ok(()),
    }
}

/// Returns the exact part of a queue's request, without its time.
fn made_exact(
    cx: &Context,
    (group, exact): (&Group, &ExactQueue),
    topics: &Topics,
    ready: &BTreeSet<TopicId>,
) -> Result<pb::ExactQueue, String> {
    // A stopped topic may have the only copy of its jobs.
    let (behind, removed): (Vec<_>, Vec<_>) =
        exact.removed_topics.iter().partition(|removed| is_behind(removed, topics, ready));
    if let Some(topic) = behind.first().filter(|_| exact.is_deleted) {
        return Err(format!("the source has deleted it, but its topic {topic} is left behind"));
    }
    let mut progress = Vec::new();
    for (offset, whole) in group.offsets.iter().zip(&exact.progress) {
        let Some(target) = copied(offset, topics, ready) else { continue };
        let read = TopicId::from_slice(&whole.topic_id).map(Standing::Copied);
        if topics.of_source(&offset.topic).map(|(_, topic)| &topic.standing) != read.as_ref() {
            return Err(format!("its topic {} was created again", offset.topic));
        }
        progress.push(pb::CopiedProgress { topic_id: target.topic_id, ..whole.clone() });
    }
    let removed_topics = removed.into_iter().map(|name| cx.job.name_at_destination(name)).collect();
    let mirror = cx.job.name.clone();
    let is_deleted = exact.is_deleted;
    Ok(pb::ExactQueue { mirror, read_at_ms: 0, is_deleted, removed_topics, progress })
}

impl SyncRound {
    /// Handles the answer for a queue that reads some topics. Returns whether the round has just succeeded.
    pub(crate) fn queue_copied(
        &mut self,
        cx: &mut Context,
        topics: &mut Topics,
        (name, read): (&str, &[TopicId]),
        answer: Result<pb::CopyQueueResponse, Error>,
    ) -> bool {
        self.unanswered -= 1;
        let shown = name.escape_debug();
        let is_used = |code| code == ErrorCode::GroupNotEmpty;
        let (is_own, failure) = match answer {
            Ok(pb::CopyQueueResponse { is_kept, refused }) => {
                let (used, failed): (Vec<_>, Vec<_>) = refused.into_iter().partition(|error| is_used(error.code()));
                (is_kept || !used.is_empty(), failed.into_iter().next().map(|error| (error.message, true)))
            }
            Err(error) if is_used(error.code) || error.code == ErrorCode::NotAMirror => (is_used(error.code), None),
            // A lasting refusal keeps the topics from their recovery point only if the file asks for everything.
            Err(error) => (false, Some((error.message.clone(), error.is_retriable() || cx.job.everything))),
        };
        if is_own {
            let text = format!(
                "queue {shown} has had workers at the destination, or was created there, so it does not continue at the \
                 source's offsets; if that was only a trial, run `flowstone queue delete` for it there"
            );
            cx.problem(Until::Round, text);
        }
        if let Some((why, holds_back)) = failure {
            if holds_back {
                // A removal names no topics, so all of them wait for it.
                self.included.retain(|id| !read.is_empty() && !read.contains(id));
            }
            cx.problem(Until::Round, format!("cannot copy queue {shown}: {why}"));
        }
        self.go_on(cx, topics)
    }
}
