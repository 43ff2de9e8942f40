//! Groups' offsets that a copier stores.

use flowstone_client::{NewTopic, Position};
use flowstone_protocol::{ErrorCode, pb};

use super::{MIRROR, committed, copy_offset, names, target};
use crate::support::{Target, assert_refused, client, cluster};
use crate::world::soon;

#[tokio::test(flavor = "multi_thread")]
async fn offsets_are_copied_until_the_group_moves_or_the_topic_is_promoted() {
    let world = cluster(3, &[]).await;
    let client = client(&world).await;
    let topic = target(&client, "orders", 1).await;
    assert_eq!(topic.copy(0, 0, &["a", "b", "c"]).await, Ok(3));
    // These groups have coordinators on different brokers.
    for group in ["a", "b", "c", "d", "moved"] {
        assert_eq!((copy_offset(&topic, group, 1).await, copy_offset(&topic, group, 2).await), (Ok(0), Ok(0)));
        assert_eq!(committed(&client, group).await, [2]);
    }

    let mut member = client.group("moved").topic("orders").commit_manually().join().await.expect("joined");
    let batch = soon("a batch", member.next_batch()).await.expect("not ended").expect("readable");
    assert_eq!(batch.get(0).map(|record| record.offset()), Some(2));
    assert_eq!(copy_offset(&topic, "moved", 1).await, Err(ErrorCode::GroupNotEmpty));
    client.admin().reset_offsets("a", &[Position::new("orders", 0, 3)], false).await.expect("committed");
    assert_eq!((copy_offset(&topic, "a", 1).await, committed(&client, "a").await), (Ok(1), vec![3]));

    client.mirrors().end(MIRROR, &names(&["orders"]), false).await.expect("promoted");
    assert_eq!(
        (copy_offset(&topic, "b", 1).await, committed(&client, "b").await),
        (Err(ErrorCode::NotAMirror), vec![2])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_offsets_are_refused_and_create_no_group() {
    let world = cluster(1, &[]).await;
    let client = client(&world).await;
    let topic = target(&client, "orders", 1).await;
    client.admin().create_topic(NewTopic::new("plain")).await.expect("created");
    let plain = world.described(1, "plain").await.topic_id;
    for (id, group, offset, code) in [
        (topic.id.clone(), "", 1, ErrorCode::InvalidGroup),
        (topic.id.clone(), "g", -5, ErrorCode::InvalidRequest),
        (plain, "g", 1, ErrorCode::NotAMirror),
        (vec![9; 16].into(), "g", 1, ErrorCode::UnknownTopic),
        (vec![9; 3].into(), "g", 1, ErrorCode::InvalidRequest),
    ] {
        let named = Target { client: client.clone(), name: String::new(), id };
        assert_eq!(copy_offset(&named, group, offset).await, Err(code), "{group:?} {offset}");
    }
    assert_refused(client.admin().describe_group("g").await, flowstone_client::ErrorCode::UnknownGroup, "`g`");
    for (groups, read_at_ms, why) in [(1_001, 1, "split it"), (1, 0, "`read_at_ms`")] {
        let request = pb::CopyOffsetsRequest { groups: vec![pb::CopiedGroup::default(); groups], read_at_ms };
        let copied = client.mirrors().copying().copy_offsets(request).await;
        assert_refused(copied, flowstone_client::ErrorCode::InvalidRequest, why);
    }
}
