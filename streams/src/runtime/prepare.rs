//! Makes a cluster ready for an app: checks its topics and its manifest, and creates its internal topics.

mod leftovers;
mod retention;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flowstone_basics::shell::quoted;
use flowstone_client::placement::KeyPartitioner;
use flowstone_client::{AlterTopic, Client, ErrorCode, NewTopic};

use crate::engine::LETTER_BYTES_MIN;
use crate::error::{Error, ErrorKind, Result};
use crate::layout::{Existing, Layout, Purpose};
use crate::origins::Origins;
use crate::plan::{Plan, manifest_topic};

pub(super) use upgrade::is_outdated;

/// Milliseconds after which an internal topic's segment is closed and cleaned, so that erased values do not stay in it.
const CLEANED_WITHIN: &str = "86400000";
const ATTEMPTS: usize = 10;
const RETRY_AFTER: Duration = Duration::from_millis(200);
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The largest record that a producer takes.
const PRODUCER_BYTES_MAX: usize = 16 << 20;
/// What a batch adds to the key and value of a single record, at most.
const BATCH_BYTES: usize = 128;

/// Returns `None` if there is no such topic.
pub(super) async fn existing(client: &Client, topic: &str) -> Result<Option<Existing>> {
    let found = async {
        let (id, partitions) = (client.topic_id(topic).await?, client.partition_count(topic).await?);
        Ok(Existing { id, partitions, partitioner: client.admin().key_partitioner(topic).await? })
    };
    match found.await {
        Err::<_, flowstone_client::Error>(error) if error.is_not_found() => Ok(None),
        found => Ok(Some(found?)),
    }
}

/// `instance` is this process's name in the app's group.
pub(super) async fn prepare(client: &Client, plan: &Arc<Plan>, instance: &str) -> Result<Arc<Layout>> {
    for _ in 1..ATTEMPTS {
        match attempt(client, plan, instance).await {
            // Just after a reset, the client's metadata may still have topics that are deleted.
            Err(error) if error.is_not_found() => tokio::time::sleep(RETRY_AFTER).await,
            prepared => return prepared,
        }
    }
    attempt(client, plan, instance).await
}

async fn attempt(client: &Client, plan: &Arc<Plan>, instance: &str) -> Result<Arc<Layout>> {
    let mut topics = sources(client, plan).await?;
    let compacts_letters = check_dead_letters(client, plan).await?;
    let internal = Layout::new(plan.clone(), topics.clone(), 0)?.internal_topics();
    for (topic, ..) in &internal {
        topics.extend(existing(client, topic).await?.map(|found| (topic.clone(), found)));
    }
    let mut layout = Layout::new(plan.clone(), topics.clone(), 0)?;
    check_new_name(client, &plan.name).await?;
    // The manifest names a topic before that exists, so that a reset finds them all.
    ensure(client, &manifest_topic(&plan.name), Purpose::Tasks, 1, KeyPartitioner::default()).await?;
    upgrade::take_over(client, &mut layout, instance).await?;
    let wanted = layout.internal_topics();
    let made = wanted.iter().map(|(topic, purpose, partitions)| {
        let shuffle = plan.inputs.iter().position(|input| input.topic == *topic);
        ensure(client, topic, *purpose, *partitions, shuffle.map(|id| layout.partitioners[id]).unwrap_or_default())
    });
    let made = futures::future::try_join_all(made).await?;
    topics.extend(wanted.into_iter().map(|(topic, ..)| topic).zip(made));
    let Layout { partitioners, generation, version, .. } = layout;
    let mut layout =
        Layout { partitioners, version, compacts_letters, ..Layout::new(plan.clone(), topics, generation)? };
    if plan.settings.correct_for.is_none() {
        layout.corrects_for = retention::longest_retention(client, plan).await;
    }
    layout.origins = origins(client, &layout).await?;
    for topic in plan.topics_written() {
        layout.record_bytes_max.extend(record_bytes_max(client, topic).await.map(|bytes| (topic.to_owned(), bytes)));
    }
    Ok(Arc::new(layout))
}

/// Refuses a new app whose name continues that of another app, or the other way round. The store `words` of `ads.count`
/// would share its changelog with the store `count.words` of `ads`.
async fn check_new_name(client: &Client, app: &str) -> Result<()> {
    if existing(client, &manifest_topic(app)).await?.is_some() {
        return Ok(());
    }
    let continues = |long: &str, short: &str| long.strip_prefix(short).is_some_and(|rest| rest.starts_with('.'));
    let (topics, suffix) = (client.admin().list_topics().await?, manifest_topic(""));
    let mut others = topics.iter().filter_map(|topic| topic.name.strip_suffix(suffix.as_str()));
    let Some(other) = others.find(|other| continues(app, other) || continues(other, app)) else { return Ok(()) };
    let message = format!(
        "app `{app}` could share topics with app `{other}`, whose manifest is `{other}{suffix}`: choose a name so that \
         neither begins with the other and a dot"
    );
    Err(Error::new(ErrorKind::Setup, message))
}

/// Returns whether the topic for dead letters is compacted.
///
/// # Errors
/// It takes too few bytes for a letter that names its record.
async fn check_dead_letters(client: &Client, plan: &Plan) -> Result<bool> {
    let (app, Some(topic)) = (&plan.name, &plan.settings.dead_letters) else { return Ok(false) };
    let (bytes_max, is_compacted) = tokio::join!(record_bytes_max(client, topic), is_compacted(client, topic));
    if bytes_max.is_some_and(|bytes| bytes < LETTER_BYTES_MIN) {
        let least = LETTER_BYTES_MIN + BATCH_BYTES;
        let message = format!(
            "the dead letters of app `{app}` do not fit into `{topic}`: raise its `max.message.bytes` to {least} or more"
        );
        return Err(Error::new(ErrorKind::Setup, message));
    }
    if is_compacted {
        tracing::warn!(
            "`{topic}` is compacted, so it keeps only the last dead letter of app `{app}` for each key; set its \
             `cleanup.policy` to `delete`"
        );
    }
    Ok(is_compacted)
}

/// Returns false also if that is not known.
pub(super) async fn is_compacted(client: &Client, topic: &str) -> bool {
    setting(client, topic, "cleanup.policy").await.is_some_and(|policy| policy.contains("compact"))
}

/// Looks up which inputs and changelogs were restored from a backup.
///
/// # Errors
/// A changelog was restored without its records. The app would continue at its positions with an empty state.
async fn origins(client: &Client, layout: &Layout) -> Result<BTreeMap<String, Origins>> {
    let plan = &layout.plan;
    let changelogs: Vec<_> = plan.stores().map(|(_, store)| plan.changelog_topic(store)).collect();
    let topics: Vec<_> = plan.inputs.iter().map(|input| &input.topic).chain(&changelogs).collect();
    let found = futures::future::try_join_all(topics.iter().map(|topic| Origins::of(client, topic))).await?;
    let origins: BTreeMap<_, _> = topics.into_iter().cloned().zip(found).collect();
    let Some(emptied) = changelogs.iter().find(|topic| origins[*topic].was_emptied()) else { return Ok(origins) };
    let message = format!(
        "app `{app}` has lost its state: `{emptied}` was not archived, so the restore from a backup has left it empty. \
         Start over: `flowstone streams reset {app}`",
        app = plan.name
    );
    Err(Error::new(ErrorKind::Positions, message))
}

/// Returns how many bytes a topic takes in one record, so that a step can refuse a larger result. Returns `None` if the
/// user may not see that, or a leader is away. The broker then refuses the record, and the app stops.
pub(super) async fn record_bytes_max(client: &Client, topic: &str) -> Option<usize> {
    let limit: usize = setting(client, topic, "max.message.bytes").await?.parse().ok()?;
    Some(limit.min(PRODUCER_BYTES_MAX).saturating_sub(BATCH_BYTES))
}

/// Returns `None` if the user may not see the topic's settings, or a leader is away.
async fn setting(client: &Client, topic: &str, key: &str) -> Option<String> {
    let described = tokio::time::timeout(DESCRIBE_TIMEOUT, client.admin().describe_topic(topic)).await.ok()?.ok()?;
    Some(described.configs.into_iter().find(|config| config.key == key)?.value)
}

/// Checks that all topics of the user exist, and returns those that tasks read.
async fn sources(client: &Client, plan: &Plan) -> Result<BTreeMap<String, Existing>> {
    let (mut sources, mut missing) = (BTreeMap::new(), Vec::new());
    for topic in plan.topics_read().chain(plan.topics_written()).collect::<BTreeSet<_>>() {
        match existing(client, topic).await? {
            Some(found) if plan.inputs.iter().any(|input| input.topic == topic) => {
                sources.insert(topic.to_owned(), found);
            }
            Some(_) => {}
            None => missing.push(topic),
        }
    }
    if missing.is_empty() {
        return Ok(sources);
    }
    let commands: String =
        missing.iter().map(|topic| format!("\n  flowstone topic create {}", quoted(topic))).collect();
    let message = format!(
        "app `{}` needs topics that do not exist. If one was deleted by mistake, `flowstone topic undelete` may bring it \
         back, and the app goes on. Otherwise create them:{commands}",
        plan.name
    );
    Err(Error::new(ErrorKind::Setup, message))
}

/// Creates an internal topic if it is missing. Another process may do the same at this moment.
async fn ensure(
    client: &Client,
    topic: &str,
    purpose: Purpose,
    partitions: i32,
    partitioner: KeyPartitioner,
) -> Result<Existing> {
    let changed = match existing(client, topic).await? {
        None => {
            client.admin().create_topic(new_topic(topic, purpose, partitioner).partitions(partitions)).await.map(drop)
        }
        Some(found) if found.partitions < partitions && purpose == Purpose::Tasks => {
            client.admin().alter_topic(AlterTopic::new(topic).partitions(partitions)).await.map(drop)
        }
        Some(found) => return Ok(found),
    };
    match changed {
        Err(error) if matches!(error.code(), ErrorCode::TopicAlreadyExists | ErrorCode::InvalidPartitions) => {
            existing(client, topic).await?.ok_or_else(|| error.into())
        }
        Err(error) => Err(error.into()),
        Ok(()) => Ok(Existing { id: client.topic_id(topic).await?, partitions, partitioner }),
    }
}

/// Sets what correctness needs, whatever the cluster's defaults are.
fn new_topic(name: &str, purpose: Purpose, partitioner: KeyPartitioner) -> NewTopic {
    // Only closed segments are compacted or trimmed. A task reads its partition of `APP.tasks` whole at each start.
    let (policy, segment_bytes) = match purpose {
        Purpose::Shuffle => ("delete", 64 << 20),
        Purpose::Changelog => ("compact", 64 << 20),
        Purpose::Tasks => ("compact", 1 << 20),
    };
    // As in a user's topic, the usual partitioner is not a setting.
    let topic = match partitioner {
        KeyPartitioner::Murmur2 => NewTopic::new(name),
        other => NewTopic::new(name).config("flowstone.key.partitioner", other.as_str()),
    };
    topic
        .config("cleanup.policy", policy)
        .config("segment.bytes", segment_bytes.to_string())
        .config("segment.ms", CLEANED_WITHIN)
        .config("min.compaction.lag.ms", "0")
        .config("max.compaction.lag.ms", CLEANED_WITHIN)
        .config("flowstone.flush", "quorum")
        .config("retention.ms", "-1")
        .config("retention.bytes", "-1")
        .config("max.message.bytes", "1048588")
}
