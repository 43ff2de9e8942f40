//! Tests of connection security: TLS on the client listeners, limits on connections that have not logged in, the Unix
//! socket, and access to the admin listener.

use std::process::Command;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flowstone_api::auth_client::AuthClient;
use flowstone_broker::{Broker, StartError};
use flowstone_protocol::{Error, ErrorCode, pb};
use flowstone_security::authority::{Authority, Issued, Validity};
use flowstone_security::certificate::Certificate;
use flowstone_security::rustls::ClientConnection;
use flowstone_security::tls::{self, ALPN_H2, ALPN_HTTP1, server_name};
use flowstone_test_worlds::channels::tls_channel;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::Channel;

use crate::single::secured::{PASSWORD, Secured, allow, connect_tls, local_channel};
use crate::single::world::{World, assert_refused, channel, config, error_of, soon, until};

async fn who(channel: &Channel) -> Result<pb::WhoAmIResponse, Error> {
    let answer = soon("an answer", AuthClient::new(channel.clone()).who_am_i(pb::WhoAmIRequest {})).await;
    answer.map(tonic::Response::into_inner).map_err(|status| error_of(&status))
}

/// Waits until the broker closes `socket`.
async fn closed(socket: &mut TcpStream) {
    // A reset is also a close.
    drop(soon("the end of the connection", socket.read_to_end(&mut Vec::new())).await);
}

/// Connects to the broker's client listener, sends only the first message of a TLS handshake, and returns the socket.
async fn stalled_handshake(secured: &Secured) -> TcpStream {
    let name = server_name("localhost").expect("a name");
    let mut client = ClientConnection::new(secured.client_config(None, &[ALPN_H2]), name).expect("a client");
    let mut hello = Vec::new();
    client.write_tls(&mut hello).expect("written");
    let mut socket = TcpStream::connect(secured.broker.client_addr).await.expect("connected");
    socket.write_all(&hello).await.expect("sent");
    socket
}

/// Sends an HTTP GET request for `path`, with the header lines `headers`. Returns the status code and the whole
/// response.
async fn http(mut socket: impl AsyncRead + AsyncWrite + Unpin, path: &str, headers: &[&str]) -> (u16, String) {
    let host = headers.iter().all(|line| !line.starts_with("host:")).then_some("host: localhost:7072");
    let lines: String = headers.iter().copied().chain(host).map(|line| format!("{line}\r\n")).collect();
    socket.write_all(format!("GET {path} HTTP/1.1\r\n{lines}\r\n").as_bytes()).await.expect("sent");
    socket.flush().await.expect("sent");
    let mut response = String::new();
    soon("a response", socket.read_to_string(&mut response)).await.expect("text");
    (response.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status"), response)
}

/// Sends a GET request to the admin listener over TLS, and returns the status code and the whole response. If `user` is
/// given, the client presents a certificate with that user name.
pub(crate) async fn https(secured: &Secured, user: Option<&str>, path: &str, headers: &[&str]) -> (u16, String) {
    let socket = connect_tls(secured.client_config(user, &[ALPN_HTTP1]), secured.broker.admin_addr).await;
    http(socket.expect("connected"), path, headers).await
}

#[tokio::test]
async fn plain_grpc_is_refused_only_where_tls_is_required() {
    let secured = Secured::start(&[]).await;
    let plain = who(&channel(&secured.broker).await).await;
    assert_refused(plain, ErrorCode::Unsupported, "this listener requires TLS; add --ca");
    let me = who(&secured.channel(Some("billing")).await).await.expect("logged in");
    assert_eq!((me.principal.as_str(), me.method.as_str(), me.is_tls), ("User:billing", "certificate", true));
    secured.stop().await;

    let secured = Secured::start(&[("tls.clients", "optional"), ("tls.principal", "dn")]).await;
    secured.set_access("open").await;
    let plain = who(&channel(&secured.broker).await).await.expect("accepted");
    assert_eq!((plain.principal.as_str(), plain.is_tls), ("User:ANONYMOUS", false));
    let me = who(&secured.channel(Some("billing")).await).await.expect("logged in");
    assert_eq!((me.principal.as_str(), me.is_tls), ("User:CN=billing", true));
    secured.stop().await;
}

#[tokio::test]
async fn stalled_handshakes_are_closed_after_the_timeout() {
    let secured = Secured::start(&[("limits.handshake_timeout", "1s"), ("listen.kafka", "127.0.0.1:0")]).await;
    let broker = &secured.broker;
    let mut sockets = vec![stalled_handshake(&secured).await];
    for address in [broker.client_addr, broker.peer_addr, broker.admin_addr, broker.kafka_addrs[0]] {
        for sent in [&[][..], &[0x16]] {
            let mut socket = TcpStream::connect(address).await.expect("connected");
            socket.write_all(sent).await.expect("sent");
            sockets.push(socket);
        }
    }
    for socket in &mut sockets {
        closed(socket).await;
    }
    secured.stop().await;
}

#[tokio::test]
async fn stalled_handshakes_do_not_keep_other_clients_waiting() {
    let secured = Secured::start(&[("limits.handshake_timeout", "1h")]).await;
    let mut stalled = Vec::new();
    // These are more than the 64 handshakes that the broker computes at once.
    for _ in 0..80 {
        let mut socket = stalled_handshake(&secured).await;
        soon("the broker's half of the handshake", socket.read_u8()).await.expect("a byte");
        stalled.push(socket);
    }
    who(&soon("a handshake", secured.channel(Some("billing"))).await).await.expect("served");
    drop(stalled);
    secured.stop().await;
}

#[tokio::test]
async fn connections_without_login_neither_close_nor_keep_out_authenticated_clients() {
    let limits =
        [("limits.connections", "16"), ("limits.connections_per_address", "8"), ("limits.handshake_timeout", "1h")];
    let secured = Secured::start(&limits).await;
    secured.create_user("billing", &[]).await;
    let token = secured.login("billing", PASSWORD).await.expect("a token");
    // A channel would hide a closed connection by opening a new one, so this client uses HTTP/2 directly.
    let socket = connect_tls(secured.client_config(None, &[ALPN_H2]), secured.broker.client_addr).await;
    let (mut user, connection) = h2::client::handshake(socket.expect("connected")).await.expect("HTTP/2");
    tokio::spawn(connection);
    let mut call = async || {
        let request = http::Request::post("http://localhost/flowstone.v1.Auth/WhoAmI")
            .header("content-type", "application/grpc")
            .header("authorization", format!("Bearer {token}"));
        let (response, mut body) = user.send_request(request.body(()).expect("valid"), false).expect("still open");
        body.send_data(vec![0; 5].into(), true).expect("sent");
        let response = soon("a response", response).await.expect("still open");
        assert_eq!(response.headers().get("grpc-status"), None, "the call is refused");
    };
    call().await;

    let mut flood = Vec::new();
    for _ in 0..100 {
        flood.push(TcpStream::connect(secured.broker.client_addr).await.expect("connected"));
    }
    for socket in &mut flood[..100 - 16 / 4] {
        closed(socket).await;
    }
    call().await;
    secured.login("billing", PASSWORD).await.expect("a new client logs in");
    drop(flood);
    secured.stop().await;
}

#[tokio::test]
async fn connection_quota_of_an_address_applies_before_the_handshake() {
    let secured = Secured::start(&[("limits.handshake_timeout", "1h")]).await;
    let quotas = vec![pb::Quota { entity: "Ip:127.0.0.1".into(), key: "connections".into(), value: Some(1) }];
    secured.security().alter_quotas(pb::AlterQuotasRequest { quotas, validate_only: false }).await.expect("set");
    let connect = || connect_tls(secured.client_config(None, &[ALPN_H2]), secured.broker.client_addr);
    let first = connect().await.expect("within the quota");
    connect().await.expect_err("above the quota");
    drop(first);
    until("a free connection", async || connect().await.ok()).await;
    secured.stop().await;
}

#[tokio::test]
async fn reload_takes_a_valid_certificate_and_ignores_invalid_ones() {
    let secured = Secured::start(&[]).await;
    secured.change(crate::single::secured::user_with_password("monitor", &["viewer"])).await;
    let install = async |certificate: &Issued, key: &Issued| {
        std::fs::write(secured.dir.path().join("tls.certificate"), &certificate.certificate).expect("written");
        std::fs::write(secured.dir.path().join("tls.key"), key.key.expose()).expect("written");
        secured.broker.reload_certificates().await;
    };
    let served = async || {
        let socket = connect_tls(secured.client_config(None, &[ALPN_H2]), secured.broker.client_addr).await;
        let socket = socket.expect("connected");
        assert_eq!(socket.get_ref().1.alpn_protocol(), Some(ALPN_H2));
        Certificate::parse(&socket.get_ref().1.peer_certificates().expect("shown")[0]).expect("valid").serial
    };
    let days_left = async || {
        let (_, text) = https(&secured, Some("monitor"), "/metrics", &[]).await;
        let value = text.lines().find_map(|line| line.strip_prefix("flowstone_tls_certificate_expiry_days "));
        value.expect(&text).parse::<f64>().expect("a number").round()
    };
    let (first, open) = (served().await, secured.channel(Some("billing")).await);
    assert_eq!(days_left().await, 2.0);

    let month = Validity::days(30);
    let past = Validity { from_ms: month.from_ms - 1000, until_ms: month.from_ms };
    let [new, expired] = [month, past].map(|time| secured.authority.broker(&["127.0.0.1"], time).expect("issued"));
    let other_host = secured.authority.broker(&["other.example.com"], month).expect("issued");
    for (certificate, key) in [(&expired, &expired), (&new, &expired), (&other_host, &other_host)] {
        install(certificate, key).await;
        assert_eq!(served().await, first);
    }
    install(&new, &new).await;
    assert_eq!(served().await, Certificate::from_pem(new.certificate.as_bytes()).expect("valid")[0].serial);
    assert_eq!(days_left().await, 2.0, "the CA expires first");
    let short = secured.authority.broker(&["127.0.0.1"], Validity::days(1)).expect("issued");
    install(&short, &short).await;
    assert_eq!(days_left().await, 1.0);
    who(&open).await.expect("an open connection continues");
    drop(open);
    secured.stop().await;
}

/// Connects to the gRPC listener with a certificate and its key, both as PEM.
async fn connect_with(secured: &Secured, certificate: &[u8], key: &[u8]) -> Channel {
    let identity = tls::Identity::from_pem(certificate, key).expect("a pair");
    let roots = tls::Roots::from_pem(secured.authority.certificate().as_bytes()).expect("a CA");
    tls_channel(tls::client_config(&roots, Some(&identity), &[ALPN_H2]), secured.broker.client_addr).await
}

/// Makes `tls.client_ca` the broker's own CA and the certificates in `further`.
async fn trust_clients_of(secured: &Secured, further: &str) {
    let file = format!("{}{further}", secured.authority.certificate());
    std::fs::write(secured.dir.path().join("tls.client_ca"), file).expect("written");
    secured.broker.reload_certificates().await;
}

#[tokio::test]
async fn open_connection_ends_when_its_certificate_expires_or_its_ca_is_removed() {
    let secured = Secured::start(&[]).await;
    let other = Authority::create("Other CA", Validity::days(2)).expect("a CA");
    trust_clients_of(&secured, other.certificate()).await;
    let connect = async |authority: &Authority, validity: Validity| {
        let issued = authority.client("billing", validity).expect("issued");
        let channel = connect_with(&secured, issued.certificate.as_bytes(), issued.key.expose().as_bytes()).await;
        who(&channel).await.expect("a valid certificate");
        channel
    };
    let ends = async |channel: &Channel| until("the connection's end", async || who(channel).await.err()).await;
    let (lasting, of_other) =
        (connect(&secured.authority, Validity::days(1)).await, connect(&other, Validity::days(1)).await);
    trust_clients_of(&secured, "").await;
    ends(&of_other).await;

    let now = Validity::days(0);
    ends(&connect(&secured.authority, Validity { until_ms: now.until_ms + 4_000, ..now }).await).await;
    who(&lasting).await.expect("its certificate is still valid");
}

#[tokio::test]
async fn self_signed_certificate_of_a_user_logs_in_but_issues_no_login() {
    if Command::new("openssl").arg("version").output().is_err() {
        return eprintln!("SKIPPED: `openssl` is not installed");
    }
    let secured = Secured::start(&[]).await;
    let script = "key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
        openssl req -x509 $key -subj /CN=ann -keyout ann.key -out ann.crt
        openssl req -new $key -subj /CN=ops -keyout ops.key | openssl x509 -req -CA ann.crt -CAkey ann.key -out ops.crt";
    let made = Command::new("sh").args(["-ec", script]).current_dir(secured.dir.path()).output().expect("a shell");
    assert!(made.status.success(), "{made:?}");
    let read = |file: String| std::fs::read_to_string(secured.dir.path().join(file)).expect("made");
    trust_clients_of(&secured, &read("ann.crt".to_owned())).await;
    let log_in = async |name: &str| {
        let (certificate, key) = (read(format!("{name}.crt")), read(format!("{name}.key")));
        who(&connect_with(&secured, certificate.as_bytes(), key.as_bytes()).await).await.map(|me| me.principal)
    };
    assert_eq!(log_in("ops").await.expect("nothing tells the issuer from a CA"), "User:ops");

    secured.add_acls(vec![allow("ann", pb::AclOperation::Read, pb::ResourceType::Topic, "orders")]).await;
    assert_eq!(log_in("ann").await.expect("her own certificate"), "User:ann");
    let error = log_in("ops").await.expect_err("issued by a user");
    assert!(error.code == ErrorCode::Unauthenticated && error.message.contains("issued by `ann`"), "{error}");
}

#[tokio::test]
async fn metrics_need_permission_and_probes_do_not() {
    let secured = Secured::start(&[]).await;
    secured.create_user("monitor", &["viewer"]).await;
    secured.create_user("billing", &[]).await;
    let plain =
        async |path| http(TcpStream::connect(secured.broker.admin_addr).await.expect("connected"), path, &[]).await;
    assert_eq!((plain("/livez").await.0, plain("/readyz").await.0, plain("/metrics").await.0), (200, 200, 400));
    assert_eq!(https(&secured, None, "/readyz", &[]).await.0, 200);

    let basic =
        |user: &str, password: &str| format!("authorization: Basic {}", STANDARD.encode(format!("{user}:{password}")));
    let bearer = format!("authorization: Bearer {}", secured.login("monitor", PASSWORD).await.expect("a token"));
    for (user, header, wanted) in [
        (None, "accept: */*", 401),
        (Some("monitor"), "accept: */*", 200),
        (Some("billing"), "accept: */*", 403),
        (None, &basic("monitor", PASSWORD), 200),
        (None, &basic("monitor", "wrong"), 401),
        (None, &basic("billing", PASSWORD), 403),
        (None, &bearer, 200),
        (None, "authorization: Bearer forged", 401),
        (None, "authorization: Basic ***", 401),
    ] {
        let (status, response) = https(&secured, user, "/metrics", &[header]).await;
        assert_eq!(status, wanted, "{user:?}, {header}: {response}");
        assert_eq!(response.ends_with("# EOF\n"), wanted == 200, "{response}");
        assert_eq!(response.contains("www-authenticate: Basic"), wanted == 401, "{response}");
    }
    secured.set_access("observe").await;
    assert_eq!(https(&secured, None, "/metrics", &[]).await.0, 200);
    secured.stop().await;
}

#[tokio::test]
async fn readiness_probe_hides_its_reasons_from_anonymous_clients() {
    let secured = Secured::start(&[]).await;
    secured.create_user("monitor", &["viewer"]).await;
    let (anonymous, monitor) = (secured.client_config(None, &[]), secured.client_config(Some("monitor"), &[]));
    // An open call keeps the broker draining.
    let call = crate::single::secured::LoginCall::begin(secured.local.clone()).await;
    let address = secured.broker.admin_addr;
    let stopping = tokio::spawn(secured.broker.shutdown(crate::single::world::PATIENCE));
    let ask =
        async |config| http(connect_tls(Arc::clone(config), address).await.expect("connected"), "/readyz", &[]).await;
    let hidden =
        until("a draining broker", async || Some(ask(&anonymous).await).filter(|(status, _)| *status == 503)).await;
    assert!(hidden.1.ends_with("\r\n\r\nnot ready\n"), "{hidden:?}");
    let (_, shown) = ask(&monitor).await;
    assert!(shown.contains("the broker is draining"), "{shown}");
    drop((call, secured.local));
    soon("the shutdown", stopping).await.expect("no panic");
}

#[tokio::test]
async fn requests_of_other_websites_are_refused_unless_access_is_open() {
    let secured = Secured::start(&[]).await;
    let foreign: [&[&str]; 4] = [
        &["origin: https://other.example"],
        &["origin: null"],
        &["host: other.example:7072"],
        &["host: other.example:7072", "origin: https://other.example:7072"],
    ];
    for (mode, wanted) in [("enforce", 403), ("observe", 403), ("open", 200)] {
        secured.set_access(mode).await;
        for headers in foreign {
            let (status, response) = https(&secured, None, "/livez", headers).await;
            assert_eq!(status, wanted, "{mode}, {headers:?}: {response}");
            assert!(response.contains("content-security-policy: default-src 'none'; script-src 'self'"), "{response}");
        }
        for headers in [&["origin: https://localhost:7072"], &["host: 127.0.0.1:7072"], &["host: [::1]:7072"]] {
            assert_eq!(https(&secured, None, "/livez", headers).await.0, 200, "{mode}, {headers:?}");
        }
    }
    secured.stop().await;
}

#[tokio::test]
async fn local_socket_survives_a_second_broker_and_is_removed_at_stop() {
    let world = World::new().await;
    let path = world.broker.local_socket.clone().expect("a socket");
    let second = Broker::start(config(&world.dir, &[])).await;
    assert!(matches!(second, Err(StartError::DataDir { .. })), "{second:?}");
    assert_eq!(who(&local_channel(path.clone()).await).await.expect("served").method, "local socket");
    let dir = world.stop().await;
    assert!(!path.exists());
    // Some tools copy a socket as an empty file.
    std::fs::write(&path, "").expect("written");
    let world = World::at(dir, &[]).await;
    who(&local_channel(path).await).await.expect("served");
    world.stop().await;
}

#[tokio::test]
async fn only_a_configured_socket_that_cannot_be_created_fails_the_start() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let (long, missing) = (dir.path().join("x".repeat(120)), dir.path().join("missing/admin.sock"));
    let failed = Broker::start(config(&dir, &[("listen.local", missing.to_str().expect("UTF-8"))])).await;
    assert!(matches!(failed, Err(StartError::Bind { listener: "local", .. })), "{failed:?}");
    let world = World::at(dir, &[("node.data_dir", long.to_str().expect("UTF-8"))]).await;
    assert_eq!(world.broker.local_socket, None);
    world.stop().await;
}
