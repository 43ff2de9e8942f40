//! Ends a verdict, by choosing the history of the standby or that of the source.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use flowstone_client::schemas::{AlterSettings, SchemaVersion};
use flowstone_client::{Client, ErrorCode};
use flowstone_notation::moment;
use flowstone_protocol::{TopicId, pb};

use super::differences::schemas::only_at_standby;
use super::erasure_lists::read_list;
use crate::file::MirrorFile;
use crate::follow::source_of;
use crate::follow::topic_settings::restored_ends;
use crate::history::point_of;
use crate::source::{Cluster, Source};

/// Number of times that the choice is stored again because a copier has changed the verdict meanwhile.
const REPEATS_MAX: usize = 5;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Names the standby's erasures that the source may lack, by their partitions and times. A new copy of such a topic gets
/// the erased records back.
///
/// # Errors
/// If a cluster cannot be reached at its client ports, or refuses.
pub async fn erasures_only_at_standby(
    file: &MirrorFile,
    standby: &Client,
    timeout: Duration,
) -> Result<Vec<String>, Failure> {
    let source = Source::new(file.from.clone());
    let cluster = source.cluster(&|name| file.topics.matches(name)).await?;

    let mut lines = Vec::new();
    for topic in listed(file, standby).await?.map(|mirror| mirror.topics).unwrap_or_default() {
        let source_name = topic.origin.and_then(|origin| origin.source).unwrap_or_default().topic;
        let Some(original) = cluster.topics.iter().find(|original| *original.name == source_name) else { continue };
        let id = TopicId::from_slice(&topic.topic_id).ok_or("a topic's id is malformed")?;

        for partition in 0..topic.partition_count.min(original.partitions.len() as i32) {
            let ours = read_list(standby, &topic.name, id, partition).await?;
            if ours.is_empty() {
                continue;
            }
            let from =
                source.client(&cluster, timeout).await?.ok_or("set `from.server` to the source's client ports")?;
            let theirs = read_list(&from, &source_name, original.id, partition).await?;

            let lacking = lacking_erasures(ours, theirs);
            if !lacking.is_empty() {
                let last = lacking.iter().filter_map(|erasure| erasure.begun_at).max();
                let when = last.map(|at| format!(", the last from {}", moment::rfc3339(at))).unwrap_or_default();
                lines.push(format!("{} erasure(s) in {}/{partition}{when}", lacking.len(), topic.name));
            }
        }
    }
    Ok(lines)
}

/// Returns those of `ours` whose keys `theirs` has neither erased as far nor erased since. A restore shortens an erasure
/// to the restored end, so the ends alone do not tell.
fn lacking_erasures(mut ours: Vec<pb::ErasedHash>, theirs: Vec<pb::ErasedHash>) -> Vec<pb::ErasedHash> {
    let theirs: BTreeMap<Bytes, pb::ErasedHash> =
        theirs.into_iter().map(|erasure| (erasure.hash.clone(), erasure)).collect();
    ours.retain(|own| theirs.get(&own.hash).is_none_or(|other| other.end < own.end && other.begun_at < own.begun_at));
    ours
}

/// Returns the versions of schemas that only a whole standby has. They stay there when the source is chosen, because
/// the standby's deleted and stopped topics may need them.
///
/// # Errors
/// If a cluster cannot be reached at its client ports, or refuses.
pub async fn schemas_only_at_standby(
    file: &MirrorFile,
    standby: &Client,
    timeout: Duration,
) -> Result<Vec<SchemaVersion>, Failure> {
    // A registry that the file names by its URL has not gone back with the source.
    if !file.everything || file.registry.is_some() {
        return Ok(Vec::new());
    }
    only_at_standby(standby, &source_client(file, timeout).await?).await
}

/// Keeps the source from giving an id up to `id` to a new schema. The standby would decode its records with the old one.
///
/// # Errors
/// If the source cannot be reached at its client ports, or the file's login lacks `alter` on its cluster.
pub async fn reserve_schema_ids(file: &MirrorFile, id: i32, timeout: Duration) -> Result<(), Failure> {
    let source = source_client(file, timeout).await?;
    source.schemas().alter_settings(AlterSettings::new(None).reserve_ids_to(id)).await?;
    Ok(())
}

async fn source_client(file: &MirrorFile, timeout: Duration) -> Result<Client, Failure> {
    let source = Source::new(file.from.clone());
    let cluster = source.cluster(&|name| file.topics.matches(name)).await?;
    Ok(source.client(&cluster, timeout).await?.ok_or("set `from.server` to the source's client ports")?)
}

/// Lets the standby follow the source's present history. It deletes the topics that are `ahead`, so that a copier copies
/// them again. It may be repeated.
///
/// # Errors
/// If a cluster cannot be reached, or refuses.
pub async fn follow_source(file: &MirrorFile, standby: &Client, ahead: &[String]) -> Result<(), Failure> {
    let source = Source::new(file.from.clone());
    let cluster = source.cluster(&|name| file.topics.matches(name)).await?;
    let followed = source.lineage(&cluster).await?.map(|lineage| point_of(&cluster.id, &lineage));

    // The standby refuses to delete the mirror's last topic while it has a verdict.
    let topics = listed(file, standby).await?.map(|mirror| mirror.topics).unwrap_or_default();
    let last = ahead.last().filter(|_| topics.iter().all(|topic| ahead.contains(&topic.name)));
    for name in ahead.iter().filter(|name| Some(*name) != last) {
        standby.admin().delete_topic(name).await.map_err(|error| format!("cannot delete topic {name}: {error}"))?;
    }
    for topic in listed(file, standby).await?.map(|mirror| mirror.topics).unwrap_or_default() {
        if Some(&topic.name) != last {
            move_to_cluster(topic, (&source, &cluster), standby).await?;
        }
    }

    // The verdict goes last, so that an interrupted choice leaves the mirror held.
    let mut repeats = 0;
    loop {
        let mut ended = end_verdict(file, standby, followed.clone()).await;
        if let (true, Some(name)) = (ended.is_ok(), last) {
            ended = standby.admin().delete_topic(name).await.map(drop);
        }
        match ended {
            Err(error) if error.code() == ErrorCode::InvalidRequest && repeats < REPEATS_MAX => repeats += 1,
            result => return Ok(result?),
        }
    }
}

/// Returns the mirror with only its topics that are not promoted.
async fn listed(file: &MirrorFile, standby: &Client) -> flowstone_client::Result<Option<pb::Mirror>> {
    let request = pb::ListMirrorsRequest { name: file.name.clone(), with_partitions: false };
    let mut mirror = standby.mirrors().copying().list(request).await?.mirrors.pop();
    if let Some(mirror) = &mut mirror {
        mirror.topics.retain(|topic| topic.origin.as_ref().is_some_and(|origin| origin.promoted_at_ms == 0));
    }
    Ok(mirror)
}

/// Lets a mirror topic continue from a restored cluster. If that lacks the topic, the topic counts as deleted there.
async fn move_to_cluster(
    topic: pb::MirrorTopic,
    (source, cluster): (&Source, &Cluster),
    standby: &Client,
) -> Result<(), Failure> {
    let from = topic.origin.and_then(|origin| origin.source).unwrap_or_default();
    if from.cluster_id == *cluster.id {
        return Ok(());
    }

    let mut to = pb::MirrorSource { cluster_id: cluster.id.to_string(), ..from.clone() };
    if let Some(found) = cluster.topics.iter().find(|found| *found.name == from.topic) {
        let settings = source.settings(cluster, &[found]).await?.pop().ok_or("the source has sent no settings")??;
        if let Some(ends) = restored_ends(&settings, &from) {
            let partitions = standby.admin().describe_topic(&topic.name).await?.partitions;
            let restored = |index: usize| ends.get(index).map_or(0, |end| end.get());
            if partitions.iter().enumerate().any(|(index, partition)| partition.high_watermark > restored(index)) {
                return Err(format!("topic {} is ahead of the source too; repeat the command", topic.name).into());
            }
            to = source_of(cluster, found);
        }
    }
    let request = pb::ChangeMirrorSourceRequest { topic_id: topic.topic_id, from: Some(from), to: Some(to) };
    standby.mirrors().copying().change_source(request).await?;
    Ok(())
}

async fn end_verdict(
    file: &MirrorFile,
    standby: &Client,
    followed: Option<pb::LineagePoint>,
) -> flowstone_client::Result<()> {
    // Nothing is stored for a mirror whose last topic is gone.
    let Some(pb::Mirror { topics, history: Some(stored), problems, .. }) = listed(file, standby).await? else {
        return Ok(());
    };
    let topic = topics.into_iter().next().map(|topic| topic.topic_id);
    let request = pb::ReportMirrorRequest {
        mirror: file.name.clone(),
        topics: Vec::from_iter(topic.map(|topic_id| pb::MirrorTopicReport { topic_id, ..Default::default() })),
        problems,
        omissions: None,
        history: Some(pb::MirrorHistory { revision: stored.revision + 1, followed, verdict: None }),
        imports_schemas: None,
    };
    standby.mirrors().copying().report(request).await.map(drop)
}
