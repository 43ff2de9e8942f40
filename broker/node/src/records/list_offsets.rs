//! The call `ListOffsets`: looks up offsets in partitions, such as the start offset, the end offset, or the offset for
//! a timestamp.

use flowstone_protocol::pb::offset_query::At;
use flowstone_protocol::{Error, ErrorCode, Offset, Timestamp, TopicPartition, pb};
use flowstone_replication::OffsetQuery;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};

use super::first_batch::first_timestamp;
use super::offsets::{ENDS_AT_ONCE, QUERIES_AT_ONCE, ends_once_new, look_up, partition};
use crate::access::Caller;
use crate::cluster::broker_calls::{ListOffsets, ListOffsetsOnceNew, Runs};
use crate::node::Node;
use crate::routing::{is_known, parse_tp};

impl Runs<ListOffsets> for Node {
    fn run<'a>(
        &'a self,
        caller: &'a Caller,
        ListOffsets(request): ListOffsets,
    ) -> BoxFuture<'a, Result<pb::ListOffsetsResponse, Error>> {
        Box::pin(async move { answer(self, caller, request).await })
    }
}

impl Runs<ListOffsetsOnceNew> for Node {
    fn run<'a>(
        &'a self,
        _caller: &'a Caller,
        ListOffsetsOnceNew(request): ListOffsetsOnceNew,
    ) -> BoxFuture<'a, Result<pb::ListOffsetsResponse, Error>> {
        Box::pin(async move { once_new(self, request).await })
    }
}

/// Handles a `ListOffsets` request that long-polls for new records. The field `records_from` of each query is the end
/// offset that the client last saw in a partition. Waits until some partition's high watermark differs from that
/// offset. Returns the high watermark of every requested partition, or -1 for one that this broker does not lead.
async fn once_new(node: &Node, request: pb::ListOffsetsRequest) -> Result<pb::ListOffsetsResponse, Error> {
    let known = request.queries.iter().map(|query| {
        let end = match query.at {
            Some(At::RecordsFrom(end @ 0..)) => Some(Offset::new(end)),
            _ => None,
        };
        Ok((parse_tp(&query.topic_id, query.partition)?, end))
    });
    let known = known.collect::<Result<Vec<(TopicPartition, Option<Offset>)>, Error>>()?;
    let ends = ends_once_new(node, &known).await?;
    let answer = |end: Option<Offset>| pb::OffsetAnswer {
        high_watermark: end.map_or(-1, Offset::get),
        ..pb::OffsetAnswer::default()
    };
    Ok(pb::ListOffsetsResponse { answers: ends.into_iter().map(answer).collect() })
}

/// Answers `ListOffsets` for a client.
pub async fn list_offsets(
    node: &Node,
    caller: &Caller,
    request: pb::ListOffsetsRequest,
) -> Result<pb::ListOffsetsResponse, Error> {
    let queries_max = node.config.limits.queries_per_request;
    if request.queries.len() > queries_max {
        return Err(Error::new(
            ErrorCode::InvalidRequest,
            format!(
                "{} queries in one call exceed the limit of {queries_max} (`limits.queries_per_request`); split them \
                 into several calls",
                request.queries.len()
            ),
        ));
    }
    answer(node, caller, request).await
}

/// Looks up the offset for each query of a `ListOffsets` request, in order. A failed query does not affect the others.
async fn answer(
    node: &Node,
    caller: &Caller,
    request: pb::ListOffsetsRequest,
) -> Result<pb::ListOffsetsResponse, Error> {
    let is_unknown =
        |query: &pb::OffsetQuery| parse_tp(&query.topic_id, query.partition).is_ok_and(|tp| !is_known(node, tp));
    if request.queries.iter().any(is_unknown) {
        // Another broker may have created the topic a moment ago. If the newest metadata cannot be read, the metadata
        // that this broker has is used.
        node.control.caught_up_soon().await;
    }
    let are_ends = request.queries.iter().all(|query| matches!(query.at, Some(At::Start(_) | At::End(_))));
    let lookups = stream::iter(0..request.queries.len()).map(|at| one(node, caller, &request.queries[at], &request));
    let answers: Vec<_> = lookups.buffered(if are_ends { ENDS_AT_ONCE } else { QUERIES_AT_ONCE }).collect().await;
    let answers = answers.into_iter().map(|answer: Result<pb::OffsetAnswer, Error>| {
        answer.unwrap_or_else(|error| pb::OffsetAnswer {
            offset: -1,
            timestamp: -1,
            log_start: -1,
            high_watermark: -1,
            records: 0,
            error: Some(error.to_detail()),
            last_stable_offset: -1,
            erasures_version: None,
        })
    });
    Ok(pb::ListOffsetsResponse { answers: answers.collect() })
}

async fn one(
    node: &Node,
    caller: &Caller,
    query: &pb::OffsetQuery,
    request: &pb::ListOffsetsRequest,
) -> Result<pb::OffsetAnswer, Error> {
    let partition = partition(node, caller, parse_tp(&query.topic_id, query.partition)?)?;
    let wanted = parse_query(query.at, request.isolation()).map_err(|error| node.explain(error, &partition))?;
    let mut found = look_up(node, &partition, wanted, request.linearizable).await?;
    if let (true, OffsetQuery::Timestamp(time)) = (request.by_arrival, wanted) {
        let arrived = Box::pin(look_up(node, &partition, OffsetQuery::ArrivedSince(time), false)).await?;
        if arrived.offset < found.offset {
            found = arrived;
        }
    }
    if request.with_first_timestamps && matches!(wanted, OffsetQuery::RecordsFrom(_)) && found.records > 0 {
        // Boxed, so that the futures of all other queries stay small.
        found.timestamp = Box::pin(first_timestamp(node, &partition, found.offset)).await.unwrap_or(Timestamp::NONE);
    }
    Ok(pb::OffsetAnswer {
        offset: found.offset.get(),
        timestamp: found.timestamp.get(),
        log_start: found.log_start.get(),
        high_watermark: found.high_watermark.get(),
        records: found.records,
        error: None,
        last_stable_offset: found.last_stable_offset.get(),
        erasures_version: Some(partition.replica.erasures().changed_at().get()),
    })
}

fn parse_query(at: Option<At>, isolation: pb::IsolationLevel) -> Result<OffsetQuery, Error> {
    match at {
        Some(At::Start(_)) => Ok(OffsetQuery::Start),
        Some(At::End(_)) => Ok(OffsetQuery::End),
        Some(At::Timestamp(ms)) if ms >= 0 => Ok(OffsetQuery::Timestamp(Timestamp::new(ms))),
        Some(At::Timestamp(ms)) => Err(Error::new(
            ErrorCode::InvalidRequest,
            format!("timestamp {ms} is below zero; give milliseconds since 1970"),
        )),
        Some(At::RecordsFromEnd(records)) => Ok(match isolation {
            pb::IsolationLevel::ReadUncommitted => OffsetQuery::UncommittedFromEnd(records),
            pb::IsolationLevel::Unspecified | pb::IsolationLevel::ReadCommitted => OffsetQuery::RecordsFromEnd(records),
        }),
        Some(At::RecordsFrom(offset)) => Ok(OffsetQuery::RecordsFrom(Offset::new(offset.max(0)))),
        None => Err(Error::new(
            ErrorCode::InvalidRequest,
            "set `at`: start, end, timestamp, records_from_end or records_from",
        )),
    }
}
