//! Checks whether the committed offsets of a consumer group have reached given positions.

use std::collections::HashMap;

use bytes::Bytes;
use flowstone_protocol::pb;
use flowstone_protocol::pb::offset_query::At;
use futures::future::BoxFuture;

use crate::admin::Admin;
use crate::error::{ErrorCode, Result};
use crate::offsets::{OffsetInfo, Position, query_offsets};

impl Admin {
    /// Returns the `positions` that the consumer group has not reached yet, judged by its committed offsets. A position
    /// is an offset in a partition. Ignores positions in deleted topics.
    #[inline(never)]
    pub(crate) fn not_committed<'a>(
        &'a self,
        group: &'a str,
        mut positions: Vec<Position>,
    ) -> BoxFuture<'a, Result<Vec<Position>>> {
        Box::pin(async move {
            loop {
                let error = match self.not_committed_of_known(group, positions.clone()).await {
                    Err(error) if error.code() == ErrorCode::UnknownTopic => error,
                    answer => return answer,
                };
                let before = positions.len();
                positions.retain(|position| error.topic() != Some(&*position.topic));
                if positions.len() == before {
                    return Err(error);
                }
            }
        })
    }

    /// Compares `positions` with the group's committed offsets, and returns the positions that the group has not
    /// reached yet. A position is an offset in a partition. Fails with `UNKNOWN_TOPIC` if the topic of a position was
    /// deleted.
    async fn not_committed_of_known(&self, group: &str, positions: Vec<Position>) -> Result<Vec<Position>> {
        if positions.is_empty() {
            return Ok(positions);
        }
        let cluster = &self.cluster;
        let mut topics: HashMap<Bytes, pb::TopicPartitions> = HashMap::new();
        let mut ids = Vec::new();
        for position in &positions {
            let topic_id = cluster.topic(&position.topic).await?.id.clone();
            let topic = topics
                .entry(topic_id.clone())
                .or_insert_with(|| pb::TopicPartitions { topic_id: topic_id.clone(), ..Default::default() });
            topic.partitions.push(position.partition);
            ids.push(topic_id);
        }
        let partitions = topics.into_values().collect();
        let request = pb::FetchOffsetsRequest { group: group.to_owned(), partitions, ..Default::default() };
        let answer = self.coordinator_of(group).call(&request).await?;
        let committed: HashMap<(Bytes, i32), i64> =
            answer.offsets.into_iter().map(|offset| ((offset.topic_id, offset.partition), offset.offset)).collect();
        // Without a committed offset, reading starts at the first record.
        let reached = |id: &Bytes, position: &Position| {
            committed.get(&(id.clone(), position.partition)).copied().unwrap_or(0).max(0)
        };
        let behind = ids.iter().zip(positions).map(|(id, position)| (reached(id, &position), position));
        let behind: Vec<(i64, Position)> = behind.filter(|(reached, position)| *reached < position.offset).collect();
        if behind.is_empty() {
            return Ok(Vec::new());
        }
        // There may be only control records or deleted records between the two offsets, and no reader gets those. So
        // the leader counts the records from each offset on, first from the position. Records that arrive between the
        // two counts only add to the second count, and the position then counts as not reached.
        let from = |(reached, position): &(i64, Position)| {
            let place = (position.topic.clone(), position.partition);
            [(place.clone(), position.offset), (place, *reached)]
        };
        let places: Vec<_> = behind.iter().flat_map(from).collect();
        let queries: Vec<_> = places
            .iter()
            .map(|((topic, partition), offset)| (&**topic, *partition, At::RecordsFrom(*offset)))
            .collect();
        let counts = query_offsets(cluster, &queries, false).await?;
        let is_left = |((_, position), counts): &((i64, Position), &[OffsetInfo])| {
            // A new leader may not know yet that the log reaches the position.
            counts[0].high_watermark < position.offset || counts[1].records > counts[0].records
        };
        let left = behind.into_iter().zip(counts.chunks(2)).filter(is_left);
        Ok(left.map(|((_, position), _)| position).collect())
    }
}
