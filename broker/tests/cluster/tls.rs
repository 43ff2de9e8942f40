//! Tests of mutual TLS between brokers. Each test cluster has two brokers, so a commit succeeds only if the two can
//! connect to each other.

use std::net::SocketAddr;

use flowstone_api::ErrorStatus;
use flowstone_protocol::peer::{Caller, HelloRequest, ReportRequest, StreamMessage};
use flowstone_protocol::{Error, ErrorCode};
use flowstone_security::authority::{Authority, Issued, Validity};
use flowstone_security::tls::{ALPN_H2, Identity, Roots, client_config, server_name};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::cluster::world::{Topic, World, soon, until};

fn authority(name: &str) -> Authority {
    Authority::create(name, Validity::days(2)).expect("a CA")
}

fn host(world: &World, id: i32) -> String {
    world.places[&id].peer.parse::<SocketAddr>().expect("an address").ip().to_string()
}

fn certificate(world: &World, id: i32, ca: &Authority) -> Issued {
    ca.broker(&[host(world, id)], Validity::days(2)).expect("issued")
}

/// Writes `text` to a file, and sets the configuration key `key` of broker `id` to the file's path.
fn write(world: &mut World, id: i32, key: &str, text: &str) {
    let path = world.home.path().join(format!("{id}.{key}"));
    std::fs::write(&path, text).expect("written");
    world.set(id, key, path.to_str().expect("UTF-8"));
}

/// Gives broker `id` a certificate signed by the CA `signer`, and makes the broker trust the CAs in `trusted`. If the
/// broker is running, it reloads its certificates.
async fn install(world: &mut World, id: i32, signer: &Authority, trusted: &[&Authority]) {
    let issued = certificate(world, id, signer);
    write(world, id, "tls.certificate", &issued.certificate);
    write(world, id, "tls.key", issued.key.expose());
    write(world, id, "tls.ca", &trusted.iter().map(|ca| ca.certificate()).collect::<String>());
    // The clients of these tests have no TLS.
    world.set(id, "tls.clients", "optional");
    if let Some(broker) = world.running.get(&id) {
        broker.reload_certificates().await;
    }
}

async fn create(world: &World, replicas: i32) -> Topic {
    until("a topic", async || world.any().create("orders", 1, replicas).await.map_err(|error| error.to_string())).await
}

/// Restarts broker `id`, then produces a record that is larger than any TLS buffer and waits until it is committed.
async fn restart(world: &mut World, id: i32, topic: &Topic) {
    world.stop(id).await;
    world.start(id).await;
    world.produce(topic, 0, &"x".repeat(600 << 10)).await;
}

#[tokio::test]
async fn running_cluster_moves_to_tls_replaces_its_ca_and_adds_a_broker() {
    let mut world = World::of(2).await;
    world.add_place(3).await;
    let (topic, old, new) = (create(&world, 2).await, authority("old"), authority("new"));
    for mode in ["optional", "required"] {
        for id in [1, 2] {
            if mode == "optional" {
                // The running broker has no TLS, so it ignores the files until its restart.
                install(&mut world, id, &old, &[&old]).await;
                world.set(id, "tls.peer_names", &host(&world, 3));
            }
            world.set(id, "tls.peers", mode);
            restart(&mut world, id, &topic).await;
        }
    }
    for id in [1, 2] {
        install(&mut world, id, &old, &[&old, &new]).await;
    }
    install(&mut world, 1, &new, &[&old, &new]).await;
    // The restart forces new connections while the two certificates are from different CAs.
    restart(&mut world, 2, &topic).await;
    install(&mut world, 2, &new, &[&old, &new]).await;
    for id in [1, 2, 3] {
        install(&mut world, id, &new, &[&new]).await;
    }
    world.start(3).await;
    world.healthy().await;
    assert_eq!(world.values(&topic, 0).await.len(), 5);
}

#[tokio::test]
async fn brokers_with_different_cas_stay_connected_while_tls_is_optional() {
    let mut world = World::places(2).await;
    for id in [1, 2] {
        let ca = authority(&format!("of broker {id}"));
        install(&mut world, id, &ca, &[&ca]).await;
        world.set(id, "tls.peers", "optional");
    }
    world.start_all(&[1, 2]).await;
    world.produce(&create(&world, 2).await, 0, "x").await;
}

/// Calls `method` of the inter-broker gRPC service `Peer` with the encoded request `message`. Returns the call's error,
/// if any.
async fn call(
    socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    method: &str,
    message: &[u8],
) -> Option<Error> {
    let (mut client, connection) = h2::client::handshake(socket).await.expect("HTTP/2");
    tokio::spawn(connection);
    let request = http::Request::post(format!("http://broker/flowstone.peer.v1.Peer/{method}"));
    let request = request.header("content-type", "application/grpc").body(()).expect("valid");
    let (response, mut body) = client.send_request(request, false).expect("open");
    // An error means that the broker has refused the call already.
    drop(body.send_data([&[0][..], &(message.len() as u32).to_be_bytes(), message].concat().into(), true));
    let (head, mut body) = soon("a response", response).await.expect("a response").into_parts();
    let status = match tonic::Status::from_header_map(&head.headers) {
        Some(status) => status,
        None => {
            while soon("the end", body.data()).await.is_some() {}
            tonic::Status::from_header_map(&body.trailers().await.expect("read").expect("trailers")).expect("a status")
        }
    };
    (status.code() != tonic::Code::Ok).then(|| Error::from_status(&status).expect("an error detail"))
}

#[tokio::test]
async fn peer_listener_answers_only_the_certificate_of_the_broker_that_the_caller_names() {
    let (mut world, ca) = (World::places(2).await, authority("test"));
    for id in [1, 2] {
        install(&mut world, id, &ca, &[&ca]).await;
        world.set(id, "tls.peer_names", "*.brokers.test");
    }
    world.start_all(&[1, 2]).await;
    let tcp = async || TcpStream::connect(&world.places[&1].peer).await.expect("connected");
    let tls = async |issued: Option<&Issued>| {
        let pair = |issued: &Issued| Identity::from_pem(issued.certificate.as_bytes(), issued.key.expose().as_bytes());
        let identity = issued.map(pair).transpose().expect("a pair");
        let roots = Roots::from_pem(ca.certificate().as_bytes()).expect("a CA");
        let connector = TlsConnector::from(client_config(&roots, identity.as_ref(), &[ALPN_H2]));
        connector.connect(server_name(&host(&world, 1)).expect("a name"), tcp().await).await.expect("a handshake")
    };
    let caller = |broker_id| {
        let cluster_id = world.running[&1].cluster_id.to_bytes().to_vec().into();
        let directory_id = vec![7; 16].into();
        Some(Caller {
            protocol_version: 1,
            cluster_id,
            broker_id,
            directory_id,
            incarnation: 7,
            to_broker_id: -1,
            ..Caller::default()
        })
    };
    let hello = |broker_id, address: &str| {
        HelloRequest { caller: caller(broker_id), peer_address: address.into(), ..Default::default() }.encode_to_vec()
    };
    let client = ca.client("billing", Validity::days(2)).expect("issued");
    let [web, fourth] =
        ["web.test", "b4.brokers.test"].map(|host| ca.broker(&[host], Validity::days(2)).expect("issued"));
    let (second, host_of_second) = (certificate(&world, 2, &ca), host(&world, 2));

    let error = call(tcp().await, "Hello", &hello(2, "")).await.expect("refused");
    assert!(error.code == ErrorCode::Unsupported && error.message.contains("requires TLS"), "{error}");
    assert_eq!(call(tls(Some(&second)).await, "Hello", &hello(2, "")).await, None);
    assert_eq!(call(tls(Some(&fourth)).await, "Hello", &hello(4, "b4.brokers.test:7071")).await, None);
    let of_second = format!("not valid for `{host_of_second}`");
    for (issued, method, message, part) in [
        (None, "Hello", hello(2, ""), "no certificate"),
        (Some(&client), "Hello", hello(2, ""), &host_of_second),
        (Some(&web), "Hello", hello(4, "web.test:7071"), "tls.peer_names"),
        (Some(&fourth), "Hello", hello(4, "b5.brokers.test:7071"), "not valid for `b5.brokers.test`"),
        (
            Some(&fourth),
            "Report",
            ReportRequest { caller: caller(2), ..Default::default() }.encode_to_vec(),
            &of_second,
        ),
        (Some(&fourth), "Votes", StreamMessage { hello: caller(2), ..Default::default() }.encode_to_vec(), &of_second),
    ] {
        let error = call(tls(issued).await, method, &message).await.expect(part);
        assert!(error.code == ErrorCode::PermissionDenied && error.message.contains(part), "{method}, {part}: {error}");
    }
}
