//! Finds what a cluster holds and an exported file lacks, kind by kind.

use flowstone_client::internal::in_rounds;
use flowstone_client::schemas::{ListSubjects, Settings};
use flowstone_client::{Admin, Client, ConfigSource, OffsetSpec, PartitionDescription, Result, TopicDescription};
use flowstone_inventory::{Kind, Way, some_of};
use futures::TryStreamExt;
use futures::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;

/// Time after which a kind is unknown. The file does not depend on these calls, so they must not hold it up.
const PATIENCE: Duration = Duration::from_secs(5);

/// Returns one line for each kind that the file lacks, unless the cluster has none of it.
pub(super) async fn find(client: &Client, topics: &[TopicDescription]) -> Vec<String> {
    let lines = Kind::ALL.iter().map(|&kind| async move {
        let what = match tokio::time::timeout(PATIENCE, held(client, topics, kind)).await {
            Ok(Ok(what)) => what?,
            Ok(Err(error)) => format!("unknown: {error}"),
            Err(_) => "unknown: the cluster has not answered".to_owned(),
        };
        Some(Way::Export.answer(kind).warning(kind, &what))
    });
    join_all(lines).await.into_iter().flatten().collect()
}

/// Names what the cluster has of `kind` beyond the file.
async fn held(client: &Client, topics: &[TopicDescription], kind: Kind) -> Result<Option<String>> {
    let (admin, schemas) = (client.admin(), client.schemas());
    let partitions = |is_named: fn(&PartitionDescription) -> bool| {
        some_of(topics.iter().flat_map(|topic| {
            topic.partitions.iter().filter(|it| is_named(it)).map(|it| format!("{}/{}", topic.name, it.partition))
        }))
    };
    Ok(match kind {
        // `State::leave_out` names the mirror topics and the users, also with `--only`.
        Kind::Topics | Kind::Users => None,
        Kind::TopicSettings | Kind::Queues | Kind::Roles | Kind::Acls | Kind::Quotas | Kind::Spaces => None,
        Kind::Records => {
            let filled = topics.iter().filter(|it| it.partitions.iter().any(|it| it.records > 0 || it.error.is_some()));
            some_of(filled.map(|topic| &topic.name))
        }
        Kind::GroupOffsets => some_of(admin.list_groups().await?.iter().map(|it| &it.group)),
        Kind::QueueProgress => some_of(admin.list_queues(false).await?.iter().map(|it| &it.queue.name)),
        // Any other call would create the registry's topic.
        Kind::Schemas | Kind::SchemaSettings if !schemas.is_in_use().await? => None,
        Kind::Schemas => some_of(schemas.subjects(ListSubjects::default()).await?.iter().map(|it| &it.name)),
        Kind::SchemaSettings => {
            let global = has_more_than_a_level(schemas.settings(None).await?.own).then_some("the whole registry");
            let subjects = schemas.subjects(ListSubjects::default().deleted(true)).await?;
            let set = subjects.iter().filter(|it| it.settings.is_some_and(has_more_than_a_level));
            some_of(global.into_iter().chain(set.map(|it| it.name.as_str())))
        }
        Kind::ClusterSettings => {
            let settings = admin.cluster_config().await?;
            some_of(settings.iter().filter(|it| it.source != ConfigSource::Default).map(|it| &it.key))
        }
        Kind::Erasures => some_of(with_erasures(&admin, topics).await?).map(|names| format!("in {names}")),
        Kind::LostRanges => partitions(|partition| !partition.lost.is_empty()),
        Kind::Pins => partitions(|partition| partition.pinned),
        Kind::DeletedTopics => {
            let deleted = admin.list_deleted_topics(None).await?.topics;
            some_of(BTreeSet::from_iter(deleted.iter().map(|topic| &topic.name)))
        }
        Kind::Usage => {
            let topics = admin.list_all_topics().await?;
            some_of(topics.iter().filter(|it| it.internal && it.name == "__usage").map(|it| &it.name))
        }
        Kind::AuditLog => {
            some_of(admin.list_all_topics().await?.iter().map(|it| &it.name).filter(|it| *it == "__audit"))
        }
    })
}

/// Returns the names of the topics that have an erased key.
async fn with_erasures(admin: &Admin, topics: &[TopicDescription]) -> Result<Vec<String>> {
    let mut queries = Vec::new();
    for topic in topics.iter().filter(|it| it.partitions.iter().any(|it| it.high_watermark != 0)) {
        queries.extend(topic.partitions.iter().map(|it| (topic.name.as_str(), it.partition, OffsetSpec::End)));
    }
    // One call clears a thousand partitions, while each list of erasures takes a call of its own.
    let ends = admin.list_offsets_linearizable(&queries).await?;
    let mut names = Vec::from_iter(ends.into_iter().filter(|end| end.may_have_erasures()).map(|end| end.topic));
    names.dedup();
    let questions = Vec::from_iter(names.iter().map(|name| admin.has_erasures(name)));
    let answers: Vec<bool> = in_rounds(questions, 1).try_collect().await?;
    Ok(names.into_iter().zip(answers).filter(|(_, has_some)| *has_some).map(|(name, _)| name).collect())
}

fn has_more_than_a_level(mut settings: Settings) -> bool {
    settings.compatibility = None;
    settings != Settings::default()
}
