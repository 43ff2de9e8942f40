//! Tests of the requests with which operators abort a transaction and inspect the cluster: `WriteTxnMarkers` and
//! `DescribeQuorum`.

use super::*;
use crate::kafka::client::start_cluster;

/// Sends a marker of `producer` with the given epoch to partition 0, and returns the final error code.
async fn mark(client: &mut Client, producer: &Producer, producer_epoch: i16, commit: bool) -> Code {
    let marker = WritableTxnMarker {
        producer_id: producer.id,
        producer_epoch,
        transaction_result: commit,
        topics: vec![WritableTxnMarkerTopic { name: TOPIC.into(), partition_indexes: vec![0] }],
        coordinator_epoch: i32::MAX,
        ..Default::default()
    };
    let request = WriteTxnMarkersRequest { markers: vec![marker] };
    until("a marker", async || settled(client.call(1, &request).await.markers[0].topics[0].partitions[0].error_code))
        .await
}

#[tokio::test]
async fn marker_aborts_the_whole_transaction_so_that_its_producer_cannot_commit() {
    for (produce_version, end_version) in [(9, 3), (12, 5)] {
        let (world, mut producer) = started().await;
        let operator = &mut Client::of(&world).await;
        assert_eq!(producer.init(0, TIMEOUT_MS).await, Code::NONE);
        assert_eq!(mark(operator, &producer, 1, false).await, Code::NONE, "nothing is open");
        if produce_version < 12 {
            producer.add().await;
        }
        assert_eq!(producer.write(produce_version, 0).await, Ok(0));
        assert_eq!(mark(operator, &producer, 1, true).await, Code::INVALID_REQUEST);
        assert_eq!(mark(operator, &producer, 0, false).await, Code::INVALID_PRODUCER_EPOCH);
        assert_eq!(producer.describe(ID).await.transaction_state, "Ongoing");

        assert_eq!(mark(operator, &producer, 1, false).await, Code::NONE);
        assert_eq!(producer.end(end_version, true).await, Code::PRODUCER_FENCED);
        producer.wait_for_state("CompleteAbort").await;
        let read = read_at(operator, 2).await;
        assert_eq!((markers(&read), aborted(&read)), (vec![(1, 2, false)], vec![0]));

        let mut next = Producer::new(Client::of(&world).await, TIMEOUT_MS).await;
        assert_eq!(next.write(12, 0).await, Ok(2));
        assert_eq!(next.end(5, true).await, Code::NONE);
        read_at(operator, 4).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn marker_reaches_a_coordinator_on_another_broker() {
    let mut world = prepare_cluster(3).await;
    (1..=3).for_each(|id| world.set(id, "cluster.preferred_leaders", "false"));
    world.start_all(&[1, 2, 3]).await;
    world.healthy().await;
    world.any().create(TOPIC, 1, 3).await.expect("created");
    let mut any = Client::of_broker(&world, 1).await;
    coordinator(&mut any, 1, ID).await;
    world.healthy().await;
    let home = coordinator(&mut any, 1, ID).await;
    let mut producer = Producer::new(Client::of_broker(&world, home).await, TIMEOUT_MS).await;
    world.hand_over(TOPIC, 0, home % 3 + 1).await;
    let leader = &mut Client::of_broker(&world, home % 3 + 1).await;
    assert_eq!(produce(leader, 12, &producer.request(0)).await, Ok(0));
    assert_eq!(mark(leader, &producer, 0, false).await, Code::NONE);
    assert_eq!(producer.end(5, true).await, Code::PRODUCER_FENCED);
    assert_eq!(aborted(&read_at(leader, 2).await), [0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_broker_describes_the_quorum_and_its_stopped_voter() {
    let mut world = start_cluster(3).await;
    world.healthy().await;
    let topic = DescribeQuorumTopic { topic_name: "__cluster_metadata".into(), partitions: vec![Default::default()] };
    let request = DescribeQuorumRequest { topics: vec![topic] };
    for stopped in [None, Some(3)] {
        if let Some(broker) = stopped {
            world.stop(broker).await;
        }
        for broker in world.ids() {
            let mut client = Client::of_broker(&world, broker).await;
            until("voters that have caught up", async || {
                let response = client.call(2, &request).await;
                let quorum = &response.topics[0].partitions[0];
                let is_described = |voter: &QuorumReplica| match Some(voter.replica_id) == stopped {
                    true => (voter.log_end_offset, voter.last_caught_up_timestamp) == (-1, -1),
                    false => voter.log_end_offset >= quorum.high_watermark && voter.last_caught_up_timestamp > 0,
                };
                let voters = quorum.current_voters.iter().filter(|voter| is_described(voter)).count();
                (voters == 3 && response.nodes.len() == 3 && world.ids().contains(&quorum.leader_id)).then_some(())
            })
            .await;
        }
    }
}
