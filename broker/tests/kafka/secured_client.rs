//! Starts a broker that requires TLS and enforces permissions, and connects and logs in to its Kafka listener.

use bytes::Bytes;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::{
    FetchPartition, FetchRequest, FetchTopic, MetadataRequest, MetadataRequestTopic, SaslAuthenticateRequest,
    SaslAuthenticateResponse, SaslHandshakeRequest,
};
use flowstone_protocol::pb;
use flowstone_security::scram::{self, ClientLogin, Hash};
use flowstone_security::{Secret, plain};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use uuid::Uuid;

use crate::kafka::client::{Client, SETTINGS};
use crate::kafka::secured::{Secured, change_of, connect_tls};
use crate::kafka::world::{soon, until};

/// User name of the administrator on each broker that [`start_secured`] starts. This user logs in with a certificate
/// and has no password.
pub(crate) const ROOT: &str = "root";

pub(crate) async fn start_secured(sets: &[(&str, &str)]) -> Secured {
    let secured = Secured::start(&[&SETTINGS, sets].concat()).await;
    secured.change(pb::PrincipalChange { grant_roles: vec!["admin".into()], ..change_of(ROOT) }).await;
    secured
}

/// Creates a topic with one partition, waits until it has a leader, and returns its id.
pub(crate) async fn create_topic(secured: &Secured, name: &str) -> Uuid {
    let id = Uuid::from_slice(&secured.create_topic(name).await).expect("16 bytes");
    let mut root = Client::certified(secured, ROOT).await;
    until("a leader", async || {
        let response = root.call(12, &fetch_request(name, id)).await;
        (response.responses[0].partitions[0].error_code == Code::NONE).then_some(())
    })
    .await;
    id
}

/// Builds a `Fetch` request for partition 0 of a topic, from offset 0. The request does not wait for new records.
pub(crate) fn fetch_request(topic: &str, topic_id: Uuid) -> FetchRequest {
    let partitions = vec![FetchPartition { partition_max_bytes: 16 << 20, ..Default::default() }];
    let topics = vec![FetchTopic { topic: topic.into(), topic_id, partitions }];
    FetchRequest { topics, min_bytes: 1, ..Default::default() }
}

pub(crate) fn metadata_request(topic: &str) -> MetadataRequest {
    let topics = vec![MetadataRequestTopic { name: Some(topic.into()), ..Default::default() }];
    MetadataRequest { topics: Some(topics), allow_auto_topic_creation: false, ..Default::default() }
}

/// Waits until the broker reports `value` for the metric `name`, which must have no labels.
pub(crate) async fn metric_becomes(secured: &Secured, name: &str, value: u64) {
    let (config, wanted) = (secured.client_config(Some(ROOT), &[]), format!("{name} {value}"));
    until(&wanted, async || {
        let mut socket = connect_tls(config.clone(), secured.broker.admin_addr).await.expect("the broker listens");
        socket.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n").await.expect("sent");
        socket.flush().await.expect("sent");
        let mut response = Vec::new();
        // The connection may end without a goodbye of TLS.
        socket.read_to_end(&mut response).await.ok();
        String::from_utf8_lossy(&response).lines().any(|line| line == wanted).then_some(())
    })
    .await;
}

impl Client {
    /// Connects with TLS and without a certificate.
    pub(crate) async fn anonymous(secured: &Secured) -> Self {
        Self::with_tls(secured, None).await
    }

    /// Connects with a certificate for `user`.
    pub(crate) async fn certified(secured: &Secured, user: &str) -> Self {
        Self::with_tls(secured, Some(user)).await
    }

    async fn with_tls(secured: &Secured, user: Option<&str>) -> Self {
        let connecting = connect_tls(secured.client_config(user, &[]), secured.broker.kafka_addrs[0]);
        Self::over(soon("a TLS handshake", connecting).await.expect("the broker listens"))
    }

    pub(crate) async fn handshake(&mut self, version: i16, mechanism: &str) {
        let response = self.call(version, &SaslHandshakeRequest { mechanism: mechanism.into() }).await;
        assert_eq!(response.error_code, Code::NONE, "{mechanism}");
    }

    pub(crate) async fn authenticate(&mut self, version: i16, message: impl Into<Bytes>) -> SaslAuthenticateResponse {
        self.call(version, &SaslAuthenticateRequest { auth_bytes: message.into() }).await
    }

    /// Logs in with PLAIN, and returns the broker's response.
    pub(crate) async fn plain(&mut self, user: &str, password: &str) -> SaslAuthenticateResponse {
        self.handshake(1, "PLAIN").await;
        self.authenticate(2, plain::message(user, &Secret::new(password))).await
    }

    /// Logs in with SCRAM, using the given API version of `SaslAuthenticate`. Returns the broker's last response.
    pub(crate) async fn scram(
        &mut self,
        hash: Hash,
        version: i16,
        user: &str,
        password: &str,
    ) -> SaslAuthenticateResponse {
        self.handshake(1, hash.mechanism()).await;
        let (login, first) = ClientLogin::start(hash, user, &Secret::new(password), &scram::nonce());
        let challenge = self.authenticate(version, first).await;
        assert_eq!(challenge.error_code, Code::NONE, "every user gets a challenge");
        let (proof, last) = login.prove(&challenge.auth_bytes).expect("a valid challenge");
        let response = self.authenticate(version, last).await;
        if response.error_code == Code::NONE {
            proof.finish(&response.auth_bytes).expect("the broker knows the password");
        }
        response
    }

    /// Sends a `Metadata` request for a topic, and returns the topic's error code from the response.
    pub(crate) async fn sees(&mut self, topic: &str) -> Code {
        self.call(12, &metadata_request(topic)).await.topics[0].error_code
    }
}
