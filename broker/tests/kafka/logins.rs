//! Tests logins by Kafka clients with SASL and with certificates, including logins that fail, expire or are revoked.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::*;
use flowstone_protocol::pb::{AclOperation, ResourceType};
use flowstone_security::authority::{Authority, Validity};
use flowstone_security::scram::{self, ClientLogin, Hash};
use flowstone_security::{Secret, plain};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::json;
use tempfile::TempDir;

use crate::kafka::client::{Client, encoded, produce_request, start};
use crate::kafka::membership::{coordinator, join};
use crate::kafka::secured::{PASSWORD, Secured, allow};
use crate::kafka::secured_client::{
    ROOT, create_topic, fetch_request, metadata_request, metric_becomes, start_secured,
};
use crate::kafka::world::{batch, now, records, until};

const CLOSED: &str = "flowstone_kafka_connections_closed_total";
const DENIED: Code = Code::TOPIC_AUTHORIZATION_FAILED;

/// Starts a broker with the topic `orders` and the user `ada`, who is allowed all operations on that topic.
async fn started(sets: &[(&str, &str)]) -> Secured {
    let secured = start_secured(sets).await;
    create_topic(&secured, "orders").await;
    secured.create_user("ada", &[]).await;
    secured.add_acls(vec![allow("ada", AclOperation::All, ResourceType::Topic, "orders")]).await;
    secured
}

/// Asserts that the client has the permissions of the test user `ada`: it can see and write to the topic `orders`, and
/// is denied the topic `other`.
async fn assert_is_ada(client: &mut Client) {
    assert_eq!((client.sees("orders").await, client.sees("other").await), (Code::NONE, DENIED));
    let response = client.call(9, &produce_request("orders", 0, batch(&["a"]))).await;
    assert_eq!(response.responses[0].partition_responses[0].error_code, Code::NONE);
}

fn with_length(message: &[u8]) -> Vec<u8> {
    [&(message.len() as u32).to_be_bytes()[..], message].concat()
}

#[tokio::test]
async fn every_mechanism_and_version_logs_in() {
    let secured = started(&[]).await;
    for (hash, version) in [(Hash::Sha256, 0), (Hash::Sha512, 1), (Hash::Sha256, 2)] {
        let mut client = Client::anonymous(&secured).await;
        assert_eq!(client.call(3, &ApiVersionsRequest::default()).await.error_code, Code::NONE);
        let response = client.scram(hash, version, "ada", PASSWORD).await;
        assert_eq!((response.error_code, response.session_lifetime_ms), (Code::NONE, 0));
        assert_is_ada(&mut client).await;
    }
    assert_is_ada(&mut Client::certified(&secured, "ada").await).await;

    // A SASL login replaces the certificate's user.
    let mut client = Client::certified(&secured, ROOT).await;
    assert_eq!(client.plain("ada", PASSWORD).await.error_code, Code::NONE);
    assert_is_ada(&mut client).await;
}

#[tokio::test]
async fn handshake_version_0_is_followed_by_raw_messages() {
    let secured = started(&[]).await;
    let mut client = Client::anonymous(&secured).await;
    client.handshake(0, "SCRAM-SHA-512").await;
    let (login, first) = ClientLogin::start(Hash::Sha512, "ada", &Secret::new(PASSWORD), &scram::nonce());
    client.send_bytes(&with_length(&first)).await;
    let (proof, last) = login.prove(&client.frame().await).expect("a valid challenge");
    client.send_bytes(&with_length(&last)).await;
    proof.finish(&client.frame().await).expect("the broker knows the password");
    assert_is_ada(&mut client).await;

    let message = |password| with_length(&plain::message("ada", &Secret::new(password)));
    let mut client = Client::anonymous(&secured).await;
    client.handshake(0, "PLAIN").await;
    client.send_bytes(&message(PASSWORD)).await;
    assert!(client.frame().await.is_empty());
    assert_is_ada(&mut client).await;

    let mut client = Client::anonymous(&secured).await;
    client.handshake(0, "PLAIN").await;
    client.closed_by(&message("wrong")).await;
}

#[tokio::test]
async fn unknown_user_wrong_password_and_disabled_user_get_the_same_error() {
    let secured = started(&[]).await;
    secured.create_user("bob", &[]).await;
    secured.disable("bob").await;
    let mut messages = Vec::new();
    for (user, password) in [("nobody", PASSWORD), ("ada", "wrong"), ("bob", PASSWORD)] {
        let (mut first, mut second) = (Client::anonymous(&secured).await, Client::anonymous(&secured).await);
        for response in [first.plain(user, password).await, second.scram(Hash::Sha256, 2, user, password).await] {
            assert_eq!(response.error_code, Code::SASL_AUTHENTICATION_FAILED, "{user}");
            messages.push(response.error_message.expect("a message"));
        }
        first.closed().await;
        second.closed().await;
    }
    assert!(messages.iter().all(|message| *message == messages[0]), "{messages:?}");
}

#[tokio::test]
async fn malformed_scram_messages_fail_and_close_the_connection() {
    let secured = started(&[]).await;
    let mut client = Client::anonymous(&secured).await;
    client.handshake(1, "SCRAM-SHA-256").await;
    let bad_name = client.authenticate(2, "n,,n=a=2Xda,r=0123456789abcdef").await;
    assert_eq!(bad_name.error_code, Code::SASL_AUTHENTICATION_FAILED);
    client.closed().await;

    let mut client = Client::anonymous(&secured).await;
    client.handshake(1, "SCRAM-SHA-256").await;
    let (login, first) = ClientLogin::start(Hash::Sha256, "ada", &Secret::new(PASSWORD), &scram::nonce());
    let challenge = String::from_utf8(client.authenticate(2, first).await.auth_bytes.to_vec()).expect("text");
    // The proof is right for the changed nonce, so only the comparison of the nonces can refuse it.
    let (_, last) = login.prove(challenge.replacen(",s=", "x,s=", 1).as_bytes()).expect("a valid challenge");
    assert_eq!(client.authenticate(2, last).await.error_code, Code::SASL_AUTHENTICATION_FAILED);
    client.closed().await;

    let mut client = Client::anonymous(&secured).await;
    assert_eq!(client.scram(Hash::Sha256, 2, "ada", PASSWORD).await.error_code, Code::NONE);
    assert_eq!(client.authenticate(2, "one more").await.error_code, Code::ILLEGAL_SASL_STATE);
    client.closed().await;
}

#[tokio::test]
async fn unavailable_mechanism_is_refused_with_the_available_ones() {
    let world = start(&[]).await;
    for mechanism in ["PLAIN", "OAUTHBEARER", "GSSAPI"] {
        let mut client = Client::of(&world).await;
        let response = client.call(1, &SaslHandshakeRequest { mechanism: mechanism.into() }).await;
        assert_eq!(response.error_code, Code::UNSUPPORTED_SASL_MECHANISM);
        assert_eq!(response.mechanisms, ["SCRAM-SHA-256", "SCRAM-SHA-512"]);
        client.closed().await;
    }
}

#[tokio::test]
async fn plain_connection_early_request_and_large_frame_are_closed_and_counted() {
    let secured = started(&[("limits.handshake_timeout", "10m"), ("limits.message_timeout", "10m")]).await;
    let metadata = encoded(12, 1, &metadata_request("orders"));
    let too_long = (64 * 1024 + 1_u32).to_be_bytes();

    let mut plain = Client::connect(secured.broker.kafka_addrs[0]).await;
    plain.closed_by(&encoded(3, 1, &ApiVersionsRequest::default())).await;
    for bytes in [&metadata[..], &too_long] {
        Client::anonymous(&secured).await.closed_by(bytes).await;
        let mut client = Client::certified(&secured, "ada").await;
        client.handshake(1, "PLAIN").await;
        client.closed_by(bytes).await;
    }
    let large = SaslAuthenticateRequest { auth_bytes: vec![0; 64 * 1024].into() };
    Client::certified(&secured, "ada").await.closed_by(&encoded(2, 1, &large)).await;
    metric_becomes(&secured, CLOSED, 6).await;
}

#[tokio::test]
async fn stalled_login_is_closed() {
    let world = start(&[("limits.handshake_timeout", "2s"), ("limits.idle_timeout", "10m")]).await;
    let mut client = Client::of(&world).await;
    client.handshake(1, "SCRAM-SHA-256").await;
    client.closed().await;
}

#[tokio::test]
async fn large_request_right_behind_a_login_and_large_response_pass_through_tls() {
    let secured = started(&[]).await;
    let mut client = Client::anonymous(&secured).await;
    client.handshake(1, "PLAIN").await;
    let login = SaslAuthenticateRequest { auth_bytes: plain::message("ada", &Secret::new(PASSWORD)).into() };
    let value = "x".repeat(900_000);
    let produce = encoded(9, 2, &produce_request("orders", 0, batch(&[&value])));
    client.send_bytes(&[encoded(2, 1, &login).to_vec(), produce.repeat(8)].concat()).await;
    assert_eq!(client.receive::<SaslAuthenticateResponse>(2).await.1.error_code, Code::NONE);
    for _ in 0..8 {
        let (_, response) = client.receive::<ProduceResponse>(9).await;
        assert_eq!(response.responses[0].partition_responses[0].error_code, Code::NONE);
    }
    let mut request = fetch_request("orders", Default::default());
    while request.topics[0].partitions[0].fetch_offset < 8 {
        let answer = client.call(12, &request).await.responses.remove(0).partitions.remove(0);
        let read = records(&answer.records.expect("never null"), 0);
        assert!(read.iter().all(|(_, found)| *found == value));
        request.topics[0].partitions[0].fetch_offset = read.last().expect("a record").0 + 1;
    }
}

#[tokio::test]
async fn second_login_must_have_the_same_user() {
    let secured = started(&[]).await;
    secured.create_user("bob", &["admin"]).await;
    let mut client = Client::anonymous(&secured).await;
    for _ in 0..2 {
        assert_eq!(client.plain("ada", PASSWORD).await.error_code, Code::NONE);
        assert_is_ada(&mut client).await;
    }
    assert_eq!(client.plain("bob", PASSWORD).await.error_code, Code::SASL_AUTHENTICATION_FAILED);
    client.closed().await;
}

#[tokio::test]
async fn new_password_answers_waiting_requests_and_then_closes_connections() {
    let secured = started(&[("group.initial_delay", "0")]).await;
    secured.add_acls(vec![allow("ada", AclOperation::Read, ResourceType::Group, "*")]).await;
    let logged_in = async || {
        let mut client = Client::anonymous(&secured).await;
        assert_eq!(client.plain("ada", PASSWORD).await.error_code, Code::NONE);
        client
    };
    let (mut idle, mut reader, mut member) = (logged_in().await, logged_in().await, logged_in().await);

    // The second member waits for the first one, which never joins again.
    let (mut root, request) = (Client::certified(&secured, ROOT).await, join(""));
    let request = JoinGroupRequest { rebalance_timeout_ms: 600_000, ..request };
    coordinator(&mut root, &request.group_id).await;
    assert_eq!(root.call(3, &request).await.error_code, Code::NONE);
    member.send(3, &request).await;
    let describe = DescribeGroupsRequest { groups: vec![request.group_id], ..Default::default() };
    until("a rebalance", async || {
        (root.call(5, &describe).await.groups[0].group_state == "PreparingRebalance").then_some(())
    })
    .await;

    reader.send(12, &FetchRequest { max_wait_ms: i32::MAX, ..fetch_request("orders", Default::default()) }).await;
    metric_becomes(&secured, "flowstone_reads_parked", 1).await;
    secured.create_user("ada", &[]).await;

    let (_, fetched) = reader.receive::<FetchResponse>(12).await;
    assert_eq!(fetched.responses[0].partitions[0].error_code, Code::NOT_LEADER_OR_FOLLOWER);
    assert_eq!(member.receive::<JoinGroupResponse>(3).await.1.error_code, Code::COORDINATOR_NOT_AVAILABLE);
    for client in [&mut idle, &mut reader, &mut member] {
        client.closed().await;
    }
    assert_is_ada(&mut logged_in().await).await;
}

#[tokio::test]
async fn anonymous_client_is_served_until_permissions_are_enforced_or_while_an_acl_names_it() {
    let secured = started(&[]).await;
    secured.set_access("observe").await;
    let mut client = Client::anonymous(&secured).await;
    assert_eq!(client.sees("orders").await, Code::NONE);
    secured.set_access("enforce").await;
    client.closed().await;

    secured.add_acls(vec![allow("ANONYMOUS", AclOperation::Write, ResourceType::Topic, "orders")]).await;
    assert_is_ada(&mut Client::anonymous(&secured).await).await;
}

/// An identity provider whose keys the broker reads from a file.
struct Provider {
    key: EncodingKey,
    dir: TempDir,
}

impl Provider {
    const ISSUER: &str = "https://issuer.invalid";

    fn new() -> Self {
        // The key of a CA is an ordinary P-256 key.
        let authority = Authority::create("Provider", Validity::days(1)).expect("a key");
        let text: String = authority.key().expose().lines().filter(|line| !line.starts_with('-')).collect();
        let key = EncodingKey::from_ec_der(&STANDARD.decode(text).expect("PEM"));
        let mut public = Jwk::from_encoding_key(&key, Algorithm::ES256).expect("a P-256 key");
        public.common.key_id = Some("first".into());
        let dir = tempfile::tempdir().expect("a temporary folder");
        std::fs::write(dir.path().join("jwks.json"), json!({ "keys": [public] }).to_string()).expect("written");
        Self { key, dir }
    }

    async fn start_broker(&self) -> Secured {
        let jwks = self.dir.path().join("jwks.json");
        let jwks = jwks.to_str().expect("UTF-8");
        started(&[("oidc.issuer", Self::ISSUER), ("oidc.audience", "flowstone"), ("oidc.jwks", jwks)]).await
    }

    /// Logs in as the test user `ada` over SASL/OAUTHBEARER, with a token for `audience` that expires after `seconds`.
    async fn log_in(&self, client: &mut Client, audience: &str, seconds: i64) -> SaslAuthenticateResponse {
        client.handshake(1, "OAUTHBEARER").await;
        client.authenticate(2, self.message("first", json!({ "aud": audience, "exp": now() / 1_000 + seconds }))).await
    }

    /// Returns the SASL message with a token for `ada` that has these claims, and names the key `id`.
    fn message(&self, id: &str, mut claims: serde_json::Value) -> String {
        (claims["iss"], claims["sub"]) = (Self::ISSUER.into(), "ada".into());
        let header = Header { kid: Some(id.into()), ..Header::new(Algorithm::ES256) };
        let token = jsonwebtoken::encode(&header, &claims, &self.key).expect("signed");
        format!("n,,\x01auth=Bearer {token}\x01\x01")
    }
}

#[tokio::test]
async fn token_logs_in_for_its_lifetime_unless_it_is_expired_or_foreign() {
    let provider = Provider::new();
    let secured = provider.start_broker().await;
    let mut client = Client::anonymous(&secured).await;
    let response = provider.log_in(&mut client, "flowstone", 3_600).await;
    assert_eq!(response.error_code, Code::NONE, "{response:?}");
    assert!((3_500_000..=3_600_000).contains(&response.session_lifetime_ms), "{response:?}");
    assert_is_ada(&mut client).await;

    for (audience, seconds) in [("flowstone", -1), ("another service", 3_600)] {
        let mut client = Client::anonymous(&secured).await;
        assert_eq!(provider.log_in(&mut client, audience, seconds).await.error_code, Code::SASL_AUTHENTICATION_FAILED);
        client.closed().await;
    }
}

#[tokio::test]
async fn expired_token_closes_the_connection_unless_the_client_has_logged_in_again() {
    let provider = Provider::new();
    let secured = provider.start_broker().await;
    let (mut renewed, mut expiring) = (Client::anonymous(&secured).await, Client::anonymous(&secured).await);
    // The second token replaces the first one, whether it is valid for a longer or a shorter time.
    assert_eq!(provider.log_in(&mut renewed, "flowstone", 6).await.error_code, Code::NONE);
    assert_eq!(provider.log_in(&mut renewed, "flowstone", 3_600).await.error_code, Code::NONE);
    assert_eq!(provider.log_in(&mut expiring, "flowstone", 3_600).await.error_code, Code::NONE);
    assert_eq!(provider.log_in(&mut expiring, "flowstone", 6).await.error_code, Code::NONE);
    expiring.closed().await;
    assert_is_ada(&mut renewed).await;
}

#[tokio::test]
async fn large_token_logs_in_and_too_large_one_gets_the_limit() {
    let provider = Provider::new();
    let secured = provider.start_broker().await;
    for (padding, code) in
        [(48_000, Code::NONE), (50_000, Code::SASL_AUTHENTICATION_FAILED), (300_000, Code::SASL_AUTHENTICATION_FAILED)]
    {
        let claims = json!({ "aud": "flowstone", "exp": now() / 1_000 + 3_600, "padding": "a".repeat(padding) });
        let mut client = Client::anonymous(&secured).await;
        client.handshake(1, "OAUTHBEARER").await;
        let response = client.authenticate(2, provider.message("first", claims)).await;
        assert_eq!(response.error_code, code, "{response:?}");
        assert!(code == Code::NONE || format!("{response:?}").contains("the limit is 64 KiB"), "{response:?}");
    }
}

/// Clients take every error code of a login as final, and try again after a closed connection.
#[tokio::test]
async fn token_that_cannot_be_verified_yet_closes_the_connection_without_an_error_code() {
    let provider = Provider::new();
    let secured = provider.start_broker().await;
    std::fs::remove_file(provider.dir.path().join("jwks.json")).expect("removed");
    let message = provider.message("second", json!({ "aud": "flowstone", "exp": now() / 1_000 + 3_600 }));
    let mut client = Client::anonymous(&secured).await;
    client.handshake(1, "OAUTHBEARER").await;
    client.closed_by(&encoded(2, 1, &SaslAuthenticateRequest { auth_bytes: message.into() })).await;
}
