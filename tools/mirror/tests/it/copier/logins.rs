//! TLS, logins and the least permissions on both sides.

use std::sync::{Arc, Mutex};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flowstone_client::{AlterTopic, Client, NewTopic, Position};
use flowstone_mirror::file::MirrorFile;
use flowstone_mirror::source::{ErrorKind, Source};
use flowstone_mirror::{Mode, Outcome, Refusal};
use flowstone_protocol::pb::AclOperation::{
    Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write,
};
use flowstone_protocol::pb::ResourceType::{Group, Topic};
use flowstone_security::authority::{Authority, Validity};
use flowstone_security::tls::{self, ClientCertificates};
use flowstone_test_worlds::secured::{PASSWORD, Secured, allow};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header, get_current_timestamp};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::{all, committed, described, finish, quick, run, sync};
use crate::support::{records, send};
use crate::world::until;

pub(super) async fn admin(secured: &Secured) -> Client {
    Client::connect(format!("unix:{}", secured.broker.local_socket.as_ref().unwrap().display())).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn copier_works_with_tls_logins_and_the_documented_permissions() {
    let settings = [("cluster.internal_partitions", "2"), ("listen.kafka", "127.0.0.1:0")];
    let (source, destination) = tokio::join!(Secured::start(&settings), Secured::start(&settings[..1]));
    let (from, to) = (admin(&source).await, admin(&destination).await);
    from.admin().create_topic(NewTopic::new("t")).await.unwrap();
    send(&from, "t", 0, &["a", "b"]).await.unwrap();
    let indexed = AlterTopic::new("t").set("retention.ms", "-1").set("flowstone.key.index", "true");
    from.admin().alter_topic(indexed).await.unwrap();
    from.admin().reset_offsets("g", &[Position::new("t", 0, 1)], false).await.unwrap();
    for side in [&source, &destination] {
        side.create_user("copier", &[]).await;
        std::fs::write(side.dir.path().join("right"), PASSWORD).unwrap();
        std::fs::write(side.dir.path().join("wrong"), "wrong").unwrap();
    }
    let file = |from_password: &str, to_password: &str| {
        let login = |side: &Secured, password: &str| {
            let (ca, password) = (side.dir.path().join("tls.ca"), side.dir.path().join(password));
            format!("ca = {ca:?}, user = 'copier', password_file = {password:?}")
        };
        let text = format!(
            "name = 'm'\ntopics = '.*'\ngroups = '.*'\nprefix = 'p.'\nfrom = {{ kafka = '{}', {} }}\nto = {{ server = '{}', {} }}",
            source.broker.kafka_addrs[0],
            login(&source, from_password),
            destination.broker.client_addr,
            login(&destination, to_password)
        );
        MirrorFile::parse(&text, &source.dir.path().join("m.toml")).unwrap()
    };
    let acls =
        |list: &[_]| list.iter().map(|&(operation, kind, name)| allow("copier", operation, kind, name)).collect();
    source.add_acls(acls(&[(Read, Topic, "t"), (DescribeConfigs, Topic, "t"), (Describe, Group, "g")])).await;
    // The last has the right passwords, but no permission at the destination.
    for passwords in [("wrong", "right"), ("right", "wrong"), ("right", "right")] {
        let outcome = finish(&file(passwords.0, passwords.1), quick(), Mode::Run).await;
        assert!(matches!(outcome, Outcome::Refused { cause: Refusal::Denied, .. }), "{passwords:?}: {outcome:?}");
    }

    destination.add_acls(acls(&[Create, Write, Alter, AlterConfigs, Delete, Read].map(|it| (it, Topic, "p.t")))).await;
    destination.add_acls(acls(&[(Read, Group, "p.g")])).await;
    let file = file("right", "right");
    let _copier = run(&file);
    sync(&to).await;

    // A topic that the source hides is not taken for deleted.
    source.remove_acls(acls(&[(Read, Topic, "t")])).await;
    described(&to, "the problem", |mirror| mirror.problems.iter().any(|text| text.contains("describe `t`"))).await;
    let held = described(&to, "the stop", |mirror| mirror.partitions_stopped == 1).await;
    let later =
        described(&to, "reports", |mirror| mirror.reported_at_ms > held.reported_at_ms.map(|at| at + 300)).await;
    assert_eq!(later.synced_at_ms, held.synced_at_ms);

    // The mirror still has its index when it learns of the new partition.
    from.admin().alter_topic(AlterTopic::new("t").unset("flowstone.key.index")).await.unwrap();
    from.admin().alter_topic(AlterTopic::new("t").partitions(2).set("segment.ms", "7200000")).await.unwrap();
    source.add_acls(acls(&[(Read, Topic, "t")])).await;
    from.admin().trim("t", 0, 1).await.unwrap();
    until("the changes", async || {
        let topic = to.admin().describe_topic("p.t").await.unwrap();
        let is_set = topic.configs.iter().any(|it| it.key == "segment.ms" && it.value == "7200000");
        let follows = is_set && topic.partitions.len() == 2 && topic.partitions[0].log_start == 1;
        if follows { Ok(()) } else { Err(format!("{topic:?}")) }
    })
    .await;
    assert!(matches!(finish(&file, quick(), all()).await, Outcome::Promoted { .. }));
    assert_eq!((records(&to, "p.t", 0).await, committed(&to, "p.g").await), (vec![(1, "b".to_owned())], vec![1]));
}

/// A source that takes the tokens of `key`.
async fn source_with_key() -> (Secured, EncodingKey, tempfile::NamedTempFile) {
    let ca = Authority::create("Source of a key", Validity::days(1)).unwrap();
    let encoded: String = ca.key().expose().lines().filter(|line| !line.starts_with('-')).collect();
    let (key, jwks) =
        (EncodingKey::from_ec_der(&STANDARD.decode(encoded).unwrap()), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&jwks, json!({"keys": [Jwk::from_encoding_key(&key, Algorithm::ES256).unwrap()]}).to_string())
        .unwrap();
    let secured = Secured::start(&[
        ("cluster.internal_partitions", "2"),
        ("listen.kafka", "127.0.0.1:0"),
        ("oidc.issuer", "issuer"),
        ("oidc.audience", "flowstone"),
        ("oidc.jwks", jwks.path().to_str().unwrap()),
    ])
    .await;
    (secured, key, jwks)
}

fn token(key: &EncodingKey, audience: &str) -> String {
    let claims = json!({"iss": "issuer", "aud": audience, "sub": "copier", "exp": get_current_timestamp() + 3600});
    jsonwebtoken::encode(&Header::new(Algorithm::ES256), &claims, key).unwrap()
}

fn file_with(secured: &Secured, login: &str) -> Result<MirrorFile, String> {
    let from = format!("kafka = '{}', ca = 'tls.ca', {login}", secured.broker.kafka_addrs[0]);
    let text = format!("name = 'm'\ntopics = 't'\nfrom = {{ {from} }}\nto.server = 'localhost:1'");
    MirrorFile::parse(&text, &secured.dir.path().join("m.toml")).map_err(|error| error.to_string())
}

/// What a provider answers, and the requests that it has received.
struct Provided {
    status: u16,
    body: serde_json::Value,
    requests: Vec<String>,
}

/// Starts a token endpoint with TLS that takes the client's secret only in the form. Returns its URL.
async fn provider(secured: &Secured, provided: Arc<Mutex<Provided>>) -> String {
    let issued = secured.authority.broker(&["127.0.0.1"], Validity::days(1)).unwrap();
    let identity = tls::Identity::from_pem(issued.certificate.as_bytes(), issued.key.expose().as_bytes()).unwrap();
    let acceptor = TlsAcceptor::from(tls::server_config(&identity, ClientCertificates::Ignored, &[]));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}/token", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let (mut stream, mut head) = (BufReader::new(acceptor.accept(socket).await.unwrap()), String::new());
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: ")).unwrap();
            let mut form = vec![0; length.parse().unwrap()];
            stream.read_exact(&mut form).await.unwrap();
            let request = head + str::from_utf8(&form).unwrap();
            let (status, body) = {
                let provided = &mut *provided.lock().unwrap();
                provided.requests.push(request.clone());
                match request.ends_with("client_id=copier&client_secret=a%26b") {
                    true => (provided.status, provided.body.to_string()),
                    false => (401, json!({"error": "invalid_client"}).to_string()),
                }
            };
            let answer = format!("HTTP/1.1 {status} \r\ncontent-length: {}\r\n\r\n{body}", body.len());
            stream.write_all(answer.as_bytes()).await.unwrap();
            drop(stream.shutdown().await);
        }
    });
    url
}

#[tokio::test(flavor = "multi_thread")]
async fn token_file_is_read_again_and_its_mistakes_are_named() {
    let (secured, key, _jwks) = source_with_key().await;
    let path = secured.dir.path().join("token");
    std::fs::write(&path, token(&key, "another")).unwrap();
    let source = Source::new(
        file_with(&secured, "token_file = 'token', mechanism = 'oauthbearer', extensions.pool = 'p'").unwrap().from,
    );
    until("a refusal", async || match source.cluster(&|_| true).await.unwrap_err() {
        error if error.kind == ErrorKind::Denied && error.message.contains("check `token_file`") => Ok(()),
        error => Err(error.message),
    })
    .await;
    std::fs::write(&path, format!("{} \r\n", token(&key, "flowstone"))).unwrap();
    source.cluster(&|_| true).await.unwrap();

    let oauth = "oauth = { client_id = 'c', client_secret_file = 'token', url = ";
    for (login, says) in [
        ("token_file = 'token', user = 'u'", "two logins"),
        ("token_file = 'token', mechanism = 'PLAIN'", "a token is sent with OAUTHBEARER"),
        ("token_file = 'token', extensions.auth = 'x'", "is not `auth`"),
        ("extensions.a = 'x'", "add `token_file` or `oauth`"),
        ("user = 'u', password_file = 'token', mechanism = 'OAUTHBEARER'", "set `token_file` or `oauth`"),
        (&format!("{oauth} 'http://id.example/token' }}"), "only on loopback"),
        (&format!("{oauth} 'https://c:pencil@id.example/token' }}"), "https://HOST/PATH"),
    ] {
        let message = file_with(&secured, login).unwrap_err();
        assert!(message.contains(says) && !message.contains("pencil"), "{login}: {message}");
    }
    let far = "name = 'm'\ntopics = 't'\nfrom = { kafka = 'far:1', token_file = 'token' }\nto.server = 'localhost:1'";
    assert!(MirrorFile::parse(far, &path).unwrap_err().to_string().contains("would send the token to far:1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn token_of_a_provider_is_shared_renewed_and_outlives_an_outage() {
    let (secured, key, _jwks) = source_with_key().await;
    let lasting = |seconds: &str| json!({"access_token": token(&key, "flowstone"), "expires_in": seconds});
    let provided = Arc::new(Mutex::new(Provided { status: 200, body: lasting("3600"), requests: Vec::new() }));
    let url = provider(&secured, provided.clone()).await;
    let source = |secret: &str| {
        std::fs::write(secured.dir.path().join("secret"), secret).unwrap();
        let keys = "ca = 'tls.ca', client_id = 'copier', client_secret_file = 'secret', scope = 'a b'";
        Source::new(file_with(&secured, &format!("oauth = {{ url = '{url}', {keys} }}")).unwrap().from)
    };
    let requests = || std::mem::take(&mut provided.lock().unwrap().requests);
    let refusal = source("wrong").cluster(&|_| true).await.unwrap_err();
    assert!(
        refusal.kind == ErrorKind::Denied && refusal.message.contains("`invalid_client`; check `from.oauth`"),
        "{refusal}"
    );
    requests();

    let shared = source("a&b");
    let cluster = until("a login", async || shared.cluster(&|_| true).await.map_err(|error| error.message)).await;
    shared.connect(&cluster.brokers[0]).await.unwrap();
    let [basic, _] = &requests()[..] else { panic!("one token takes two requests") };
    assert!(
        basic.contains(&STANDARD.encode("copier:a%26b")) && basic.ends_with("grant_type=client_credentials&scope=a+b")
    );

    provided.lock().unwrap().body = lasting("16");
    let renewing = source("a&b");
    renewing.connect(&cluster.brokers[0]).await.unwrap();
    requests();
    provided.lock().unwrap().status = 503;
    until("an attempt to renew the token", async || {
        renewing.connect(&cluster.brokers[0]).await.unwrap();
        requests().pop().ok_or_else(|| "no request".to_owned())
    })
    .await;
    assert_eq!(source("a&b").cluster(&|_| true).await.unwrap_err().kind, ErrorKind::Unreachable);
}
