//! Administration of a queue whose partitions have different leaders.

use flowstone_protocol::{ErrorCode, pb};

use super::seeking::{seek, to_offset};
use super::{STARTS_AT, delete, describe, list};
use crate::queues::support::{Worker, assert_refused, cluster, create_queue, delete_queue, described, put_batch};
use crate::queues::world::{batch, present};

#[tokio::test(flavor = "multi_thread")]
async fn description_sums_all_leaders_and_shows_a_dead_one_as_unknown() {
    let mut world = cluster(3, &[]).await;
    let (jobs, began) = (world.any().create("jobs", 3, 1).await.expect("created"), present().get());
    let mut leaders = Vec::new();
    for partition in 0..3 {
        put_batch(&world, &jobs, partition, batch(&["a", "b", "c"])).await;
        leaders.push(world.leader(1, "jobs", partition).await);
    }
    create_queue(&world, "late", &["jobs"], &[(STARTS_AT, "latest")]).await.expect("created");
    create_queue(&world, "mail", &["jobs"], &[]).await.expect("created");
    let mut streams = Vec::new();
    for leader in &leaders {
        let mut stream = Worker::join(&world, *leader, "mail").await;
        let taken = stream.take(2).await;
        stream.accept(&taken[1..]).await;
        streams.push(stream);
    }
    let whole = describe(&world, "mail").await.expect("described");
    let figures = whole.figures.expect("figures");
    assert_eq!((figures.lag, figures.open.map(|it| it.locked), figures.unknown_partitions), (6, Some(3), 0));
    assert!((began..=present().get()).contains(&figures.oldest_timestamp.expect("known")));
    assert_eq!(whole.workers.iter().map(|it| (it.name.as_str(), it.locked)).collect::<Vec<_>>(), [("tester", 3)]);
    assert_eq!(whole.partitions.iter().map(|it| it.leader_id).collect::<Vec<_>>(), leaders);
    let oldest = &whole.partitions[2].open_jobs[0];
    assert_eq!((oldest.offset, oldest.state(), oldest.worker.as_str()), (0, pb::OpenJobState::Locked, "tester"));
    let listed: Vec<_> = list(&world, true).await.expect("listed").into_iter().filter_map(|it| it.figures).collect();
    assert_eq!((listed[0].lag, listed[0].oldest_timestamp, listed[0].partitions, listed[1]), (0, None, 3, figures));

    drop(streams);
    described(&world, "mail", |it| it.workers.is_empty()).await;
    world.kill(leaders[2]).await;
    let partial = described(&world, "mail", |it| it.figures.is_some_and(|it| it.unknown_partitions == 1)).await;
    assert_eq!((partial.figures.map(|it| it.lag), partial.partitions[2].error.is_some()), (Some(4), true));
    assert_refused(delete(&world, "mail").await, ErrorCode::GroupNotEmpty, "may have workers");
    let first = vec![pb::QueueSeek { partition: Some(0), ..to_offset(3).seeks.remove(0) }];
    let forced = pb::SeekQueueRequest { seeks: first, force: true, ..to_offset(3) };
    assert_eq!(seek(&world, forced).await, Ok(vec![(Some(0), 3)]));
    delete_queue(&world, "mail").await;
}
