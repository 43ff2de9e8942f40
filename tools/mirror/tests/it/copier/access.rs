//! Users, ACLs and quotas follow the source, until the promotion.

use std::path::Path;

use flowstone_api::security_client::SecurityClient;
use flowstone_client::security::QuotaKind;
use flowstone_client::{Client, ErrorCode, NewTopic, Secret};
use flowstone_mirror::access::AccessCopier;
use flowstone_mirror::file::MirrorFile;
use flowstone_protocol::pb;
use flowstone_protocol::pb::AclOperation::{Describe, DescribeConfigs, Read};
use flowstone_protocol::pb::ResourceType::{Cluster, Topic};
use flowstone_test_worlds::secured::{PASSWORD, Secured, allow};

use super::logins::admin;
use super::{described, run, sync};
use crate::support::{self, assert_refused, records, send};
use crate::world::{PATIENCE, until};

const SETTINGS: [(&str, &str); 2] = [("cluster.internal_partitions", "2"), ("listen.kafka", "127.0.0.1:0")];

/// Starts two clusters, whose user `copier` is an administrator at the destination. The source has the topic `t`.
pub(super) async fn clusters(roles_at_source: &[&str]) -> (Secured, Secured) {
    let (source, destination) = tokio::join!(Secured::start(&SETTINGS), Secured::start(&SETTINGS));
    source.create_topic("t").await;
    source.create_user("copier", roles_at_source).await;
    destination.create_user("copier", &["admin"]).await;
    std::fs::write(source.dir.path().join("password"), PASSWORD).unwrap();
    (source, destination)
}

fn file(source: &Secured, destination: &Secured, access: &str) -> MirrorFile {
    let login = |side: &Secured| {
        let (server, ca) = (side.broker.client_addr, side.dir.path().join("tls.ca"));
        format!("server = '{server}', ca = {ca:?}, user = 'copier', password_file = 'password'")
    };
    let (kafka, from, to) = (source.broker.kafka_addrs[0], login(source), login(destination));
    let text = format!(
        "name = 'm'\ntopics = '.*'\naccess = {access}\nfrom = {{ kafka = '{kafka}', {from} }}\nto = {{ {to} }}"
    );
    MirrorFile::parse(&text, &source.dir.path().join("m.toml")).unwrap()
}

async fn until_acls(to: &Client, count: usize) {
    until("the ACLs", async || match to.security().list_acls().await.unwrap() {
        acls if acls.len() == count => Ok(()),
        acls => Err(format!("{acls:?}")),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn standby_takes_the_logins_and_rights_of_its_source_until_it_is_promoted() {
    let (source, destination) = clusters(&["admin"]).await;
    let (from, to) = (admin(&source).await, admin(&destination).await);
    source.create_user("shop", &["reader"]).await;
    source.create_user("gone", &[]).await;
    destination.create_user("own", &[]).await;
    let many = Vec::from_iter((0..300).map(|number| allow("shop", Read, Topic, &format!("t{number}"))));
    source.add_acls(many.clone()).await;
    from.security().set_quotas("shop", [(QuotaKind::Connections, 70)]).await.unwrap();
    let file = file(&source, &destination, "['users', 'acls', 'quotas']");
    let mut copier = AccessCopier::new(&file, PATIENCE);
    let planned = copier.pass(true).await;
    assert_eq!(planned.changes.len() + planned.changes_left as usize, 303, "{planned:?}");
    assert!(planned.notes[0].ends_with("User:copier") && to.security().list_acls().await.unwrap().is_empty());

    let _running = run(&file);
    described(&to, "a report without problems", |mirror| mirror.reported_at_ms.is_some() && mirror.problems.is_empty())
        .await;
    destination.login("shop", PASSWORD).await.unwrap();
    assert_eq!(to.security().list_copied_acls().await.unwrap(), from.security().list_acls().await.unwrap());
    assert_eq!(to.security().list_quotas().await.unwrap(), from.security().list_quotas().await.unwrap());

    from.security().set_password("shop", &Secret::new("new")).await.unwrap();
    from.security().delete_user("gone").await.unwrap();
    source.remove_acls(many[1..].to_vec()).await;
    until_acls(&to, 1).await;
    assert_eq!(copier.pass(false).await.failures, [""; 0]);
    for (user, password, works) in
        [("shop", "new", true), ("shop", PASSWORD, false), ("gone", PASSWORD, false), ("own", PASSWORD, true)]
    {
        assert_eq!(destination.login(user, password).await.is_ok(), works, "{user} with {password}");
    }
    for (side, says) in [(&from, "read the keys of all passwords"), (&to, "mirror m: User:gone: delete")] {
        until("the audit log", async || {
            side.admin().describe_topic("__audit").await.map_err(|error| error.to_string())?;
            let events = records(side, "__audit", 0).await;
            events.iter().any(|(_, event)| event.contains(says)).then_some(()).ok_or_else(|| format!("{events:?}"))
        })
        .await;
    }

    let lists = Some(pb::AccessLists { acls: Some(Default::default()), ..Default::default() });
    let foreign =
        pb::CopyAccessRequest { mirror: "m".into(), source_cluster_id: "other".into(), lists, ..Default::default() };
    assert_refused(to.security().copy_access(&foreign).await, ErrorCode::InvalidRequest, "another cluster");

    // A topic that is mirrored after the promotion does not let the old primary change anything.
    to.mirrors().end("m", &["t".to_owned()], false).await.unwrap();
    from.admin().create_topic(NewTopic::new("later")).await.unwrap();
    described(&to, "the later topic", |mirror| !mirror.promoted).await;
    from.security().delete_user("shop").await.unwrap();
    assert!(copier.pass(false).await.has_ended);
    destination.login("shop", "new").await.unwrap();
    assert!(to.security().list_copied_acls().await.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn refusing_source_is_reported_and_neither_removes_copies_nor_holds_back_records() {
    let (source, destination) = clusters(&[]).await;
    let (from, to) = (admin(&source).await, admin(&destination).await);
    source.create_user("shop", &[]).await;
    let listing = vec![allow("copier", Describe, Cluster, "")];
    source
        .add_acls(
            [&listing[..], &[allow("copier", Read, Topic, "*"), allow("copier", DescribeConfigs, Topic, "*")]].concat(),
        )
        .await;
    let _running = run(&file(&source, &destination, "['users', 'acls']"));
    let reported = async |says: &str| {
        described(&to, says, |mirror| mirror.problems.iter().any(|it| it.starts_with("access: ") && it.contains(says)))
            .await
    };
    reported("needs the role admin").await;
    reported("create them at the destination: User:shop").await;
    until_acls(&to, 3).await;

    source.remove_acls(listing).await;
    reported("refused to list its ACLs").await;
    send(&from, "t", 0, &["a"]).await.unwrap();
    sync(&to).await;
    assert_eq!((records(&to, "t", 0).await.len(), to.security().list_copied_acls().await.unwrap().len()), (1, 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_handed_only_to_administrators_and_never_in_the_clear_even_in_an_open_cluster() {
    let (secured, plain) = tokio::join!(Secured::start(&SETTINGS[..1]), support::cluster(1, &[]));
    secured.set_access("open").await;
    secured.create_user("root", &["admin"]).await;
    let read = async |user, known_digest| {
        SecurityClient::new(secured.channel(user).await).read_access(pb::ReadAccessRequest { known_digest }).await
    };
    for user in [None, Some("other")] {
        assert!(read(user, 0).await.unwrap_err().message().contains("needs the role admin"));
    }
    let first = read(Some("root"), 0).await.unwrap().into_inner();
    assert!(first.lists.is_some() && read(Some("root"), first.digest).await.unwrap().into_inner().lists.is_none());
    let client = support::client(&plain).await;
    assert_refused(client.security().read_access(Default::default()).await, ErrorCode::PermissionDenied, "needs TLS");
}

#[test]
fn file_that_cannot_copy_access_safely_is_refused() {
    let right = "name = 'm'\ntopics = 't'\naccess = 'users'\nfrom = { kafka = 'a:1', server = 'unix:s' }\nto.server = 'localhost:1'";
    let parse = |text: &str| MirrorFile::parse(text, Path::new("m.toml")).map_err(|error| error.to_string());
    assert!(parse(right).unwrap().access.users);
    for (old, new, says) in [
        ("'users'", "'roles'", "users come with their roles"),
        ("'users'", "'acls'\nprefix = 'p.'", "would not fit `prefix`"),
        (", server = 'unix:s'", "", "only Flowstone hands out"),
        ("unix:s", "a:2", "only with TLS"),
        ("localhost", "far", "unencrypted"),
        ("access = 'users'", "everything = true\nprefix = 'p.'", "would not fit `prefix`"),
    ] {
        let message = parse(&right.replace(old, new)).unwrap_err();
        assert!(message.contains(says), "{message}");
    }
}
