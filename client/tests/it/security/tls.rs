//! Tests TLS: errors caused by wrong settings, client certificates, and changes to TLS files.

use flowstone_client::{Client, ErrorCode, Login, Secret, Tls};
use flowstone_security::authority::Validity;
use flowstone_security::tls::{self, ClientCertificates, Identity};
use flowstone_test_support::soon;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::secured::{Files, PASSWORD, Secured, fails, patient};
use crate::testkit::TestBroker;

/// Starts a server that only makes TLS handshakes, with a certificate for `host`. Returns its address.
async fn handshake_server(files: &Files, host: &str, validity: Validity) -> String {
    let issued = files.authority.broker(&[host], validity).unwrap();
    let identity = Identity::from_pem(issued.certificate.as_bytes(), issued.key.expose().as_bytes()).unwrap();
    let acceptor = TlsAcceptor::from(tls::server_config(&identity, ClientCertificates::Ignored, &[tls::ALPN_H2]));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            drop(acceptor.accept(socket).await);
        }
    });
    address
}

#[tokio::test]
async fn wrong_tls_settings_fail_at_once_with_their_cause() {
    let secured = Secured::start().await;
    let (address, files, strangers) = (secured.broker.address(), &secured.files, Files::new());
    let refused = ErrorCode::Unauthenticated;

    fails(patient(address).connect(), ErrorCode::Unsupported, "requires TLS").await;
    fails(secured.anonymous().connect(), ErrorCode::PermissionDenied, "log").await;
    fails(patient(address).tls(strangers.tls()).wait_for_broker(true).connect(), refused, "trusted CA").await;
    let now = Validity::days(1);
    let misnamed = handshake_server(files, "other.example", now).await;
    fails(patient(misnamed).tls(files.tls()).connect(), refused, "not valid for `127.0.0.1`").await;
    let past = Validity { from_ms: now.from_ms - 60_000, until_ms: now.from_ms };
    let expired = handshake_server(files, "127.0.0.1", past).await;
    fails(patient(&expired).tls(files.tls()).connect(), refused, "has expired").await;
    let (certificate, key) =
        files.write_pair("foreign", &strangers.authority.client("billing", Validity::days(1)).unwrap());
    let foreign = patient(address).tls(files.tls().with_certificate(certificate, key)).connect_lazy().unwrap();
    fails(foreign.admin().list_topics(), refused, "certificate").await;

    // One bootstrap server with a bad certificate does not keep the client from the others.
    let login = Login::password("billing", Secret::new(PASSWORD));
    let mixed = patient(format!("{expired},{address}")).tls(files.tls()).login(login);
    soon("the second server", mixed.connect()).await.unwrap();
}

#[tokio::test]
async fn tls_at_a_plain_port_fails_at_once() {
    let (broker, files) = (TestBroker::start().await.unwrap(), Files::new());
    fails(patient(broker.address()).tls(files.tls()).connect(), ErrorCode::Unsupported, "does not use TLS").await;
}

#[tokio::test]
async fn unusable_settings_are_refused_before_any_connection() {
    let files = Files::new();
    let issue = |name| files.write_pair(name, &files.authority.client(name, Validity::days(1)).unwrap());
    let ((certificate, key), (_, other_key)) = (issue("one"), issue("other"));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = |host| Client::builder(format!("{host}:{}", listener.local_addr().unwrap().port()));
    let local = || at("127.0.0.1");
    let password = |secret| Login::password("billing", secret);
    for (builder, text) in [
        (local().tls(Tls::ca(files.path("absent.crt"))), "absent.crt"),
        (local().tls(Tls::ca(&key)), "CA file"),
        (local().tls(files.tls().with_certificate(&certificate, files.path("absent.key"))), "absent.key"),
        (local().tls(files.tls().with_certificate(&certificate, other_key)), "does not match"),
        (local().login(password(Secret::file(files.path("absent.password")))), "absent.password"),
        (local().login(password(Secret::new(""))), "empty"),
        (local().login(Login::token(Secret::new("two\nlines"))), "line breaks"),
        (at("0.0.0.0").login(password(Secret::new(PASSWORD))), "needs TLS"),
    ] {
        assert!(!format!("{builder:?}").contains(PASSWORD));
        fails(std::future::ready(builder.connect_lazy()), ErrorCode::InvalidRequest, text).await;
    }
}

#[tokio::test]
async fn new_connections_use_replaced_files_and_a_disabled_certificate_is_final() {
    let mut secured = Secured::start().await;
    let issue =
        |files: &Files, user| files.write_pair("own", &files.authority.client(user, Validity::days(1)).unwrap());
    let (certificate, key) = issue(&secured.files, "first");
    let ca = secured.files.write("trusted.crt", secured.files.authority.certificate());
    let tls = Tls::ca(&ca).with_certificate(certificate, &key);
    let client = patient(secured.broker.address()).tls(tls).connect().await.unwrap();
    let who = async || soon("who am I", client.security().who_am_i()).await.unwrap();
    let first = who().await;
    assert_eq!((&*first.principal, &*first.method, first.is_tls), ("User:first", "certificate", true));

    // The broker changes to another CA, and the client gets another certificate.
    let next = Files::new();
    secured.files.write_pair("broker", &next.authority.broker(&["127.0.0.1"], Validity::days(1)).unwrap());
    secured
        .files
        .write("ca.crt", &format!("{}{}", secured.files.authority.certificate(), next.authority.certificate()));
    secured.files.write("trusted.crt", next.authority.certificate());
    issue(&secured.files, "billing");
    secured.broker.restart().await.unwrap();
    assert_eq!(who().await.principal, "User:billing");

    // Half-written files do not replace the working ones.
    std::fs::write(key, "").unwrap();
    std::fs::write(ca, "").unwrap();
    let other_connection = soon("a new connection", client.admin().ask_broker(secured.broker.address())).await;
    assert_eq!(other_connection.unwrap_err().code(), ErrorCode::PermissionDenied);

    secured.local.security().disable_user("billing").await.unwrap();
    fails(client.security().who_am_i(), ErrorCode::Unauthenticated, "disabled").await;
}
