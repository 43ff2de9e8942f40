//! The call `SumRackTraffic`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_parcels::Reason;
use flowstone_protocol::{Error, ErrorCode, TopicId, pb};
use flowstone_usage::{Activity, DAY_MS, Detail, Row, Side};

use crate::survey::{Survey, WINDOW_DAYS_MAX, question, survey};
use crate::{Answer, TopicUsage};

pub fn sum<'a>(
    usage: &'a TopicUsage,
    caller: &'a Caller,
    request: pb::SumRackTrafficRequest,
) -> Answer<'a, pb::SumRackTrafficResponse> {
    Box::pin(async move {
        let node = &*usage.node;
        let mut question = question(Detail::Racks, request.window_ms, 1)?;
        let window_from_ms = question.from_ms;
        if request.sum_from_ms != 0 {
            if request.sum_from_ms < question.now_ms - WINDOW_DAYS_MAX * DAY_MS {
                let text = format!("the sums can begin at most {WINDOW_DAYS_MAX} days ago; give a later `sum_from_ms`");
                return Err(Error::new(ErrorCode::InvalidRequest, text));
            }
            question.from_ms = request.sum_from_ms;
        }
        node.control.caught_up_soon().await;
        let Survey { rows, spans, mut coverage, has_all_sources, .. } = survey(node, question.clone()).await;
        // The only doubt can then be a gap, which does not matter before the window.
        if has_all_sources && coverage.known_since_ms <= window_from_ms {
            coverage.doubts.clear();
        }
        let counted = spans.iter().filter(|span| question.includes(span));
        let counted_from_ms = counted.map(|span| span.from_ms).min().unwrap_or(coverage.to_ms);

        let table = node.table.with(MetadataTable::clone);
        let mut topics = by_topic(&table, rows);
        topics.retain(|it| match it.topic.as_str() {
            "" => caller.may(Operation::Describe, Resource::Cluster),
            name => caller.may(Operation::Describe, Resource::Topic(name)),
        });
        let rackless = table.brokers().filter(|broker| broker.rack.is_empty());
        let rackless_broker_ids = rackless.map(|broker| broker.id.get()).collect();
        Ok(pb::SumRackTrafficResponse { topics, counted_from_ms, rackless_broker_ids, coverage: Some(coverage) })
    })
}

/// Returns the traffic of each topic, sorted by name. All deleted topics share the empty name.
fn by_topic(table: &MetadataTable, rows: Vec<Row>) -> Vec<pb::TopicRackTraffic> {
    let mut topics: BTreeMap<&str, pb::TopicRackTraffic> = BTreeMap::new();
    for row in rows {
        let topic = TopicId::from_slice(&row.topic_id).and_then(|id| table.topic(id));
        add(topics.entry(topic.map_or("", |topic| &topic.name)).or_default(), row);
    }
    let named = |(name, mut traffic): (&str, pb::TopicRackTraffic)| {
        traffic.direct.sort_by_cached_key(|direct| (Reverse(direct.bytes), direct.reason.clone()));
        pb::TopicRackTraffic { topic: name.to_owned(), ..traffic }
    };
    topics.into_iter().map(named).collect()
}

fn add(traffic: &mut pb::TopicRackTraffic, row: Row) {
    let cause = match row.activity() {
        Activity::Replicates => &mut traffic.replication,
        Activity::Moves => &mut traffic.moves,
        Activity::Reads | Activity::Works | Activity::Copies => &mut traffic.readers,
        Activity::Writes => &mut traffic.producers,
        Activity::Unpacks => return traffic.parcel_bytes += row.bytes,
        Activity::Bypasses => return add_direct(&mut traffic.direct, row),
        Activity::Appears => return,
    };
    let cause = cause.get_or_insert_default();
    match row.side() {
        Side::OtherRack => cause.other_rack_bytes += row.bytes,
        Side::SameRack => cause.same_rack_bytes += row.bytes,
        Side::Unknown => cause.unknown_rack_bytes += row.bytes,
    }
}

fn add_direct(direct: &mut Vec<pb::DirectBytes>, Row { reason, bytes, .. }: Row) {
    match direct.iter_mut().find(|known| known.reason == reason) {
        Some(known) => known.bytes += bytes,
        None => {
            let explained = Reason::ALL.iter().find(|known| known.name() == reason);
            let explanation = explained.map_or("", |known| known.explanation()).to_owned();
            direct.push(pb::DirectBytes { reason, explanation, bytes });
        }
    }
}
