//! A whole standby gets all that can be copied, and every mirror names the rest.

use flowstone_client::mirror::Mirror;
use flowstone_client::schemas::{
    AlterSettings, Compatibility, DeleteVersions, Format, GetSchema, ListSubjects, Mode, RegisterSchema, Source,
};
use flowstone_client::security::QuotaKind;
use flowstone_client::{AlterClusterConfig, AlterTopic, Client, ErrorCode, NewTopic, Position, Record};
use flowstone_mirror::access::AccessCopier;
use flowstone_mirror::file::MirrorFile;
use flowstone_mirror::task::{Registries, reversals};
use flowstone_protocol::pb;
use flowstone_protocol::pb::AclOperation::{Describe, DescribeConfigs, Read, Write};
use flowstone_protocol::pb::ResourceType::{Cluster, Subject, Topic};
use flowstone_registry::import::Importer;
use flowstone_test_worlds::secured::{PASSWORD, Secured, allow};

use super::access::clusters;
use super::logins::admin;
use super::{described, file, run, sync};
use crate::support::{assert_refused, client, cluster, records, send};
use crate::world::{PATIENCE, until};

/// Returns a file that names only the source's Kafka port.
fn secured_file(source: &Secured, destination: &Secured, lines: &str) -> MirrorFile {
    let login = |side: &Secured| {
        format!("ca = {:?}, user = 'copier', password_file = 'password'", side.dir.path().join("tls.ca"))
    };
    let from = format!("kafka = '{}', {}", source.broker.kafka_addrs[0], login(source));
    let to = format!("server = '{}', {}", destination.broker.client_addr, login(destination));
    let text = format!("name = 'm'\n{lines}\nfrom = {{ {from} }}\nto = {{ {to} }}");
    MirrorFile::parse(&text, &source.dir.path().join("m.toml")).unwrap()
}

async fn register(client: &Client, subject: &str, avro_type: &str) -> i32 {
    let source = Source::new(Format::Avro, format!("\"{avro_type}\""));
    client.schemas().register(RegisterSchema::new(subject, source)).await.unwrap().version.id
}

async fn purge(client: &Client, subject: &str) {
    for permanent in [false, true] {
        client.schemas().delete(DeleteVersions::all(subject).permanent(permanent)).await.unwrap();
    }
}

/// Describes the registry, and the settings of the topic `t`.
async fn state(client: &Client) -> Vec<String> {
    let subjects = client.schemas().subjects(ListSubjects::default().deleted(true)).await.unwrap().into_iter();
    let subjects = subjects.map(|it| (it.name, it.latest.map(|it| (it.version, it.id, it.deleted)), it.settings));
    let mut lines = Vec::from_iter(subjects.map(|it| format!("{it:?}")));
    lines.push(format!("{:?}", client.schemas().settings(None).await.unwrap()));
    let settings = client.admin().describe_topic("t").await.unwrap().configs;
    lines.extend(settings.iter().map(|it| format!("{}={}", it.key, it.value)));
    lines
}

async fn until_equal(from: &Client, to: &Client) {
    until("equal clusters", async || match (state(from).await, state(to).await) {
        (original, copy) if original == copy => Ok(()),
        both => Err(format!("{both:#?}")),
    })
    .await;
}

fn kinds(mirror: &Mirror) -> Vec<&str> {
    mirror.left_out.iter().flatten().filter(|it| it.certain).map(|it| it.kind.as_str()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn one_line_brings_schemas_settings_and_rights_and_their_removals() {
    let (source, destination) = clusters(&["admin"]).await;
    let (from, to) = (admin(&source).await, admin(&destination).await);
    destination.set_access("open").await;
    for user in ["shop", "gone", "stays"] {
        source.create_user(user, &[]).await;
    }
    from.security().set_quotas("shop", [(QuotaKind::Connections, 70)]).await.unwrap();
    let (denial, common) =
        (pb::Acl { denies: true, ..allow("shop", Write, Subject, "*") }, allow("shop", Read, Topic, "t"));
    source.add_acls(vec![denial, common.clone()]).await;
    // A former source has its rights as its own.
    destination.add_acls(vec![common.clone()]).await;
    for (subject, avro_type) in [("t-value", "int"), ("twin", "int"), ("reused", "long"), ("soft", "bytes")] {
        register(&from, subject, avro_type).await;
    }
    let set = async |change: AlterSettings| from.schemas().alter_settings(change).await.unwrap();
    set(AlterSettings::new(Some("bare")).compatibility(Some(Compatibility::Full))).await;
    set(AlterSettings::new(None).compatibility(Some(Compatibility::None)).mode(Some(Mode::ReadOnly))).await;
    let validated = AlterTopic::new("t").set("flowstone.schema.value", "full").set("flowstone.flush", "relaxed");
    from.admin().alter_topic(validated).await.unwrap();
    from.admin().alter_cluster_config(AlterClusterConfig::new().set("topic.compression.type", "lz4")).await.unwrap();
    to.admin().alter_cluster_config(AlterClusterConfig::new().set("topic.segment.ms", "1h")).await.unwrap();

    let file = secured_file(&source, &destination, "everything = true");
    let mut copier = run(&file);
    described(&to, "no problem", |mirror| mirror.synced_at_ms.is_some() && mirror.problems.is_empty()).await;
    until_equal(&from, &to).await;
    destination.login("shop", PASSWORD).await.unwrap();
    assert_eq!(to.security().list_copied_acls().await.unwrap(), from.security().list_acls().await.unwrap());
    let settings = to.admin().cluster_config().await.unwrap();
    assert!(settings.iter().any(|it| it.key == "security.access" && it.value == "enforce"), "{settings:?}");
    described(&to, "what is left out", |mirror| kinds(mirror) == ["cluster_settings", "audit_log"]).await;

    // The next copier has never seen what is removed now.
    copier.shutdown().await;
    set(AlterSettings::new(None).mode(None)).await;
    set(AlterSettings::new(Some("bare")).compatibility(None)).await;
    purge(&from, "twin").await;
    purge(&from, "reused").await;
    register(&from, "reused", "string").await;
    from.schemas().delete(DeleteVersions::all("soft")).await.unwrap();
    from.admin().alter_topic(AlterTopic::new("t").unset("flowstone.flush")).await.unwrap();
    source.remove_acls(vec![common]).await;
    let mut copier = run(&file);
    sync(&to).await;
    until_equal(&from, &to).await;
    assert_eq!(AccessCopier::new(&file, PATIENCE).pass(false).await.problems, [""; 0]);
    assert_eq!(to.security().list_acls().await.unwrap(), from.security().list_acls().await.unwrap());

    to.admin().alter_topic(AlterTopic::new("t").set("flowstone.schema.value", "none")).await.unwrap();
    until_equal(&from, &to).await;
    copier.shutdown().await;

    // After the promotion, the former source changes no subject.
    to.mirrors().end("m", &["t".to_owned()], false).await.unwrap();
    from.schemas().delete(DeleteVersions::all("reused")).await.unwrap();
    from.schemas().delete(DeleteVersions::all("soft").permanent(true)).await.unwrap();
    set(AlterSettings::new(None).mode(Some(Mode::ReadOnly))).await;
    let mut registries = Registries::new(&file, PATIENCE);
    let report = registries.importer(&to).await.unwrap().unwrap().plan(true).await.unwrap().report;
    assert!(report.changes.is_empty() && report.left_out.len() == 1, "{report:?}");
    let refusal = send(&from, "t", 0, &["rubbish"]).await.unwrap_err().code();
    assert_refused(send(&to, "t", 0, &["rubbish"]).await, refusal, "schema");

    // A reversal carries back what has changed since, but not from a cluster that never was a standby.
    source.create_user("root", &["admin"]).await;
    to.security().delete_user("gone").await.unwrap();
    to.security().disable_user("shop").await.unwrap();
    to.security().unset_quotas("shop", [QuotaKind::Connections]).await.unwrap();
    to.security().remove_acls(to.security().list_acls().await.unwrap()).await.unwrap();
    assert_eq!(AccessCopier::new(&file, PATIENCE).reverse(true).await.changes, [""; 0]);
    std::fs::write(destination.dir.path().join("password"), PASSWORD).unwrap();
    let back = secured_file(&destination, &source, "everything = true");
    from.mirrors().freeze(&["t".to_owned()], false).await.unwrap();
    reversals(&back, &from).await.unwrap()[0].apply(&from).await.unwrap();
    let pass = AccessCopier::new(&back, PATIENCE).reverse(false).await;
    assert!(pass.failures.is_empty() && pass.problems.is_empty(), "{pass:?}");
    for (user, works) in [("gone", false), ("shop", false), ("stays", true), ("root", true)] {
        assert_eq!(source.login(user, PASSWORD).await.is_ok(), works, "{user}");
    }
    assert!(from.security().list_acls().await.unwrap().is_empty());
    assert!(from.security().list_quotas().await.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn hidden_subject_holds_the_recovery_point_and_denials_on_subjects_need_no_users() {
    let (source, destination) = clusters(&[]).await;
    let (from, to) = (admin(&source).await, admin(&destination).await);
    source.create_topic("secret").await;
    let denial = pb::Acl { denies: true, ..allow("shop", Write, Subject, "*") };
    let rights = [(Describe, Cluster, ""), (Read, Topic, "t"), (DescribeConfigs, Topic, "t")];
    let rights = rights.map(|(operation, kind, name)| allow("copier", operation, kind, name));
    source.add_acls([&rights[..], &[denial]].concat()).await;
    let id = register(&from, "shop.Order", "int").await;
    send(&from, "t", 0, &["a"]).await.unwrap();

    let file = secured_file(&source, &destination, "everything = true\naccess = 'acls'");
    let _copier = run(&file);
    described(&to, "the problem", |mirror| mirror.problems.iter().any(|it| it.contains("may not see"))).await;
    described(&to, "the hidden topic", |mirror| kinds(mirror).starts_with(&["topics", "users"])).await;
    until("the record", async || records(&to, "t", 0).await.pop().ok_or_else(String::new)).await;
    assert_eq!(AccessCopier::new(&file, PATIENCE).pass(false).await.failures, [""; 0]);
    assert_eq!(to.security().list_acls().await.unwrap(), from.security().list_acls().await.unwrap());
    assert_eq!(described(&to, "no lag", |mirror| mirror.lag_offsets == Some(0)).await.synced_at_ms, None);

    // A list from Kafka has no ACLs on subjects, and must not remove their copies.
    let lists = Some(pb::AccessLists { acls: Some(Default::default()), ..Default::default() });
    let (mirror, source_cluster_id) = ("m".to_owned(), from.cluster_id());
    let request = pb::CopyAccessRequest { mirror, source_cluster_id, lists, validate_only: true, ..Default::default() };
    for (lacks_subjects, removed) in [(true, 3), (false, 4)] {
        let request = pb::CopyAccessRequest { lacks_subjects, ..request.clone() };
        assert_eq!(to.security().copy_access(&request).await.unwrap().changes.len(), removed);
    }

    source.add_acls([Describe, DescribeConfigs].map(|it| allow("copier", it, Subject, "*")).into()).await;
    sync(&to).await;
    to.schemas().get(GetSchema::by_id(id)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_mirror_names_what_it_leaves_out_even_after_source_copier_and_controller_are_gone() {
    let (mut source, mut destination) = tokio::join!(cluster(2, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    let indexed = NewTopic::new("t").partitions(1).config("flowstone.key.index", "true").config("retention.ms", "-1");
    from.admin().create_topic(indexed.replicas(2)).await.unwrap();
    let (plain, whole) = ("exclude_groups = 'g'\nexclude_topics = 'other'\nerasures = false", "everything = true");
    let (plain, whole) = (file(&source, &destination, plain), file(&source, &destination, whole));
    let mut copier = run(&plain);
    described(&to, "an empty list", |mirror| mirror.left_out == Some(Vec::new())).await;

    from.admin().create_topic(NewTopic::new("other")).await.unwrap();
    from.producer().build().await.unwrap().send(Record::to("t").key("ada").value("x")).await.unwrap().await.unwrap();
    from.keys("t").erase("ada").await.unwrap();
    from.admin().reset_offsets("g", &[Position::new("t", 0, 1)], false).await.unwrap();
    let id = register(&from, "t-value", "int").await;
    let stricter = AlterTopic::new("t").set("flowstone.schema.value", "id").set("min.insync.replicas", "2");
    from.admin().alter_topic(stricter).await.unwrap();
    from.security().set_quotas("shop", [(QuotaKind::Connections, 70)]).await.unwrap();
    let all =
        ["topics", "topic_settings", "topic_settings", "group_offsets", "schemas", "quotas", "erasures", "audit_log"];
    described(&to, "each kind", |mirror| kinds(mirror) == all).await;
    assert_refused(to.schemas().get(GetSchema::by_id(id)).await, ErrorCode::UnknownSchema, "");

    // The source has no users, so it needs no TLS. The destination has fewer replicas.
    copier.shutdown().await;
    let mut copier = run(&whole);
    until("the validation", async || {
        let lines = state(&to).await;
        lines.contains(&"flowstone.schema.value=id".to_owned()).then_some(()).ok_or_else(|| format!("{lines:?}"))
    })
    .await;
    let groups_are = async |wanted: &[&str]| {
        until("the groups", async || {
            let names = Vec::from_iter(to.admin().list_groups().await.unwrap().into_iter().map(|it| it.group));
            (names == wanted).then_some(()).ok_or_else(|| format!("{names:?}"))
        })
        .await
    };
    to.admin().reset_offsets("drill", &[Position::new("t", 0, 0)], false).await.unwrap();
    groups_are(&["drill", "g"]).await;
    from.admin().delete_group("g").await.unwrap();
    groups_are(&["drill"]).await;
    let rest = ["audit_log"];
    described(&to, "the rest", |mirror| kinds(mirror) == rest && mirror.problems.is_empty()).await;

    copier.shutdown().await;
    source.kill(1).await;
    source.kill(2).await;
    destination.kill(1).await;
    destination.start(1).await;
    assert_eq!(kinds(&described(&to, "the mirror", |_| true).await), rest);
    let _copier = run(&whole);
    assert_eq!(kinds(&described(&to, "a report", |mirror| mirror.reported_at_ms.is_some()).await), rest);
}

#[tokio::test(flavor = "multi_thread")]
async fn schemas_that_the_source_never_had_or_has_lost_are_not_deleted() {
    let (source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    assert_eq!(register(&from, "a", "int").await, register(&to, "a", "long").await);
    purge(&from, "a").await;
    register(&to, "lost", "bytes").await;
    from.schemas().alter_settings(AlterSettings::new(None).reserve_ids_to(100)).await.unwrap();
    register(&from, "lost", "string").await;
    let report = Importer::of_cluster(&from, &to).plan(true).await.unwrap().report;
    assert!(report.changes.is_empty() && report.conflicts.len() == 1, "{report:?}");
}
