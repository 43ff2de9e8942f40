//! `CopyQueue`, with the calls that a mirror's copier makes.

use flowstone_api::mirrors_client::MirrorsClient;
use flowstone_protocol::{Error, ErrorCode, pb};
use futures::stream;

use super::seeking::{seek, to_offset};
use super::{alter, change, describe, set_keys};
use crate::queues::support::{
    DEAD_LETTERS, LOCK, ORDERED, Worker, assert_refused, channel, cluster, create_queue, create_topic, described,
    entries, values,
};
use crate::queues::world::{Topic, World, batch, error_of, soon, until};

/// Copies a queue with these offsets in the first partitions of topics. Returns whether it is the cluster's own.
pub(super) async fn copy(
    world: &World,
    name: &str,
    offsets: &[(&Topic, i64)],
    settings: &[(&str, &str)],
) -> Result<bool, Error> {
    let copied = |&(topic, offset): &(&Topic, i64)| pb::CopiedOffset {
        topic_id: topic.id.clone(),
        offset,
        ..Default::default()
    };
    let offsets = offsets.iter().map(copied).collect();
    let request = pb::CopyQueueRequest { name: name.into(), configs: entries(settings), offsets, exact: None };
    let response = soon("a copy", MirrorsClient::new(channel(world, 1)).copy_queue(request)).await;
    response.map(|response| response.into_inner().is_kept).map_err(error_of)
}

/// Creates the topic `jobs` of the mirror `standby`, with the records a, b and c.
async fn mirror_topic(world: &World) -> Topic {
    let mut mirrors = MirrorsClient::new(channel(world, 1));
    let source =
        Some(pb::MirrorSource { cluster_id: "far".into(), topic: "jobs".into(), topic_id: vec![7; 16].into() });
    let (mirror, name) = ("standby".to_owned(), "jobs".to_owned());
    let request = pb::CreateMirrorTopicRequest { mirror, source, name, ..Default::default() };
    let id =
        mirrors.create_mirror_topic(request).await.expect("created").into_inner().topic.expect("described").topic_id;
    let append = pb::AppendCopiedRequest {
        topic_id: id.clone(),
        previous_epoch: -1,
        batches: batch(&["a", "b", "c"]),
        ..Default::default()
    };
    until("copied records", async || {
        let responses = mirrors.append_copied(stream::iter([append.clone()])).await.expect("a stream");
        let response = responses.into_inner().message().await.expect("no failure").expect("a response");
        response.results[0].error.as_ref().map_or(Ok(()), |error| Err(format!("{error:?}")))
    })
    .await;
    Topic { name: "jobs".into(), id }
}

async fn lowest(world: &World, name: &str) -> i64 {
    let partition = describe(world, name).await.expect("described").partitions.remove(0);
    assert_eq!(partition.error, None);
    partition.lowest_unfinished
}

#[tokio::test(flavor = "multi_thread")]
async fn copied_queue_follows_its_source_until_the_promotion() {
    let world = cluster(1, &[]).await;
    let (jobs, plain) = (mirror_topic(&world).await, create_topic(&world, "plain", 1, &[]).await);
    assert_refused(copy(&world, "mail", &[(&plain, 0)], &[]).await, ErrorCode::NotAMirror, "no mirror topic");
    assert_refused(copy(&world, "mail", &[], &[]).await, ErrorCode::InvalidRequest, "needs offsets");
    create_queue(&world, "own", &["jobs"], &[]).await.expect("created");
    assert_eq!((copy(&world, "own", &[(&jobs, 2)], &[]).await, lowest(&world, "own").await), (Ok(true), 0));

    let missing = [(DEAD_LETTERS, "missing")];
    for (offset, settings, clamped) in
        [(2, &missing[..], 2), (99, &[], 3), (-5, &[ORDERED], 0), (1, &[(LOCK, "9000")], 1)]
    {
        assert_eq!(copy(&world, "mail", &[(&jobs, offset)], settings).await, Ok(false));
        assert_eq!(lowest(&world, "mail").await, clamped);
        let queue = describe(&world, "mail").await.expect("described").queue.expect("described");
        assert_eq!(set_keys(&queue), Vec::from_iter(settings.iter().map(|(key, value)| format!("{key}={value}"))));
    }
    assert_refused(seek(&world, to_offset(0)).await, ErrorCode::InvalidRequest, "follows mirror `standby`");
    assert_refused(alter(&world, change("mail", &[])).await, ErrorCode::InvalidRequest, "follows mirror `standby`");

    let (mut worker, settings) = (Worker::join(&world, 1, "mail").await, [(LOCK, "9000")]);
    let taken = worker.take(1).await;
    worker.accept(&taken).await;
    assert_eq!((values(&taken), copy(&world, "mail", &[(&jobs, 1)], &settings).await), (vec!["b"], Ok(false)));
    assert_refused(copy(&world, "mail", &[(&jobs, 0)], &settings).await, ErrorCode::GroupNotEmpty, "worker");
    drop(worker);
    described(&world, "mail", |it| it.workers.is_empty()).await;

    let end = pb::EndMirrorRequest { mirror: "standby".into(), topics: vec!["jobs".into()], validate_only: false };
    soon("a promotion", MirrorsClient::new(channel(&world, 1)).end_mirror(end)).await.expect("promoted");
    assert_refused(copy(&world, "mail", &[(&jobs, 0)], &settings).await, ErrorCode::NotAMirror, "promoted");
    assert_eq!(seek(&world, to_offset(0)).await, Ok(vec![(Some(2), 0)]));
}
