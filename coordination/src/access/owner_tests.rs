//! Tests of what the owner of a space may do.

use flowstone_protocol::pb::ResourceType::{Cluster as Whole, Group, Subject, Topic};
use flowstone_protocol::{ErrorCode, pb};

use super::owners::SPACE_ACLS_MAX;
use super::testing::{Cluster, allow, grant};
use super::{AccessCommand, Authority, Operation, Resource};
use crate::metadata::commands::{MetadataCommand, SpaceCommand};
use crate::metadata::table::FEATURE_LEVEL;

pub(super) const DENIED: Option<ErrorCode> = Some(ErrorCode::PermissionDenied);

/// Returns a cluster in which `ada` owns `ads.` by a role, `pam` owns `pay-`, and `oli` all other names.
pub(super) fn shared() -> Cluster {
    let mut cluster = Cluster::at_level(FEATURE_LEVEL);
    cluster.principals(Authority::Local, [grant("User:ada", "ads")]).expect("granted");
    for (name, prefix, owner) in [("ads", "ads.", "Role:ads"), ("pay", "pay-", "User:pam"), ("others", "", "User:oli")]
    {
        let space = pb::Space { name: name.into(), prefix: prefix.into(), owner: owner.into(), ..Default::default() };
        cluster.run(MetadataCommand::Space(Box::new(SpaceCommand::Create(space)))).expect("created");
    }
    cluster
}

pub(super) fn login(user: &str) -> Vec<String> {
    vec![format!("User:{user}")]
}

fn acl(resource_type: pb::ResourceType, name: &str, is_prefix: bool) -> pb::Acl {
    pb::Acl { resource_type: resource_type.into(), is_prefix, ..allow("User:bob", pb::AclOperation::Read, name) }
}

pub(super) fn change(cluster: &mut Cluster, user: &str, add: Vec<pb::Acl>, remove: Vec<pb::Acl>) -> Option<ErrorCode> {
    let command = AccessCommand::OwnAcls { request: pb::AlterAclsRequest { add, remove }, login: login(user) };
    cluster.run(MetadataCommand::Access(command)).err().map(|error| error.code)
}

#[test]
fn owner_may_do_everything_in_its_space_that_is_not_denied() {
    let mut cluster = shared();
    let denial = pb::Acl { denies: true, ..allow("User:ada", pb::AclOperation::Delete, "ads.kept") };
    cluster.acls(&[denial], &[]).expect("added");
    for (user, resource, expected) in [
        ("ada", Resource::Topic("ads.clicks"), true),
        ("ada", Resource::Group("ads.reader"), true),
        ("ada", Resource::Group("tables.ads.clicks"), true),
        ("ada", Resource::Topic("tables.ads.clicks"), false),
        ("oli", Resource::Group("tables.ads.clicks"), false),
        ("oli", Resource::Group("tables.misc"), true),
        ("ada", Resource::TransactionalId("ads.1"), true),
        ("ada", Resource::Subject("ads.clicks-value"), true),
        ("ada", Resource::Topic("ads.kept"), false),
        ("ada", Resource::Topic("pay-orders"), false),
        ("ada", Resource::Cluster, false),
        ("oli", Resource::Topic("misc"), true),
        ("oli", Resource::Topic("ads.clicks"), false),
        ("oli", Resource::Topic("__audit"), false),
        // The cluster has not created these two yet.
        ("oli", Resource::Topic("__schemas"), false),
        ("oli", Resource::Topic("__usage"), false),
        ("oli", Resource::Topic("_schemas"), true),
        ("oli", Resource::Cluster, false),
        // This is the subject of the topic `pay`.
        ("oli", Resource::Subject("pay-value"), true),
        ("pam", Resource::Subject("pay-value"), false),
    ] {
        for rules in [cluster.rules(), cluster.restored().access()] {
            let decision = rules.authorize(&login(user), None, Operation::Delete, resource);
            assert_eq!(decision.is_allowed(), expected, "{user} {resource}");
        }
    }
    cluster.run(MetadataCommand::Space(Box::new(SpaceCommand::Delete("ads".into())))).expect("deleted");
    assert!(!cluster.rules().owns_a_space(&login("ada")));
}

#[test]
fn owner_changes_only_the_acls_that_lie_wholly_in_its_space() {
    let mut cluster = shared();
    for (user, acl, expected) in [
        ("ada", acl(Topic, "ads.clicks", false), None),
        ("ada", acl(Topic, "ads.", true), None),
        ("ada", acl(Group, "ads.r", true), None),
        ("ada", acl(Group, "tables.ads.", true), None),
        ("ada", acl(Group, "tables.", true), DENIED),
        ("oli", acl(Group, "tables.a", true), DENIED),
        ("oli", acl(Group, "ta", true), DENIED),
        ("oli", acl(Group, "tables.m", true), None),
        ("ada", acl(Subject, "ads.", true), None),
        ("ada", acl(Topic, "ads", true), DENIED),
        ("ada", acl(Topic, "*", false), DENIED),
        ("ada", acl(Topic, "pay-orders", false), DENIED),
        ("ada", acl(Whole, "", false), DENIED),
        ("pam", acl(Topic, "pay-", true), None),
        ("pam", acl(Subject, "pay-", true), DENIED),
        ("oli", acl(Topic, "ads", false), None),
        ("oli", acl(Topic, "misc", true), None),
        ("oli", acl(Topic, "a", true), DENIED),
        ("oli", acl(Topic, "ads.", true), DENIED),
        ("oli", acl(Group, "*", false), DENIED),
        ("oli", acl(Topic, "__audit", false), DENIED),
        ("oli", acl(Topic, "__schemas", false), DENIED),
        ("oli", acl(Topic, "__usage", false), DENIED),
        ("oli", acl(Topic, "__", true), DENIED),
        ("oli", acl(Topic, "_confluent", true), None),
        ("oli", pb::Acl { denies: true, ..acl(Topic, "_", true) }, DENIED),
        ("oli", acl(Whole, "", false), DENIED),
        ("bob", acl(Topic, "misc", false), DENIED),
    ] {
        assert_eq!(change(&mut cluster, user, vec![acl.clone()], Vec::new()), expected, "{user} {acl:?}");
        assert_eq!(change(&mut cluster, user, Vec::new(), vec![acl]), expected, "{user}");
    }
    // An owner may close the door to clients without a login, but not open it.
    let anonymous = || vec![pb::Acl { principal: "User:ANONYMOUS".into(), ..acl(Topic, "ads.clicks", false) }];
    assert_eq!(change(&mut cluster, "ada", anonymous(), Vec::new()), DENIED);
    cluster.acls(&anonymous(), &[]).expect("added");
    assert_eq!(change(&mut cluster, "ada", Vec::new(), anonymous()), None);
    assert_eq!(cluster.rules().acls().count(), 0);
}

#[test]
fn owner_removes_its_own_denial_until_an_administrator_repeats_it() {
    let mut cluster = shared();
    let denial = || vec![pb::Acl { denies: true, ..acl(Topic, "ads.secret", false) }];
    assert_eq!(change(&mut cluster, "ada", denial(), Vec::new()), None);
    cluster.table = cluster.restored();
    assert_eq!(change(&mut cluster, "ada", Vec::new(), denial()), None);

    assert_eq!(change(&mut cluster, "ada", denial(), Vec::new()), None);
    assert_eq!(cluster.acls(&denial(), &[]), Ok(1));
    assert_eq!(change(&mut cluster, "ada", denial(), Vec::new()), None);
    cluster.table = cluster.restored();
    assert_eq!(change(&mut cluster, "ada", Vec::new(), denial()), DENIED);
}

#[test]
fn acls_that_a_new_space_inherits_are_found() {
    let mut cluster = shared();
    let denial = |name| pb::Acl { denies: true, ..acl(Topic, name, true) };
    let left = vec![acl(Topic, "new.", true), acl(Topic, "ne", true), denial("n"), denial("news")];
    assert_eq!(change(&mut cluster, "oli", left, Vec::new()), None);
    let mut within: Vec<_> = cluster.rules().acls_within("new.").map(|acl| acl.name.as_str()).collect();
    within.sort_unstable();
    assert_eq!(within, ["n", "new."]);
    assert_eq!(cluster.rules().acls_reaching_into("new.").map(|acl| acl.name.as_str()).collect::<Vec<_>>(), ["ne"]);
}

#[test]
fn owner_cannot_use_up_the_clusters_acls() {
    let mut cluster = shared();
    let many = (0..SPACE_ACLS_MAX).map(|number| acl(Topic, &format!("ads.{number}"), false)).collect();
    assert_eq!(change(&mut cluster, "ada", many, Vec::new()), None);
    let one_more = || vec![acl(Topic, "ads.more", false)];
    assert_eq!(change(&mut cluster, "ada", one_more(), Vec::new()), Some(ErrorCode::PolicyViolation));
    assert_eq!(change(&mut cluster, "ada", one_more(), vec![acl(Topic, "ads.0", false)]), None);
    assert_eq!(change(&mut cluster, "pam", vec![acl(Topic, "pay-orders", false)], Vec::new()), None);
}
