//! Tests of [`AccessRules::authorize`]: examples, and a comparison with a model that reads every ACL.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use flowstone_protocol::pb::{self, AclOperation, ResourceType};

use super::testing::{Cluster, allow, change, grant};
use super::{ANONYMOUS, AccessRules, Authority, Decision, Operation, Resource, UNKNOWN_GROUPS};
use crate::metadata::placement::SeededRandom;

fn decide<'a>(rules: &'a AccessRules, user: &str, operation: Operation, topic: &str) -> Decision<'a> {
    rules.authorize(&[user.to_owned()], None, operation, Resource::Topic(topic))
}

#[test]
fn allowing_implies_describing_and_denying_does_not() {
    let mut cluster = Cluster::new();
    let denial = pb::Acl { denies: true, ..allow("User:ann", AclOperation::Write, "orders-eu") };
    let prefix = pb::Acl { is_prefix: true, ..allow("User:ann", AclOperation::Write, "orders-") };
    cluster.acls(&[denial, prefix], &[]).expect("valid");
    let reason = |operation, topic| decide(cluster.rules(), "User:ann", operation, topic).reason();
    assert_eq!(reason(Operation::Write, "orders-us"), "an ACL allows it: allow User:ann write topic `orders-*`");
    assert_eq!(reason(Operation::Write, "orders-eu"), "an ACL denies it: deny User:ann write topic `orders-eu`");
    assert_eq!(reason(Operation::Describe, "orders-eu"), reason(Operation::Write, "orders-us"));
    assert_eq!(reason(Operation::DescribeConfigs, "orders-us"), "no ACL allows it");
    assert_eq!(reason(Operation::Write, "orders"), "no ACL allows it");
}

#[test]
fn wildcards_allow_nothing_to_anonymous_clients_or_on_internal_topics() {
    let mut cluster = Cluster::new();
    let all = ["*", "__audit", "__cluster_metadata"].map(|topic| allow("User:*", AclOperation::All, topic));
    cluster.acls(&all, &[]).expect("valid");
    cluster.principals(Authority::Admin, [grant("User:root", "admin")]).expect("valid");
    let read = |user, topic| decide(cluster.rules(), user, Operation::Read, topic);
    assert!(read("User:ann", "orders").is_allowed() && read("User:ann", "__audit").is_allowed());
    assert_eq!(read(ANONYMOUS, "orders"), Decision::NoAcl);
    assert_eq!(read("User:ann", "__consumer_offsets"), Decision::InternalTopic);
    assert_eq!(read("User:ann", "__cluster_metadata"), Decision::MetadataLog);
    assert_eq!(read("User:root", "__cluster_metadata"), Decision::Admin);
}

#[test]
fn subject_follows_its_own_acls_and_those_of_its_topic() {
    use Operation::{Delete, Describe, Write};

    let on_subject = |acl| pb::Acl { resource_type: ResourceType::Subject.into(), ..acl };
    let denial = |acl| pb::Acl { denies: true, ..acl };
    let acls = [
        allow("User:ann", AclOperation::Write, "orders"),
        allow("User:ann", AclOperation::Read, "*"),
        on_subject(pb::Acl { is_prefix: true, ..allow("User:ann", AclOperation::Write, "s") }),
        denial(allow("User:ann", AclOperation::Write, "salaries")),
        allow("User:bob", AclOperation::All, "orders"),
        on_subject(denial(allow("User:bob", AclOperation::Write, "*"))),
    ];
    let mut cluster = Cluster::new();
    cluster.acls(&acls, &[]).expect("valid");
    let table = cluster.restored();
    for (user, operation, resource, is_allowed) in [
        ("User:ann", Write, Resource::Subject("orders-value"), true),
        ("User:ann", Write, Resource::Subject("orders-key"), true),
        ("User:ann", Write, Resource::Subject("orders"), false),
        ("User:ann", Delete, Resource::Subject("orders-key"), false),
        ("User:ann", Describe, Resource::Subject("clicks-value"), true),
        ("User:ann", Write, Resource::Subject("clicks-value"), false),
        ("User:ann", Describe, Resource::Subject("common.proto"), false),
        ("User:ann", Describe, Resource::Subject("no topic-value"), false),
        ("User:ann", Describe, Resource::Subject("-value"), false),
        ("User:ann", Describe, Resource::Subject("shared.proto"), true),
        ("User:ann", Write, Resource::Subject("sales-value"), true),
        ("User:ann", Write, Resource::Topic("sales"), false),
        ("User:ann", Write, Resource::Subject("salaries-value"), false),
        ("User:bob", Write, Resource::Subject("orders-value"), false),
        ("User:bob", Describe, Resource::Subject("orders-value"), true),
        ("User:bob", Write, Resource::Topic("orders"), true),
    ] {
        let decision = table.access().authorize(&[user.to_owned()], None, operation, resource);
        assert_eq!(decision.is_allowed(), is_allowed, "{user} {operation} {resource}: {decision:?}");
    }
}

fn deny(principal: &str, topic: &str) -> pb::Acl {
    pb::Acl { denies: true, ..allow(principal, AclOperation::Read, topic) }
}

#[test]
fn wildcard_denials_cover_anonymous_clients_and_internal_topics() {
    let mut cluster = Cluster::new();
    let allowed = [allow(ANONYMOUS, AclOperation::Read, "*"), allow("User:*", AclOperation::Read, "__audit")];
    cluster.acls(&allowed, &[]).expect("valid");
    cluster.acls(&[deny("User:*", "salaries"), deny("User:bob", "*")], &[]).expect("valid");
    let may_read = |user, topic| decide(cluster.rules(), user, Operation::Read, topic).is_allowed();
    assert!(may_read(ANONYMOUS, "weather") && !may_read(ANONYMOUS, "salaries"));
    assert!(may_read("User:ann", "__audit") && !may_read("User:bob", "__audit"));
}

#[test]
fn client_with_unknown_groups_gets_the_denials_of_all_groups_and_none_of_their_permissions() {
    let mut cluster = Cluster::new();
    let allowed = ["weather", "salaries", "plans", "drafts"].map(|topic| allow("User:*", AclOperation::Read, topic));
    cluster.acls(&allowed, &[]).expect("valid");
    let denied = [deny("Group:temps", "salaries"), deny("Role:guest", "plans"), deny("Role:of-bob", "drafts")];
    cluster.acls(&denied, &[]).expect("valid");
    cluster.acls(&[allow("Group:temps", AclOperation::Read, "shifts")], &[]).expect("valid");
    let grants = [grant("Group:visitors", "guest"), grant("Group:ops", "admin"), grant("User:bob", "of-bob")];
    cluster.principals(Authority::Admin, grants).expect("valid");
    let principals = ["User:ann".to_owned(), UNKNOWN_GROUPS.to_owned()];
    for (topic, expected) in
        [("weather", true), ("drafts", true), ("salaries", false), ("plans", false), ("shifts", false)]
    {
        let decision = cluster.rules().authorize(&principals, None, Operation::Read, Resource::Topic(topic));
        assert_eq!(decision.is_allowed(), expected, "{topic}: {decision:?}");
    }
}

#[test]
fn decision_reads_only_acls_that_cover_the_resource() {
    let mut cluster = Cluster::new();
    let acls = (0..super::ACLS_MAX).map(|number| pb::Acl {
        is_prefix: number % 2 == 1,
        ..allow("User:ann", AclOperation::Read, &format!("t{number}"))
    });
    cluster.acls(&Vec::from_iter(acls), &[]).expect("at the limit");
    let mut visited = Vec::new();
    let acls = cluster.rules().acls.of("User:ann").expect("she has some");
    acls.visit((Resource::Topic("t31234"), false), None, &mut |acl| visited.push(acl.name.as_str()));
    assert_eq!(visited, ["t31234", "t3", "t31", "t3123"]);
}

/// Naive reference model of the access rules, against which the tests compare the real implementation.
#[derive(Default)]
struct Model {
    acls: Vec<pb::Acl>,
    roles: BTreeSet<(&'static str, &'static str)>,
    disabled: BTreeSet<&'static str>,
}

/// Normalizes an ACL's host: an empty host becomes `*`, and an IPv4-mapped IPv6 address becomes plain IPv4.
fn plain_host(host: &str) -> &str {
    if host.is_empty() { "*" } else { host.trim_start_matches("::ffff:") }
}

impl Model {
    /// Returns whether the ACLs of the principals in `names` allow the operation from `host`; `None` if no ACL matches.
    fn by_acls(&self, names: &[String], host: &str, operation: Operation, resource: Resource<'_>) -> Option<bool> {
        use AclOperation::{All, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};

        let (resource_type, name) = resource.to_pb();
        let is_internal = resource_type == ResourceType::Topic && INTERNAL.contains(&name);
        let matching = self.acls.iter().filter(|acl| {
            let is_pattern_used = acl.denies || !is_internal;
            let is_named = match acl.is_prefix {
                true => is_pattern_used && name.starts_with(&acl.name),
                false => acl.name == name || (is_pattern_used && acl.name == "*"),
            };
            let is_of_group = acl.principal.starts_with("Group:")
                || self
                    .roles
                    .iter()
                    .any(|(holder, role)| holder.starts_with("Group:") && acl.principal == format!("Role:{role}"));
            let may_be_meant =
                acl.principal == "User:*" || (is_of_group && names.iter().any(|name| name == UNKNOWN_GROUPS));
            let is_operation = match (acl.operation(), operation.to_pb()) {
                (All, _) => true,
                (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs) => !acl.denies,
                (given, needed) => given == needed,
            };
            let is_host = acl.host == "*" || acl.host == plain_host(host);
            (names.contains(&acl.principal) || (acl.denies && may_be_meant))
                && acl.resource_type() == resource_type
                && is_named
                && is_operation
                && is_host
        });
        matching.map(|acl| !acl.denies).min()
    }

    fn allows(&self, principals: &[String], host: &str, operation: Operation, resource: Resource<'_>) -> bool {
        let mut names = principals.to_vec();
        let roles = self.roles.iter().filter(|(holder, _)| principals.iter().any(|name| name == holder));
        names.extend(roles.map(|(_, role)| format!("Role:{role}")));
        names.extend((principals[0] != ANONYMOUS).then(|| "User:*".to_owned()));
        let has = |role: &str| names.iter().any(|name| name == role);
        if self.disabled.contains(principals[0].as_str()) {
            return false;
        }
        if has("Role:admin") || (operation, resource) == (Operation::Read, Resource::Topic("__cluster_metadata")) {
            return has("Role:admin");
        }
        self.by_acls(&names, host, operation, resource).unwrap_or_else(|| match (operation, resource) {
            (Operation::Describe | Operation::DescribeConfigs, _) => has("Role:viewer"),
            (Operation::Create, Resource::Topic(name)) if !INTERNAL.contains(&name) => {
                self.by_acls(&names, host, operation, Resource::Cluster) == Some(true)
            }
            _ => false,
        })
    }
}

const INTERNAL: [&str; 2] = ["__audit", "__cluster_metadata"];
const NAMES: [&str; 9] = ["a", "ab", "abc", "b", "_", "__", "__audit", "__cluster_metadata", "*"];
const HOSTS: [&str; 6] = ["", "", "*", "10.0.0.1", "::ffff:10.0.0.1", "2001:db8::1"];
const TYPES: [ResourceType; 5] = [
    ResourceType::Topic,
    ResourceType::Topic,
    ResourceType::Group,
    ResourceType::TransactionalId,
    ResourceType::Cluster,
];

fn pick<T: Copy>(draws: &mut SeededRandom, choices: &[T]) -> T {
    choices[draws.next() as usize % choices.len()]
}

fn any_acl(draws: &mut SeededRandom) -> pb::Acl {
    let resource_type = pick(draws, &TYPES);
    let name = match resource_type {
        ResourceType::Cluster => "",
        ResourceType::Group if pick(draws, &[true, false, false]) => "ä",
        _ => pick(draws, &NAMES),
    };
    let principals = ["User:ann", "User:bob", "User:*", ANONYMOUS, "Group:staff", "Role:staff", "Role:viewer"];
    pb::Acl {
        principal: pick(draws, &principals).to_owned(),
        host: pick(draws, &HOSTS).to_owned(),
        operation: pick(draws, &[2, 2, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]),
        resource_type: resource_type.into(),
        name: name.to_owned(),
        is_prefix: !["", "*"].contains(&name) && pick(draws, &[true, false]),
        denies: pick(draws, &[true, false, false]),
    }
}

/// Applies the same random change of the access rules to the test cluster and to the reference model.
fn change_both(cluster: &mut Cluster, model: &mut Model, draws: &mut SeededRandom) {
    let holder = pick(draws, &["User:ann", "User:bob", "Group:staff"]);
    let role = pick(draws, &["admin", "viewer", "viewer", "staff", "staff", "staff"]);
    let changed = match draws.next() % 12 {
        0 => {
            model.roles.insert((holder, role));
            cluster.principals(Authority::Local, [grant(holder, role)])
        }
        1 => {
            model.roles.remove(&(holder, role));
            let revoke = pb::PrincipalChange { revoke_roles: vec![role.to_owned()], ..change(holder) };
            cluster.principals(Authority::Local, [revoke])
        }
        2 if holder == "User:bob" => {
            let disabled = !model.disabled.remove(holder) && model.disabled.insert(holder);
            cluster.principals(Authority::Local, [pb::PrincipalChange { disabled: Some(disabled), ..change(holder) }])
        }
        3..=5 if !model.acls.is_empty() => {
            let removed = model.acls[draws.next() as usize % model.acls.len()].clone();
            model.acls.retain(|acl| *acl != removed);
            cluster.acls(&[], &[removed])
        }
        _ => {
            let added = [any_acl(draws), any_acl(draws)];
            model.acls.extend(added.iter().map(|acl| pb::Acl { host: plain_host(&acl.host).into(), ..acl.clone() }));
            cluster.acls(&added, &[])
        }
    };
    changed.expect("a valid change");
}

#[test]
fn random_rules_decide_like_the_model() {
    let mut reasons: BTreeMap<String, usize> = BTreeMap::new();
    for seed in 0..40 {
        let mut draws = SeededRandom::from_seed(seed);
        let (mut cluster, mut model) = (Cluster::new(), Model::default());
        for step in 0..80 {
            change_both(&mut cluster, &mut model, &mut draws);
            let rules = cluster.rules();
            for _ in 0..30 {
                let mut principals =
                    vec![pick(&mut draws, &["User:ann", "User:bob", "User:cem", ANONYMOUS]).to_owned()];
                principals.extend(
                    pick(&mut draws, &[None, Some("Group:staff"), Some("Group:staff"), Some(UNKNOWN_GROUPS)])
                        .map(str::to_owned),
                );
                let name = pick(&mut draws, &["a", "ab", "abcd", "b", "c", "äb", "__x", "*", INTERNAL[0], INTERNAL[1]]);
                let resource = Resource::from_pb(pick(&mut draws, &TYPES), name).expect("a type");
                let (host, operation) = (pick(&mut draws, &HOSTS), pick(&mut draws, &Operation::ALL));
                let decision = rules.authorize(&principals, host.parse::<IpAddr>().ok(), operation, resource);
                assert_eq!(
                    decision.is_allowed(),
                    model.allows(&principals, host, operation, resource),
                    "seed {seed}, step {step}: {principals:?} at `{host}`, {operation} {resource}: {decision:?}"
                );
                let reason = decision.reason();
                *reasons.entry(reason.split(':').next().unwrap_or_default().to_owned()).or_default() += 1;
            }
            let allows_anonymous = model.acls.iter().any(|acl| acl.principal == ANONYMOUS && !acl.denies);
            assert_eq!(rules.allows_anonymous(), allows_anonymous, "seed {seed}, step {step}");
        }
        assert_eq!(cluster.restored().access(), cluster.rules(), "seed {seed}");
    }
    assert!(reasons.len() == 8 && reasons.values().all(|count| *count > 100), "every reason occurs: {reasons:?}");
}
