//! Logins of programs: passwords and certificates, with TLS and through proxies.

use bytes::Bytes;
use flowstone_client::Secret;
use flowstone_client::security::{Acl, Operation, Resource};
use flowstone_security::authority::{Authority, Validity};
use flowstone_security::tls::{self, ALPN_H2, ALPN_HTTP1, Identity, Roots};
use http::Request;
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::broker::{Broker, PASSWORD};
use crate::support::Cluster;

#[tokio::test]
async fn only_programs_are_offered_basic() {
    let cluster = Cluster::secure();
    let api = cluster.anonymous(3);
    for (api, schemes) in [
        (api.clone(), &["Basic", "Bearer"][..]),
        (api.basic("nobody", "wrong"), &["Basic", "Bearer"]),
        (api.header("authorization", "Bearer fs1_AAAA"), &["Basic", "Bearer"]),
        (api.header("authorization", "Basic !"), &["Basic", "Bearer"]),
        (api.header("sec-fetch-mode", "cors"), &["Bearer"]),
        (api.header("referer", "http://proxy/ui/"), &["Bearer"]),
    ] {
        let answer = api.get("topics").await;
        answer.fails(401, "UNAUTHENTICATED");
        let challenges = answer.headers.get_all("www-authenticate").into_iter();
        let offered: Vec<_> = challenges.filter_map(|line| line.to_str().ok()?.split(' ').next()).collect();
        assert_eq!(offered, schemes);
    }
    for path in ["/ui/", "openapi.json", "session"] {
        assert_eq!(api.get(path).await.status, 200, "{path}");
    }
}

#[tokio::test]
async fn cluster_without_security_ignores_the_password_of_a_proxy() {
    let broker = Broker::start(&["limits.history_bytes=0"]).await;
    let session = broker.api().basic("someone", "of the proxy").get("session").await.ok();
    assert_eq!((&session["principal"], &session["access"]), (&json!("User:ANONYMOUS"), &json!("open")));
    assert_eq!((&session["login_needed"], &session["logins"]), (&json!(false), &json!([])));
    assert_eq!((&session["features"], &session["version"]), (&json!([]), &json!(env!("CARGO_PKG_VERSION"))));
    broker.api().get("session/oidc").await.fails(404, "oidc.client_id");
}

#[tokio::test]
async fn only_a_trusted_proxy_tells_address_and_scheme() {
    for (proxies, is_trusted) in [("http.trusted_proxies=127.0.0.0/8", true), ("http.trusted_proxies=10.0.0.1", false)]
    {
        let broker = Broker::enforcing(&[proxies]).await;
        let security = broker.security().await;
        security.create_user("bob", &Secret::new(PASSWORD)).await.expect("created");
        let acl = Acl::allow("bob", Operation::Describe, Resource::Cluster).host("192.0.2.7");
        security.add_acls([acl]).await.expect("added");
        let bob = broker.api().basic("bob", PASSWORD).header("x-forwarded-proto", "https");
        for (forwarded, is_named) in [("192.0.2.7", true), ("192.0.2.7, 192.0.2.8", false)] {
            let status = bob.header("x-forwarded-for", forwarded).get("acls").await.status;
            assert_eq!(status, if is_trusted && is_named { 200 } else { 403 }, "{proxies} {forwarded}");
        }
        assert_eq!(bob.get("session").await.ok()["tls"], is_trusted);
        let plain = bob.header("x-forwarded-for", "192.0.2.7").header("x-forwarded-proto", "http").get("session").await;
        if is_trusted {
            plain.fails(401, "needs TLS");
        } else {
            plain.ok();
        }
    }
}

#[tokio::test]
async fn permissions_are_enforced_for_remote_clients_of_a_proxy_unless_insecure() {
    for (insecure, status) in [("security.insecure=false", 401), ("security.insecure=true", 200)] {
        let broker = Broker::start(&["http.trusted_proxies=127.0.0.1", insecure]).await;
        assert_eq!(broker.api().header("x-forwarded-for", "192.0.2.7").get("topics").await.status, status);
        broker.api().header("x-forwarded-for", "127.0.0.1").get("topics").await.ok();
    }
}

#[tokio::test]
async fn addresses_share_no_producer_if_an_acl_names_one() {
    let broker = Broker::enforcing(&["http.trusted_proxies=127.0.0.1"]).await;
    let security = broker.security().await;
    security.create_user("bob", &Secret::new(PASSWORD)).await.expect("created");
    let places = [("north", "192.0.2.1"), ("south", "192.0.2.2")];
    let acls = places.map(|(topic, host)| Acl::allow("bob", Operation::Write, Resource::topic(topic)).host(host));
    security.add_acls(acls).await.expect("added");
    for (topic, host) in places {
        broker.api().basic("ann", PASSWORD).post("topics", json!({"name": topic, "partitions": 1})).await.ok();
        let bob = broker.api().basic("bob", PASSWORD).header("x-forwarded-for", host);
        bob.send("POST", &format!("topics/{topic}/value"), "hello").await.ok();
    }
}

#[tokio::test]
async fn tls_offers_http2_and_takes_certificates() {
    let (authority, folder) =
        (Authority::create("CA", Validity::days(1)).expect("a CA"), tempfile::tempdir().expect("a folder"));
    let own = authority.broker(&["127.0.0.1"], Validity::days(1)).expect("a certificate");
    let file = |key: &str, text: &str| {
        std::fs::write(folder.path().join(key), text).expect("written");
        format!("tls.{key}={}", folder.path().join(key).display())
    };
    let broker = Broker::enforcing(&[
        &file("certificate", &own.certificate),
        &file("key", own.key.expose()),
        &file("client_ca", authority.certificate()),
        "http.allowed_origins=https://app.example",
        "http.trusted_proxies=127.0.0.1",
    ])
    .await;
    let issued = authority.client("ann", Validity::days(1)).expect("a certificate");
    let ann = Identity::from_pem(issued.certificate.as_bytes(), issued.key.expose().as_bytes()).expect("a pair");
    let roots = Roots::from_pem(authority.certificate().as_bytes()).expect("a CA");
    let connector = TlsConnector::from(tls::client_config(&roots, Some(&ann), &[ALPN_H2, ALPN_HTTP1]));
    let address = &broker.api().address;
    let socket = TcpStream::connect(address).await.expect("the port is open");
    let stream = connector.connect(tls::server_name("127.0.0.1").expect("a host"), socket).await.expect("a handshake");
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(ALPN_H2));
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.expect("HTTP/2");
    tokio::spawn(connection);

    for (name, value, principal) in [
        ("origin", format!("https://{address}").as_str(), "User:ann"),
        ("origin", "https://app.example", "User:ANONYMOUS"),
        ("x-forwarded-for", "192.0.2.7", "User:ANONYMOUS"),
    ] {
        let request = Request::get(format!("https://{address}/api/v1/session")).header(name, value);
        let answer = sender.send_request(request.body(Empty::<Bytes>::new()).expect("valid")).await.expect("an answer");
        let session: Value = serde_json::from_slice(&answer.collect().await.expect("a body").to_bytes()).expect("JSON");
        assert_eq!((&session["principal"], &session["tls"]), (&json!(principal), &json!(true)), "{name}: {value}");
    }

    // Plain HTTP works on loopback, but not for a client that has reached the proxy without TLS.
    broker.api().basic("ann", PASSWORD).get("topics").await.ok();
    let remote = broker.api().header("x-forwarded-for", "192.0.2.7").header("x-forwarded-proto", "http");
    remote.get("/ui/").await.fails(400, "requires TLS");
}
