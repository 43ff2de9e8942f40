//! Tests of the links that carry Raft messages.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_between_three_brokers_arrive_in_order() {
    const ROUNDS: u64 = 500;
    let mut nodes = cluster(3, config()).await;
    for group in 1..=ROUNDS {
        for from in &nodes {
            for to in nodes.iter().filter(|to| to.broker() != from.broker()) {
                from.send(to, vec![heartbeat(group), append(group, &[100, 10_000])]);
            }
        }
        if group % 50 == 0 {
            tokio::task::yield_now().await;
        }
    }
    for node in &mut nodes {
        let own = node.broker();
        let delivered = node.delivered(4 * ROUNDS as usize).await;
        assert_eq!(delivered.len(), 2, "from both others: {:?}", delivered.keys());
        for (from, messages) in delivered {
            let (appends, heartbeats): (Vec<_>, Vec<_>) =
                messages.iter().partition(|message| matches!(message.message.body, PeerBody::Append { .. }));
            for messages in [appends, heartbeats] {
                let groups: Vec<_> = messages.iter().map(|message| group_of(message)).collect();
                assert_eq!(groups, (1..=ROUNDS).collect::<Vec<_>>(), "from {from} to {own}");
                assert_eq!(
                    format!("{:?}", messages[0]),
                    format!(
                        "{:?}",
                        match &messages[0].message.body {
                            PeerBody::Append { .. } => append(1, &[100, 10_000]),
                            _ => heartbeat(1),
                        }
                    )
                );
            }
        }
    }
    for node in &nodes {
        let figures = node.network.figures();
        assert_eq!((figures.messages_sent, figures.messages_received), (4 * ROUNDS, 4 * ROUNDS));
        assert_eq!((figures.brokers_connected, figures.messages_dropped, figures.refused), (2, 0, 0));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_messages_are_sent_together() {
    let mut nodes = cluster(2, config()).await;
    let (one, two) = pair(&mut nodes);
    // There is no stream yet. Messages that are queued before it opens are sent together.
    one.send(two, (1..=1_000).map(heartbeat).collect());
    let NetworkEvent::Delivered(_, messages) = two.next().await else { panic!("something else came first") };
    assert_eq!(messages.len(), 1_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_larger_than_frame_and_window_arrives() {
    let mut config = config();
    config.limits.receiving_bytes = 100 << 20;
    let mut nodes = cluster(2, config).await;
    let (one, two) = pair(&mut nodes);
    let sizes = |message: &GroupMessage| -> Vec<usize> {
        let PeerBody::Append { entries, .. } = &message.message.body else { panic!("no append") };
        entries.iter().map(LogEntry::data_bytes).collect()
    };
    let large = append(1, &[40 << 20, 5]);
    let sent = sizes(&large);
    one.send(two, vec![large, append(2, &[3])]);
    let delivered = two.delivered(2).await;
    assert_eq!(sizes(&delivered[&one.broker()][0]), sent);
    // These batches need more buffer space than there is at once. Each batch releases its space after it was delivered.
    for group in 3..8 {
        one.send(two, vec![append(group, &[40 << 20])]);
        two.delivered(1).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn newer_stream_of_same_broker_ends_older_one() {
    let mut nodes = cluster(2, config()).await;
    let (one, two) = pair(&mut nodes);
    until_connected(one, two).await;
    while one.told.try_recv().is_ok() {}
    // The same broker starts again, while its old connection still seems open.
    let again = Node::start(PeerIdentity { incarnation: 2, ..identity(1) }, config()).await;
    again.knows(two);
    until_connected(&again, two).await;
    one.until(|told| matches!(told, NetworkEvent::Unreachable(broker) if *broker == id(2))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copied_directory_is_refused_while_original_runs() {
    let mut nodes = cluster(2, config()).await;
    let (one, two) = pair(&mut nodes);
    two.network.book().set_registered_process(id(1), one.network.identity().incarnation, &one.address.to_string());
    until_connected(one, two).await;
    let mut copy = Node::start(PeerIdentity { incarnation: 99, ..identity(1) }, config()).await;
    copy.knows(two);
    copy.send(two, vec![heartbeat(7)]);
    copy.until(|told| matches!(told, NetworkEvent::Unreachable(broker) if *broker == id(2))).await;
    let refused = copy.network.client().report(id(2), pb::ReportRequest::default(), LONG).await;
    assert!(refused.expect_err("the first one speaks").message.contains("is already running"));
    // The streams of the first process still work.
    one.send(two, vec![heartbeat(8)]);
    let heard =
        two.until(|told| matches!(told, NetworkEvent::Delivered(_, messages) if group_of(&messages[0]) == 8)).await;
    let is_of_copy =
        |told: &NetworkEvent| matches!(told, NetworkEvent::Delivered(_, messages) if group_of(&messages[0]) == 7);
    assert!(!heard.iter().any(is_of_copy));
    // Registering a different process of the broker ends the streams of the earlier one.
    two.network.book().set_registered_process(id(1), 99, &copy.address.to_string());
    one.send(two, vec![heartbeat(9)]);
    one.until(|told| matches!(told, NetworkEvent::Unreachable(broker) if *broker == id(2))).await;
    until_connected(&copy, two).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forgotten_broker_leaves_no_links_and_can_return() {
    let mut nodes = cluster(2, config()).await;
    let (one, two) = pair(&mut nodes);
    until_connected(one, two).await;
    assert_eq!(one.network.shared_for_tests().links(), 2);
    one.network.forget(id(2));
    assert_eq!(one.network.shared_for_tests().links(), 0);
    one.knows(two);
    until_connected(one, two).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn draining_ends_streams_and_reports_broker_gone() {
    let mut nodes = cluster(2, config()).await;
    let (one, two) = pair(&mut nodes);
    until_connected(one, two).await;
    two.drain.send_replace(true);
    one.until(|told| matches!(told, NetworkEvent::Gone(broker) if *broker == id(2))).await;
    timeout(LONG, &mut two.serve_limits).await.expect("in time").expect("no panic").expect("no error");
}

fn pair(nodes: &mut [Node]) -> (&mut Node, &mut Node) {
    let [one, two, ..] = nodes else { panic!("two brokers") };
    (one, two)
}
