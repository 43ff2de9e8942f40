//! A copier between two real clusters.

mod access;
mod equality;
mod erasure;
mod everything;
mod faults;
mod logins;
mod protection;
mod queues;
mod racks;
mod repeating;
mod reversal;
mod schemas;
mod undeleted;
mod work;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use flowstone_client::mirror::Mirror;
use flowstone_client::{AlterTopic, Client, ErrorCode, NewTopic, Position, Record};
use flowstone_mirror::file::MirrorFile;
use flowstone_mirror::task::Task;
use flowstone_mirror::{Mode, Outcome, Settings};
use tokio::task::JoinSet;

use crate::support::{assert_refused, client, cluster, records, send, servers};
use crate::world::{PATIENCE, World, soon, until};

pub(crate) fn quick() -> Settings {
    let millis = Duration::from_millis;
    Settings {
        tick: millis(10),
        backoff_max: millis(200),
        follow_interval: millis(200),
        round_interval: millis(100),
        rival_pause: millis(300),
        fetch_wait: millis(100),
        quiet_time: millis(200),
        promote_patience: PATIENCE,
        ..Settings::default()
    }
}

/// Returns the file of the mirror `m`, which has all topics and groups. `more` is further lines.
fn file(from: &World, to: &World, more: &str) -> MirrorFile {
    let kafka: Vec<_> = from.running.values().map(|broker| broker.kafka_addrs[0].to_string()).collect();
    let sides = format!("from.kafka = {kafka:?}\nto.server = '{}'", servers(to));
    MirrorFile::parse(&format!("name = 'm'\ntopics = '.*'\ngroups = '.*'\n{sides}\n{more}"), Path::new("m.toml"))
        .unwrap()
}

/// Starts a copier, which runs until the result is dropped.
fn run(file: &MirrorFile) -> JoinSet<()> {
    let task = Task::new(file.clone(), quick(), Mode::Run).on_note(|note| eprintln!("{note:?}"));
    let mut running = JoinSet::new();
    running.spawn(task.run_without_end());
    running
}

async fn finish(file: &MirrorFile, settings: Settings, mode: Mode) -> Outcome {
    soon("the copier's end", Task::new(file.clone(), settings, mode).run()).await
}

fn all() -> Mode {
    Mode::Promote(Arc::new(|_| true))
}

/// Waits until the mirror is described in such a way that `holds` is true.
async fn described(to: &Client, what: &str, holds: impl Fn(&Mirror) -> bool) -> Mirror {
    until(what, async || match to.mirrors().describe("m").await {
        Ok(Some(mirror)) if holds(&mirror) => Ok(mirror),
        other => Err(format!("{other:#?}")),
    })
    .await
}

/// Waits until the recovery point is later than now.
async fn sync(to: &Client) -> Mirror {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    described(to, "a round", |mirror| mirror.synced_at_ms > Some(now)).await
}

async fn committed(client: &Client, group: &str) -> Vec<i64> {
    client.admin().describe_group(group).await.unwrap().offsets.iter().map(|offset| offset.offset).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn standby_follows_through_elections_and_takes_over() {
    let (source, destination) = tokio::join!(cluster(2, &[]), cluster(2, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    from.admin().create_topic(NewTopic::new("t").partitions(2).config("retention.ms", "3d")).await.unwrap();
    let file = file(&source, &destination, "");
    let mut copiers = [run(&file), run(&file)];
    sync(&to).await;

    let mut producer = from.producer().transactional_id("job").build().await.unwrap();
    for step in 0..6 {
        let transaction = producer.begin().await.unwrap();
        for partition in 0..2 {
            transaction
                .send(Record::to("t").partition(partition).value(format!("{step}")))
                .await
                .unwrap()
                .await
                .unwrap();
        }
        send(&from, "t", 0, &["plain"]).await.unwrap();
        [&source, &destination][step as usize % 2].hand_over("t", 0, 1 + step / 2 % 2).await;
        if step % 3 == 1 {
            transaction.abort().await.unwrap()
        } else {
            transaction.commit().await.unwrap()
        }
        copiers[step as usize % 2] = run(&file);
    }
    from.admin().alter_topic(AlterTopic::new("t").partitions(3).set("retention.ms", "4d")).await.unwrap();
    until("the new partition", async || {
        send(&client(&source).await, "t", 2, &["new"]).await.map_err(|error| error.to_string())
    })
    .await;
    from.admin().reset_offsets("g", &[Position::new("t", 0, 4)], false).await.unwrap();

    // An open transaction prevents the promotion.
    let open = producer.begin().await.unwrap();
    open.send(Record::to("t").partition(1).value("last")).await.unwrap().await.unwrap();
    from.mirrors().freeze(&["t".to_owned()], false).await.unwrap();
    let impatient = Settings { promote_patience: Duration::ZERO, ..quick() };
    until("a refusal for the transaction", async || match finish(&file, impatient.clone(), all()).await {
        Outcome::NotPromoted(why) if why.contains("a transaction is open") && why.contains("t/1") => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    assert_refused(send(&to, "t", 0, &["early"]).await, ErrorCode::TopicReadOnly, "mirror");
    open.commit().await.unwrap();

    let promoted = Outcome::Promoted { topics: vec!["t".to_owned()], moved: Vec::new(), unverified: None };
    assert_eq!(finish(&file, quick(), all()).await, promoted);
    let (from, to) = (client(&source).await, client(&destination).await);
    for (partition, count) in [(0, 10), (1, 5), (2, 1)] {
        let copied = records(&to, "t", partition).await;
        assert_eq!((&copied, copied.len()), (&records(&from, "t", partition).await, count));
    }
    assert_eq!(committed(&to, "g").await, [4]);
    let settings = to.admin().describe_topic("t").await.unwrap().configs;
    assert!(settings.iter().any(|it| it.key == "retention.ms" && it.value == "345600000"), "{settings:?}");

    // The copiers still run, but nothing of the source arrives any more.
    from.mirrors().unfreeze(&["t".to_owned()], false).await.unwrap();
    send(&from, "t", 2, &["late"]).await.unwrap();
    from.admin().reset_offsets("g", &[Position::new("t", 0, 5)], false).await.unwrap();
    from.admin().create_topic(NewTopic::new("other")).await.unwrap();
    described(&to, "the other topic", |mirror| !mirror.promoted).await;
    sync(&to).await;
    send(&to, "t", 2, &["own"]).await.unwrap();
    assert_eq!(records(&to, "t", 2).await, [(0, "new".to_owned()), (1, "own".to_owned())]);
    assert_eq!(committed(&to, "g").await, [4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn commit_at_the_destination_counts_until_the_group_reads_on_at_the_source() {
    let (source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    from.admin().create_topic(NewTopic::new("t").partitions(1)).await.unwrap();
    send(&from, "t", 0, &["a", "b", "c"]).await.unwrap();
    let commit = async |client: &Client, group: &str, offset: i64| {
        client.admin().reset_offsets(group, &[Position::new("t", 0, offset)], false).await.unwrap();
    };
    let _copier = run(&file(&source, &destination, ""));
    for offset in [0, 1] {
        commit(&from, "moved", offset).await;
        commit(&from, "tried", offset).await;
        sync(&to).await;
    }
    commit(&to, "moved", 3).await;
    commit(&to, "tried", 3).await;
    sync(&to).await;
    sync(&to).await;

    commit(&from, "tried", 2).await;
    sync(&to).await;
    assert_eq!((committed(&to, "moved").await, committed(&to, "tried").await), (vec![3], vec![2]));
}
