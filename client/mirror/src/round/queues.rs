//! A round's part for queues. Each is copied with its settings and its lowest unfinished offsets.

use std::collections::BTreeSet;

use flowstone_coordination::config::queue::DEAD_LETTER_TOPIC;
use flowstone_protocol::{Error, ErrorCode, TopicId, pb};

use super::{MOVED_MAX, SyncRound, copied, is_harmless};
use crate::context::Context;
use crate::problems::Until;
use crate::requests::Note;
use crate::snapshot::Snapshot;
use crate::source::Group;
use crate::topics::Topics;

/// Returns the requests that copy the snapshot's queues in the `included` topics.
pub(super) fn requests(
    cx: &Context,
    snapshot: &Snapshot,
    topics: &Topics,
    included: &BTreeSet<TopicId>,
) -> Vec<pb::CopyQueueRequest> {
    let setting = |(key, value): &(String, String)| {
        let names_topic = key == DEAD_LETTER_TOPIC && !value.is_empty();
        pb::ConfigEntry {
            key: key.clone(),
            value: if names_topic { cx.job.name_at_destination(value) } else { value.clone() },
        }
    };
    let request = |group: &Group| {
        let configs = group.queue.as_ref()?.iter().map(setting).collect();
        let offsets: Vec<_> = group.offsets.iter().filter_map(|offset| copied(offset, topics, included)).collect();
        (!offsets.is_empty()).then(|| pb::CopyQueueRequest {
            name: cx.job.name_at_destination(&group.name),
            configs,
            offsets,
            exact: None,
        })
    };
    snapshot.groups.read.iter().filter_map(request).collect()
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
        match answer {
            Ok(response) if !response.is_kept => _ = self.moved.remove(name),
            Err(error) if !is_harmless(error.code) => {
                // A destination that refuses queues for good must not keep the topics from their recovery point.
                if error.is_retriable() {
                    self.included.retain(|id| !read.contains(id));
                }
                cx.problem(Until::Round, format!("cannot copy queue {shown}: {}", error.message));
            }
            Err(error) if error.code == ErrorCode::NotAMirror => {}
            _ if self.moved.len() < MOVED_MAX && self.moved.insert(name.to_owned()) => cx.note(Note::Problem(format!(
                "queue {shown} has workers at the destination, or was created there, so it does not continue at the \
                 source's offsets; if that was only a trial, run `flowstone queue delete` for it there"
            ))),
            _ => {}
        }
        self.go_on(cx, topics)
    }
}
