//! `SeekQueue`.

use flowstone_protocol::pb::queue_seek::To;
use flowstone_protocol::{Compression, Error, ErrorCode, RecordBatchBuilder, Timestamp, pb};

use super::describe;
use crate::queues::support::{
    Worker, assert_refused, calls, cluster, create_queue, create_topic, mail, put, put_batch, values,
};
use crate::queues::world::{World, error_of, present, soon};

/// Returns a request that moves all partitions of the queue `mail`.
pub(super) fn to(to: To) -> pb::SeekQueueRequest {
    let seeks = vec![pb::QueueSeek { to: Some(to), ..Default::default() }];
    pb::SeekQueueRequest { name: "mail".into(), seeks, ..Default::default() }
}

pub(super) fn to_offset(offset: i64) -> pb::SeekQueueRequest {
    to(To::Offset(offset))
}

/// Returns each partition's offsets before and after the seek.
pub(super) async fn seek(world: &World, request: pb::SeekQueueRequest) -> Result<Vec<(Option<i64>, i64)>, Error> {
    let moved = soon("a seek", calls(world).seek_queue(request)).await.map_err(error_of)?;
    Ok(moved.into_inner().moves.iter().map(|it| (it.from, it.to)).collect())
}

async fn lags(world: &World) -> Vec<u64> {
    let partitions = describe(world, "mail").await.expect("described").partitions;
    assert!(partitions.iter().all(|it| it.error.is_none()), "{partitions:?}");
    partitions.iter().map(|it| it.lag).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn seek_moves_all_named_partitions_or_none() {
    let world = cluster(1, &[]).await;
    let (jobs, now) = (create_topic(&world, "jobs", 2, &[]).await, present().get());
    for (partition, ages) in [(0, &[30, 20, 10][..]), (1, &[30])] {
        let mut batch = RecordBatchBuilder::new(Compression::None);
        for age in ages {
            batch.append(Timestamp::new(now - age * 1_000), None, Some(b"job"), []).expect("it fits");
        }
        put_batch(&world, &jobs, partition, batch.build()).await;
    }
    create_queue(&world, "mail", &["jobs"], &[]).await.expect("created");
    let end = to(To::End(pb::offset_query::End {}));
    let moves = Ok(vec![(Some(0), 3), (Some(0), 1)]);
    assert_eq!(seek(&world, pb::SeekQueueRequest { dry_run: true, ..end.clone() }).await, moves);
    assert_eq!(lags(&world).await, [3, 1]);
    assert_eq!((seek(&world, end).await, lags(&world).await), (moves, vec![0, 0]));
    assert_eq!(seek(&world, to(To::Timestamp(now - 25_000))).await, Ok(vec![(Some(3), 1), (Some(1), 1)]));
    assert_eq!(lags(&world).await, [2, 0]);

    create_topic(&world, "other", 1, &[]).await;
    let one = |topic: &str, partition, to| pb::SeekQueueRequest {
        seeks: vec![pb::QueueSeek { topic: topic.into(), partition: Some(partition), to }],
        ..to_offset(0)
    };
    let start = Some(To::Start(pb::offset_query::Start {}));
    for (request, code, part) in [
        (to_offset(2), ErrorCode::OffsetOutOfRange, "jobs/1"),
        (to_offset(-1), ErrorCode::OffsetOutOfRange, "from 0 to"),
        (to(To::Timestamp(-1)), ErrorCode::InvalidRequest, "below zero"),
        (one("jobs", i32::MAX, start), ErrorCode::UnknownPartition, "0 to 1"),
        (one("jobs", -1, start), ErrorCode::UnknownPartition, "0 to 1"),
        (one("jobs", 0, None), ErrorCode::InvalidRequest, "no target"),
        (one("other", 0, start), ErrorCode::InvalidRequest, "does not read"),
        (one("missing", 0, start), ErrorCode::UnknownTopic, "`missing`"),
        (pb::SeekQueueRequest { seeks: Vec::new(), ..to_offset(0) }, ErrorCode::InvalidRequest, "no seek"),
    ] {
        assert_refused(seek(&world, request).await, code, part);
    }
    assert_eq!(lags(&world).await, [2, 0]);
    assert_eq!(seek(&world, one("jobs", 1, start)).await, Ok(vec![(Some(1), 0)]));
    assert_eq!(lags(&world).await, [2, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn seek_with_workers_needs_force_and_delivers_accepted_records_again() {
    let (world, jobs) = mail(&[]).await;
    put(&world, &jobs, &["a", "b"]).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    for _ in 0..2 {
        let taken = worker.take(2).await;
        assert_eq!((values(&taken), taken[1].deliveries), (vec!["a", "b"], 1));
        worker.accept(&taken[..1]).await;
        assert_refused(seek(&world, to_offset(0)).await, ErrorCode::GroupNotEmpty, "1 worker");
        assert_eq!(seek(&world, pb::SeekQueueRequest { force: true, ..to_offset(0) }).await, Ok(vec![(Some(1), 0)]));
    }
}
