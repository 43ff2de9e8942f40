//! Tests of relayed connections. The fake broker answers with the client's principal, and then echoes.

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use super::super::config::{RELAY_CONNECTIONS_MAX, STREAMS_PER_CONNECTION};
use super::*;

const ANN: &str = "User:ann";

pub(super) fn echo(client: pb::ForwardedClient) -> DuplexStream {
    let (theirs, ours) = crate::sockets::pipes::pipe();
    tokio::spawn(async move {
        let (mut reader, mut writer) = tokio::io::split(ours);
        writer.write_all(client.principals[0].as_bytes()).await?;
        tokio::io::copy(&mut reader, &mut writer).await
    });
    theirs
}

async fn relay(from: &Node, to: i32) -> Result<DuplexStream, Error> {
    let client = pb::ForwardedClient { principals: vec![ANN.to_owned()], ..Default::default() };
    let mut pipe = from.network.client().relay(id(to), client).await?;
    let mut greeting = [0; ANN.len()];
    timeout(LONG, pipe.read_exact(&mut greeting)).await.expect("in time").expect("open");
    assert_eq!(greeting, ANN.as_bytes());
    Ok(pipe)
}

async fn until_closed(mut pipe: DuplexStream) {
    assert_eq!(timeout(LONG, pipe.read(&mut [0])).await.expect("it closes").expect("no error"), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bytes_arrive_in_order_up_to_the_end() {
    let nodes = cluster(2, config()).await;
    let (mut reader, mut writer) = tokio::io::split(relay(&nodes[0], 2).await.expect("open"));
    let sent: Vec<u8> = (0..1_000_000_u32).flat_map(u32::to_be_bytes).collect();
    let mut received = Vec::new();
    let writing = async { writer.write_all(&sent).await.and(writer.shutdown().await) };
    let both = async { tokio::try_join!(writing, reader.read_to_end(&mut received)) };
    timeout(LONG, both).await.expect("in time").expect("no error");
    assert!(received == sent);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_registered_brokers_of_the_cluster_relay() {
    let nodes = cluster(2, config()).await;
    let foreign = PeerIdentity { cluster: Some(ClusterId::new(CLUSTER + 1)), ..identity(1) };
    let other_directory = PeerIdentity { directory: directory(9), ..identity(1) };
    for (stranger, why) in [(identity(3), "not registered"), (foreign, "cluster"), (other_directory, "data directory")]
    {
        let stranger = Node::start(stranger, config()).await;
        stranger.knows(&nodes[1]);
        let error = relay(&stranger, 2).await.expect_err("refused");
        assert!(error.message.contains(why), "{error}");
    }
    let pipe = relay(&nodes[0], 2).await.expect("open");
    nodes[1].network.forget(id(1));
    until_closed(pipe).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relay_closes_when_the_other_broker_dies() {
    let mut nodes = cluster(2, config()).await;
    let pipe = relay(&nodes[0], 2).await.expect("open");
    nodes.remove(1).kill().await;
    until_closed(pipe).await;
    assert!(relay(&nodes[0], 2).await.expect_err("no such peer").is_retriable());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relay_over_the_limit_is_refused_while_votes_and_calls_go_on() {
    let mut nodes = cluster(2, config()).await;
    let mut pipes = Vec::new();
    for _ in 0..RELAY_CONNECTIONS_MAX * STREAMS_PER_CONNECTION as usize {
        pipes.push(relay(&nodes[0], 2).await.expect("open"));
    }
    assert_eq!(relay(&nodes[0], 2).await.expect_err("too many").code, ErrorCode::Overloaded);
    let (first, second) = nodes.split_at_mut(1);
    until_connected(&first[0], &mut second[0]).await;
    first[0].network.client().report(id(2), pb::ReportRequest::default(), LONG).await.expect("an answer");

    pipes.pop();
    let reopening = async {
        while relay(&first[0], 2).await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    timeout(LONG, reopening).await.expect("a closed relay makes room");
}
