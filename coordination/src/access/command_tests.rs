//! Tests of the commands that change principals, ACLs, quotas and `security.access`, and of storing the resulting state
//! in checkpoints.

use std::sync::Arc;

use flowstone_protocol::pb::{self, AclOperation, PrincipalChange};
use flowstone_protocol::{Error, ErrorCode, TopicId};

use super::Authority::{Admin, Local, Operator};
use super::testing::{Cluster, allow, change, grant};
use super::{ACLS_MAX, ANONYMOUS, AccessCommand, AccessRules, Mode, PRINCIPALS_MAX, QUOTA_ENTITIES_MAX, QuotaKey};
use crate::coordinator::StateMachine;
use crate::metadata::commands::{AlterClusterConfig, MetadataCommand};

/// Returns valid SCRAM-SHA-256 credentials whose salt and keys are filled with `byte`.
pub(super) fn key(byte: u8) -> pb::ScramKey {
    pb::ScramKey {
        hash: pb::ScramHash::Sha256.into(),
        salt: vec![byte; 16].into(),
        iterations: 4096,
        stored_key: vec![byte; 32].into(),
        server_key: vec![byte; 32].into(),
    }
}

pub(super) fn with_key(principal: &str, key: pb::ScramKey) -> PrincipalChange {
    PrincipalChange { set_keys: vec![key], ..change(principal) }
}

pub(super) fn delete(principal: &str) -> PrincipalChange {
    PrincipalChange { delete: true, ..change(principal) }
}

pub(super) fn disable(principal: &str, disabled: bool) -> PrincipalChange {
    PrincipalChange { disabled: Some(disabled), ..change(principal) }
}

fn revoke(principal: &str, role: &str) -> PrincipalChange {
    PrincipalChange { revoke_roles: vec![role.to_owned()], ..change(principal) }
}

fn with_root() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.principals(Local, [with_key("User:root", key(1)), grant("User:root", "admin")]).expect("valid");
    cluster
}

#[track_caller]
fn refused(result: Result<usize, Error>, code: ErrorCode, part: &str) {
    let error = result.expect_err(part);
    assert!(error.code == code && error.message.contains(part), "{code:?} `{part}`: {error:?}");
    assert!(error.message.len() < 500 && !error.message.chars().any(char::is_control), "{error:?}");
}

#[test]
fn invalid_principal_change_refuses_the_whole_command() {
    let mut cluster = with_root();
    let before = Arc::clone(cluster.rules());
    let ann = |key| with_key("User:ann", key);
    for (change, part) in [
        (change("ann"), "is not a principal"),
        (change("User:"), "is empty"),
        (change("User:a\nb"), "control character"),
        (change("User:ann "), "with a space"),
        (change(&format!("User:{}", "x".repeat(30_000))), "the limit is 255"),
        (change(ANONYMOUS), "cannot be created"),
        (change("User:*"), "cannot be created"),
        (change("Role:admin"), "is a role"),
        (grant("Group:*", "staff"), "name one group"),
        (grant("User:ann", "Role:staff"), "write `staff`"),
        (PrincipalChange { grant_roles: (0..33).map(|n| n.to_string()).collect(), ..change("User:ann") }, "33 roles"),
        (with_key("Group:staff", key(1)), "can only have roles"),
        (ann(pb::ScramKey { iterations: 4095, ..key(1) }), "use 4096 to 16384"),
        (ann(pb::ScramKey { iterations: 16_385, ..key(1) }), "use 4096 to 16384"),
        (ann(pb::ScramKey { salt: Vec::new().into(), ..key(1) }), "salt has 0 bytes"),
        (ann(pb::ScramKey { hash: pb::ScramHash::Sha512.into(), ..key(1) }), "must have 64 bytes"),
        (ann(pb::ScramKey { hash: 9, ..key(1) }), "no known hash"),
        (PrincipalChange { existence: pb::Existence::New.into(), ..change("User:root") }, "exists already"),
        (PrincipalChange { existence: pb::Existence::Existing.into(), ..delete("User:ann") }, "does not exist"),
    ] {
        refused(cluster.principals(Local, [grant("User:bob", "staff"), change]), ErrorCode::InvalidRequest, part);
    }
    assert!(Arc::ptr_eq(&before, cluster.rules()));
}

#[test]
fn credential_version_changes_with_keys_and_disabling_only() {
    let mut cluster = Cluster::new();
    let mut seen = vec![0];
    for (change, is_new) in [
        (grant("User:ann", "staff"), false),
        (with_key("User:ann", key(1)), true),
        (with_key("User:ann", key(1)), false),
        (revoke("User:ann", "staff"), false),
        (with_key("User:ann", key(2)), true),
        (disable("User:ann", true), true),
        (disable("User:ann", false), true),
        (delete("User:ann"), false),
        (with_key("User:ann", key(2)), true),
    ] {
        cluster.principals(Operator, [change]).expect("valid");
        let Some(version) = cluster.rules().principal("User:ann").map(|ann| ann.credential_version) else { continue };
        assert!(if is_new { !seen.contains(&version) } else { seen.last() == Some(&version) }, "{version} {seen:?}");
        seen.push(version);
    }
}

#[test]
fn changed_key_ends_the_other_mechanism_and_an_added_key_does_not() {
    let long = |byte: u8| pb::ScramKey {
        hash: pb::ScramHash::Sha512.into(),
        stored_key: vec![byte; 64].into(),
        server_key: vec![byte; 64].into(),
        ..key(byte)
    };
    let mut cluster = Cluster::new();
    for (set_keys, expected) in [
        (vec![key(1)], vec![key(1)]),
        (vec![long(1)], vec![key(1), long(1)]),
        (vec![key(1)], vec![key(1), long(1)]),
        (vec![long(2)], vec![long(2)]),
        (vec![key(2)], vec![key(2), long(2)]),
        (vec![key(3), long(3)], vec![key(3), long(3)]),
    ] {
        cluster.principals(Operator, [PrincipalChange { set_keys, ..change("User:ann") }]).expect("valid");
        assert_eq!(cluster.rules().principal("User:ann").expect("stored").keys, expected);
    }
}

#[test]
fn first_user_creates_the_decoy_key_and_empty_principals_are_not_stored() {
    let mut cluster = Cluster::new();
    cluster.principals(Admin, [grant("Group:staff", "viewer")]).expect("valid");
    cluster.principals(Admin, [revoke("Group:staff", "viewer"), revoke("User:typo", "viewer")]).expect("valid");
    assert_eq!(**cluster.rules(), AccessRules::default());
    cluster.principals(Admin, [change("User:ann")]).expect("valid");
    let first = cluster.rules().decoy_key().expect("created").to_vec();
    cluster.principals(Admin, [delete("User:ann"), change("User:bob")]).expect("valid");
    assert_eq!(cluster.rules().decoy_key(), Some(&*first));
}

#[test]
fn operators_cannot_change_administrators_or_the_mode() {
    let mut cluster = with_root();
    for change in [
        grant("User:ann", "admin"),
        grant("Group:staff", "admin"),
        with_key("User:root", key(2)),
        revoke("User:root", "admin"),
        disable("User:root", true),
        delete("User:root"),
    ] {
        refused(cluster.principals(Operator, [change]), ErrorCode::PermissionDenied, "only administrators");
    }
    cluster.set_mode(Admin, Some("enforce")).expect("root can log in");
    for mode in [Some("observe"), None] {
        refused(cluster.set_mode(Operator, mode), ErrorCode::PermissionDenied, "only the role `admin`");
    }
    assert_eq!(cluster.rules().mode(), Mode::Enforce);
}

#[test]
fn only_the_local_socket_locks_out_the_last_administrator() {
    let no_password = PrincipalChange { remove_keys: vec![pb::ScramHash::Sha256.into()], ..change("User:root") };
    for lock_out in [delete("User:root"), disable("User:root", true), revoke("User:root", "admin"), no_password] {
        refused(with_root().principals(Admin, [lock_out.clone()]), ErrorCode::InvalidRequest, "the last administrator");
        let successor = [lock_out.clone(), with_key("User:ann", key(2)), grant("User:ann", "admin")];
        with_root().principals(Admin, successor).expect("another administrator stays");

        let mut cluster = with_root();
        cluster.principals(Local, [lock_out]).expect("the socket may");
        refused(cluster.set_mode(Admin, Some("enforce")), ErrorCode::InvalidConfig, "no administrator can log in");
        cluster.set_mode(Local, Some("enforce")).expect("the socket may");
    }
}

#[test]
fn mode_is_listed_only_while_it_is_set() {
    let mut cluster = Cluster::new();
    let listed = |cluster: &Cluster| cluster.table.config().entries().any(|(key, ..)| key == "security.access");
    cluster.set_mode(Admin, Some(" observe ")).expect("valid");
    assert_eq!((cluster.rules().mode(), listed(&cluster)), (Mode::Observe, true));
    cluster.set_mode(Admin, None).expect("valid");
    assert_eq!((cluster.rules().mode(), listed(&cluster)), (Mode::Open, false));
}

#[test]
fn invalid_acls_are_refused_and_equal_ones_are_stored_once() {
    let mut cluster = Cluster::new();
    let valid = || allow("User:ann", AclOperation::Read, "orders");
    let of_cluster =
        |name: &str| pb::Acl { resource_type: pb::ResourceType::Cluster.into(), name: name.into(), ..valid() };
    for (acl, part) in [
        (pb::Acl { principal: "Role:*".into(), ..valid() }, "name one role"),
        (pb::Acl { principal: "Role:admin".into(), denies: true, ..valid() }, "no ACL can restrict"),
        (pb::Acl { host: "10.0.0.0/8".into(), ..valid() }, "is not an IP address"),
        (pb::Acl { operation: 1, ..valid() }, "no known operation"),
        (pb::Acl { resource_type: 6, ..valid() }, "no known resource type"),
        (pb::Acl { name: String::new(), is_prefix: true, ..valid() }, "is empty"),
        (pb::Acl { name: "orders-*".into(), ..valid() }, "can never apply"),
        (pb::Acl { name: "*".into(), is_prefix: true, ..valid() }, "can never apply"),
        (of_cluster("prod"), "has no name"),
    ] {
        refused(cluster.acls(&[valid(), acl], &[]), ErrorCode::InvalidRequest, part);
    }
    assert_eq!(cluster.acls(&[of_cluster("kafka-cluster")], &[valid()]), Ok(1));
    assert_eq!(cluster.acls(&[pb::Acl { host: "*".into(), ..of_cluster("") }], &[of_cluster("")]), Ok(0));
    assert_eq!(Vec::from_iter(cluster.rules().acls().map(ToString::to_string)), ["allow User:ann read cluster"]);
}

#[test]
fn own_quota_replaces_the_default_key_by_key() {
    let mut cluster = Cluster::new();
    let limits = [
        ("User:*", "requests", Some(10)),
        ("User:*", "connections", Some(2)),
        ("User:ann", "requests", Some(50)),
        ("Ip:::ffff:10.0.0.7", "requests", Some(7)),
    ];
    cluster.quotas(&limits).expect("valid");
    let rules = cluster.rules();
    let requests = ["User:ann", "User:bob", ANONYMOUS].map(|user| rules.user_limit(user, QuotaKey::Requests));
    assert_eq!((requests, rules.user_limit("User:ann", QuotaKey::Connections)), ([Some(50), Some(10), None], Some(2)));
    assert_eq!(rules.address_limit([10, 0, 0, 7].into(), QuotaKey::Requests), Some(7));
    assert_eq!(rules.quotas()[3].entity, "Ip:10.0.0.7");

    for (limit, part) in [
        (("Role:staff", "requests", Some(1)), "cannot have a quota"),
        (("Ip:localhost", "requests", Some(1)), "is not an IP address"),
        (("User:ann", "request", Some(1)), "did you mean `requests`?"),
        (("User:ann", "requests", Some(0)), "give at least 1"),
    ] {
        refused(cluster.quotas(&[limit]), ErrorCode::InvalidRequest, part);
    }
    cluster.quotas(&limits.map(|(entity, key, _)| (entity, key, None))).expect("valid");
    assert!(!cluster.rules().has_quotas());
}

#[test]
fn quotas_of_client_ids_apply_in_kafkas_order() {
    use super::SharedBy::{ClientId, User, UserAndClientId};

    let order = [
        ("ClientId:app@User:ann", UserAndClientId),
        ("ClientId:*@User:ann", UserAndClientId),
        ("User:ann", User),
        ("ClientId:app@User:*", UserAndClientId),
        ("ClientId:*@User:*", UserAndClientId),
        ("User:*", User),
        ("ClientId:app", ClientId),
        ("ClientId:*", ClientId),
    ];
    let mut cluster = Cluster::new();
    for (value, (entity, _)) in (1..).zip(order) {
        cluster.quotas(&[(entity, "requests", Some(value))]).expect("valid");
    }
    assert_eq!(cluster.restored().access(), cluster.rules());
    let others = [("User:ann", ""), ("User:bob", "x"), (ANONYMOUS, "app"), (ANONYMOUS, "x"), (ANONYMOUS, "")];
    let limits = others.map(|(user, id)| cluster.rules().client_limit(user, id, QuotaKey::Requests).map(|it| it.0));
    assert_eq!(limits, [Some(3), Some(5), Some(7), Some(8), None]);
    for (value, (entity, shared_by)) in (1..).zip(order) {
        assert_eq!(cluster.rules().client_limit("User:ann", "app", QuotaKey::Requests), Some((value, shared_by)));
        cluster.quotas(&[(entity, "requests", None), (entity, "connections", None)]).expect("valid");
    }
    assert!(!cluster.rules().has_quotas());

    for (entity, key, part) in [
        ("ClientId:app", "connections", "a connection has no client id"),
        ("ClientId:", "requests", "is empty"),
        ("ClientId:app@User:", "requests", "is empty"),
    ] {
        refused(cluster.quotas(&[(entity, key, Some(1))]), ErrorCode::InvalidRequest, part);
    }
}

#[test]
fn full_cluster_accepts_replacements_but_no_additions() {
    let mut cluster = Cluster::new();
    let users: Vec<String> = (0..PRINCIPALS_MAX.max(QUOTA_ENTITIES_MAX)).map(|n| format!("User:{n}")).collect();
    cluster.principals(Admin, users[..PRINCIPALS_MAX].iter().map(|user| change(user))).expect("at the limit");
    refused(cluster.principals(Admin, [change("User:ann")]), ErrorCode::InvalidRequest, "the limit is 10000");
    cluster.principals(Admin, [change("User:ann"), delete("User:0")]).expect("a replacement");

    let quotas = users[..QUOTA_ENTITIES_MAX].iter().map(|user| (user.as_str(), "requests", Some(1)));
    cluster.quotas(&Vec::from_iter(quotas)).expect("at the limit");
    refused(cluster.quotas(&[("Ip:*", "requests", Some(1))]), ErrorCode::InvalidRequest, "the limit is 10000");
    cluster.quotas(&[("Ip:*", "requests", Some(1)), ("User:0", "requests", None)]).expect("a replacement");

    let acl = |n: usize| allow(&users[n % users.len()], AclOperation::Read, &n.to_string());
    cluster.acls(&Vec::from_iter((0..ACLS_MAX).map(acl)), &[]).expect("at the limit");
    refused(cluster.acls(&[acl(ACLS_MAX)], &[]), ErrorCode::InvalidRequest, "the limit is 50000");
    cluster.acls(&[acl(ACLS_MAX)], &[acl(0)]).expect("a replacement");
}

#[test]
fn checkpoint_keeps_all_rules() {
    let mut cluster = with_root();
    cluster.principals(Admin, [with_key("User:ann", key(2)), disable("User:ann", true)]).expect("valid");
    let acl = pb::Acl { host: "::1".into(), is_prefix: true, denies: true, ..allow("Role:a", AclOperation::All, "o") };
    cluster.acls(&[acl], &[]).expect("valid");
    cluster.quotas(&[("Ip:::1", "connections", Some(3)), ("User:*", "requests", Some(u64::MAX))]).expect("valid");
    cluster.set_mode(Admin, Some("enforce")).expect("valid");
    let restored = cluster.restored();
    assert_eq!(restored.access(), cluster.rules());
    assert_eq!(restored.checkpoint(), cluster.table.checkpoint());
}

#[test]
fn checkpoint_of_level_1_opens_without_rules_and_stays_the_same() {
    let bootstrapped = [&b"\x12\x16\x0a\x14\x0a\x10"[..], &[9; 16], b"\x10\x01"].concat();
    let configured = b"\x12\x16\x72\x14\x0a\x12\x0a\x09log.level\x12\x05debug";
    let reassigned = [&b"\x12\x16\x5a\x14\x0a\x10"[..], &TopicId::new(1).to_bytes(), b"\x1a\x00"].concat();
    let old = [&b"\x08\x05"[..], &bootstrapped, configured, &reassigned].concat();
    let mut cluster = with_root();
    cluster.table.restore(&old).expect("a valid checkpoint");
    assert_eq!((cluster.table.feature_level(), cluster.table.config().log_level()), (1, Some("debug")));
    assert_eq!(**cluster.rules(), AccessRules::default());
    assert_eq!(cluster.table.checkpoint(), old);
}

#[test]
fn rules_are_replaced_only_when_they_change() {
    let mut cluster = Cluster::new();
    let before = Arc::clone(cluster.rules());
    let set = vec![("log.level".to_owned(), "debug".to_owned())];
    let alter = AlterClusterConfig { set, unset: Vec::new(), authority: Operator, validate_only: false };
    assert_eq!(cluster.run(MetadataCommand::AlterClusterConfig(alter)), Ok(1));
    assert!(Arc::ptr_eq(&before, cluster.rules()));

    let mut cluster = with_root();
    let before = Arc::clone(cluster.rules());
    cluster.principals(Admin, [grant("User:root", "staff")]).expect("valid");
    let memberships = |rules: &AccessRules| rules.memberships(&["User:root".to_owned(), "Group:it".to_owned()]);
    assert_eq!(memberships(&before), ["Group:it", "Role:admin"]);
    assert_eq!(memberships(cluster.rules()), ["Group:it", "Role:admin", "Role:staff"]);
}

#[test]
fn debug_output_has_no_keys() {
    let changes = vec![with_key("User:ann", key(b'Z'))];
    let command = MetadataCommand::Access(AccessCommand::Principals { changes, authority: Admin, random: [b'Z'; 32] });
    let mut cluster = Cluster::new();
    cluster.run(command.clone()).expect("valid");
    let printed = format!("{command:?} {:?} {:?}", cluster.table, cluster.rules().principal("User:ann"));
    assert!(printed.contains("User:ann") && !printed.contains("ZZZ") && !printed.contains("90, 90"), "{printed}");
}
