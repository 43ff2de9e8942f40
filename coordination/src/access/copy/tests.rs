//! Tests how copies of users, ACLs and quotas follow a source.

use flowstone_basics::levels::gates;
use flowstone_protocol::internal::MetadataRecord;
use flowstone_protocol::pb;
use flowstone_protocol::pb::AclOperation::{All, Create, Read, Write};

use super::CopyPlan;
use super::plan::STEP_MAX;
use crate::access::testing::{Cluster, allow, change, grant};
use crate::access::{AccessRules, Authority, Operation, Resource};
use crate::coordinator::StateMachine;
use crate::metadata::commands::check_access_copy;

fn acls(acls: &[pb::Acl]) -> pb::AccessLists {
    pb::AccessLists {
        acls: Some(pb::ListAclsResponse { acls: acls.to_vec(), copied: Vec::new() }),
        ..Default::default()
    }
}

fn users(users: &[(&str, u8, &[&str])]) -> pb::AccessLists {
    let described = users.iter().map(|(name, password, roles)| pb::PrincipalDescription {
        principal: format!("User:{name}"),
        keys: vec![key(*password)],
        roles: roles.iter().map(ToString::to_string).collect(),
        ..Default::default()
    });
    let principals = Some(pb::ListPrincipalsResponse { principals: described.collect(), ..Default::default() });
    pb::AccessLists { principals, ..Default::default() }
}

fn quotas(limits: &[(&str, &str, u64)]) -> pb::AccessLists {
    let quotas = limits.iter().map(|&(entity, key, value)| pb::Quota {
        entity: entity.into(),
        key: key.into(),
        value: Some(value),
    });
    pb::AccessLists {
        quotas: Some(pb::ListQuotasResponse { quotas: quotas.collect(), copied: Vec::new() }),
        ..Default::default()
    }
}

fn key(password: u8) -> pb::ScramKey {
    let bytes = bytes::Bytes::from(vec![password; 32]);
    pb::ScramKey { hash: 1, salt: bytes.clone(), iterations: 4096, stored_key: bytes.clone(), server_key: bytes }
}

fn deny(principal: &str, operation: pb::AclOperation, topic: &str) -> pb::Acl {
    pb::Acl { denies: true, ..allow(principal, operation, topic) }
}

/// Makes one step for `mirror`, whose copier logs in as `copier`.
fn copy_as(cluster: &mut Cluster, mirror: &str, lists: pb::AccessLists) -> pb::CopyAccessResponse {
    let request = pb::CopyAccessRequest { mirror: mirror.into(), lists: Some(lists), ..Default::default() };
    let (rules, login) = (cluster.rules().clone(), ["User:copier".to_owned()]);
    let plan = CopyPlan::new(&rules, &request, &login, cluster.table.feature_level());
    for record in plan.records(&[7; 32], cluster.table.applied().next().get().unsigned_abs()) {
        cluster.table.apply(MetadataRecord { record: Some(record) }, cluster.table.applied().next()).unwrap();
    }
    assert_eq!(cluster.restored().access(), cluster.rules());
    plan.describe()
}

fn copy(cluster: &mut Cluster, lists: pb::AccessLists) -> pb::CopyAccessResponse {
    copy_as(cluster, "m", lists)
}

fn may_read(rules: &AccessRules, user: &str, topic: &str) -> bool {
    rules.authorize(&[user.to_owned()], None, Operation::Read, Resource::Topic(topic)).is_allowed()
}

#[track_caller]
fn assert_named(lines: &[String], expected: &[&str]) {
    let is_named = |part: &&str| lines.iter().any(|line| line.ends_with(part));
    assert!(lines.len() == expected.len() && expected.iter().all(is_named), "{lines:#?}");
}

#[test]
fn passwords_roles_and_deletions_follow_the_source() {
    let mut cluster = Cluster::new();
    copy(&mut cluster, users(&[("ann", 1, &["admin"]), ("bob", 1, &["a"]), ("eve", 1, &[])]));
    let version = |cluster: &Cluster, name| cluster.rules().principal(name).unwrap().credential_version;
    let before = [version(&cluster, "User:ann"), version(&cluster, "User:bob")];
    assert!(cluster.rules().decoy_key().is_some());

    let changed = users(&[("ann", 2, &["admin"]), ("bob", 1, &[])]);
    let changes = copy(&mut cluster, changed.clone()).changes;
    assert_eq!(changes, ["User:eve: delete", "User:ann: set password", "User:bob: set roles to []"]);
    assert_eq!(cluster.rules().principal("User:ann").unwrap().keys, [key(2)]);
    assert!(version(&cluster, "User:ann") > before[0] && version(&cluster, "User:bob") == before[1]);
    assert_eq!(copy(&mut cluster, changed), pb::CopyAccessResponse::default());
}

#[test]
fn own_users_and_the_copiers_login_are_named_and_never_changed() {
    let mut cluster = Cluster::new();
    let own = ["User:ops", "User:app", "User:local"]
        .map(|name| pb::PrincipalChange { set_keys: vec![key(9)], ..change(name) });
    cluster.principals(Authority::Local, own).unwrap();
    copy_as(&mut cluster, "other", users(&[("edge", 9, &[])]));
    let before = cluster.rules().clone();

    let answer =
        copy(&mut cluster, users(&[("ops", 1, &["admin"]), ("app", 1, &[]), ("copier", 1, &[]), ("edge", 9, &[])]));
    assert_named(&answer.problems, &["copied: User:app, User:ops"]);
    assert_named(&answer.notes, &["as them: User:copier", "copied: User:edge", "there too: User:local"]);
    assert_named(&copy(&mut cluster, users(&[])).notes, &["there too: User:app, User:local, User:ops"]);
    assert_eq!(*cluster.rules(), before);

    copy(&mut cluster, users(&[("bob", 1, &[])]));
    cluster.principals(Authority::Local, [grant("User:bob", "viewer")]).unwrap();
    assert_named(&copy(&mut cluster, users(&[("bob", 2, &[])])).problems, &["User:bob"]);
    assert_eq!(cluster.rules().principal("User:bob").unwrap().keys, [key(1)]);
}

#[test]
fn revoked_acl_goes_but_an_own_one_stays_and_an_absent_list_changes_nothing() {
    let mut cluster = Cluster::new();
    cluster.set_mode(Authority::Local, Some("enforce")).unwrap();
    let [own, copied] = ["own", "copied"].map(|topic| allow("User:*", Read, topic));
    cluster.acls(std::slice::from_ref(&own), &[]).unwrap();
    assert_named(&copy(&mut cluster, acls(&[own, copied])).notes, &["allow User:* read topic `own`"]);
    let readable = |cluster: &Cluster| ["own", "copied"].map(|topic| may_read(cluster.rules(), "User:ann", topic));
    copy(&mut cluster, pb::AccessLists::default());
    assert_eq!(readable(&cluster), [true, true]);
    assert_named(&copy_as(&mut cluster, "other", acls(&[deny("Group:guests", Read, "own")])).notes, &["topic `own`"]);

    let mut restored = Cluster::new();
    for record in restored.rules().missing_from(cluster.rules(), restored.table.applied()) {
        restored.table.apply(MetadataRecord { record: Some(record) }, restored.table.applied().next()).unwrap();
    }
    for cluster in [&mut cluster, &mut restored] {
        copy(cluster, acls(&[]));
        assert_eq!(readable(cluster), [true, false]);
    }
}

#[test]
fn own_acl_that_the_source_lacks_is_a_problem_unless_it_is_for_a_user_of_the_destination() {
    let mut cluster = Cluster::new();
    cluster.set_mode(Authority::Local, Some("enforce")).unwrap();
    cluster.principals(Authority::Local, [grant("User:local", "near"), grant("User:fay", "far")]).unwrap();
    let principals = ["User:local", "Role:near", "User:fay", "Role:far", "User:certified", "User:*", "User:copier"];
    cluster.acls(&principals.map(|principal| allow(principal, Write, "t")), &[]).unwrap();
    let answer = copy(&mut cluster, acls(&[allow("User:fay", Read, "t")]));
    let named = |lines: &[String]| Vec::from_iter(principals.into_iter().filter(|name| lines.concat().contains(name)));
    assert_eq!(named(&answer.problems), ["User:fay", "Role:far", "User:certified", "User:*"], "{answer:?}");
    assert_eq!(named(&answer.notes), ["User:local", "Role:near"], "{answer:?}");
}

#[test]
fn denial_that_cannot_be_stored_takes_the_permissions_that_it_limits_along() {
    let prefix = |acl| pb::Acl { is_prefix: true, ..acl };
    let on_cluster = |acl| pb::Acl { resource_type: pb::ResourceType::Cluster.into(), name: String::new(), ..acl };
    for (denial, permission, is_copied) in [
        (deny("User:ann", Read, "pay"), allow("User:ann", Read, "pay"), false),
        (deny("User:ann", Read, "pay"), allow("User:*", All, "*"), false),
        (deny("User:*", All, "pay"), prefix(allow("User:ann", Read, "pa")), false),
        (prefix(deny("Team:a", Read, "pa")), allow("User:ann", Read, "pay"), false),
        (deny("User:ann", Read, "pay"), allow("Role:a", Read, "pay"), false),
        (deny("User:ann", Create, "pay"), on_cluster(allow("User:ann", Create, "")), false),
        (deny("User:ann", Read, "pay"), allow("User:bob", Read, "pay"), true),
        (deny("User:ann", Read, "pay"), allow("User:ann", Write, "pay"), true),
        (deny("User:ann", Read, "pay"), allow("User:ann", Read, "payroll"), true),
    ] {
        let mut cluster = Cluster::new();
        copy(&mut cluster, acls(std::slice::from_ref(&permission)));
        let denial = pb::Acl { host: "10.0.0.0/8".into(), ..denial };
        let problems = copy(&mut cluster, acls(&[denial.clone(), permission.clone()])).problems;
        let found = (cluster.rules().acls().count(), problems.len());
        assert_eq!(found, if is_copied { (1, 1) } else { (0, 2) }, "{denial:?} {permission:?} {problems:?}");
    }
    let of_token = pb::Acl { resource_type: 6, ..deny("User:*", All, "*") };
    let answer = copy(&mut Cluster::new(), acls(&[of_token, allow("User:*", Read, "*")]));
    assert_eq!((answer.changes.len(), answer.problems.len()), (1, 0), "{answer:?}");
}

#[test]
fn no_step_allows_what_is_denied_before_and_after() {
    let mut cluster = Cluster::new();
    let users = || (0..STEP_MAX).map(|number| format!("User:{number}"));
    let state = |open: &str| {
        let denials = users().map(|user| deny(&user, Read, open));
        acls(&Vec::from_iter(denials.chain([allow("User:*", Read, open)])))
    };
    for (open, steps) in [("a", 2), ("b", 3)] {
        for step in 1..=steps {
            assert_eq!(copy(&mut cluster, state(open)).changes_left == 0, step == steps);
            assert!(
                !users().any(|user| may_read(cluster.rules(), &user, "a") || may_read(cluster.rules(), &user, "b"))
            );
        }
        assert!(may_read(cluster.rules(), "User:other", open));
    }
}

#[test]
fn quotas_on_work_are_set_and_copied() {
    let source = [("User:a", "request_percentage", 2), ("ClientId:app", "controller_mutation_rate", 3)];
    let mut cluster = Cluster::new();
    copy(&mut cluster, quotas(&source));
    cluster.quotas(&[("User:b", "controller_mutation_rate", Some(1))]).unwrap();
    assert_eq!(cluster.restored().access().quotas().len(), 3);
}

#[test]
fn revoked_name_is_copied_and_the_destinations_own_is_not_replaced() {
    let ann =
        pb::PrincipalDescription { principal: "User:ann".into(), disabled: true, deleted: true, ..Default::default() };
    let principals = Some(pb::ListPrincipalsResponse { principals: vec![ann], ..Default::default() });
    let revoked = pb::AccessLists { principals, ..Default::default() };
    let level = gates::REVOKED_NAMES.level().cast_signed();
    for (level, is_deleted) in [(level - 1, false), (level, true)] {
        let mut cluster = Cluster::at_level(level);
        copy_as(&mut cluster, "m", users(&[("ann", 1, &[])]));
        copy_as(&mut cluster, "m", revoked.clone());
        let ann = cluster.rules().principal("User:ann").unwrap();
        assert_eq!((ann.disabled, ann.is_deleted, ann.keys.len()), (true, is_deleted, 0));
        assert_eq!(copy_as(&mut cluster, "m", revoked.clone()).changes, [""; 0]);
    }

    let (mut cluster, deletion) =
        (Cluster::at_level(level), pb::PrincipalChange { delete: true, ..change("User:ann") });
    cluster.principals(Authority::Local, [change("User:ann"), deletion]).unwrap();
    let step = copy_as(&mut cluster, "m", users(&[("ann", 1, &[])]));
    assert!(step.changes.is_empty() && step.problems[0].contains("enable them there"), "{step:?}");
}

#[test]
fn quotas_follow_except_own_ones_and_the_copiers() {
    let mut cluster = Cluster::new();
    cluster.quotas(&[("User:own", "requests", Some(1))]).unwrap();
    let source = [
        ("User:own", "requests", 2),
        ("User:copier", "requests", 2),
        ("User:a", "requests", 2),
        ("Ip:*", "connections", 9),
    ];
    let answer = copy(&mut cluster, quotas(&source));
    assert_named(&answer.problems, &["User:own"]);
    assert_named(&answer.notes, &["User:copier"]);
    assert_eq!(cluster.rules().quotas().len(), 3);
    copy(&mut cluster, quotas(&[("User:a", "connections", 3)]));
    assert_eq!(
        cluster.rules().quotas(),
        quotas(&[("User:a", "connections", 3), ("User:own", "requests", 1)]).quotas.unwrap().quotas
    );
}

#[test]
fn quotas_of_client_ids_follow_their_source() {
    let source = ["ClientId:app", "ClientId:*@User:copier", "ClientId:app@User:copier"].map(|it| (it, "requests", 2));
    let (old, mut new) = (Cluster::new(), Cluster::new());
    assert_named(&copy(&mut new, quotas(&source)).notes, &["ClientId:*@User:copier"]);
    assert_eq!(new.rules().copies().quotas_of("m"), ["ClientId:app", "ClientId:app@User:copier"]);
    assert_eq!(old.rules().missing_from(new.rules(), old.table.applied()).len(), 2, "a restore brings them back");
    copy(&mut new, quotas(&[]));
    assert!(!new.rules().has_quotas());
}

#[test]
fn users_and_roles_that_are_not_copied_are_named() {
    let mut cluster = Cluster::new();
    cluster.set_mode(Authority::Local, Some("enforce")).unwrap();
    let created = pb::PrincipalChange { set_keys: vec![key(1)], ..change("User:created") };
    cluster.principals(Authority::Local, [created, grant("User:bare", "a")]).unwrap();
    let lists = acls(&[
        allow("User:plain", Read, "t"),
        allow("User:shop", Read, "t"),
        deny("Role:a", Read, "t"),
        deny("User:CN=x,O=y", Read, "t"),
    ]);
    let password_users = ["User:created", "User:bare", "User:shop"].map(String::from).into();
    let request =
        pb::CopyAccessRequest { mirror: "m".into(), lists: Some(lists), password_users, ..Default::default() };
    let answer = CopyPlan::new(cluster.rules(), &request, &[], cluster.table.feature_level()).describe();
    assert_named(&answer.problems, &["destination: User:bare, User:shop", "Role:a"]);
    assert_named(&answer.notes, &["password: User:plain", "User:CN=x,O=y"]);

    let request = pb::CopyAccessRequest { validate_only: true, ..request };
    assert_eq!(check_access_copy(&cluster.table, &request), Ok(()));
}
