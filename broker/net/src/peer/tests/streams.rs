//! Tests of the gRPC streams with which a broker of release 0.5.0 begins.

use super::super::wire;
use super::hostile::{bytes, call, hello};
use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_that_sends_streams_is_answered_with_frames_and_can_switch_to_them() {
    let mut nodes = cluster(2, config()).await;
    let [one, two] = &mut nodes[..] else { unreachable!("two") };
    for (kind, message) in [("Votes", heartbeat(1)), ("Appends", append(2, &[100, 100_000]))] {
        let body = vec![hello(2), bytes(wire::encode(std::slice::from_ref(&message)))];
        // The sender switches once its stream has ended without an error.
        assert_eq!(call(one.address, &format!("/flowstone.peer.v1.Peer/{kind}"), body, true).await, None);
        assert_eq!(format!("{:?}", one.delivered(1).await[&id(2)]), format!("{:?}", [message]));
    }
    until_connected(one, two).await;
    until_connected(two, one).await;
    assert_eq!((one.inlets(), two.inlets()), ((vec![0], false), (vec![0], false)));
}
