//! The calls `ListTopicClients` and `ListTopicUse`.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::names::repeated;
use flowstone_coordination::metadata::commands::unknown_topic;
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::{Error, ErrorCode, TopicId, pb};
use flowstone_usage::{Activity, Detail, Question, Row, verdict};

use crate::survey::{Survey, question, survey};
use crate::{Answer, TopicUsage};

/// Maximum number of topics in one request for clients.
const TOPICS_MAX: usize = 1_000;

pub fn list_clients<'a>(
    usage: &'a TopicUsage,
    caller: &'a Caller,
    request: pb::ListTopicClientsRequest,
) -> Answer<'a, pb::ListTopicClientsResponse> {
    Box::pin(async move {
        let node = &*usage.node;
        if !(1..=TOPICS_MAX).contains(&request.topics.len()) {
            return Err(Error::new(ErrorCode::InvalidRequest, format!("name from 1 to {TOPICS_MAX} topics")));
        }
        request.topics.iter().try_for_each(|name| caller.check(Operation::Alter, Resource::Topic(repeated(name))))?;
        let question = question(Detail::Clients, request.window_ms, 7)?;
        node.control.caught_up_soon().await;
        let mut topics: HashMap<Bytes, Arc<Topic>> = HashMap::new();
        for name in &request.topics {
            let topic = node.table.with(|table| table.topic_named(name).cloned());
            let topic = topic.ok_or_else(|| unknown_topic(repeated(name)))?;
            topics.insert(Bytes::copy_from_slice(&topic.id.to_bytes()), topic);
        }
        let question = Question { topic_ids: topics.keys().cloned().collect(), ..question };
        let Survey { rows, mut groups, mut coverage, .. } = survey(node, question).await;

        let mut clients = Vec::new();
        for row in rows {
            let Some(topic) = topics.get(&row.topic_id) else { continue };
            if row.activity() == Activity::Appears && (!topic.origins.is_empty() || topic.mirror.is_some()) {
                let how = if topic.mirror.is_some() { "promoted" } else { "restored" };
                coverage
                    .doubts
                    .push(format!("topic `{}` was {how}, and its earlier clients are not known", topic.name));
            }
            clients.extend(client(&topic.name, row));
        }
        clients.sort_by_cached_key(|it| {
            (it.topic.clone(), Reverse(it.last_ms), it.principal.clone(), it.client_id.clone())
        });
        groups.sort_by(|a, b| (&a.topic, &a.group).cmp(&(&b.topic, &b.group)));
        // Two brokers may name a group whose coordinator has just changed.
        groups.dedup_by(|a, b| (&a.topic, &a.group) == (&b.topic, &b.group));
        Ok(pb::ListTopicClientsResponse { clients, groups, coverage: Some(coverage) })
    })
}

fn client(topic: &str, row: Row) -> Option<pb::TopicClient> {
    let activity = match row.activity() {
        Activity::Writes => pb::ClientActivity::Writes,
        Activity::Reads | Activity::Copies => pb::ClientActivity::Reads,
        Activity::Works => pb::ClientActivity::Works,
        Activity::Appears | Activity::Replicates | Activity::Moves | Activity::Unpacks | Activity::Bypasses => {
            return None;
        }
    };
    let Row { user: principal, client_id, queue, last_ms, bytes, day_bytes, .. } = row;
    let (topic, activity) = (topic.to_owned(), activity.into());
    Some(pb::TopicClient { topic, principal, client_id, activity, queue, last_ms, bytes, day_bytes })
}

pub fn list_use<'a>(
    usage: &'a TopicUsage,
    caller: &'a Caller,
    request: pb::ListTopicUseRequest,
) -> Answer<'a, pb::ListTopicUseResponse> {
    Box::pin(async move {
        let node = &*usage.node;
        let question = question(Detail::Topics, request.window_ms, 30)?;
        // Taken before the survey, so that this broker's figures say when each of these topics has appeared.
        let mut topics = node.table.with(|table| Vec::from_iter(table.topics().filter(|it| !it.internal).cloned()));
        topics.retain(|topic| caller.may(Operation::Describe, Resource::Topic(&topic.name)));
        topics.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        let Survey { rows, coverage, has_all_sources, .. } = survey(node, question).await;

        let times = |activity: Activity| {
            let rows = rows.iter().filter(move |row| row.activity() == activity);
            rows.filter_map(|row| Some((TopicId::from_slice(&row.topic_id)?, row.last_ms)))
        };
        let by_queues = node.table.with(|table| uses_by_queues(table, &rows));
        let (used, appeared) = (latest(times(Activity::Writes).chain(by_queues)), latest(times(Activity::Appears)));
        let judged = |topic: &Arc<Topic>| {
            let last_ms = used.get(&topic.id).copied();
            // The clients of a mirror topic are at its source, and come here with the promotion.
            let appeared_ms = topic.live_mirror().map_or(appeared.get(&topic.id).copied(), |_| Some(coverage.to_ms));
            let known_since_ms = coverage.known_since_ms.max(appeared_ms.unwrap_or_default());
            let verdict =
                verdict(last_ms.is_some(), has_all_sources.then_some(known_since_ms), coverage.from_ms).into();
            pb::TopicUse { topic: topic.name.clone(), verdict, last_ms: last_ms.unwrap_or_default(), known_since_ms }
        };
        let topics = topics.iter().map(judged).collect();
        Ok(pb::ListTopicUseResponse { topics, coverage: Some(coverage) })
    })
}

/// Returns the topics that each queue with workers needs, and the latest time at which it had one. The workers' own rows
/// lack the topic for dead letters, and an idle topic that the queue has got after they had joined.
fn uses_by_queues(table: &MetadataTable, rows: &[Row]) -> Vec<(TopicId, i64)> {
    let worked = latest(rows.iter().map(|row| (row.queue.as_str(), row.last_ms)));
    let mut uses = Vec::new();
    for queue in table.queues() {
        let Some(last_ms) = worked.get(queue.name.as_str()) else { continue };
        let names = queue.topics.keys().chain(&queue.settings.dead_letter_topic);
        uses.extend(names.filter_map(|name| table.topic_named(name)).map(|topic| (topic.id, *last_ms)));
    }
    uses
}

fn latest<K: Eq + Hash>(times: impl Iterator<Item = (K, i64)>) -> HashMap<K, i64> {
    let mut latest = HashMap::new();
    for (key, time_ms) in times {
        let known = latest.entry(key).or_insert(time_ms);
        *known = time_ms.max(*known);
    }
    latest
}
