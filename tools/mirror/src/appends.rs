//! Sends the partitions' appends, and counts what is unanswered.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::{ErrorCode, Offset, TopicPartition, pb};

use crate::context::{Context, Purpose};
use crate::partition::{Append, Sent};
use crate::problems::Until;
use crate::requests::{Note, Request};
use crate::settings::Start;
use crate::topics::{MirrorPartition, Standing, Topics, key};

/// Appends shrink to a 64th of [`Settings::append_bytes`](crate::Settings::append_bytes) at most.
const HALVINGS_MAX: u32 = 6;
/// Appends grow again after an answer within this time.
const QUICK: Duration = Duration::from_secs(1);
/// Time for which a missing leader is no problem. Each new topic begins without leaders.
const ELECTION_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct Appends {
    /// How often the size of appends is halved. A link may be too slow, or break too often, to carry a large one.
    halvings: u32,
    pub(crate) unanswered_bytes: usize,
    /// Bytes that the destination has committed.
    pub(crate) copied_bytes: u64,
    /// Offsets that were skipped in the appends that the destination has committed.
    pub(crate) skipped_offsets: u64,
}

impl Appends {
    /// Returns the size at which an append is full.
    pub(crate) fn size(&self, cx: &Context) -> usize {
        cx.settings.append_bytes >> self.halvings
    }

    pub(crate) fn send(&mut self, cx: &mut Context, topic: &Arc<str>, tp: TopicPartition, append: Append) {
        self.unanswered_bytes += append.sent.bytes;
        let request = pb::AppendCopiedRequest {
            request_id: 0,
            topic_id: Bytes::copy_from_slice(&tp.topic.to_bytes()),
            partition: tp.partition.get(),
            expected_offset: append.sent.expected.get(),
            previous_epoch: append.previous_epoch.get(),
            source_epoch: append.epoch.get(),
            skipped_to: append.sent.skipped_to.get(),
            batches: append.batches,
            lost: append.lost.to_pb(),
        };
        cx.ask(Purpose::Append(tp, append.sent), Request::Append { topic: topic.clone(), request });
    }

    /// Asks for the ends of the partitions where that is due.
    pub(crate) fn ask_for_ends(&mut self, cx: &mut Context, topics: &mut Topics) {
        for (id, topic) in &mut topics.mirrored {
            // A repair leaves the other topics to the running copier.
            let is_wanted = cx.mode.repaired().is_none_or(|is_selected| is_selected(&topic.source.topic));
            if !is_wanted || !matches!(topic.standing, Standing::Copied(_) | Standing::Restored { .. }) {
                continue;
            }
            for (index, partition) in topic.partitions.iter_mut().enumerate() {
                if let Some(question) = partition.copy.ask_for_end(cx.now, &cx.settings) {
                    self.send(cx, &topic.name, key(*id, index), question);
                }
            }
        }
    }

    pub(crate) fn answered(
        &mut self,
        cx: &mut Context,
        topics: &mut Topics,
        (tp, sent): (TopicPartition, Sent),
        result: &pb::AppendCopiedResult,
    ) {
        self.unanswered_bytes -= sent.bytes;
        let Some(topic) = topics.mirrored.get_mut(&tp.topic) else { return };
        let name = &topic.name;
        let index = tp.partition;
        let Some(MirrorPartition { copy, leaderless_since, .. }) = topic.partitions.get_mut(index.get() as usize)
        else {
            return;
        };
        let is_leaderless = result.error.as_ref().is_some_and(|error| is_election(error.code()));
        *leaderless_since = is_leaderless.then(|| leaderless_since.unwrap_or(cx.now));
        if result.error.is_none() {
            self.copied_bytes += sent.bytes as u64;
            // The next look removes the empty batches before `start`.
            cx.is_outdated |= cx.job.start != Start::Earliest && sent.expected == Offset::ZERO && sent.bytes > 0;
            if sent.bytes >= self.size(cx) / 2 && cx.now < sent.at + QUICK {
                self.halvings = self.halvings.saturating_sub(1);
            }
            if let skipped @ 1.. = sent.skipped_to.get() - sent.expected.get() {
                self.skipped_offsets += skipped as u64;
                cx.note(Note::Problem(format!(
                    "{name}/{index} skips {skipped} offsets, from {} to before {}, which the source has deleted \
                     before they were copied; raise the source's retention",
                    sent.expected, sent.skipped_to
                )));
            }
        }
        let had_rival = copy.has_rival();
        let error = copy.answered(cx.now, sent, result, &cx.settings);
        if copy.has_rival() != had_rival {
            cx.note(Note::Progress(match had_rival {
                false => format!("another copier writes to {name}/{index}; this one waits until it stops"),
                true => format!("no other copier writes to {name}/{index} any more; this one continues"),
            }));
        }
        let Some(error) = error else { return };
        if error.code == ErrorCode::TimedOut && sent.bytes > 0 {
            self.halvings = (self.halvings + 2).min(HALVINGS_MAX);
        }
        match error.code {
            ErrorCode::NotAMirror | ErrorCode::UnknownTopic | ErrorCode::UnknownPartition => cx.is_outdated = true,
            ErrorCode::NotLeader | ErrorCode::LeaderNotReady => {}
            ErrorCode::NoLeader if leaderless_since.is_some_and(|since| cx.now < since + ELECTION_MAX) => {}
            _ => cx.problem(Until::Round, format!("cannot append at the destination: {}", error.message)),
        }
    }
}

fn is_election(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::NoLeader | ErrorCode::NotLeader | ErrorCode::LeaderNotReady)
}
