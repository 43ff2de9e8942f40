//! What a user may do with schemas through the ACLs of a topic. `security/permissions.rs` has the ACLs on subjects.

use flowstone_protocol::pb::AclOperation::{Read, Write};
use flowstone_protocol::pb::ResourceType::{Subject, Topic};
use flowstone_protocol::{ErrorCode, pb};

use super::{Registry, answer, avro, record, referring};
use crate::single::secured::{Secured, allow};
use crate::single::world::assert_refused;

#[tokio::test(flavor = "multi_thread")]
async fn topics_permissions_reach_its_subjects_and_their_references() {
    let secured = Secured::start(&[]).await;
    let mut root = Registry::at(secured.local.clone()).await;
    root.add("money", &record("Money", "")).await.expect("registered");
    root.add("secret-value", &record("Secret", "")).await.expect("registered");
    let using = |name: &str, subject| {
        referring(avro(&record("Order", &format!(r#"{{"name":"a","type":"{name}"}}"#))), name, subject)
    };
    root.register("orders-value", using("Money", "money")).await.expect("registered");
    root.register("secret-key", using("Money", "money")).await.expect("registered");
    secured.add_acls(vec![allow("reader", Read, Topic, "orders"), allow("writer", Write, Topic, "orders")]).await;

    let mut reader = Registry::at(secured.channel(Some("reader")).await).await;
    let holders = reader.get(3).await.expect("readable").versions;
    assert_eq!(holders.iter().map(|it| it.subject.as_str()).collect::<Vec<_>>(), ["orders-value"]);
    reader.get(1).await.expect("a reference is readable");
    let version =
        |subject: &str| pb::GetSchemaVersionRequest { subject: subject.into(), version: 1, ..Default::default() };
    answer(reader.0.get_schema_version(version("money")).await).expect("a reference is readable");
    for subject in ["secret-value", "missing"] {
        assert_refused(
            answer(reader.0.get_schema_version(version(subject)).await),
            ErrorCode::PermissionDenied,
            "may not",
        );
    }
    let denied = reader.get(2).await.expect_err("denied");
    assert!(denied.code == ErrorCode::PermissionDenied && !denied.message.contains("secret"), "{denied:?}");
    reader.register("orders-value", using("Money", "money")).await.expect("it is known");
    assert_refused(reader.add("orders-key", r#""int""#).await, ErrorCode::PermissionDenied, "write");

    let mut writer = Registry::at(secured.channel(Some("writer")).await).await;
    let stolen = writer.register("orders-key", using("Secret", "secret-value")).await;
    assert_refused(stolen, ErrorCode::PermissionDenied, "secret-value");
    writer.add("orders-key", r#""int""#).await.expect("registered");
    let source = Some(avro(r#""string""#));
    let forced = pb::RegisterSchemaRequest { subject: "orders-key".into(), source, force: true, ..Default::default() };
    assert_refused(writer.send(forced).await, ErrorCode::PermissionDenied, "alter-configs");
    secured.add_acls(vec![pb::Acl { denies: true, ..allow("writer", Write, Subject, "*") }]).await;
    assert_refused(writer.add("orders-key", r#""long""#).await, ErrorCode::PermissionDenied, "write");
    writer.add("orders-key", r#""int""#).await.expect("it is known");
    secured.stop().await;
}
