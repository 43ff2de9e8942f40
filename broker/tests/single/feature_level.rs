//! Tests that every client can learn the cluster's feature level.

use flowstone_api::admin_client::AdminClient;
use flowstone_api::auth_client::AuthClient;
use flowstone_basics::levels::NEWEST;
use flowstone_protocol::{ErrorCode, pb};
use tonic::transport::Channel;

use crate::single::secured::Secured;
use crate::single::world::{World, channel, error_of, soon, until};

async fn level(channel: Channel) -> u32 {
    let answer = soon("an answer", AuthClient::new(channel).who_am_i(pb::WhoAmIRequest {})).await;
    answer.expect("answered").into_inner().feature_level.unsigned_abs()
}

#[tokio::test]
async fn user_without_acls_gets_the_level() {
    let secured = Secured::start(&[]).await;
    let nobody = secured.channel(Some("nobody")).await;
    let described = AdminClient::new(nobody.clone()).describe_cluster(pb::DescribeClusterRequest {}).await;
    assert_eq!(error_of(&described.expect_err("no permission")).code, ErrorCode::PermissionDenied);
    assert_eq!(level(nobody).await, NEWEST);
    secured.stop().await;
}

#[tokio::test]
async fn reported_level_rises_with_an_upgrade() {
    let world = World::of_release(6).await;
    assert_eq!(level(channel(&world.broker).await).await, 6);
    let world = world.restart().await;
    until("the new level", async || (level(channel(&world.broker).await).await == NEWEST).then_some(())).await;
    world.stop().await;
}
