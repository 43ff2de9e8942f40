//! Erasures that name a deleted topic, as a client without the call `MarkDeletedTopics` sends them.

use flowstone_client::admin::UndeleteTopic;
use flowstone_client::copies::PlaceKind;
use flowstone_client::{Client, ErrorCode};
use flowstone_protocol::{TopicId, pb};

use crate::keys::support::{client, cluster, create, indexed, put, values};

async fn is_marked(client: &Client, name: &str) -> bool {
    let deleted = client.admin().list_deleted_topics(Some(name)).await.expect("listed");
    deleted.topics[0].missed_erasure_at_ms.is_some()
}

#[tokio::test(flavor = "multi_thread")]
async fn erasure_marks_the_deleted_topics_of_its_name_and_lists_them_and_their_sibling() {
    let world = cluster(1, &[]).await;
    let set = vec![pb::ConfigEntry { key: "undelete.window".into(), value: "1d".into() }];
    let window = pb::AlterClusterConfigRequest { set, ..Default::default() };
    world.any().admin.alter_cluster_config(window).await.expect("set");
    let client = client(&world).await;
    for name in ["people", "other"] {
        put(&create(&client, indexed(name, 1)).await, "ada", "secret").await;
        client.admin().delete_topic(name).await.expect("deleted");
    }

    // The living topic has no record of the key.
    let living = client.admin().create_topic(indexed("people", 1)).await.expect("created");
    let topic_id: TopicId = living.topic_id.parse().expect("an id");
    for validate_only in [true, false] {
        let request = pb::EraseKeysRequest {
            topic_id: topic_id.to_bytes().to_vec().into(),
            keys: vec![pb::KeyToErase { key: "ada".into(), ..Default::default() }],
            validate_only,
            ..Default::default()
        };
        client.admin().call_leader("people", 0, &request).await.expect("erased");
        assert_eq!(is_marked(&client, "people").await, !validate_only);
    }
    assert!(!is_marked(&client, "other").await);
    let copies = client.erasure_copies("people", &[]).await.expect("described");
    let [place] = &copies.places[..] else { panic!("{copies:#?}") };
    assert!(place.kind == PlaceKind::DeletedTopic && place.until_ms.is_some() && !copies.are_gone(), "{place:?}");

    let undeletion = || UndeleteTopic::new("people").new_name("people-old");
    let refusal = client.admin().undelete_topic(undeletion()).await.expect_err("refused");
    assert!(refusal.message().contains("--without-erasures"), "{refusal}");
    client.admin().undelete_topic(undeletion().without_erasures(true)).await.expect("undeleted");
    assert_eq!(values(&client.keys("people-old"), "ada").await, ["secret"]);
    assert_eq!(client.erasure_copies("people", &[]).await.expect("described").related_topics, ["people-old"]);

    // The first name still counts after a second deletion.
    client.admin().delete_topic("people-old").await.expect("deleted");
    assert!(!is_marked(&client, "people-old").await);
    client.keys("people").erase("ada").await.expect("erased");
    assert!(is_marked(&client, "people-old").await);

    let missing = client.keys("other").erase("ada").await.expect_err("there is no such topic");
    assert!(missing.code() == ErrorCode::UnknownTopic && missing.message().contains("topic purge other"), "{missing}");
    assert!(is_marked(&client, "other").await);
}
