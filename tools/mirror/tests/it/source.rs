//! The source's client against real brokers: leaders, transactions, groups, logins and permissions.

use std::time::Duration;

use flowstone_client::{Position, Record};
use flowstone_mirror::file::MirrorFile;
use flowstone_mirror::source::{
    Bound, EpochEnd, ErrorKind, FetchFrom, Fetched, Partition, Result, Source, SourceSettings,
};
use flowstone_protocol::Offset;
use flowstone_protocol::pb::{AclOperation, ResourceType};
use flowstone_security::authority::Validity;
use flowstone_test_worlds::secured::{PASSWORD, Secured, allow};

use crate::support::{client, cluster, send};
use crate::world::until;

const ALL: &(dyn Fn(&str) -> bool + Sync) = &|_| true;

/// Waits until the first partition of the first topic has a leader that answers.
async fn led(source: &Source) -> Partition {
    until("a leader", async || {
        let cluster = source.cluster(ALL).await.map_err(|error| error.message)?;
        let partition = cluster.topics.first().ok_or("no topic")?.partitions[0].clone();
        source.offsets(&[&partition], Bound::End).await.remove(0).map_err(|error| error.message)?;
        Ok(partition)
    })
    .await
}

async fn fetch(source: &Source, partition: &Partition, offset: i64) -> Result<Fetched> {
    let mut link = source.connect(partition.leader.as_ref().expect("a leader")).await?;
    let from = FetchFrom { partition, offset: Offset::new(offset), bytes_max: 1 << 20 };
    link.fetch(&[from], 1 << 20, Duration::ZERO).await?.remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_gives_committed_records_epochs_and_the_groups_of_all_brokers() {
    let world = cluster(2, &[]).await;
    let client = client(&world).await;
    world.any().create("orders", 1, 2).await.unwrap();
    let source = Source::new(SourceSettings::plain(&world.running[&1].kafka_addrs[0].to_string()).unwrap());
    send(&client, "orders", 0, &["plain"]).await.unwrap();
    let mut producer = client.producer().transactional_id("t").build().await.unwrap();
    let transaction = producer.begin().await.unwrap();
    transaction.send(Record::to("orders").value("aborted")).await.unwrap().await.unwrap();

    let first = led(&source).await;
    let open = fetch(&source, &first, 0).await.unwrap();
    assert_eq!((open.last_stable.get(), open.high_watermark.get()), (1, 2));
    assert!(open.records.ends_with(b"plain\0"));
    for (bound, offset) in [(Bound::Start, 0), (Bound::Stable, 1), (Bound::End, 2)] {
        assert_eq!(source.offsets(&[&first], bound).await, [Ok(Offset::new(offset))]);
    }
    transaction.abort().await.unwrap();
    let ended = until("the marker", async || {
        let fetched = fetch(&source, &first, 0).await.map_err(|error| error.message)?;
        if fetched.last_stable.get() == 3 { Ok(fetched) } else { Err(format!("{fetched:?}")) }
    });
    assert_eq!(Vec::from_iter(ended.await.aborted.iter().map(|(_, first)| first.get())), [1]);
    assert_eq!(fetch(&source, &first, 99).await.unwrap_err().kind, ErrorKind::OutOfRange);

    world.hand_over("orders", 0, 3 - first.leader.as_ref().unwrap().id.get()).await;
    let second = led(&source).await;
    assert_eq!(fetch(&source, &first, 0).await.unwrap_err().kind, ErrorKind::Outdated);
    let mut link = source.connect(second.leader.as_ref().unwrap()).await.unwrap();
    let end = EpochEnd { epoch: first.leader_epoch, end: Offset::new(3) };
    assert_eq!(link.epoch_ends(&[(&second, first.leader_epoch)]).await.unwrap(), [Ok(Some(end))]);

    let names = ["a", "b", "c", "d", "unwanted"];
    for name in names {
        client.admin().reset_offsets(name, &[Position::new("orders", 0, 1)], false).await.unwrap();
    }
    let cluster = source.cluster(ALL).await.unwrap();
    assert_eq!(*cluster.id, *client.cluster_id());
    let groups = until("the groups", async || {
        source.groups(&cluster, &|name| name.len() == 1, true).await.map_err(|error| error.message)
    })
    .await;
    assert_eq!(Vec::from_iter(groups.iter().map(|group| group.name.as_str())), names[..4]);
    assert!(groups.iter().all(|group| group.offsets[0].offset.get() == 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn every_login_works_and_each_refusal_names_its_remedy() {
    let secured = Secured::start(&[("listen.kafka", "127.0.0.1:0")]).await;
    secured.create_topic("orders").await;
    secured.create_user("copier", &[]).await;
    let own = secured.authority.client("copier", Validity::days(1)).unwrap();
    let path = |name: &str| secured.dir.path().join(name);
    // The space is not part of the password, so the file's second reading is the right one.
    let padded = format!("{PASSWORD} \r\n");
    for (name, content) in [
        ("crt", &*own.certificate),
        ("key", own.key.expose()),
        ("right", PASSWORD),
        ("padded", &padded),
        ("wrong", "x"),
    ] {
        std::fs::write(path(name), content).unwrap();
    }
    let source = |keys: &str| {
        let from = format!("[from]\nkafka = '{}'\n{}", secured.broker.kafka_addrs[0], keys.replace(", ", "\n"));
        let text = format!("name = 'm'\ntopics = '.*'\nto.server = '127.0.0.1:1'\n{from}");
        Source::new(MirrorFile::parse(&text, &path("m.toml")).unwrap().from)
    };
    let permit = |operation| secured.add_acls(vec![allow("copier", operation, ResourceType::Topic, "orders")]);

    let with_certificate = source("ca = 'tls.ca', certificate = 'crt', key = 'key'");
    assert_eq!(with_certificate.cluster(ALL).await.unwrap().topics, []);
    permit(AclOperation::Describe).await;
    let partition = led(&with_certificate).await;
    let denied = fetch(&with_certificate, &partition, 0).await.unwrap_err();
    assert!(denied.kind == ErrorKind::Denied && denied.message.contains("permission Read"), "{denied}");
    let cluster = with_certificate.cluster(ALL).await.unwrap();
    let settings = async || with_certificate.settings(&cluster, &[&cluster.topics[0]]).await.unwrap().remove(0);
    assert!(settings().await.unwrap_err().message.contains("permission DescribeConfigs"));
    permit(AclOperation::Read).await;
    permit(AclOperation::DescribeConfigs).await;
    assert!(settings().await.unwrap().iter().any(|setting| setting.name == "retention.ms" && !setting.is_own));

    let login = "ca = 'tls.ca', user = 'copier', password_file";
    for rest in ["'right'", "'right', mechanism = 'SCRAM-SHA-512'", "'right', mechanism = 'PLAIN'", "'padded'"] {
        fetch(&source(&format!("{login} = {rest}")), &partition, 0).await.expect(rest);
    }
    for (keys, remedy) in [
        (&*format!("{login} = 'wrong'"), "check `user`, `password_file` and `mechanism`"),
        ("ca = 'crt'", "not signed by a trusted CA"),
        ("ca = 'tls.ca'", "if it needs a login"),
        ("", "TLS"),
    ] {
        let error = source(keys).cluster(ALL).await.unwrap_err();
        assert!(error.message.contains(remedy), "{keys}: {error}");
    }
    secured.stop().await;
}
