//! Lists, creates, describes, alters, pauses, moves and deletes queues, and changes single jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flowstone_client::admin::{ChangeJob, QueueDefinition, QueueDescription, QueueListing, QueuePosition};
use flowstone_client::security::{Operation, Resource};
use flowstone_client::{AlterQueue, DeleteQueue, ErrorCode, NewQueue, SeekQueue};
use flowstone_notation::position;
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::answers::{ok, settings};
use super::asking::{Id, given, not_empty, read};
use super::deleted::{can_be_undone, would_be_kept};
use super::list::{Listed, Listing};
use super::reset::Exact;
use crate::call::Call;
use crate::failure::Failure;
use crate::response::json;
use crate::route::Answer;

/// Maximum of the parameter `open`.
const OPEN_MAX: u32 = 1_000;
/// Maximum number of pairs of a topic and a partition that a seek names.
const SEEKS_MAX: usize = 100_000;
/// Longest wait for the number of dead letters. The rest of a description does not depend on their topic.
const COUNT_MAX: Duration = Duration::from_secs(1);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Creation {
    name: String,
    topics: Vec<String>,
    #[serde(default)]
    configs: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Change {
    set: BTreeMap<String, String>,
    unset: Vec<String>,
    add_topics: Vec<String>,
    remove_topics: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Seek {
    #[serde(deserialize_with = "given")]
    to: Option<String>,
    #[serde(deserialize_with = "given")]
    topics: Option<Vec<String>>,
    #[serde(deserialize_with = "given")]
    partitions: Option<Vec<Id>>,
    #[serde(deserialize_with = "given")]
    offsets: Option<Vec<Exact>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JobChange {
    action: Action,
    #[serde(default, deserialize_with = "given")]
    topic: Option<String>,
    partition: Id,
    offset: u64,
    #[serde(default, deserialize_with = "given")]
    reason: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    Drop,
    Reject,
    RunNow,
}

impl Listed for QueueListing {
    const SORTS: &'static [&'static str] = &["name", "lag", "age", "workers", "stalled_partitions"];

    fn name(&self) -> String {
        self.queue.name.clone()
    }

    fn figure(&self, sort: &str) -> Option<u64> {
        let figures = self.figures.as_ref()?;
        match sort {
            "lag" => figures.lag,
            // An age that is counted from now would differ between two pages.
            "age" => figures.oldest_timestamp.map(|timestamp| i64::MAX.abs_diff(timestamp)),
            "workers" => Some(figures.workers.into()),
            _ => Some(figures.stalled_partitions.into()),
        }
    }
}

/// Returns a queue's object without its settings.
fn summary(call: &Call, queue: &QueueDefinition) -> Value {
    let mut object = json!(queue);
    object["allowed"] = json!(call.allowed(&Resource::group(&queue.name)));
    object.as_object_mut().and_then(|members| members.remove("configs"));
    object
}

fn definition(call: &Call, queue: QueueDefinition) -> Value {
    let mut object = summary(call, &queue);
    object["configs"] = json!(settings(queue.configs));
    object
}

pub(super) async fn list(call: Call) -> Answer {
    let (listing, topic) = (Listing::of::<QueueListing>(&call.query)?, call.query.text("topic")?);
    call.has_no_empty(&["topic"])?;
    let mut queues = read(call.admin()?.list_queues(call.query.get("figures")?.unwrap_or(true))).await?;
    queues.retain(|it| topic.is_none_or(|topic| it.queue.topics.iter().any(|own| own.name == topic)));
    let is_incomplete = |it: &&QueueListing| it.figures.as_ref().is_some_and(|figures| figures.unknown_partitions > 0);
    let incomplete = queues.iter().filter(is_incomplete).filter(|it| listing.matches(&it.queue.name)).count();
    let missing = (incomplete > 0).then(|| format!("some partitions are missing in {incomplete} of the queues"));
    let page = listing.page(queues, Vec::from_iter(missing))?;
    ok(&page.map(|it| json!({"queue": summary(&call, &it.queue), "figures": it.figures})))
}

pub(super) async fn create(call: Call) -> Answer {
    let dry_run = call.is_dry_run()?;
    let Creation { name, topics, configs } = call.json().await?;
    not_empty("topics", &topics)?;
    let queue = topics.into_iter().fold(NewQueue::new(name).validate_only(dry_run), NewQueue::topic);
    let queue = configs.into_iter().fold(queue, |queue, (key, value)| queue.config(key, value));
    let created = call.admin()?.create_queue(queue).await?;
    Ok(json(if dry_run { StatusCode::OK } else { StatusCode::CREATED }, &definition(&call, created)))
}

pub(super) async fn describe(call: Call) -> Answer {
    let open = call.query.get("open")?.unwrap_or(0);
    if open > OPEN_MAX {
        return Err(Failure::invalid(format!("`open` takes 0 to {OPEN_MAX}")));
    }
    let QueueDescription { queue, figures, partitions, workers, .. } =
        read(call.admin()?.describe_queue(call.name("queue"), open)).await?;
    let unknown = figures.unknown_partitions;
    let missing = (unknown > 0).then(|| format!("the state of {unknown} of the queue's partitions is missing"));
    let dead_letters = count_dead_letters(&call, &queue).await;
    ok(&json!({
        "dead_letters": dead_letters,
        "queue": definition(&call, queue),
        "figures": figures,
        "partitions": partitions,
        "workers": workers,
        "missing": missing.as_slice(),
    }))
}

/// Returns the number of records in the dead-letter topic, if the queue has one and it is known.
async fn count_dead_letters(call: &Call, queue: &QueueDefinition) -> Option<u64> {
    // A denied request would be an event of the audit log, each time the console asks.
    if !call.allowed(&Resource::topic(queue.dead_letter_topic.as_ref()?)).contains(&Operation::Describe) {
        return None;
    }
    let admin = call.admin().ok()?;
    tokio::time::timeout(COUNT_MAX, admin.count_dead_letters(queue)).await.ok()?.ok()?
}

pub(super) async fn pause(call: Call) -> Answer {
    set_paused(call, true).await
}

pub(super) async fn resume(call: Call) -> Answer {
    set_paused(call, false).await
}

async fn set_paused(call: Call, is_paused: bool) -> Answer {
    call.has_no_body().await?;
    let change = AlterQueue::new(call.name("queue")).paused(is_paused).validate_only(call.is_dry_run()?);
    let altered = call.admin()?.alter_queue(change).await?;
    ok(&definition(&call, altered))
}

pub(super) async fn change_job(call: Call) -> Answer {
    let JobChange { action, topic, partition: Id(partition), offset, reason } = call.json().await?;
    let (name, offset) = (call.name("queue"), offset.try_into().unwrap_or(i64::MAX));
    let change = match (action, reason) {
        (Action::Reject, reason) => {
            ChangeJob::reject(name, partition, offset, reason.as_deref().unwrap_or("rejected by an operator"))
        }
        (_, Some(_)) => return Err(Failure::invalid("only `reject` takes a `reason`; leave it out")),
        (Action::Drop, None) => ChangeJob::drop(name, partition, offset),
        (Action::RunNow, None) => ChangeJob::run_now(name, partition, offset),
    };
    let changed = match call.admin()?.change_job(change.topic(topic.unwrap_or_default())).await {
        // The offset is beyond the end, so 410 would wrongly say that its record was deleted.
        Err(error) if error.code() == ErrorCode::OffsetOutOfRange => {
            return Err(Failure::from(error).with_status(StatusCode::NOT_FOUND));
        }
        changed => changed?,
    };
    if changed.before.is_none() {
        let message = format!("the queue has no unfinished job at offset {offset} of {}/{partition}", changed.topic);
        return Err(Failure::invalid(message).with_status(StatusCode::NOT_FOUND));
    }
    ok(&changed)
}

pub(super) async fn alter(call: Call) -> Answer {
    let change = AlterQueue::new(call.name("queue")).validate_only(call.is_dry_run()?);
    let Change { set, unset, add_topics, remove_topics } = call.json().await?;
    let change = set.into_iter().fold(change, |change, (key, value)| change.set(key, value));
    let change = unset.into_iter().fold(change, AlterQueue::unset);
    let change = add_topics.into_iter().fold(change, AlterQueue::add_topic);
    let change = remove_topics.into_iter().fold(change, AlterQueue::remove_topic);
    let altered = call.admin()?.alter_queue(change).await?;
    ok(&definition(&call, altered))
}

pub(super) async fn delete(call: Call) -> Answer {
    call.has_no_body().await?;
    let admin = call.admin()?;
    let name = call.name("queue");
    let dry_run = call.is_dry_run()?;
    let force = call.query.flag("force")?;
    let now = call.query.flag("now")?;
    call.needs(Operation::Delete, &Resource::group(name))?;
    let kept = if dry_run {
        if !admin.describe_queue(name, 0).await?.workers.is_empty() && !force {
            return Err(has_workers(name));
        }
        would_be_kept(&admin, now).await
    } else {
        let deletion = admin.delete_queue_with(DeleteQueue::new(name).force(force).now(now)).await;
        deletion.map_err(|error| with_remedy(name, error.into()))?.kept
    };
    ok(&json!({
        "name": name,
        "result": "deleted",
        "can_be_undone": can_be_undone(kept),
        "kept_until_ms": kept.until_ms(),
        "dry_run": dry_run,
    }))
}

pub(super) async fn seek(call: Call) -> Answer {
    let (name, dry_run) = (call.name("queue"), call.is_dry_run()?);
    let request = SeekQueue::new(name).dry_run(dry_run).force(call.query.flag("force")?);
    let request = call.json::<Seek>().await?.add_to(request)?;
    let moves = call.admin()?.seek_queue(request).await.map_err(|error| with_remedy(name, error.into()))?;
    ok(&json!({"items": moves, "dry_run": dry_run}))
}

impl Seek {
    fn add_to(self, mut request: SeekQueue) -> Result<SeekQueue, Failure> {
        let is_empty = |topic: &String| topic.is_empty();
        let exact_topics = self.offsets.iter().flatten().map(|exact| &exact.topic);
        // The call takes an empty name for all topics.
        if self.topics.iter().flatten().chain(exact_topics).any(is_empty) {
            return Err(Failure::invalid("a topic's name is empty; give a name"));
        }
        match self {
            Self { to: None, topics: None, partitions: None, offsets: Some(offsets) } => {
                not_empty("offsets", &offsets)?;
                if offsets.iter().map(|it| (&it.topic, it.partition.0)).collect::<BTreeSet<_>>().len() < offsets.len() {
                    return Err(Failure::invalid("`offsets` has a partition twice; give each once"));
                }
                for Exact { topic, partition, offset } in offsets {
                    let offset = QueuePosition::Offset(offset.try_into().unwrap_or(i64::MAX));
                    request = request.to(Some(&topic), Some(partition.0), offset);
                }
            }
            Self { to: Some(to), topics, partitions, offsets: None } => {
                let to =
                    position::of_queue(&to).map_err(|why| Failure::invalid(format!("`to` is not valid: {why}")))?;
                let topics = each_or_all(topics.iter().flatten().map(String::as_str));
                let partitions = each_or_all(partitions.iter().flatten().map(|partition| partition.0));
                if topics.len().saturating_mul(partitions.len()) > SEEKS_MAX {
                    return Err(Failure::invalid(format!("a seek names {SEEKS_MAX} partitions at most; name fewer")));
                }
                for topic in topics {
                    request = partitions.iter().fold(request, |request, partition| request.to(topic, *partition, to));
                }
            }
            _ => {
                return Err(Failure::invalid("give either `to`, perhaps with `topics` and `partitions`, or `offsets`"));
            }
        }
        Ok(request)
    }
}

/// Returns each of `named` once. If there is none, returns `None`, which stands for all.
fn each_or_all<T: Ord>(named: impl Iterator<Item = T>) -> BTreeSet<Option<T>> {
    let each: BTreeSet<_> = named.map(Some).collect();
    if each.is_empty() { BTreeSet::from([None]) } else { each }
}

/// Adapts the failure of a seek or a deletion to HTTP.
fn with_remedy(queue: &str, failure: Failure) -> Failure {
    match failure.code() {
        ErrorCode::GroupNotEmpty => has_workers(queue),
        // 410 would say that the offset has existed, which one beyond the end has not.
        ErrorCode::OffsetOutOfRange => failure.with_status(StatusCode::CONFLICT),
        _ => failure,
    }
}

fn has_workers(queue: &str) -> Failure {
    Failure::new(ErrorCode::GroupNotEmpty, format!("queue `{queue}` has workers; stop them first, or add `force=true`"))
}
