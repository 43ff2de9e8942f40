//! [`TopicErasures`]: brings the erasures of one topic to its mirror, and asks how far they have come there.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_client::{Client, Result};
use flowstone_protocol::pb;
use tokio::time::Instant;

use super::cursor::Cursor;

/// Longest time between two questions for the mirror's progress. Each lists the archive, and backups take days to go.
const ASKED_EVERY_MAX: Duration = Duration::from_secs(300);

/// The two clusters, and the two topics.
#[derive(Clone, Copy)]
pub(super) struct Sides<'a> {
    pub(super) from: &'a Client,
    pub(super) to: &'a Client,
    pub(super) source_topic: &'a str,
    pub(super) mirror: &'a pb::KnownMirror,
}

#[derive(Debug, Default)]
pub(super) struct TopicErasures {
    cursors: BTreeMap<i32, Cursor>,
    /// When the progress last changed, and when it is asked for next. `None` asks at once.
    pace: Option<(Instant, Instant)>,
}

impl TopicErasures {
    pub(super) fn progress(&self) -> Vec<pb::ErasureProgress> {
        self.cursors.iter().map(|(&partition, cursor)| pb::ErasureProgress { partition, ..cursor.progress }).collect()
    }

    /// Repeats the erasures of one partition, or only looks for them if the mirror repeats none. Calls `on_begun` when
    /// the mirror has lost records by that. Returns whether the mirror has them all.
    pub(super) async fn repeat(
        &mut self,
        Sides { from, to, source_topic, mirror }: Sides<'_>,
        latest: &pb::LatestErasure,
        on_begun: &(dyn Fn() + Sync),
    ) -> Result<bool> {
        let (partition, validate_only) = (latest.partition, !mirror.repeats || mirror.is_promoted);
        let cursor = self.cursors.entry(partition).or_default();
        cursor.enter(latest.history, cursor.progress.mirror_history);
        if cursor.begun_to >= latest.index {
            return Ok(true);
        }
        let beginning = |from_index| pb::ReadErasuresRequest {
            topic_id: mirror.topic_id.clone(),
            partition,
            from_index,
            ..Default::default()
        };
        let (mut read, mut lacking) = (beginning(cursor.begun_to + 1), None);
        let read_to = loop {
            let page = from.admin().call_leader(source_topic, partition, &read).await?;
            let request = pb::RepeatErasuresRequest {
                topic_id: mirror.mirror_topic_id.clone(),
                partition,
                source_topic_id: mirror.topic_id.clone(),
                erasures: page.erasures,
                shortens_after: cursor.shortened_to,
                validate_only,
            };
            let answer = to.admin().call_leader(&mirror.mirror_topic, partition, &request).await?;
            if answer.has_begun {
                on_begun();
            }
            let latest = page.latest.unwrap_or_default();
            if !cursor.enter(latest.history, answer.history) {
                (read, lacking) = (beginning(0), None);
                continue;
            }
            lacking = lacking.or(cursor.repeated(&request.erasures, &answer));
            let is_futile = lacking.is_some() && (validate_only || cursor.shortened_to >= latest.index);
            match request.erasures.last().filter(|_| page.has_more && !is_futile) {
                Some(last) => (read.from_index, read.after_hash) = (last.index, last.hash.clone()),
                None => break latest.index,
            }
        };
        let begun_to = lacking.map_or(read_to, |index| index.saturating_sub(1));
        self.pace.take_if(|_| begun_to != cursor.begun_to);
        (cursor.begun_to, cursor.shortened_to) = (begun_to, read_to);
        Ok(lacking.is_none())
    }

    /// Asks the mirror for its progress: the longer that has stood still, the less often. Returns whether it has changed.
    pub(super) async fn advance(&mut self, Sides { to, mirror, .. }: Sides<'_>) -> Result<bool> {
        let now = Instant::now();
        if self.cursors.is_empty() || self.pace.is_some_and(|(_, due)| now < due) {
            return Ok(false);
        }
        let request = pb::GetErasureProgressRequest { topic_id: mirror.mirror_topic_id.clone() };
        let mut has_changed = false;
        for progress in to.mirrors().copying().erasure_progress(request).await?.partitions {
            has_changed |= self.cursors.get_mut(&progress.partition).is_some_and(|cursor| cursor.advance(&progress));
        }
        let since = self.pace.filter(|_| !has_changed).map_or(now, |(since, _)| since);
        self.pace = Some((since, now + ((now - since) / 8).min(ASKED_EVERY_MAX)));
        Ok(has_changed)
    }
}
