//! Lists the erasures of a cluster that still have a copy somewhere. A partition keeps only hashes, so no key is named.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flowstone_client::keys::ErasureState;
use flowstone_client::{Client, ErrorCode, OffsetSpec, Result, TopicSummary};
use flowstone_protocol::{ErrorCode as Code, pb};
use futures::FutureExt;
use futures::future::BoxFuture;
use serde::Serialize;
use tokio::time::{Instant, timeout_at};

use crate::calls::{self, error, several};
use crate::scope::restricted_user;

/// Time for the whole list, and for one topic. A partition without a leader must not hide the other topics.
const LIST_WITHIN: Duration = Duration::from_secs(20);
const TOPIC_WITHIN: Duration = Duration::from_secs(8);
/// Time for ruling out topics that have never had an erasure, and the number of topics in one such lookup.
const RULE_OUT_WITHIN: Duration = Duration::from_secs(3);
const RULE_OUT_TOPICS: usize = 250;
/// Each partition notes its own time. Erasures that follow each other this closely count as one.
const TOGETHER_MS: i64 = 10_000;
/// Number of topics that a sentence names.
const NAMED_MAX: usize = 5;

/// The erasures that are under way.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct UnderWay {
    /// The erasures, the newest first.
    pub items: Vec<OpenErasure>,
    /// Number of the `items`.
    pub total: usize,
    /// Sentences that name the topics whose erasures are unknown.
    pub missing: Vec<String>,
}

/// The keys that were erased from one topic at about one time, while a copy of them remains.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct OpenErasure {
    /// Name of the topic.
    pub topic: String,
    /// When the first partition began, in milliseconds since 1970; `None` if that was not stored.
    pub begun_at_ms: Option<i64>,
    /// The partitions of which a copy remains.
    pub partitions: BTreeSet<i32>,
    /// Whether the records are gone from all replicas, and from the objects that later backups use.
    pub records: ErasureState,
    /// Whether a tombstone still has its time. Without one, finished `records` leave only backups, mirrors, deleted
    /// topics, and the removal of the tombstones from the files.
    pub has_tombstones: bool,
}

impl UnderWay {
    /// Asks every partition of the topics that the user may describe. It reads no log. The erasures of a topic that the
    /// user may not read are unknown; `may_read` tells the others by their names.
    ///
    /// # Errors
    /// Those of listing the topics. A topic that fails is named in [`missing`](Self::missing).
    #[inline(never)]
    pub fn list<'a>(client: &'a Client, may_read: &'a (dyn Fn(&str) -> bool + Sync)) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            let deadline = Instant::now() + LIST_WITHIN;
            let mut topics = client.admin().list_topics().await?;
            let untouched = never_erased(client, &topics).await;
            topics.retain(|topic| !(untouched.contains(&topic.name) && may_read(&topic.name)));

            let mut questions = Vec::new();
            for topic in &topics {
                questions.push(of_topic_until(client, &topic.name, deadline).boxed());
            }
            let answers = several(questions).await;

            let mut list = Self::default();
            let mut failed: BTreeMap<String, Vec<&str>> = BTreeMap::new();
            for (topic, answer) in topics.iter().zip(answers) {
                match answer {
                    Ok(erasures) => list.items.extend(erasures),
                    Err(error) if error.code() == ErrorCode::UnknownTopic => {}
                    Err(error) => failed.entry(cause_of(&error)).or_default().push(&topic.name),
                }
            }

            list.items.sort_by_key(|erasure| std::cmp::Reverse(erasure.begun_at_ms));
            list.total = list.items.len();
            list.missing.extend(failed.iter().map(|(cause, topics)| unknown_in(topics, cause)));
            if let Some(principal) = restricted_user(client).await? {
                list.missing.push(format!("any topics that {principal} may not describe are left out"));
            }
            Ok(list)
        })
    }
}

/// Returns topics of which no partition has ever had an erasure. Few calls tell that of very many topics. A partition
/// that does not answer in time leaves out all topics of its lookup.
async fn never_erased(client: &Client, topics: &[TopicSummary]) -> BTreeSet<String> {
    let deadline = Instant::now() + RULE_OUT_WITHIN;
    let mut lookups = Vec::new();
    for some in topics.chunks(RULE_OUT_TOPICS) {
        lookups.push(never_erased_until(client, some, deadline).boxed());
    }
    several(lookups).await.into_iter().flatten().collect()
}

async fn never_erased_until(client: &Client, topics: &[TopicSummary], deadline: Instant) -> Vec<String> {
    let mut queries = Vec::new();
    for topic in topics {
        queries.extend((0..topic.partitions).map(|partition| (topic.name.as_str(), partition, OffsetSpec::End)));
    }
    let admin = client.admin();
    let Ok(Ok(logs)) = timeout_at(deadline, admin.list_offsets_linearizable(&queries)).await else { return Vec::new() };
    let untouched = logs
        .chunk_by(|one, next| one.topic == next.topic)
        .filter(|logs| logs.iter().all(|log| log.erasures_version == Some(0)));
    untouched.map(|logs| logs[0].topic.clone()).collect()
}

async fn of_topic_until(client: &Client, topic: &str, deadline: Instant) -> Result<Vec<OpenErasure>> {
    let deadline = deadline.min(Instant::now() + TOPIC_WITHIN);
    match timeout_at(deadline, of_topic(client, topic)).await {
        Ok(answer) => answer,
        Err(_) => Err(error(Code::TimedOut, "not all partitions have answered in time")),
    }
}

async fn of_topic(client: &Client, topic: &str) -> Result<Vec<OpenErasure>> {
    let metadata = calls::metadata(&client.keys(topic)).await?;
    let page_from = |partition, from_index| pb::ReadErasuresRequest {
        topic_id: metadata.topic_id.clone(),
        partition,
        from_index,
        ..Default::default()
    };

    // The progress is costly, and leaves out a partition whose replica is silent. So the leaders come first.
    let mut questions = Vec::new();
    for entry in &metadata.partitions {
        questions.push(latest_erasure(client, topic, page_from(entry.partition, u64::MAX)).boxed());
    }
    let mut latest = several(questions).await.into_iter().collect::<Result<Vec<_>>>()?;
    latest.retain(|erasure| erasure.index > 0);
    if latest.is_empty() {
        return Ok(Vec::new());
    }

    let request = pb::GetErasureProgressRequest { topic_id: metadata.topic_id.clone() };
    let progress = client.mirrors().copying().erasure_progress(request).await?.partitions;

    let mut open = Vec::new();
    for pb::LatestErasure { partition, history, .. } in latest {
        let progress = progress.iter().find(|known| known.partition == partition && known.history == history);
        let first_open = progress.map_or(0, |progress| progress.gone_to.saturating_add(1));
        open.extend(of_partition(client, topic, page_from(partition, first_open), progress).await?);
    }
    Ok(joined(open))
}

async fn latest_erasure(client: &Client, topic: &str, request: pb::ReadErasuresRequest) -> Result<pb::LatestErasure> {
    let page = client.admin().call_leader(topic, request.partition, &request).await?;
    Ok(page.latest.unwrap_or_default())
}

/// Returns the erasures of one partition from `request` on. Without a `progress`, their state is unknown.
async fn of_partition(
    client: &Client,
    topic: &str,
    mut request: pb::ReadErasuresRequest,
    progress: Option<&pb::ErasureProgress>,
) -> Result<Vec<OpenErasure>> {
    let mut open = Vec::new();
    loop {
        let page = client.admin().call_leader(topic, request.partition, &request).await?;

        // The keys of one entry share their index and their time.
        for keys in page.erasures.chunk_by(|one, next| one.index == next.index) {
            let records = match progress {
                Some(progress) if keys[0].index <= progress.records_to => ErasureState::Done,
                Some(_) => ErasureState::Pending,
                None => ErasureState::Unknown,
            };
            open.push(OpenErasure {
                topic: topic.to_owned(),
                begun_at_ms: keys[0].begun_at,
                partitions: BTreeSet::from([request.partition]),
                records,
                has_tombstones: keys.iter().any(|key| key.has_tombstone),
            });
        }

        let Some(last) = page.erasures.last().filter(|_| page.has_more) else { return Ok(open) };
        request.from_index = last.index;
        request.after_hash = last.hash.clone();
    }
}

/// Joins the erasures of one topic that began together. Each then has the worst state of its parts.
fn joined(mut parts: Vec<OpenErasure>) -> Vec<OpenErasure> {
    parts.sort_by_key(|part| part.begun_at_ms);

    let mut erasures = Vec::new();
    for together in parts.chunk_by(began_together) {
        let mut erasure = together[0].clone();
        for part in &together[1..] {
            erasure.partitions.extend(&part.partitions);
            erasure.records = erasure.records.max(part.records);
            erasure.has_tombstones |= part.has_tombstones;
        }
        erasures.push(erasure);
    }
    erasures
}

fn began_together(earlier: &OpenErasure, later: &OpenErasure) -> bool {
    match (earlier.begun_at_ms, later.begun_at_ms) {
        (Some(earlier), Some(later)) => later.saturating_sub(earlier) <= TOGETHER_MS,
        (earlier, later) => earlier == later,
    }
}

/// Returns the words under which topics with the same failure are named together.
fn cause_of(error: &flowstone_client::Error) -> String {
    match error.code() {
        ErrorCode::PermissionDenied => "that needs the permission `read`".to_owned(),
        _ => error.message().to_owned(),
    }
}

fn unknown_in(topics: &[&str], cause: &str) -> String {
    let mut names = topics[..topics.len().min(NAMED_MAX)].join(", ");
    if topics.len() > NAMED_MAX {
        names += &format!(" and {} more", topics.len() - NAMED_MAX);
    }
    format!("the erasures of {names} are unknown: {cause}")
}

#[cfg(test)]
mod tests {
    use flowstone_client::keys::ErasureState::{Done, Pending};

    use super::*;

    fn erasure(begun_at_ms: Option<i64>, partitions: &[i32], records: ErasureState) -> OpenErasure {
        let partitions = partitions.iter().copied().collect();
        OpenErasure { topic: "t".into(), begun_at_ms, partitions, records, has_tombstones: records == Pending }
    }

    #[test]
    fn partitions_that_began_together_are_one_erasure_with_the_worst_state() {
        let parts = vec![
            erasure(Some(60_000), &[0], Done),
            erasure(Some(1_000), &[0], Done),
            erasure(None, &[2], Done),
            erasure(Some(1_500), &[1], Pending),
        ];
        assert_eq!(
            joined(parts),
            [erasure(None, &[2], Done), erasure(Some(1_000), &[0, 1], Pending), erasure(Some(60_000), &[0], Done)]
        );
    }
}
