//! One user cannot change the state of another user's mirror.

use flowstone_api::mirrors_client::MirrorsClient;
use flowstone_protocol::ErrorCode;
use flowstone_protocol::pb::AclOperation::{Alter, Create, Write};
use flowstone_protocol::pb::ResourceType::Topic;
use flowstone_test_worlds::secured::{Secured, allow};

use crate::support::Target;
use crate::world::error_of;

#[tokio::test(flavor = "multi_thread")]
async fn only_its_copier_adds_a_topic_to_a_mirror() {
    let secured = Secured::start(&[]).await;
    for (user, topic) in [("ann", "a1"), ("ann", "a2"), ("bob", "b")] {
        secured.add_acls([Create, Write, Alter].map(|operation| allow(user, operation, Topic, topic)).to_vec()).await;
    }
    let create = async |user: &str, mirror: &str, topic: &str| {
        let mut calls = MirrorsClient::new(secured.channel(Some(user)).await);
        let created = calls.create_mirror_topic(Target::creation(mirror, topic, 1)).await;
        created.map(drop).map_err(|status| error_of(status).code)
    };
    assert_eq!(create("ann", "anns", "a1").await, Ok(()));
    assert_eq!(create("bob", "anns", "b").await, Err(ErrorCode::PermissionDenied));
    assert_eq!(create("bob", "bobs", "b").await, Ok(()));
    assert_eq!(create("ann", "anns", "a2").await, Ok(()));
    secured.stop().await;
}
