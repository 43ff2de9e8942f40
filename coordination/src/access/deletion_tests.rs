//! Tests that deleting a user grants nothing, and leaves nothing to a later user of its name.

use flowstone_basics::levels::gates;
use flowstone_protocol::pb::AclOperation::Read;
use flowstone_protocol::pb::{Existence, PrincipalChange};
use flowstone_protocol::{ErrorCode, Offset, pb};

use super::Authority::Local;
use super::command_tests::{delete, disable, key, with_key};
use super::testing::{Cluster, allow, change, grant};
use super::{AccessRules, Operation, Resource};
use crate::metadata::commands::{MetadataCommand, SpaceCommand};

const ANN: &str = "User:ann";
const LEVEL: i32 = gates::REVOKED_NAMES.level().cast_signed();

/// Returns a cluster in which Ann has a password, and every user may read `news`.
fn with_ann(level: i32) -> Cluster {
    let mut cluster = Cluster::at_level(level);
    cluster.principals(Local, [with_key(ANN, key(1))]).expect("valid");
    cluster.acls(&[allow("User:*", Read, "news")], &[]).expect("valid");
    cluster
}

fn reads(cluster: &Cluster, topic: &str) -> bool {
    cluster.rules().authorize(&[ANN.to_owned()], None, Operation::Read, Resource::Topic(topic)).is_allowed()
}

fn deny(cluster: &mut Cluster, principal: &str) {
    cluster.acls(&[pb::Acl { denies: true, ..allow(principal, Read, "news") }], &[]).expect("valid");
}

#[test]
fn name_of_a_restricted_user_stays_revoked_or_the_deletion_is_refused() {
    let restrictions: [fn(&mut Cluster); 4] = [
        |cluster| assert_eq!(cluster.principals(Local, [disable(ANN, true)]), Ok(1)),
        |cluster| deny(cluster, ANN),
        |cluster| {
            cluster.principals(Local, [grant(ANN, "temps")]).expect("valid");
            deny(cluster, "Role:temps");
        },
        |cluster| assert_eq!(cluster.quotas(&[(ANN, "requests", Some(1))]), Ok(1)),
    ];
    for (row, restrict) in restrictions.into_iter().enumerate() {
        let (mut older, mut cluster) = (with_ann(LEVEL - 1), with_ann(LEVEL));
        restrict(&mut older);
        assert_eq!(older.principals(Local, [delete(ANN)]).map_err(|it| it.code), Err(ErrorCode::Unsupported), "{row}");
        restrict(&mut cluster);
        cluster.principals(Local, [delete(ANN)]).expect("deleted");
        assert!(!reads(&cluster, "news") && cluster.rules().principals().next().is_none(), "{row}");
        assert_eq!(cluster.restored().access(), cluster.rules());
        let restored = AccessRules::default().missing_from(cluster.rules(), Offset::new(0));
        assert!(format!("{restored:?}").contains("is_deleted: true"), "{row}");
    }
}

#[test]
fn revoked_name_logs_in_again_only_once_it_is_created_or_enabled() {
    let with = |existence: Existence, change| PrincipalChange { existence: existence.into(), ..change };
    for (next, is_accepted, logs_in) in [
        (with(Existence::New, change(ANN)), true, true),
        (with(Existence::Existing, disable(ANN, false)), true, true),
        (with_key(ANN, key(2)), true, true),
        (grant(ANN, "staff"), true, false),
        (delete(ANN), true, false),
        (with(Existence::Existing, delete(ANN)), false, false),
        (with(Existence::Existing, with_key(ANN, key(2))), false, false),
    ] {
        let mut cluster = with_ann(LEVEL);
        let no_password = PrincipalChange { remove_keys: vec![key(1).hash], ..change(ANN) };
        cluster.principals(Local, [no_password, delete(ANN)]).expect("deleted");
        let result = cluster.principals(Local, [next.clone()]);
        assert_eq!((result.is_ok(), reads(&cluster, "news")), (is_accepted, logs_in), "{next:?}");
    }
}

#[test]
fn new_user_inherits_no_acl_quota_or_space() {
    let mut cluster = with_ann(LEVEL);
    cluster.acls(&[allow(ANN, Read, "salaries")], &[]).expect("valid");
    let entities = [ANN, "ClientId:job@User:ann", "User:bob"];
    cluster.quotas(&entities.map(|entity| (entity, "requests", Some(1)))).expect("valid");
    let space = pb::Space { name: "ads".into(), prefix: "ads.".into(), owner: ANN.into(), ..Default::default() };
    cluster.run(MetadataCommand::Space(Box::new(SpaceCommand::Create(space)))).expect("created");
    let readable = |cluster: &Cluster| ["news", "salaries", "ads.clicks"].map(|topic| reads(cluster, topic));
    assert_eq!(readable(&cluster), [true; 3]);

    cluster.principals(Local, [delete(ANN), with_key(ANN, key(2))]).expect("replaced");
    assert_eq!(readable(&cluster), [true, false, false]);
    assert_eq!(Vec::from_iter(cluster.rules().quota_entities()), ["User:bob"]);
    cluster.principals(Local, [delete(ANN)]).expect("deleted");
    assert_eq!(cluster.rules().principal(ANN), None, "nothing has held this user back");
}
