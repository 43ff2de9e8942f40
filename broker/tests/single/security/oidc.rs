//! Tests logins with JWTs from an OIDC identity provider that publishes its signing keys over HTTPS.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flowstone_api::ErrorStatus;
use flowstone_api::admin_client::AdminClient;
use flowstone_api::auth_client::AuthClient;
use flowstone_protocol::{Error, ErrorCode, pb};
use flowstone_security::authority::{Authority, Validity};
use flowstone_security::tls::{self, ClientCertificates};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header, get_current_timestamp};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;
use tonic::transport::Channel;

use super::tls::https;
use crate::single::secured::{Secured, allow, with_token};
use crate::single::world::{error_of, until};

pub(crate) const ISSUER: &str = "https://id.example.com";

/// A P-256 key of the identity provider.
pub(crate) struct SigningKey {
    id: &'static str,
    key: EncodingKey,
}

impl SigningKey {
    pub(crate) fn new(id: &'static str) -> Self {
        let ca = Authority::create("Source of a key", Validity::days(1)).expect("a key");
        let encoded: String = ca.key().expose().lines().filter(|line| !line.starts_with('-')).collect();
        Self { id, key: EncodingKey::from_ec_der(&STANDARD.decode(encoded).expect("base64")) }
    }

    pub(crate) fn jwks(&self) -> String {
        let mut public = Jwk::from_encoding_key(&self.key, Algorithm::ES256).expect("a public key");
        public.common.key_id = Some(self.id.to_owned());
        json!({"keys": [public]}).to_string()
    }

    fn header(&self) -> Header {
        Header { kid: Some(self.id.to_owned()), ..Header::new(Algorithm::ES256) }
    }

    fn sign(&self, header: &Header, claims: &Value) -> String {
        jsonwebtoken::encode(header, claims, &self.key).expect("a token")
    }

    /// Returns a valid JWT for the user `billing`, who is in the group `ops`.
    fn token(&self) -> String {
        self.sign(&self.header(), &claims())
    }

    /// Returns a signed JWT with the tests' default claims, except that the claim `name` is set to `value`.
    pub(crate) fn token_with(&self, name: &str, value: Value) -> String {
        let mut claims = claims();
        claims[name] = value;
        self.sign(&self.header(), &claims)
    }
}

fn claims() -> Value {
    let expires = get_current_timestamp() + 3600;
    json!({"iss": ISSUER, "aud": "flowstone", "sub": "7", "name": "billing", "groups": ["ops"], "exp": expires})
}

/// An HTTPS server on loopback that answers every request with the same document.
struct Provider {
    url: String,
    ca: NamedTempFile,
    document: Arc<Mutex<String>>,
    requests: watch::Receiver<usize>,
    server: JoinHandle<()>,
}

impl Provider {
    async fn start(document: String) -> Self {
        let authority = Authority::create("Provider's CA", Validity::days(1)).expect("a CA");
        let issued = authority.broker(&["127.0.0.1"], Validity::days(1)).expect("a certificate");
        let identity =
            tls::Identity::from_pem(issued.certificate.as_bytes(), issued.key.expose().as_bytes()).expect("a pair");
        let acceptor = TlsAcceptor::from(tls::server_config(&identity, ClientCertificates::Ignored, &[]));
        let ca = NamedTempFile::new().expect("a file");
        std::fs::write(ca.path(), authority.certificate()).expect("written");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("https://{}/keys", listener.local_addr().expect("an address"));
        let (document, (count, requests)) = (Arc::new(Mutex::new(document)), watch::channel(0));
        let served = Arc::clone(&document);
        let server = tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let body = served.lock().clone();
                count.send_modify(|count| *count += 1);
                let mut lines = BufReader::new(acceptor.accept(socket).await.expect("a handshake")).lines();
                while lines.next_line().await.expect("a request").is_some_and(|line| !line.is_empty()) {}
                let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
                lines.get_mut().write_all(response.as_bytes()).await.expect("sent");
                let _ = lines.get_mut().shutdown().await;
            }
        });
        Self { url, ca, document, requests, server }
    }

    /// Starts a broker that trusts this OIDC provider, and waits until the broker requests the provider's signing keys.
    async fn start_broker(&mut self) -> Secured {
        let secured = Secured::start(&[
            ("oidc.issuer", ISSUER),
            ("oidc.audience", "flowstone"),
            ("oidc.jwks", &self.url),
            ("oidc.principal", "name"),
            ("oidc.ca", self.ca.path().to_str().expect("UTF-8")),
        ])
        .await;
        let asked = tokio::time::timeout(Duration::from_secs(60), self.requests.wait_for(|count| *count > 0));
        asked.await.expect("the broker asks for the keys").expect("the provider runs");
        secured
    }

    fn requests(&self) -> usize {
        *self.requests.borrow()
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        self.server.abort();
    }
}

async fn who_am_i(channel: &Channel, token: &str) -> Result<pb::WhoAmIResponse, Error> {
    let response = AuthClient::new(channel.clone()).who_am_i(with_token(token, pb::WhoAmIRequest {})).await;
    response.map(tonic::Response::into_inner).map_err(|status| Error::from_status(&status).expect("an error detail"))
}

async fn assert_refused(channel: &Channel, token: &str, cause: &str) {
    let error = who_am_i(channel, token).await.expect_err(cause);
    assert_eq!(error.code, ErrorCode::Unauthenticated, "{error}");
    assert!(error.message.contains(cause), "expected `{cause}` in: {error}");
}

async fn assert_retriable(channel: &Channel, token: &str) {
    let error = who_am_i(channel, token).await.expect_err("the key is unknown");
    assert_eq!(error.code, ErrorCode::Overloaded, "{error}");
    assert!(error.message.contains("`oidc.jwks`"), "{error}");
}

async fn scrape(secured: &Secured, token: &str) -> (u16, String) {
    https(secured, None, "/metrics", &[&format!("authorization: Bearer {token}")]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn jwt_gives_the_permissions_of_its_user_and_groups_until_the_user_is_disabled() {
    let key = SigningKey::new("a");
    let mut provider = Provider::start(key.jwks()).await;
    let secured = provider.start_broker().await;
    let channel = secured.channel(None).await;

    let me = who_am_i(&channel, &key.token()).await.expect("accepted");
    assert_eq!((me.principal.as_str(), me.method.as_str()), ("User:billing", "OIDC"));
    assert_eq!(me.memberships, ["Group:ops"]);

    let acl = allow("", pb::AclOperation::Create, pb::ResourceType::Topic, "orders");
    secured.add_acls(vec![pb::Acl { principal: "Group:ops".into(), ..acl }]).await;
    let create = async |token: String| {
        let request = pb::CreateTopicRequest { name: "orders".into(), partitions: 1, ..Default::default() };
        AdminClient::new(channel.clone()).create_topic(with_token(&token, request)).await
    };
    let denied = create(key.token_with("groups", json!(["sales"]))).await.expect_err("not in the group");
    assert_eq!(denied.code(), tonic::Code::PermissionDenied);
    create(key.token()).await.expect("the group may create the topic");

    secured.disable("billing").await;
    assert_refused(&channel, &key.token(), "disabled").await;
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn denial_of_a_group_holds_for_a_jwt_that_leaves_its_groups_out() {
    let key = SigningKey::new("a");
    let mut provider = Provider::start(key.jwks()).await;
    let secured = provider.start_broker().await;
    let channel = secured.channel(None).await;
    let acl = |topic| allow("*", pb::AclOperation::Create, pb::ResourceType::Topic, topic);
    secured
        .add_acls(vec![acl("*"), pb::Acl { principal: "Group:temps".into(), denies: true, ..acl("salaries") }])
        .await;
    let create = async |token: &str, name: &str| {
        let request = pb::CreateTopicRequest { name: name.into(), partitions: 1, ..Default::default() };
        AdminClient::new(channel.clone()).create_topic(with_token(token, request)).await
    };

    for (token, other_topic) in [
        (key.token_with("_claim_names", json!({"groups": "src1"})), "a"),
        (key.token_with("groups", json!([{"name": "temps"}])), "b"),
        (key.token_with("groups", json!(null)), "without-the-claim"),
    ] {
        let denied = create(&token, "salaries").await.expect_err("the user may be in the group");
        assert_eq!(denied.code(), tonic::Code::PermissionDenied);
        assert!(denied.message().contains("does not list all groups"), "{denied}");
        create(&token, other_topic).await.expect("no group is denied this topic");
    }
    create(&key.token(), "salaries").await.expect("the user is not in the group");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_jwts_send_no_request_and_unknown_keys_send_one() {
    let (old, new) = (SigningKey::new("old"), SigningKey::new("new"));
    let mut provider = Provider::start(old.jwks()).await;
    let secured = provider.start_broker().await;
    let channel = secured.channel(None).await;
    who_am_i(&channel, &old.token()).await.expect("accepted");

    let hmac_header = Header { kid: Some("new".into()), ..Header::new(Algorithm::HS256) };
    let hmac =
        jsonwebtoken::encode(&hmac_header, &claims(), &EncodingKey::from_secret(old.jwks().as_bytes()).expect("a key"));
    // The first part is `{"alg":"none"}`.
    let unsigned = format!("eyJhbGciOiJub25lIn0.{}.", old.token().split('.').nth(1).expect("claims"));
    for (token, cause) in [
        (unsigned, "not signed with"),
        (hmac.expect("a token"), "not signed with"),
        (new.sign(&Header { jku: Some(provider.url.clone()), ..old.header() }, &claims()), "signature"),
        (new.sign(&old.header(), &claims()), "signature"),
        (new.token_with("aud", json!("other")), "`aud`"),
        (new.token_with("iss", json!("https://other.example.com")), "`iss`"),
        (old.token_with("exp", json!(get_current_timestamp() - 1)), "expired"),
        (old.token_with("name", json!("ANONYMOUS")), "`ANONYMOUS`"),
    ] {
        assert_refused(&channel, &token, cause).await;
    }
    assert_eq!(provider.requests(), 1);

    // The provider replaces its key. Concurrent calls with the new key share one download.
    *provider.document.lock() = new.jwks();
    let token = new.token();
    futures::future::try_join_all((0..8).map(|_| who_am_i(&channel, &token))).await.expect("accepted");
    assert_eq!(provider.requests(), 2);
    assert_refused(&channel, &old.token(), "not in `oidc.jwks`").await;
    // A token that is newer than the last download may have a key that the provider has published since.
    assert_retriable(&channel, &old.token_with("iat", json!(get_current_timestamp() + 60))).await;
    assert_eq!(provider.requests(), 2);
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_keys_stay_valid_while_the_provider_is_broken() {
    let key = SigningKey::new("a");
    let mut provider = Provider::start(key.jwks()).await;
    let secured = provider.start_broker().await;
    let channel = secured.channel(None).await;
    who_am_i(&channel, &key.token()).await.expect("accepted");

    *provider.document.lock() = "<html>maintenance</html>".to_owned();
    assert_retriable(&channel, &SigningKey::new("b").token()).await;
    assert_eq!(provider.requests(), 2);
    who_am_i(&channel, &key.token()).await.expect("still accepted");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn provider_that_is_down_at_the_start_gives_a_retriable_error_until_it_is_back() {
    let key = SigningKey::new("a");
    let mut provider = Provider::start("<html>maintenance</html>".to_owned()).await;
    let secured = provider.start_broker().await;
    let channel = secured.channel(None).await;
    assert_retriable(&channel, &key.token()).await;
    assert_eq!(scrape(&secured, &key.token()).await.0, 503);
    assert_refused(&channel, &key.token_with("aud", json!("other")), "`aud`").await;

    *provider.document.lock() = key.jwks();
    until("a login", async || who_am_i(&channel, &key.token()).await.ok()).await;
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_token_logs_in_and_too_large_one_gets_the_limit() {
    let key = SigningKey::new("a");
    let mut provider = Provider::start(key.jwks()).await;
    let secured = provider.start_broker().await;
    let channel = secured.channel(None).await;
    secured.create_user("billing", &["viewer"]).await;
    let token = |groups: usize| key.token_with("groups", (0..groups).map(|n| format!("{n:072}")).collect());

    for groups in [200, 640] {
        assert_eq!(who_am_i(&channel, &token(groups)).await.expect("accepted").memberships.len(), groups + 1);
        assert_eq!(scrape(&secured, &token(groups)).await.0, 200);
    }
    assert_refused(&channel, &token(700), "the limit is 64 KiB").await;
    let (status, text) = scrape(&secured, &token(700)).await;
    assert!(status == 401 && text.contains("the limit is 64 KiB"), "{text}");

    // The allowance is for the token alone.
    let mut request = with_token(&key.token(), pb::WhoAmIRequest {});
    request.metadata_mut().insert("other", "a".repeat(20_000).parse().expect("ASCII"));
    let refused = error_of(&AuthClient::new(channel.clone()).who_am_i(request).await.expect_err("too large"));
    assert!(refused.message.contains("`limits.header_bytes`"), "{refused}");
    secured.stop().await;
}
