//! Tests of spaces through gRPC: what owners see and may do, and the limit on disk space.

use flowstone_api::admin_client::AdminClient;
use flowstone_api::mirrors_client::MirrorsClient;
use flowstone_api::queues_client::QueuesClient;
use flowstone_api::security_client::SecurityClient;
use flowstone_api::spaces_client::SpacesClient;
use flowstone_protocol::pb::AclOperation::Read;
use flowstone_protocol::{Error, ErrorCode, pb};
use tonic::transport::Channel;

use crate::single::secured::{Secured, allow};
use crate::single::world::{World, assert_refused, batch, channel, entries, error_of, get, until};

fn answer<T>(result: Result<tonic::Response<T>, tonic::Status>) -> Result<T, Error> {
    result.map(tonic::Response::into_inner).map_err(|status| error_of(&status))
}

/// Creates the space of the names that begin with `name` and a dot. The user `name` owns it.
async fn create_space(channel: Channel, name: &str, limits: pb::SpaceLimits) -> Result<pb::CreateSpaceResponse, Error> {
    let (prefix, owner) = (format!("{name}."), format!("User:{name}"));
    let space = Some(pb::Space { name: name.to_owned(), prefix, owner, limits: Some(limits), ..Default::default() });
    answer(SpacesClient::new(channel).create_space(pb::CreateSpaceRequest { space, validate_only: false }).await)
}

async fn create_topic(channel: &Channel, name: &str) -> Result<pb::CreateTopicResponse, Error> {
    let request = pb::CreateTopicRequest { name: name.to_owned(), partitions: 1, ..Default::default() };
    answer(AdminClient::new(channel.clone()).create_topic(request).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn owner_manages_its_space_and_reaches_no_other() {
    let secured = Secured::start(&[]).await;
    let limits = pb::SpaceLimits { partitions: Some(1), ..Default::default() };
    for name in ["ads", "pay"] {
        create_space(secured.local.clone(), name, limits).await.expect("created");
    }
    let (ads, pay) = (secured.channel(Some("ads")).await, secured.channel(Some("pay")).await);
    create_topic(&ads, "ads.clicks").await.expect("created");
    assert_refused(create_topic(&ads, "ads.more").await, ErrorCode::PolicyViolation, "1 of its 1 partitions");
    assert_refused(create_topic(&ads, "pay.orders").await, ErrorCode::PermissionDenied, "may not");
    create_topic(&pay, "pay.orders").await.expect("created");
    assert_refused(create_space(ads.clone(), "new", limits).await, ErrorCode::PermissionDenied, "may not");
    let source = Some(pb::MirrorSource { cluster_id: "far".into(), topic: "t".into(), topic_id: vec![7; 16].into() });
    let copy =
        pb::CreateMirrorTopicRequest { mirror: "m".into(), source, name: "ads.copy".into(), ..Default::default() };
    let copied = MirrorsClient::new(ads.clone()).create_mirror_topic(copy).await;
    assert_refused(answer(copied), ErrorCode::PermissionDenied, "exempt from the limits");

    let mut security = SecurityClient::new(ads.clone());
    let sharing = |topic| {
        let add = vec![allow("pay", Read, pb::ResourceType::Topic, topic)];
        pb::AlterAclsRequest { add, remove: Vec::new() }
    };
    secured.add_acls(vec![allow("bob", Read, pb::ResourceType::Topic, "pay.orders")]).await;
    security.alter_acls(sharing("ads.clicks")).await.expect("shared");
    assert_refused(answer(security.alter_acls(sharing("*")).await), ErrorCode::PermissionDenied, "outside the spaces");
    let acls = answer(security.list_acls(pb::ListAclsRequest::default()).await).expect("listed").acls;
    assert_eq!(acls.iter().map(|acl| acl.name.as_str()).collect::<Vec<_>>(), ["ads.clicks"]);
    let shared = pb::DescribeTopicRequest { name: "ads.clicks".into() };
    AdminClient::new(pay).describe_topic(shared).await.expect("described");

    let mut spaces = SpacesClient::new(ads);
    let listed = answer(spaces.list_spaces(pb::ListSpacesRequest::default()).await).expect("listed");
    assert_eq!((listed.spaces.len(), listed.is_complete), (1, false));
    assert_eq!(listed.spaces[0].reached, [i32::from(pb::SpaceLimit::Partitions)]);
    let foreign = spaces.describe_space(pb::DescribeSpaceRequest { name: "pay".into() }).await;
    assert_refused(answer(foreign), ErrorCode::UnknownSpace, "`pay`");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn owner_cannot_grow_a_mirror_topic_beyond_its_limit() {
    let secured = Secured::start(&[]).await;
    let limits = pb::SpaceLimits { partitions: Some(2), ..Default::default() };
    create_space(secured.local.clone(), "ads", limits).await.expect("created");
    let source = Some(pb::MirrorSource { cluster_id: "far".into(), topic: "t".into(), topic_id: vec![7; 16].into() });
    let (mirror, name) = ("m".to_owned(), "ads.copy".to_owned());
    let copy = pb::CreateMirrorTopicRequest { mirror, source, name, partitions: 1, ..Default::default() };
    MirrorsClient::new(secured.local.clone()).create_mirror_topic(copy).await.expect("created");

    let growth = |partitions| pb::AlterTopicRequest { name: "ads.copy".into(), partitions, ..Default::default() };
    let mut owner = AdminClient::new(secured.channel(Some("ads")).await);
    owner.alter_topic(growth(2)).await.expect("within the limit");
    assert_refused(answer(owner.alter_topic(growth(3)).await), ErrorCode::PermissionDenied, "above its partitions");
    AdminClient::new(secured.local.clone()).alter_topic(growth(3)).await.expect("an administrator may");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_cannot_take_a_deleted_topic_or_queue_out_of_its_space() {
    let secured = Secured::start(&[]).await;
    let window = pb::AlterClusterConfigRequest { set: entries(&[("undelete.window", "1d")]), ..Default::default() };
    AdminClient::new(secured.local.clone()).alter_cluster_config(window).await.expect("set");
    let shared = [pb::ResourceType::Topic, pb::ResourceType::Group].map(|kind| allow("pay", Read, kind, "ads.clicks"));
    secured.add_acls(shared.to_vec()).await;
    let created = create_space(secured.local.clone(), "ads", pb::SpaceLimits::default()).await.expect("created");
    assert!(created.warnings.iter().any(|warning| warning.contains("2 ACL(s) already apply")), "{created:?}");
    create_space(secured.local.clone(), "pay", pb::SpaceLimits::default()).await.expect("created");
    let (ads, pay) = (secured.channel(Some("ads")).await, secured.channel(Some("pay")).await);
    create_topic(&ads, "ads.clicks").await.expect("created");
    let mut owner = AdminClient::new(ads);
    owner.delete_topic(pb::DeleteTopicRequest { name: "ads.clicks".into(), now: false }).await.expect("deleted");

    let topic_as = |name: &str| pb::UndeleteTopicRequest {
        name: "ads.clicks".into(),
        new_name: name.into(),
        ..Default::default()
    };
    let taken = AdminClient::new(pay.clone()).undelete_topic(topic_as("pay.mine")).await;
    assert_refused(answer(taken), ErrorCode::PermissionDenied, "outside the space `ads`");
    let queue = pb::UndeleteQueueRequest { name: "ads.clicks".into(), id: 0, new_name: "pay.mine".into() };
    let taken = QueuesClient::new(pay).undelete_queue(queue).await;
    assert_refused(answer(taken), ErrorCode::PermissionDenied, "outside the space `ads`");
    owner.undelete_topic(topic_as("ads.old")).await.expect("back");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_space_fills_its_disk_while_the_other_writes_and_its_deleted_topic_stays() {
    let mut world = World::with(&[]).await;
    let window = pb::AlterClusterConfigRequest { set: entries(&[("undelete.window", "1d")]), ..Default::default() };
    world.admin.alter_cluster_config(window).await.expect("set");
    let limits = pb::SpaceLimits { disk_bytes: Some(500_000), ..Default::default() };
    for name in ["ads", "pay"] {
        create_space(channel(&world.broker).await, name, limits).await.expect("created");
    }
    let (large, small) = (world.create("ads.large", 1).await, world.create("ads.small", 1).await);
    let other = world.create("pay.orders", 1).await;
    world.produce(&large, 0, batch(&["x".repeat(600_000).as_str()])).await.expect("the space is not full yet");

    let gauge = r#"flowstone_space_full{space="ads",limit="disk_bytes"} 1"#;
    until("the gauge", async || get(world.broker.admin_addr, "/metrics").await.1.contains(gauge)).await;
    let refusal = until("a refusal", async || world.produce(&small, 0, batch(&["x"])).await.err()).await;
    assert_eq!((refusal.code, refusal.is_retriable()), (ErrorCode::SpaceFull, true));
    world.produce(&other, 0, batch(&["x"])).await.expect("the other space takes records");
    assert_eq!(world.values(&large, 0, 0).await.len(), 1);

    world.admin.delete_topic(pb::DeleteTopicRequest { name: large.name.clone(), now: false }).await.expect("deleted");
    until("room", async || world.produce(&small, 0, batch(&["x"])).await.is_ok()).await;
    // The space fills once more, so the controller has counted it several times beside the deleted topic.
    world.produce(&small, 0, batch(&["x".repeat(600_000).as_str()])).await.expect("the space is not full yet");
    until("a refusal", async || world.produce(&small, 0, batch(&["x"])).await.err()).await;
    let undelete = pb::UndeleteTopicRequest { name: large.name.clone(), ..Default::default() };
    world.admin.undelete_topic(undelete).await.expect("back");
    assert_eq!(world.values(&large, 0, 0).await.len(), 1);
    world.stop().await;
}
