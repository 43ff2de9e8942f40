//! A broker for tests that requires TLS and enforces permissions, and gRPC clients for it.

use std::sync::Arc;
use std::time::Duration;

use flowstone_api::ErrorStatus;
use flowstone_api::admin_client::AdminClient;
use flowstone_api::auth_client::AuthClient;
use flowstone_api::security_client::SecurityClient;
use flowstone_broker::{Broker, RunningBroker};
use flowstone_protocol::{Error, pb};
use flowstone_security::authority::{Authority, Validity};
use flowstone_security::rustls::ClientConfig;
use flowstone_security::scram::{self, ClientLogin, Hash, Keys};
use flowstone_security::{Secret, tls};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use crate::channels::tls_channel;
pub use crate::channels::{connect_tls, local_channel};

/// Password of every user that [`Secured::create_user`] creates.
pub const PASSWORD: &str = "correct horse";

/// A running broker with TLS, client certificates and `security.access=enforce`. It has no users at first.
pub struct Secured {
    pub broker: RunningBroker,
    pub authority: Authority,
    /// Connection to the broker's local socket. Calls on this connection have administrator rights.
    pub local: Channel,
    pub dir: TempDir,
}

impl Secured {
    /// Starts the broker. `sets` holds additional configuration as pairs of key and value.
    pub async fn start(sets: &[(&str, &str)]) -> Secured {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let authority = Authority::create("Test CA", Validity::days(2)).expect("a CA");
        let issued = authority.broker(&["127.0.0.1", "localhost"], Validity::days(2)).expect("a certificate");
        let mut config = crate::single::config(&dir, &[]);
        for (key, text) in [
            ("tls.certificate", issued.certificate.as_str()),
            ("tls.key", issued.key.expose()),
            ("tls.ca", authority.certificate()),
            ("tls.client_ca", authority.certificate()),
        ] {
            let path = dir.path().join(key);
            std::fs::write(&path, text).expect("written");
            config.set_key(key, path.to_str().expect("UTF-8")).expect("a valid key");
        }
        for (key, value) in sets {
            config.set_key(key, value).expect("a valid key");
        }
        let broker = Broker::start(config).await.expect("the broker starts");
        let local = local_channel(broker.local_socket.clone().expect("a local socket")).await;
        let secured = Secured { broker, authority, local, dir };
        secured.set_access("enforce").await;
        secured
    }

    pub async fn stop(self) {
        drop(self.local);
        self.broker.shutdown(Duration::from_secs(1)).await;
    }

    /// Returns a client of the gRPC service `Security` that has all permissions, because it uses the local socket.
    pub fn security(&self) -> SecurityClient<Channel> {
        SecurityClient::new(self.local.clone())
    }

    pub async fn set_access(&self, mode: &str) {
        let set = vec![pb::ConfigEntry { key: "security.access".into(), value: mode.into() }];
        let request = pb::AlterClusterConfigRequest { set, ..Default::default() };
        AdminClient::new(self.local.clone()).alter_cluster_config(request).await.expect("the mode is set");
    }

    /// Creates a topic with one partition, and returns its id.
    pub async fn create_topic(&self, name: &str) -> bytes::Bytes {
        let request = pb::CreateTopicRequest { name: name.into(), partitions: 1, ..Default::default() };
        let response = AdminClient::new(self.local.clone()).create_topic(request).await.expect("created");
        response.into_inner().topic.expect("described").topic_id
    }

    /// Creates a user with the password [`PASSWORD`] and these roles. An existing user gets new SCRAM keys for that
    /// password.
    pub async fn create_user(&self, name: &str, roles: &[&str]) {
        self.change(user_with_password(name, roles)).await;
    }

    pub async fn disable(&self, name: &str) {
        self.change(pb::PrincipalChange { disabled: Some(true), ..change_of(name) }).await;
    }

    pub async fn change(&self, change: pb::PrincipalChange) {
        let request = pb::AlterPrincipalsRequest { changes: vec![change] };
        self.security().alter_principals(request).await.expect("the user is changed");
    }

    pub async fn add_acls(&self, add: Vec<pb::Acl>) {
        self.security().alter_acls(pb::AlterAclsRequest { add, remove: Vec::new() }).await.expect("added");
    }

    pub async fn remove_acls(&self, remove: Vec<pb::Acl>) {
        self.security().alter_acls(pb::AlterAclsRequest { add: Vec::new(), remove }).await.expect("removed");
    }

    /// Returns the TLS configuration of a client that trusts the broker. If `user` is given, the client presents a
    /// certificate with that user name.
    pub fn client_config(&self, user: Option<&str>, alpn: &[&[u8]]) -> Arc<ClientConfig> {
        let identity = user.map(|user| {
            let issued = self.authority.client(user, Validity::days(2)).expect("a certificate");
            tls::Identity::from_pem(issued.certificate.as_bytes(), issued.key.expose().as_bytes()).expect("a pair")
        });
        let roots = tls::Roots::from_pem(self.authority.certificate().as_bytes()).expect("a CA");
        tls::client_config(&roots, identity.as_ref(), alpn)
    }

    /// Connects to the gRPC listener with TLS. If `user` is given, the client presents a certificate with that user
    /// name.
    pub async fn channel(&self, user: Option<&str>) -> Channel {
        tls_channel(self.client_config(user, &[tls::ALPN_H2]), self.broker.client_addr).await
    }

    /// Logs in with SCRAM-SHA-256, and returns the token.
    pub async fn login(&self, user: &str, password: &str) -> Result<String, Error> {
        login(self.channel(None).await, user, password).await
    }
}

/// Logs in on `channel` with SCRAM-SHA-256, and returns the login token that the broker issues.
pub async fn login(channel: Channel, user: &str, password: &str) -> Result<String, Error> {
    let (login, first) = ClientLogin::start(Hash::Sha256, user, &Secret::new(password), &scram::nonce());
    let mut exchange = LoginCall::begin(channel).await;
    let challenge = exchange.send("SCRAM-SHA-256", first).await?;
    let (proof, last) = login.prove(&challenge.data).expect("a valid challenge");
    let response = exchange.send("", last).await?;
    proof.finish(&response.data).expect("the broker knows the password");
    Ok(response.token)
}

/// Request and response streams of an `Auth.Login` gRPC call in progress.
pub struct LoginCall {
    requests: mpsc::Sender<pb::LoginRequest>,
    responses: tonic::Streaming<pb::LoginResponse>,
}

impl LoginCall {
    pub async fn begin(channel: Channel) -> LoginCall {
        let (requests, receiver) = mpsc::channel(2);
        let responses = AuthClient::new(channel).login(ReceiverStream::new(receiver)).await.expect("a stream");
        LoginCall { requests, responses: responses.into_inner() }
    }

    /// Sends a SASL message, and returns the broker's answer.
    pub async fn send(&mut self, mechanism: &str, data: impl Into<Vec<u8>>) -> Result<pb::LoginResponse, Error> {
        let request = pb::LoginRequest { mechanism: mechanism.into(), data: data.into().into() };
        self.requests.send(request).await.expect("the stream is open");
        let response = self.responses.message().await;
        Ok(response.map_err(|status| Error::from_status(&status).expect("an error detail"))?.expect("an answer"))
    }
}

/// Builds a `PrincipalChange` that sets a user's password to [`PASSWORD`] and grants the user these roles.
pub fn user_with_password(name: &str, roles: &[&str]) -> pb::PrincipalChange {
    let set_keys = [(Hash::Sha256, pb::ScramHash::Sha256), (Hash::Sha512, pb::ScramHash::Sha512)].map(|(hash, id)| {
        let Keys { salt, iterations, stored_key, server_key, .. } = Keys::generate(hash, &Secret::new(PASSWORD));
        let (salt, stored_key, server_key) = (salt.into(), stored_key.into(), server_key.into());
        pb::ScramKey { hash: id.into(), salt, iterations, stored_key, server_key }
    });
    let grant_roles = roles.iter().map(ToString::to_string).collect();
    pb::PrincipalChange { set_keys: set_keys.into(), grant_roles, ..change_of(name) }
}

/// Builds an empty `PrincipalChange` for the user `name`, for the caller to fill in.
pub fn change_of(name: &str) -> pb::PrincipalChange {
    pb::PrincipalChange { principal: format!("User:{name}"), ..Default::default() }
}

/// Returns the ACL that allows `user` one operation on one resource.
pub fn allow(user: &str, operation: pb::AclOperation, resource: pb::ResourceType, name: &str) -> pb::Acl {
    pb::Acl {
        principal: format!("User:{user}"),
        operation: operation.into(),
        resource_type: resource.into(),
        name: name.into(),
        ..Default::default()
    }
}

/// Returns a gRPC request that carries a bearer token.
pub fn with_token<T>(token: &str, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().expect("ASCII"));
    request
}
