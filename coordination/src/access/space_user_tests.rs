//! Tests of the users of spaces, of second passwords, and of what ends with an owner.

use flowstone_protocol::pb::AclOperation::Read;
use flowstone_protocol::pb::PrincipalChange;
use flowstone_protocol::{ErrorCode, pb};

use super::command_tests::{delete, disable, key, with_key};
use super::owner_tests::{self, DENIED, login, shared};
use super::space_users::SPACE_USERS_MAX;
use super::testing::{Cluster, allow, change, grant};
use super::{AccessCommand, Authority, Operation, Resource};
use crate::metadata::commands::{MetadataCommand, SpaceCommand};

const APP: &str = "User:ads.app";

fn by_owner(cluster: &mut Cluster, owner: &str, changes: Vec<PrincipalChange>) -> Option<ErrorCode> {
    let command = AccessCommand::OwnUsers { changes, login: login(owner), random: [1; 32] };
    cluster.run(MetadataCommand::Access(command)).err().map(|error| error.code)
}

fn alter(name: &str, change: impl FnOnce(&mut pb::AlterSpaceRequest)) -> MetadataCommand {
    let mut request = pb::AlterSpaceRequest { name: name.into(), ..Default::default() };
    change(&mut request);
    MetadataCommand::Space(Box::new(SpaceCommand::Alter(request)))
}

fn may_read(cluster: &Cluster, user: &str, topic: &str) -> bool {
    cluster.rules().authorize(&login(user), None, Operation::Read, Resource::Topic(topic)).is_allowed()
}

/// Returns a cluster in which `ada` lets `ads.app` and `bob` read `ads.clicks`, and an administrator lets `cem`.
fn granted() -> Cluster {
    let mut cluster = shared();
    assert_eq!(by_owner(&mut cluster, "ada", vec![with_key(APP, key(1))]), None);
    let acls = [APP, "User:bob"].map(|user| allow(user, Read, "ads.clicks"));
    assert_eq!(owner_tests::change(&mut cluster, "ada", acls.into(), Vec::new()), None);
    cluster.acls(&[allow("User:cem", Read, "ads.clicks")], &[]).expect("added");
    cluster.table = cluster.restored();
    cluster
}

#[test]
fn owner_takes_only_free_names_of_its_space_and_gives_them_no_role() {
    let mut cluster = granted();
    cluster.principals(Authority::Local, [change("User:ads.certificate")]).expect("created");
    let acls = [allow("User:ads.token", Read, "pay-orders"), allow("User:ads.inside", Read, "ads.clicks")];
    cluster.acls(&acls, &[]).expect("added");
    cluster.quotas(&[("User:ads.limited", "requests", Some(1))]).expect("set");
    for name in ["bob", "pay-app", "ads.a@b", "ads.certificate", "ads.token", "ads.inside", "ads.limited"] {
        let user = format!("User:{name}");
        for change in [with_key(&user, key(2)), delete(&user)] {
            assert_eq!(by_owner(&mut cluster, "ada", vec![change]), DENIED, "{name}");
        }
    }
    for changes in [
        vec![grant(APP, "viewer")],
        vec![disable(APP, true)],
        vec![change("User:ads.without-password")],
        vec![delete(APP), with_key(APP, key(2))],
    ] {
        assert_eq!(by_owner(&mut cluster, "ada", changes), DENIED);
    }
    assert_eq!(by_owner(&mut cluster, "pam", vec![delete(APP)]), DENIED);
    assert_eq!(by_owner(&mut cluster, "oli", vec![with_key("User:anybody", key(2))]), DENIED);
    cluster.principals(Authority::Local, [grant(APP, "viewer")]).expect_err("the owner would get it");
    cluster.run(alter("pay", |it| it.owner = Some(APP.into()))).expect_err("the owner would get it");
    assert!(!cluster.rules().knows_user(APP), "an owner could shut out the clients of a CA");

    let many = |count: usize| (0..count).map(|n| with_key(&format!("User:ads.{n}"), key(1))).collect();
    assert_eq!(by_owner(&mut cluster, "ada", many(SPACE_USERS_MAX)), Some(ErrorCode::PolicyViolation));
    assert_eq!(by_owner(&mut cluster, "ada", many(SPACE_USERS_MAX - 1)), None);
    assert_eq!(by_owner(&mut cluster, "ada", vec![delete(APP)]), None);
    assert!(cluster.rules().principal(APP).is_none() && !may_read(&cluster, "ads.app", "ads.clicks"));
}

#[test]
fn administrators_denial_of_an_owner_binds_its_users_and_its_own_does_not() {
    let mut cluster = granted();
    let denial = || vec![pb::Acl { denies: true, ..allow("Role:ads", Read, "ads.clicks") }];
    assert_eq!(owner_tests::change(&mut cluster, "ada", denial(), Vec::new()), None);
    assert!(may_read(&cluster, "ads.app", "ads.clicks"));
    cluster.acls(&denial(), &[]).expect("repeated");
    assert!(!may_read(&cluster, "ads.app", "ads.clicks") && may_read(&cluster, "bob", "ads.clicks"));
}

#[test]
fn denial_of_the_owning_role_binds_a_user_whose_maker_has_left() {
    let mut cluster = granted();
    cluster.principals(Authority::Local, [delete("User:ada")]).expect("deleted");
    assert!(may_read(&cluster, "ads.app", "ads.clicks"));
    cluster.acls(&[pb::Acl { denies: true, ..allow("Role:ads", Read, "ads.clicks") }], &[]).expect("added");
    assert!(!may_read(&cluster, "ads.app", "ads.clicks"));
}

#[test]
fn grants_of_an_owner_end_when_it_loses_their_names() {
    let deletion = MetadataCommand::Space(Box::new(SpaceCommand::Delete("ads".into())));
    let new_owner = |takes_over| alter("ads", |it| (it.owner, it.takes_over) = (Some("User:eve".into()), takes_over));
    for (command, stays) in [
        (deletion, false),
        (new_owner(false), false),
        (new_owner(true), true),
        (alter("ads", |it| it.owner = Some(String::new())), false),
        (alter("ads", |it| it.prefix = Some("new.".into())), false),
        (alter("ads", |it| it.add_prefixes = vec!["new.".into()]), true),
        (alter("ads", |it| it.prefix = Some("ads".into())), true),
    ] {
        let (mut cluster, shown) = (granted(), format!("{command:?}"));
        cluster.run(command).expect("changed");
        let readers = ["ads.app", "bob", "cem"].map(|user| may_read(&cluster, user, "ads.clicks"));
        assert_eq!((readers, cluster.rules().principal(APP).is_some()), ([stays, stays, true], stays), "{shown}");
    }
}

#[test]
fn grants_end_with_a_deleted_owner_and_under_a_new_space() {
    let mut cluster = shared();
    for (owner, topic) in [("pam", "pay-orders"), ("oli", "new.x"), ("oli", "misc"), ("ada", "ads.adopted")] {
        assert_eq!(owner_tests::change(&mut cluster, owner, vec![allow("User:bob", Read, topic)], Vec::new()), None);
    }
    cluster.acls(&[allow("User:bob", Read, "ads.adopted")], &[]).expect("repeated");
    cluster.principals(Authority::Local, [delete("User:pam")]).expect("deleted");
    let new = pb::Space { name: "new".into(), prefix: "new.".into(), ..Default::default() };
    for command in [SpaceCommand::Create(new), SpaceCommand::Delete("ads".into())] {
        cluster.run(MetadataCommand::Space(Box::new(command))).expect("changed");
    }
    assert_eq!(Vec::from_iter(cluster.rules().acls().map(|acl| acl.name.as_str())), ["ads.adopted", "misc"]);
}

#[test]
fn each_of_two_passwords_keeps_its_logins_until_it_ends() {
    let mut cluster = granted();
    let versions = |cluster: &Cluster| {
        let restored = cluster.restored();
        let passwords = restored.access().principal(APP).expect("stored").passwords();
        passwords.map(|(_, version)| version).collect::<Vec<_>>()
    };
    let beside = |key| PrincipalChange { keeps_old_password: true, ..with_key(APP, key) };
    let with_old_salt = |byte| pb::ScramKey { salt: key(1).salt, ..key(byte) };
    let first = versions(&cluster)[0];
    let other_salt = pb::ScramKey { salt: vec![9; 5].into(), ..key(2) };
    assert_eq!(by_owner(&mut cluster, "ada", vec![beside(other_salt)]), Some(ErrorCode::InvalidRequest));
    for _repeated in 0..2 {
        assert_eq!(by_owner(&mut cluster, "ada", vec![beside(with_old_salt(2))]), None);
    }
    let both = versions(&cluster);
    assert!(both[0] != first && both[1] == first, "{both:?}");
    assert_eq!(by_owner(&mut cluster, "ada", vec![beside(with_old_salt(3))]), Some(ErrorCode::InvalidRequest));
    assert_eq!(by_owner(&mut cluster, "ada", vec![PrincipalChange { drops_old_password: true, ..change(APP) }]), None);
    assert_eq!(versions(&cluster), [both[0]]);

    assert_eq!(by_owner(&mut cluster, "ada", vec![beside(with_old_salt(3))]), None);
    let before = versions(&cluster);
    cluster.principals(Authority::Local, [disable(APP, true)]).expect("disabled");
    let after = versions(&cluster);
    assert!(after[0] != after[1] && after.iter().all(|version| !before.contains(version)), "{before:?} {after:?}");
    assert_eq!(by_owner(&mut cluster, "ada", vec![with_key(APP, key(4))]), None);
    assert_eq!(versions(&cluster).len(), 1);
}
