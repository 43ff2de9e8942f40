//! TLS, logins and the least permissions on both sides.

use flowstone_client::{AlterTopic, Client, NewTopic, Position};
use flowstone_mirror::file::MirrorFile;
use flowstone_mirror::{Mode, Outcome, Refusal};
use flowstone_protocol::pb::AclOperation::{
    Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write,
};
use flowstone_protocol::pb::ResourceType::{Group, Topic};
use flowstone_test_worlds::secured::{PASSWORD, Secured, allow};

use super::{all, committed, described, finish, quick, run, sync};
use crate::support::{records, send};
use crate::world::until;

async fn admin(secured: &Secured) -> Client {
    Client::connect(format!("unix:{}", secured.broker.local_socket.as_ref().unwrap().display())).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn copier_works_with_tls_logins_and_the_documented_permissions() {
    let settings = [("cluster.internal_partitions", "2"), ("listen.kafka", "127.0.0.1:0")];
    let (source, destination) = tokio::join!(Secured::start(&settings), Secured::start(&settings[..1]));
    let (from, to) = (admin(&source).await, admin(&destination).await);
    from.admin().create_topic(NewTopic::new("t")).await.unwrap();
    send(&from, "t", 0, &["a", "b"]).await.unwrap();
    let indexed = AlterTopic::new("t").set("retention.ms", "-1").set("flowstone.key.index", "true");
    from.admin().alter_topic(indexed).await.unwrap();
    from.admin().reset_offsets("g", &[Position::new("t", 0, 1)], false).await.unwrap();
    for side in [&source, &destination] {
        side.create_user("copier", &[]).await;
        std::fs::write(side.dir.path().join("right"), PASSWORD).unwrap();
        std::fs::write(side.dir.path().join("wrong"), "wrong").unwrap();
    }
    let file = |from_password: &str, to_password: &str| {
        let login = |side: &Secured, password: &str| {
            let (ca, password) = (side.dir.path().join("tls.ca"), side.dir.path().join(password));
            format!("ca = {ca:?}, user = 'copier', password_file = {password:?}")
        };
        let text = format!(
            "name = 'm'\ntopics = '.*'\ngroups = '.*'\nprefix = 'p.'\nfrom = {{ kafka = '{}', {} }}\nto = {{ server = '{}', {} }}",
            source.broker.kafka_addrs[0],
            login(&source, from_password),
            destination.broker.client_addr,
            login(&destination, to_password)
        );
        MirrorFile::parse(&text, &source.dir.path().join("m.toml")).unwrap()
    };
    let acls =
        |list: &[_]| list.iter().map(|&(operation, kind, name)| allow("copier", operation, kind, name)).collect();
    source.add_acls(acls(&[(Read, Topic, "t"), (DescribeConfigs, Topic, "t"), (Describe, Group, "g")])).await;
    // The last has the right passwords, but no permission at the destination.
    for passwords in [("wrong", "right"), ("right", "wrong"), ("right", "right")] {
        let outcome = finish(&file(passwords.0, passwords.1), quick(), Mode::Run).await;
        assert!(matches!(outcome, Outcome::Refused { cause: Refusal::Denied, .. }), "{passwords:?}: {outcome:?}");
    }

    destination.add_acls(acls(&[Create, Write, Alter, AlterConfigs, Delete, Read].map(|it| (it, Topic, "p.t")))).await;
    destination.add_acls(acls(&[(Read, Group, "p.g")])).await;
    let file = file("right", "right");
    let _copier = run(&file);
    sync(&to).await;

    // A topic that the source hides is not taken for deleted.
    source.remove_acls(acls(&[(Read, Topic, "t")])).await;
    described(&to, "the problem", |mirror| mirror.problems.iter().any(|text| text.contains("describe `t`"))).await;
    let held = described(&to, "the stop", |mirror| mirror.partitions_stopped == 1).await;
    let later =
        described(&to, "reports", |mirror| mirror.reported_at_ms > held.reported_at_ms.map(|at| at + 300)).await;
    assert_eq!(later.synced_at_ms, held.synced_at_ms);

    // The mirror still has its index when it learns of the new partition.
    from.admin().alter_topic(AlterTopic::new("t").unset("flowstone.key.index")).await.unwrap();
    from.admin().alter_topic(AlterTopic::new("t").partitions(2).set("segment.ms", "7200000")).await.unwrap();
    source.add_acls(acls(&[(Read, Topic, "t")])).await;
    from.admin().trim("t", 0, 1).await.unwrap();
    until("the changes", async || {
        let topic = to.admin().describe_topic("p.t").await.unwrap();
        let is_set = topic.configs.iter().any(|it| it.key == "segment.ms" && it.value == "7200000");
        let follows = is_set && topic.partitions.len() == 2 && topic.partitions[0].log_start == 1;
        if follows { Ok(()) } else { Err(format!("{topic:?}")) }
    })
    .await;
    assert!(matches!(finish(&file, quick(), all()).await, Outcome::Promoted { .. }));
    assert_eq!((records(&to, "p.t", 0).await, committed(&to, "p.g").await), (vec![(1, "b".to_owned())], vec![1]));
}
