//! Tests of gRPC calls and snapshot transfers between brokers.

use flowstone_api::ErrorStatus;
use flowstone_protocol::pb as client_pb;
use flowstone_protocol::{Offset, Term};
use flowstone_replication::{Cleanness, PullWhat};
use tokio::sync::oneshot;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::service::Routes;
use tonic::transport::Server;

use super::super::wrong_port::{OnlyOn, Port};
use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_return_answers_and_complete_errors() {
    let nodes = cluster(2, config()).await;
    let (client, address) = (nodes[0].network.client(), nodes[1].address.to_string());
    let hello = pb::HelloRequest { seeds: vec!["a:1".to_owned()], ..Default::default() };
    let hello = client.hello(&address, hello, LONG).await.expect("an answer");
    assert_eq!((hello.controller_id, hello.seeds), (1, vec!["a:1".to_owned()]));
    let registered = client.register(id(2), pb::RegisterRequest::default(), LONG).await.expect("an answer");
    assert_eq!(registered.metadata_replica_id, 1);
    let forward = pb::ForwardRequest { request: Bytes::from_static(b"all of it"), ..Default::default() };
    let forwarded = client.forward(id(2), forward, LONG).await.expect("an answer");
    assert_eq!(&forwarded.response[..], b"all of it");
    let report = client.report(id(2), pb::ReportRequest::default(), LONG).await.expect("an answer");
    assert_eq!(report.disk_free_bytes, 1);
    let error = client.broker_heartbeat(id(2), pb::BrokerHeartbeatRequest::default(), LONG).await;
    assert_eq!(error.expect_err("refused"), refused_by_calls());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_call_names_unreachable_broker() {
    let nodes = cluster(2, config()).await;
    let client = nodes[0].network.client();
    // `Calls` never answers this call.
    let late = client.instruct(id(2), pb::InstructRequest::default(), Duration::from_millis(50)).await;
    let late = late.expect_err("too late");
    assert_eq!((late.code, late.is_retriable()), (ErrorCode::TimedOut, true));
    let unknown = client.report(id(7), pb::ReportRequest::default(), LONG).await.expect_err("not known");
    assert!(unknown.is_retriable() && unknown.message.contains("broker 7 is not known"), "{unknown}");
    let nowhere = TcpListener::bind("127.0.0.1:0").await.expect("a port").local_addr().expect("bound");
    nodes[0].network.book().set_address(id(7), &nowhere.to_string());
    let down = client.report(id(7), pb::ReportRequest::default(), LONG).await.expect_err("nobody there");
    assert!(down.is_retriable() && down.message.contains("broker 7 cannot be reached"), "{down}");
    assert_eq!(down.code, ErrorCode::NoLeader, "certainly not sent: it may be asked elsewhere");
    // Acts as a broker that reads the request and then dies.
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    let dying = tokio::spawn(async move {
        while let Ok((mut connection, _)) = listener.accept().await {
            let mut some = [0; 64];
            drop(tokio::io::AsyncReadExt::read(&mut connection, &mut some).await);
        }
    });
    nodes[0].network.book().set_address(id(7), &address);
    let broken = client.forward(id(7), pb::ForwardRequest::default(), LONG).await.expect_err("no answer");
    assert_eq!(broken.code, ErrorCode::TimedOut, "it may have been done: {broken}");
    dying.abort();
    let odd = client.hello("no address at all", pb::HelloRequest::default(), LONG).await.expect_err("no address");
    assert_eq!(odd.code, ErrorCode::InvalidConfig, "{odd}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_check_cluster_and_registration_of_caller() {
    let first = Node::start(identity(1), config()).await;
    let other_broker = Node::start(PeerIdentity { cluster: None, ..identity(2) }, config()).await;
    other_broker.knows(&first);
    let client = other_broker.network.client();
    let address = first.address.to_string();
    client.hello(&address, pb::HelloRequest::default(), LONG).await.expect("anyone may ask that");
    let register = client.register(id(1), pb::RegisterRequest::default(), LONG).await.expect_err("of no cluster");
    assert!(register.message.contains("cluster.seeds"), "{register}");
    other_broker.network.set_cluster(ClusterId::new(CLUSTER));
    client.register(id(1), pb::RegisterRequest::default(), LONG).await.expect("of the same cluster");
    let report = client.report(id(1), pb::ReportRequest::default(), LONG).await.expect_err("not registered");
    assert!(report.is_retriable() && report.message.contains("not registered"), "{report}");
    first.knows(&other_broker);
    client.report(id(1), pb::ReportRequest::default(), LONG).await.expect("registered");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusal_by_wrong_broker_at_old_address_is_retriable() {
    let node = Node::start(identity(1), config()).await;
    // The first broker has the same id but belongs to another cluster. The second one belongs to the same cluster but
    // has another id.
    let theirs = Node::start(PeerIdentity { cluster: Some(ClusterId::new(9)), ..identity(2) }, config()).await;
    let ours = Node::start(identity(3), config()).await;
    for (other_broker, says) in [(&theirs, "now belongs to broker 2 (cluster"), (&ours, "now belongs to broker 3")] {
        node.network.book().set_address(id(2), &other_broker.address.to_string());
        let error = node.network.client().register(id(2), pb::RegisterRequest::default(), LONG).await;
        let error = error.expect_err("a stranger");
        assert!(error.is_retriable() && error.code == ErrorCode::NoLeader, "{error:?}");
        assert!(error.message.contains("broker 2 cannot be reached") && error.message.contains(says), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn address_without_the_brokers_directory_counts_as_left() {
    let (node, other) = (Node::start(identity(1), config()).await, Node::start(identity(2), config()).await);
    let (client, there) = (node.network.client(), other.address.to_string());
    assert!(!client.has_left(&there, directory(2)).await);
    assert!(client.has_left(&there, directory(3)).await);
    let nowhere = TcpListener::bind("127.0.0.1:0").await.expect("a port").local_addr().expect("bound");
    assert!(client.has_left(&nowhere.to_string(), directory(2)).await);
}

/// Answers a request of a snapshot transfer with fake data, which is computed from the request's fields.
fn range(request: PullRequest) -> Result<PullAnswer, Error> {
    Ok(match request.what {
        PullWhat::Checkpoint => PullAnswer::Checkpoint {
            bytes: Bytes::from_static(b"a checkpoint"),
            first_index: RaftIndex::new(3),
            first_offset: Offset::new(5),
            local_start: (Offset::new(1), RaftIndex::new(2)),
            aborts_forgotten_to: Offset::new(4),
        },
        PullWhat::Offsets { from, to, max_bytes, held } => PullAnswer::Offsets {
            bytes: Bytes::from(vec![from.get() as u8; max_bytes as usize]),
            next: to.plus(3),
            cleanness: Cleanness { clean_to: held.dropped_to, dropped_to: held.clean_to },
        },
        what @ (PullWhat::Fingerprints { .. } | PullWhat::Recheck { .. }) => {
            PullAnswer::Fingerprints { bytes: format!("{what:?}").into(), is_disputed: true }
        }
        PullWhat::Batches { first, last, max_bytes, committed } => PullAnswer::Batches {
            bytes: Bytes::from(vec![first.get() as u8; max_bytes as usize]),
            next: last.next(),
            commit: committed.map_or(last, |(index, term)| index.plus(term.get())),
        },
    })
}

async fn pull(node: &Node, from: BrokerId, what: PullWhat) -> Result<PullAnswer, Error> {
    let (reply, answer) = oneshot::channel();
    let tp = heartbeat(1).tp;
    node.network.pull(from, PullRequest { tp, of: ReplicaId::new(7), what }, Reply::from(reply));
    timeout(LONG, answer).await.expect("in time").expect("an answer, whatever happens")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn range_requests_return_ranges() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let source = Node::start_on(listener, identity(2), config(), range);
    let asker = Node::start(identity(1), config()).await;
    asker.knows(&source);
    let refused = pull(&asker, id(2), PullWhat::Checkpoint).await.expect_err("not registered there");
    assert!(refused.is_retriable(), "{refused}");
    source.knows(&asker);
    let answer = pull(&asker, id(2), PullWhat::Checkpoint).await.expect("a checkpoint");
    let PullAnswer::Checkpoint { bytes, first_index, first_offset, local_start, aborts_forgotten_to } = answer else {
        panic!("{answer:?}")
    };
    assert_eq!((local_start, aborts_forgotten_to), ((Offset::new(1), RaftIndex::new(2)), Offset::new(4)));
    assert_eq!((&bytes[..], first_index, first_offset), (&b"a checkpoint"[..], RaftIndex::new(3), Offset::new(5)));
    let (from, to) = (Offset::new(5), Offset::new(9));
    let held = Cleanness { clean_to: Offset::new(21), dropped_to: Offset::new(20) };
    let answer = pull(&asker, id(2), PullWhat::Offsets { from, to, max_bytes: 100, held }).await.expect("batches");
    let PullAnswer::Offsets { bytes, next, cleanness } = answer else { panic!("{answer:?}") };
    assert_eq!((bytes, next), (vec![5; 100].into(), Offset::new(12)));
    assert_eq!(cleanness, Cleanness { clean_to: Offset::new(20), dropped_to: Offset::new(21) });
    let committed = Some((RaftIndex::new(20), Term::new(4)));
    let what = PullWhat::Batches { first: RaftIndex::new(7), last: RaftIndex::new(9), max_bytes: 3 << 20, committed };
    let answer = pull(&asker, id(2), what).await.expect("batches");
    let PullAnswer::Batches { bytes, next, commit } = answer else { panic!("{answer:?}") };
    assert_eq!(bytes, vec![7; 3 << 20]);
    assert_eq!((next, commit), (RaftIndex::new(10), RaftIndex::new(24)));
    let (asked, served) = (asker.network.figures().pulled_bytes, source.network.figures().served_bytes);
    assert_eq!((asked, served), ((3 << 20) + 112, (3 << 20) + 112));
    // The error of the broker that was asked arrives unchanged. A broker that cannot be reached causes an error too.
    for what in [PullWhat::Fingerprints { from, to, max_bytes: 100, sum: u64::MAX }, PullWhat::Recheck { from }] {
        let answer = pull(&asker, id(2), what).await.expect("fingerprints");
        assert!(
            matches!(answer, PullAnswer::Fingerprints { bytes, is_disputed: true } if bytes == format!("{what:?}"))
        );
    }

    let error = pull(&source, id(1), PullWhat::Checkpoint).await.expect_err("it has none");
    assert_eq!(error.code, ErrorCode::UnknownPartition);
    assert!(pull(&asker, id(8), PullWhat::Checkpoint).await.expect_err("not there").is_retriable());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timed_out_range_request_is_answered() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let silent = Node::start_on(listener, identity(2), config(), range);
    // This listener accepts connections but never answers.
    let asker = Node::start(identity(1), PeerConfig { pull_timeout: Duration::from_millis(50), ..config() }).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let nobody = listener.local_addr().expect("bound").to_string();
    asker.knows_at(&silent, &nobody);
    let late = pull(&asker, id(2), PullWhat::Checkpoint).await.expect_err("accepted by nobody");
    assert!(late.is_retriable(), "{late}");
}

#[test]
fn range_request_is_answered_when_runtime_ends() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let network = PeerNetwork::start(config(), identity(1), PeerBook::new(), runtime.handle().clone());
    let (reply, answer) = oneshot::channel();
    network.pull(
        id(2),
        PullRequest { tp: heartbeat(1).tp, of: ReplicaId::new(7), what: PullWhat::Checkpoint },
        Reply::from(reply),
    );
    drop(runtime);
    let error = answer.blocking_recv().expect("an answer").expect_err("not pulled");
    assert_eq!(error.code, ErrorCode::ShuttingDown);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_at_peer_port_gets_client_address() {
    let node = Node::start(identity(1), config()).await;
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", node.address)).expect("an address");
    let mut client = flowstone_api::log_client::LogClient::new(endpoint.connect().await.expect("connected"));
    let status = client.metadata(client_pb::MetadataRequest::default()).await.expect_err("the wrong port");
    let error = Error::from_status(&status).expect("one of ours");
    assert_eq!(error.code, ErrorCode::Unsupported);
    assert!(error.message.contains("listen.client, client.test:7070"), "{error}");
}

/// Service that must not be called. It panics.
#[derive(Clone)]
struct Nothing;

impl Service<http::Request<Body>> for Nothing {
    type Response = http::Response<Body>;
    type Error = std::convert::Infallible;
    type Future = std::future::Ready<Result<http::Response<Body>, std::convert::Infallible>>;

    fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), Self::Error>> {
        std::task::Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Request<Body>) -> Self::Future {
        panic!("it is not for this port")
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_at_client_port_gets_peer_address() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    let incoming = tonic::transport::server::TcpIncoming::from(listener);
    let service = OnlyOn::new(Port::Client, "peer.test:7071", Nothing);
    let serve_limits = tokio::spawn(Server::builder().serve_with_incoming(service, incoming));

    let mut node = Node::start(identity(1), config()).await;
    let error = node.network.client().hello(&address, pb::HelloRequest::default(), LONG).await.expect_err("wrong port");
    assert!(error.message.contains("listen.peer, peer.test:7071"), "{error}");
    // A message stream that reaches the client port fails too.
    node.network.book().set_address(id(2), &address);
    node.network.send(id(2), vec![heartbeat(1)]);
    node.until(|told| matches!(told, NetworkEvent::Unreachable(_))).await;
    serve_limits.abort();

    // A gRPC server without the service for brokers.
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    let incoming = tonic::transport::server::TcpIncoming::from(listener);
    let serve_limits = tokio::spawn(Server::builder().serve_with_incoming(Routes::default().prepare(), incoming));
    let error = node.network.client().hello(&address, pb::HelloRequest::default(), LONG).await.expect_err("no broker");
    assert!(error.message.contains("not a Flowstone peer listener"), "{error}");
    serve_limits.abort();
}
