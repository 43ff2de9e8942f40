//! Tests of the Kafka APIs that manage ACLs, quotas and passwords.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytestring::ByteString;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::*;
use flowstone_protocol::pb::{self, AclOperation, ResourceType};
use flowstone_security::scram::Hash;

use crate::kafka::client::{Client, start};
use crate::kafka::secured::allow;
use crate::kafka::secured_client::{ROOT, start_secured};

// Numbers of Kafka's protocol.
const ANY: i8 = 1;
const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const CLUSTER: i8 = 4;
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const READ: i8 = 3;
const DESCRIBE: i8 = 8;
const DENY: i8 = 2;
const ALLOW: i8 = 3;

/// Returns the ACL that allows `ada` to describe a resource.
fn acl(resource_type: i8, name: &str, resource_pattern_type: i8) -> AclCreation {
    AclCreation {
        resource_type,
        resource_name: name.into(),
        resource_pattern_type,
        principal: "User:ada".into(),
        host: "*".into(),
        operation: DESCRIBE,
        permission_type: ALLOW,
    }
}

async fn create(client: &mut Client, creations: Vec<AclCreation>) -> Vec<Code> {
    client.call(3, &CreateAclsRequest { creations }).await.results.iter().map(|result| result.error_code).collect()
}

fn filter(resource_type_filter: i8, name: Option<&str>, pattern_type_filter: i8) -> DescribeAclsRequest {
    DescribeAclsRequest {
        resource_type_filter,
        resource_name_filter: name.map(Into::into),
        pattern_type_filter,
        operation: ANY,
        permission_type: ANY,
        ..Default::default()
    }
}

/// Returns the name of the resource of each ACL that the filter selects.
async fn names(client: &mut Client, filter: DescribeAclsRequest) -> Vec<ByteString> {
    let response = client.call(3, &filter).await;
    assert_eq!(response.error_code, Code::NONE);
    response.resources.into_iter().flat_map(|resource| vec![resource.resource_name; resource.acls.len()]).collect()
}

#[tokio::test]
async fn filters_select_acls_as_in_kafka() {
    let world = start(&[]).await;
    let client = &mut Client::of(&world).await;
    let denial = AclCreation {
        principal: "Role:guest".into(),
        host: "0:0:0:0:0:0:0:1".into(),
        operation: READ,
        permission_type: DENY,
        ..acl(GROUP, "orders", LITERAL)
    };
    let topics = [("*", LITERAL), ("ord", PREFIXED), ("orders", LITERAL), ("orders-eu", PREFIXED)];
    let mut creations = Vec::from(topics.map(|(name, pattern)| acl(TOPIC, name, pattern)));
    creations.extend([denial, acl(CLUSTER, "kafka-cluster", LITERAL)]);
    assert_eq!(create(client, creations).await, [Code::NONE; 6]);

    let all = filter(ANY, None, ANY);
    let cases: [(DescribeAclsRequest, &[&str]); 11] = [
        (all.clone(), &["*", "ord", "orders", "orders-eu", "orders", "kafka-cluster"]),
        (filter(TOPIC, Some("orders"), MATCH), &["*", "ord", "orders"]),
        (filter(ANY, Some("orders"), ANY), &["orders", "orders"]),
        (filter(TOPIC, Some("ord"), LITERAL), &[]),
        (filter(TOPIC, None, PREFIXED), &["ord", "orders-eu"]),
        (filter(CLUSTER, Some("kafka-cluster"), LITERAL), &["kafka-cluster"]),
        (filter(7, None, ANY), &[]),
        (DescribeAclsRequest { principal_filter: Some("Role:guest".into()), ..all.clone() }, &["orders"]),
        (DescribeAclsRequest { host_filter: Some("0:0:0:0:0:0:0:1".into()), ..all.clone() }, &["orders"]),
        (DescribeAclsRequest { operation: READ, ..all.clone() }, &["orders"]),
        (DescribeAclsRequest { permission_type: DENY, ..all }, &["orders"]),
    ];
    for (filter, expected) in cases {
        assert_eq!(names(client, filter.clone()).await, expected, "{filter:?}");
    }
    let of_group = client.call(3, &filter(GROUP, None, ANY)).await.resources.remove(0);
    assert_eq!(of_group.acls[0].host, "0:0:0:0:0:0:0:1");
    assert_eq!(client.call(1, &filter(0, None, ANY)).await.error_code, Code::INVALID_REQUEST);
}

#[tokio::test]
async fn valid_acls_take_effect_beside_invalid_ones_until_they_are_deleted() {
    let secured = start_secured(&[]).await;
    let (root, ada) = (&mut Client::certified(&secured, ROOT).await, &mut Client::certified(&secured, "ada").await);
    let valid = acl(TOPIC, "ord", PREFIXED);
    let mut creations = vec![
        acl(CLUSTER, "another-cluster", LITERAL),
        acl(TOPIC, "orders", MATCH),
        acl(TOPIC, "", LITERAL),
        acl(ANY, "orders", LITERAL),
        acl(ResourceType::Subject as i8, "orders", LITERAL),
        AclCreation { principal: "ada".into(), ..valid.clone() },
        AclCreation { host: "".into(), ..valid.clone() },
        AclCreation { operation: ANY, ..valid.clone() },
        AclCreation { permission_type: ANY, ..valid.clone() },
    ];
    creations.extend([valid.clone(), valid, acl(GROUP, "billing", LITERAL)]);
    assert_eq!(create(root, creations).await, [&[Code::INVALID_REQUEST; 9][..], &[Code::NONE; 3]].concat());
    // Kafka's calls neither show nor delete this one.
    let on_subject = pb::Acl { host: "*".into(), ..allow("ada", AclOperation::Write, ResourceType::Subject, "orders") };
    secured.add_acls(vec![on_subject.clone()]).await;
    assert_eq!(names(root, filter(ANY, None, ANY)).await, ["ord", "billing"]);
    assert_eq!(ada.sees("orders").await, Code::UNKNOWN_TOPIC_OR_PARTITION);

    let matching = DeleteAclsFilter {
        resource_type_filter: ANY,
        resource_name_filter: Some("orders".into()),
        pattern_type_filter: MATCH,
        operation: ANY,
        permission_type: ANY,
        ..Default::default()
    };
    let filters = vec![DeleteAclsFilter::default(), matching.clone(), matching];
    let results = root.call(3, &DeleteAclsRequest { filters }).await.filter_results;
    assert_eq!((results[0].error_code, results[1].error_code), (Code::INVALID_REQUEST, Code::NONE));
    let deleted: Vec<_> = results[1].matching_acls.iter().map(|acl| (&*acl.resource_name, acl.pattern_type)).collect();
    assert_eq!(deleted, [("ord", PREFIXED)]);
    assert_eq!(results[2], results[1]);
    assert_eq!(ada.sees("orders").await, Code::TOPIC_AUTHORIZATION_FAILED);

    let left = async |with_subjects| {
        secured.security().list_acls(pb::ListAclsRequest { with_subjects }).await.expect("listed").into_inner().acls
    };
    let expected = allow("ada", AclOperation::Describe, ResourceType::Group, "billing");
    let expected = pb::Acl { host: "*".into(), ..expected };
    assert_eq!((left(false).await, left(true).await), (vec![expected.clone()], vec![expected, on_subject]));
}

/// An entity to which a Kafka quota applies: its type, and its name (`None` for the default entity of that type).
type Entity = (&'static str, Option<&'static str>);

fn quota(entity: &[Entity], key: &str, value: Option<f64>) -> AlterableQuotas {
    let parts = entity
        .iter()
        .map(|(kind, name)| QuotaEntity { entity_type: (*kind).into(), entity_name: name.map(Into::into) });
    let change = QuotaOperation { key: key.into(), value: value.unwrap_or_default(), remove: value.is_none() };
    AlterableQuotas { entity: parts.collect(), ops: vec![change] }
}

async fn alter(client: &mut Client, entry: AlterableQuotas, validate_only: bool) -> AlterClientQuotasResult {
    client.call(1, &AlterClientQuotasRequest { entries: vec![entry], validate_only }).await.entries.remove(0)
}

/// Sends `DescribeClientQuotas` and returns the values of the matching quotas. `filter`, if given, holds the quota
/// entity to look for and the request's `match_type` code. `strict` is the request's field of that name.
async fn values(client: &mut Client, filter: Option<(Entity, i8)>, strict: bool) -> Vec<f64> {
    let components = filter.map(|((kind, name), match_type)| QuotaFilter {
        entity_type: kind.into(),
        match_type,
        r#match: name.map(Into::into),
    });
    let response =
        client.call(1, &DescribeClientQuotasRequest { components: Vec::from_iter(components), strict }).await;
    response.entries.expect("no error").iter().flat_map(|entry| &entry.values).map(|quota| quota.value).collect()
}

#[tokio::test]
async fn quotas_of_users_addresses_and_defaults_are_set_described_and_removed() {
    const RATE: &str = "producer_byte_rate";
    let world = start(&[]).await;
    let client = &mut Client::of(&world).await;
    let (ada, address) = (("user", Some("ada")), ("ip", Some("192.0.2.7")));
    for entry in [
        quota(&[("ip", None)], "connection_creation_rate", Some(1_000.0)),
        quota(&[address], "connection_creation_rate", Some(2_000.0)),
        quota(&[("user", None)], RATE, Some(3_000.0)),
        quota(&[ada], RATE, Some(4_000.0)),
    ] {
        let result = alter(client, entry.clone(), false).await;
        assert_eq!((result.error_code, result.entity), (Code::NONE, entry.entity));
    }
    assert_eq!(alter(client, quota(&[ada], RATE, Some(9.0)), true).await.error_code, Code::NONE);
    assert_eq!(values(client, None, false).await, [1_000.0, 2_000.0, 3_000.0, 4_000.0]);
    assert!(values(client, None, true).await.is_empty());
    assert_eq!(values(client, Some((ada, 0)), true).await, [4_000.0]);
    assert_eq!(values(client, Some((address, 0)), true).await, [2_000.0]);
    assert_eq!(values(client, Some((("user", None), 1)), true).await, [3_000.0]);
    assert_eq!(values(client, Some((("ip", None), 2)), false).await, [1_000.0, 2_000.0]);
    assert!(values(client, Some((("client-id", None), 2)), false).await.is_empty());

    for (entry, reason) in [
        (quota(&[ada, ("client-id", Some("app"))], "connections", Some(1.0)), "has no client id"),
        (quota(&[ada, address], RATE, Some(1.0)), "exactly one"),
        (quota(&[("user", Some("*"))], RATE, Some(1.0)), "--entity-default"),
        (quota(&[("ip", Some("example"))], RATE, Some(1.0)), "example"),
        (quota(&[ada], "colour", Some(1.0)), "colour"),
        (quota(&[ada], RATE, Some(1.5)), "whole number"),
        (quota(&[ada], RATE, Some(f64::INFINITY)), "whole number"),
    ] {
        let result = alter(client, entry, false).await;
        assert_eq!(result.error_code, Code::INVALID_REQUEST, "{result:?}");
        assert!(result.error_message.as_ref().is_some_and(|text| text.contains(reason)), "{result:?}");
    }
    for (types, code) in [(&["colour"][..], Code::UNSUPPORTED_VERSION), (&["ip", "user"], Code::INVALID_REQUEST)] {
        let any = |kind: &&str| QuotaFilter { entity_type: (*kind).into(), match_type: 2, r#match: None };
        let request = DescribeClientQuotasRequest { components: types.iter().map(any).collect(), strict: false };
        assert_eq!(client.call(1, &request).await.error_code, code);
    }
    for key in ["request_percentage", "controller_mutation_rate"] {
        assert_eq!(alter(client, quota(&[ada], key, Some(50.0)), false).await.error_code, Code::NONE);
        assert_eq!(values(client, Some((ada, 0)), true).await.len(), 2);
        assert_eq!(alter(client, quota(&[ada], key, None), false).await.error_code, Code::NONE);
    }
    assert_eq!(alter(client, quota(&[ada], "colour", None), false).await.error_code, Code::NONE);
    assert_eq!(alter(client, quota(&[ada], RATE, None), false).await.error_code, Code::NONE);
    assert_eq!(values(client, Some((("user", None), 2)), false).await, [3_000.0]);

    let app = ("client-id", Some("app"));
    for entry in [quota(&[app], RATE, Some(5_000.0)), quota(&[ada, app], RATE, Some(6_000.0))] {
        assert_eq!(alter(client, entry, false).await.error_code, Code::NONE);
    }
    assert_eq!(values(client, Some((app, 0)), false).await, [5_000.0, 6_000.0]);
    assert_eq!(values(client, Some((app, 0)), true).await, [5_000.0]);
    assert_eq!(values(client, Some((ada, 0)), false).await, [6_000.0]);
}

/// Returns a request entry that sets the SCRAM-SHA-256 password of `user` to `pencil`. Salt and iteration count are
/// those of the example in RFC 7677.
fn pencil(user: &str) -> ScramCredentialUpsertion {
    let bytes = |text| STANDARD.decode(text).expect("base64").into();
    ScramCredentialUpsertion {
        name: user.into(),
        mechanism: 1,
        iterations: 4_096,
        salt: bytes("W22ZaJ0SNY7soEsUEjb6gQ=="),
        salted_password: bytes("xKSVEDI6tPlSysH6mUQZOeeOp01r6B3fcJbodRPcYV0="),
    }
}

/// Sends `AlterUserScramCredentials` and returns each user's error code, sorted by user name.
async fn alter_users(
    client: &mut Client,
    deleted: &[(&str, i8)],
    upsertions: Vec<ScramCredentialUpsertion>,
) -> Vec<Code> {
    let deletions = deleted.iter().map(|&(name, mechanism)| ScramCredentialDeletion { name: name.into(), mechanism });
    let mut results =
        client.call(0, &AlterUserScramCredentialsRequest { deletions: deletions.collect(), upsertions }).await.results;
    results.sort_by_key(|result| result.user.clone());
    results.iter().map(|result| result.error_code).collect()
}

async fn describe_users(client: &mut Client, names: &[&str]) -> Vec<DescribeUserScramCredentialsResult> {
    let users = Some(names.iter().map(|name| DescribeScramUser { name: (*name).into() }).collect());
    client.call(0, &DescribeUserScramCredentialsRequest { users }).await.results
}

#[tokio::test]
async fn password_is_set_described_and_deleted_beside_refused_ones() {
    let secured = start_secured(&[]).await;
    let root = &mut Client::certified(&secured, ROOT).await;
    let upsertions = vec![
        pencil("ada"),
        ScramCredentialUpsertion { iterations: 4_095, ..pencil("bad-iterations") },
        ScramCredentialUpsertion { mechanism: 2, ..pencil("bad-length") },
        ScramCredentialUpsertion { mechanism: 0, ..pencil("bad-mechanism") },
        pencil("twice"),
        pencil("twice"),
    ];
    let expected = [0, 93, 93, 33, 92, 91].map(Code);
    assert_eq!(alter_users(root, &[("unknown", 1)], upsertions).await, expected);

    let all = describe_users(root, &[]).await;
    assert_eq!((all.len(), &*all[0].user), (1, "ada"));
    assert_eq!(all[0].credential_infos, [CredentialInfo { mechanism: 1, iterations: 4_096 }]);
    let named = describe_users(root, &["ada", "bob", "bob", ROOT]).await;
    let codes: Vec<_> = named.iter().map(|result| result.error_code).collect();
    assert_eq!(codes, [Code::NONE, Code::DUPLICATE_RESOURCE, Code::RESOURCE_NOT_FOUND]);

    let mut ada = Client::anonymous(&secured).await;
    assert_eq!(ada.scram(Hash::Sha256, 2, "ada", "pencil").await.error_code, Code::NONE);
    assert_eq!(Client::anonymous(&secured).await.plain("ada", "pencil").await.error_code, Code::NONE);
    assert_eq!(alter_users(root, &[("ada", 2)], Vec::new()).await, [Code::RESOURCE_NOT_FOUND]);
    assert_eq!(alter_users(root, &[("ada", 1)], Vec::new()).await, [Code::NONE]);
    ada.closed().await;
    assert_eq!(describe_users(root, &[]).await, []);
}

#[tokio::test]
async fn operator_cannot_set_the_password_of_an_administrator() {
    let secured = start_secured(&[]).await;
    secured.add_acls(vec![allow("operator", AclOperation::Alter, ResourceType::Cluster, "")]).await;
    let operator = &mut Client::certified(&secured, "operator").await;
    let codes = alter_users(operator, &[], vec![pencil("ada"), pencil(ROOT)]).await;
    assert_eq!(codes, [Code::NONE, Code::CLUSTER_AUTHORIZATION_FAILED]);
}
