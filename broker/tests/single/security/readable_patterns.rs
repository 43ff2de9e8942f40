//! Tests that a consumer group member that subscribes by pattern gets only the topics that it is permitted to read.

use flowstone_api::coordinators_client::CoordinatorsClient;
use flowstone_api::groups_client::GroupsClient;
use flowstone_protocol::pb::AclOperation::{Describe, Read};
use flowstone_protocol::pb::ResourceType::{Group, Topic};
use flowstone_protocol::pb::{self, session_request, session_response};
use futures::{StreamExt, stream};

use crate::single::secured::{Secured, allow};
use crate::single::world::{soon, until};

#[tokio::test(flavor = "multi_thread")]
async fn assignment_changes_with_the_members_acls() {
    let secured = Secured::start(&[]).await;
    secured.create_topic("orders-eu").await;
    secured.create_topic("orders-us").await;
    let reading = |topic| allow("billing", Read, Topic, topic);
    let others = [allow("billing", Read, Group, "readers"), allow("billing", Describe, Topic, "*")];
    secured.add_acls(others.into_iter().chain([reading("orders-eu")]).collect()).await;

    let channel = secured.channel(Some("billing")).await;
    let mut session = until("a membership", async || {
        let find =
            pb::FindCoordinatorsRequest { kind: pb::CoordinatorKind::Group.into(), keys: vec!["readers".into()] };
        CoordinatorsClient::new(channel.clone()).find_coordinators(find).await.ok()?;
        let join = pb::JoinGroup {
            group: "readers".into(),
            member_id: "m".into(),
            topic_pattern: "orders-.*".into(),
            session_timeout_ms: 120_000,
            ..Default::default()
        };
        let requests = stream::iter([pb::SessionRequest { request: Some(session_request::Request::Join(join)) }]);
        let session = GroupsClient::new(channel.clone()).session(requests.chain(stream::pending())).await;
        let mut session = session.ok()?.into_inner();
        matches!(session.message().await.ok()??.response?, session_response::Response::Joined(_)).then_some(session)
    })
    .await;
    // Returns the topics of the next assignment that has some, and that differs from `before`.
    let mut next_topics = async |before: &[&str]| loop {
        let response = soon("an assignment", session.message()).await.expect("a response").expect("an open stream");
        let Some(session_response::Response::Assignment(assignment)) = response.response else { continue };
        let mut topics = Vec::from_iter(assignment.partitions.into_iter().map(|partitions| partitions.topic));
        topics.sort_unstable();
        if !topics.is_empty() && topics != before {
            return topics;
        }
    };
    assert_eq!(next_topics(&[]).await, ["orders-eu"]);
    secured.add_acls(vec![reading("orders-us")]).await;
    assert_eq!(next_topics(&["orders-eu"]).await, ["orders-eu", "orders-us"]);
    secured.remove_acls(vec![reading("orders-eu")]).await;
    assert_eq!(next_topics(&["orders-eu", "orders-us"]).await, ["orders-us"]);
    drop((session, channel));
    secured.stop().await;
}
