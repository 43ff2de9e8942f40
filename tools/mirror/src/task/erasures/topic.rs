//! [`TopicErasures`]: brings the erasures of one topic to its mirror, and asks how far they have come there.

use std::time::Duration;

use flowstone_client::Result;
use flowstone_protocol::{Timestamp, pb};
use tokio::time::Instant;

use super::condition::has_parted;
use super::lists::Lists;
use super::orders::{Listed, Orders};
use super::sides::Sides;

/// Longest time between two questions for the mirror's progress. Each lists the archive, and backups take days to go.
const ASKED_EVERY_MAX: Duration = Duration::from_secs(300);

/// The result of one topic's part of a pass.
pub(super) struct Followed {
    /// What the source is told.
    pub(super) report: pb::KnownMirror,
    /// Whether the mirror lacks an erasure of the source's lists.
    pub(super) is_behind: bool,
    /// Whether a partition that has parted has yet to begin an order.
    pub(super) lacks_order: bool,
    pub(super) failure: Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct TopicErasures {
    lists: Lists,
    orders: Orders,
    /// The mirror's last answer about its progress.
    asked: Option<Asked>,
}

#[derive(Debug)]
struct Asked {
    answer: pb::GetErasureProgressResponse,
    /// The work that there was then. With other work, the answer is out of date.
    work: Work,
    unchanged_since: Instant,
    due_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Work {
    lists: u64,
    orders: u64,
    last_order: u64,
}

impl TopicErasures {
    /// Does what `source` asks for. A failure of one step does not keep the others from theirs.
    pub(super) async fn follow(
        &mut self,
        sides: Sides<'_>,
        source: &pb::RegisteredMirror,
        answered_by: Timestamp,
    ) -> Followed {
        let conditions = sides.conditions();
        let listed = Listed { source, answered_by, conditions: &conditions };
        let mut followed = Followed {
            report: pb::KnownMirror { has_parted: has_parted(&conditions), ..sides.mirror.clone() },
            is_behind: false,
            lacks_order: false,
            failure: Some(source.problem.clone()).filter(|problem| !problem.is_empty()),
        };

        // An order reaches at least as far as the list, so a partition that has parted is rewritten only once.
        match self.orders.carry_out(sides, &listed).await {
            Ok(has_all) => followed.lacks_order = !has_all,
            Err(error) => followed.failure = Some(error.to_string()),
        }
        self.repeat_lists(sides, &listed, &mut followed).await;

        if !self.lists.is_empty() || !source.orders.is_empty() {
            match self.progress(sides, source).await {
                Ok(mirror) => self.orders.confirm(&listed, &self.lists, &mirror, &mut followed.report),
                Err(error) => followed.failure = followed.failure.take().or(Some(error.to_string())),
            }
        }
        followed.report.partitions = self.lists.progress();
        followed
    }

    async fn repeat_lists(&mut self, sides: Sides<'_>, listed: &Listed<'_>, followed: &mut Followed) {
        self.lists.enter(listed.source);
        for latest in &listed.source.partitions {
            let Some(condition) = listed.conditions.get(latest.partition as usize) else {
                followed.is_behind = true;
                continue;
            };
            match self.lists.repeat(sides, listed.source, latest, condition.course).await {
                Ok(has_all) => followed.is_behind |= !has_all,
                Err(error) => followed.failure = Some(error.to_string()),
            }
        }
    }

    /// Returns the mirror's progress. The longer that has stood still, the less often the mirror is asked.
    async fn progress(
        &mut self,
        sides: Sides<'_>,
        source: &pb::RegisteredMirror,
    ) -> Result<pb::GetErasureProgressResponse> {
        let now = Instant::now();
        let work = Work {
            lists: self.lists.fingerprint(),
            orders: self.orders.fingerprint(),
            last_order: source.orders.last().map_or(0, |order| order.number),
        };
        let earlier = self.asked.take().filter(|asked| asked.work == work);

        let asked = match earlier {
            Some(earlier) if now < earlier.due_at => earlier,
            earlier => {
                let answer = ask_for_progress(sides, work.last_order > source.orders_records_to).await?;
                let unchanged = earlier.filter(|earlier| earlier.answer == answer);
                let unchanged_since = unchanged.map_or(now, |earlier| earlier.unchanged_since);
                let due_at = now + ((now - unchanged_since) / 8).min(ASKED_EVERY_MAX);
                self.lists.advance(&answer.partitions);
                self.orders.enter(&answer.partitions);
                Asked { answer, work, unchanged_since, due_at }
            }
        };
        Ok(self.asked.insert(asked).answer.clone())
    }
}

async fn ask_for_progress(sides: Sides<'_>, has_new_order: bool) -> Result<pb::GetErasureProgressResponse> {
    let request = pb::GetErasureProgressRequest { topic_id: sides.mirror.mirror_topic_id.clone() };
    let answer = sides.to.mirrors().copying().erasure_progress(request).await?;

    // An order that begins no erasure here still misses the deleted topics of this name.
    if answer.has_unreached_copies && has_new_order && sides.erases() {
        let request = pb::MarkDeletedTopicsRequest { topic: sides.mirror.mirror_topic.clone(), ..Default::default() };
        sides.to.mark_deleted_topics(&request).await?;
    }
    Ok(answer)
}
