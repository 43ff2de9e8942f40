//! Brokers that die, sources that lose records, and jobs that do not fit the clusters.

use std::path::Path;

use flowstone_client::archive::RestoreTopic;
use flowstone_client::{Client, NewTopic};
use flowstone_mirror::file::MirrorFile;
use flowstone_mirror::{Mode, Outcome, Refusal};

use super::{described, file, finish, quick, run, sync};
use crate::support::{client, cluster, records, send};
use crate::world::until;

async fn create(client: &Client, topic: NewTopic, name: &str, values: &[&str]) {
    client.admin().create_topic(topic).await.unwrap();
    for value in values {
        send(client, name, 0, &[value]).await.unwrap();
    }
}

/// Waits until the topic's partition is stopped for a reason that contains `part`.
pub(super) async fn stopped(to: &Client, topic: &str, part: &str) {
    described(to, part, |mirror| {
        let partitions = mirror.topics.iter().filter(|it| it.name == topic).flat_map(|it| &it.partitions);
        partitions.filter_map(|partition| partition.stopped.as_ref()).any(|why| why.contains(part))
    })
    .await;
}

pub(super) fn copy_folder(from: &Path, to: &Path) {
    assert!(std::process::Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_brokers_are_waited_for_and_lost_records_stop_the_mirror() {
    let (mut source, mut destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    create(&from, NewTopic::new("t"), "t", &["a"]).await;
    let _copier = run(&file(&source, &destination, ""));
    sync(&to).await;

    destination.kill(1).await;
    send(&from, "t", 0, &["b"]).await.unwrap();
    source.kill(1).await;
    let earlier = source.home.path().join("earlier");
    copy_folder(&source.places[&1].dir, &earlier);
    tokio::join!(source.start(1), destination.start(1));
    send(&from, "t", 0, &["c"]).await.unwrap();
    sync(&to).await;
    let copied = records(&to, "t", 0).await;
    assert_eq!((&copied, copied.len()), (&records(&from, "t", 0).await, 3));

    source.kill(1).await;
    source.places.get_mut(&1).unwrap().dir = earlier;
    source.start(1).await;
    stopped(&to, "t", "lost records from offset 2").await;
    assert_eq!(records(&to, "t", 0).await, copied);

    source.kill(1).await;
    source.wipe(1);
    source.start(1).await;
    create(&client(&source).await, NewTopic::new("foreign"), "foreign", &[]).await;
    let outcome = finish(&file(&source, &destination, ""), quick(), Mode::DryRun).await;
    assert!(format!("{outcome:?}").contains("answers at the source's address"), "{outcome:?}");
    assert_eq!(to.admin().list_topics().await.unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_topic_continues_or_stops_as_its_source_demands() {
    let archive = tempfile::tempdir().unwrap();
    let (with_archive, small) =
        ([("archive.url", archive.path().to_str().unwrap())], [("limits.request_bytes", "2MiB")]);
    let (source, destination) = tokio::join!(cluster(1, &with_archive), cluster(1, &small));
    let (from, to) = (client(&source).await, client(&destination).await);
    from.archive().enable().await.unwrap();
    for name in ["ahead", "again", "large", "restored", "trimmed"] {
        let size = if name == "large" { "4MiB" } else { "1MiB" };
        create(&from, NewTopic::new(name).config("max.message.bytes", size), name, &["a", "b"]).await;
    }
    from.archive().create_backup().await.unwrap();
    send(&from, "ahead", 0, &["lost"]).await.unwrap();
    let file = file(&source, &destination, "topic = { 'max.message.bytes' = '1MiB' }");
    let copier = run(&file);
    sync(&to).await;

    drop(copier);
    for name in ["ahead", "again", "restored"] {
        from.admin().delete_topic(name).await.unwrap();
    }
    for name in ["ahead", "restored"] {
        from.archive().restore_topic(RestoreTopic::new(name)).await.unwrap();
    }
    let from = client(&source).await;
    create(&from, NewTopic::new("again"), "again", &["x", "y", "z"]).await;
    for (name, value) in [("ahead", "c"), ("ahead", "d"), ("restored", "c"), ("trimmed", "c"), ("trimmed", "d")] {
        send(&from, name, 0, &[value]).await.unwrap();
    }
    send(&from, "large", 0, &[&"x".repeat(3 << 20)]).await.unwrap();
    from.admin().trim("trimmed", 0, 3).await.unwrap();
    let _copier = run(&file);

    stopped(&to, "ahead", "restored up to offset 2").await;
    stopped(&to, "again", "created again").await;
    stopped(&to, "large", "`limits.request_bytes`").await;
    described(&to, "the skip", |mirror| mirror.skipped_offsets == 1).await;
    for (name, expected) in
        [("ahead", "a b lost"), ("again", "a b"), ("large", "a b"), ("restored", "a b c"), ("trimmed", "d")]
    {
        until(name, async || {
            let values: Vec<_> = records(&to, name, 0).await.into_iter().map(|(_, value)| value).collect();
            if values.join(" ") == expected { Ok(()) } else { Err(format!("{values:?}")) }
        })
        .await;
    }

    // Deleting a stopped topic lets the copier begin again.
    from.admin().delete_topic("large").await.unwrap();
    for name in ["ahead", "again"] {
        to.admin().delete_topic(name).await.unwrap();
    }
    described(&to, "the new topics", |mirror| mirror.topics.len() == 5).await;
    assert_eq!(sync(&to).await.partitions_stopped, 1);
    let to = client(&destination).await;
    assert_eq!(records(&to, "again", 0).await, records(&from, "again", 0).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn job_that_does_not_fit_is_refused_before_any_change() {
    let (source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    for name in ["a", "taken"] {
        create(&from, NewTopic::new(name), name, &["x"]).await;
    }
    create(&to, NewTopic::new("taken"), "taken", &[]).await;
    for (world, part, topics) in [(&destination, "prefix", 1), (&source, "the same cluster", 2)] {
        let outcome = finish(&file(&source, world, ""), quick(), Mode::Run).await;
        assert!(
            matches!(&outcome, Outcome::Refused { cause: Refusal::Invalid, message } if message.contains(part)),
            "{outcome:?}"
        );
        assert_eq!(client(world).await.admin().list_topics().await.unwrap().len(), topics);
    }

    // Copies in both directions and within one cluster, all of `.*`, come to an end.
    let _there = run(&file(&source, &destination, "prefix = 'a.'"));
    sync(&to).await;
    let back = run(&file(&destination, &source, "prefix = 'b.'"));
    for client in [&from, &to, &from] {
        sync(client).await;
    }
    drop(back);
    let _within = run(&MirrorFile { name: "within".to_owned(), ..file(&destination, &destination, "prefix = 'c.'") });
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    // Several looks have seen the copies by then.
    until("the copies within", async || match to.mirrors().describe("within").await {
        Ok(Some(mirror)) if mirror.synced_at_ms > Some(now + 500) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    let names = async |client: &Client| {
        Vec::from_iter(client.admin().list_topics().await.unwrap().into_iter().map(|it| it.name))
    };
    assert_eq!(names(&from).await, ["a", "b.taken", "taken"]);
    assert_eq!(names(&to).await, ["a.a", "a.taken", "c.a.a", "c.a.taken", "c.taken", "taken"]);
    assert_eq!(records(&to, "c.a.a", 0).await, [(0, "x".to_owned())]);
}
