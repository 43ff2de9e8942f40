//! A real broker that requires TLS and enforces permissions.

use std::fmt::Debug;
use std::path::PathBuf;
use std::time::Duration;

use flowstone_client::security::{Acl, Operation, Resource};
use flowstone_client::{
    AlterClusterConfig, Client, ClientBuilder, Consumer, Error, ErrorCode, ErrorKind, Login, NewTopic, Producer,
    Record, Result, Secret, Tls,
};
use flowstone_security::authority::{Authority, Issued, Validity};
use flowstone_test_support::soon;
use tempfile::TempDir;

use crate::testkit::TestBroker;

pub(crate) const PASSWORD: &str = "correct horse";
/// A timeout so long that it never expires in a test. This rules out the timeout as the cause of any error that a test
/// sees.
pub(crate) const PATIENCE: Duration = Duration::from_secs(600);

/// A test certificate authority (CA), and a temporary directory for a test's files, such as certificates and keys.
pub(crate) struct Files {
    pub(crate) authority: Authority,
    dir: TempDir,
}

impl Files {
    pub(crate) fn new() -> Self {
        let files =
            Self { authority: Authority::create("Test CA", Validity::days(2)).unwrap(), dir: TempDir::new().unwrap() };
        files.write("ca.crt", files.authority.certificate());
        files
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, content: &str) -> PathBuf {
        std::fs::write(self.path(name), content).unwrap();
        self.path(name)
    }

    /// Writes the certificate and the private key in `issued` to the files `{stem}.crt` and `{stem}.key`. Returns their
    /// paths.
    pub(crate) fn write_pair(&self, stem: &str, issued: &Issued) -> (PathBuf, PathBuf) {
        (
            self.write(&format!("{stem}.crt"), &issued.certificate),
            self.write(&format!("{stem}.key"), issued.key.expose()),
        )
    }

    pub(crate) fn tls(&self) -> Tls {
        Tls::ca(self.path("ca.crt"))
    }
}

/// A broker with the topic `orders`, which has one partition, and the user `billing`, which has no permissions.
pub(crate) struct Secured {
    pub(crate) broker: TestBroker,
    /// Client that is connected through the broker's Unix socket.
    pub(crate) local: Client,
    pub(crate) files: Files,
}

impl Secured {
    pub(crate) async fn start() -> Self {
        let files = Files::new();
        files.write_pair("broker", &files.authority.broker(&["127.0.0.1"], Validity::days(2)).unwrap());
        let [certificate, key, ca, socket] =
            ["broker.crt", "broker.key", "ca.crt", "admin.sock"].map(|name| files.path(name).display().to_string());
        let settings = [
            ("tls.certificate", certificate.as_str()),
            ("tls.key", &key),
            ("tls.ca", &ca),
            ("tls.client_ca", &ca),
            ("listen.local", &socket),
        ];
        let broker = crate::support::restartable(&settings).await;
        let local = patient(format!("unix:{socket}")).connect().await.unwrap();
        local.admin().create_topic(NewTopic::new("orders").partitions(1)).await.unwrap();
        local.security().create_user("billing", &Secret::new(PASSWORD)).await.unwrap();
        local.admin().alter_cluster_config(AlterClusterConfig::new().set("security.access", "enforce")).await.unwrap();
        Self { broker, local, files }
    }

    /// Returns a builder for a client with TLS and without a login.
    pub(crate) fn anonymous(&self) -> ClientBuilder {
        patient(self.broker.address()).tls(self.files.tls())
    }

    pub(crate) async fn billing(&self) -> Client {
        self.anonymous().login(Login::password("billing", Secret::new(PASSWORD))).connect().await.unwrap()
    }

    /// Adds ACLs that grant these permissions to the test user `billing`.
    pub(crate) async fn allow(&self, permissions: impl IntoIterator<Item = (Operation, Resource)>) {
        let acls = permissions.into_iter().map(|(operation, resource)| Acl::allow("billing", operation, resource));
        self.local.security().add_acls(acls).await.unwrap();
    }
}

pub(crate) fn patient(servers: impl Into<String>) -> ClientBuilder {
    Client::builder(servers).request_timeout(PATIENCE).connect_timeout(PATIENCE)
}

pub(crate) fn orders() -> Resource {
    Resource::topic("orders")
}

pub(crate) async fn producer(client: &Client) -> Producer {
    soon("a producer", client.producer().delivery_timeout(PATIENCE).build()).await.unwrap()
}

/// Stores a record in `orders`, and returns its offset.
pub(crate) async fn store(producer: &Producer, value: &str) -> Result<i64> {
    soon(value, async { Ok(producer.send(Record::to("orders").value(value)).await?.await?.offset) }).await
}

pub(crate) async fn next_value(consumer: &mut Consumer) -> Result<String> {
    Ok(soon("a record", consumer.next_record()).await.unwrap()?.value_text().into_owned())
}

/// Awaits the future `call`, and asserts that it returns a fatal error with this `code` and with `text` in its message.
pub(crate) async fn fails<T: Debug>(call: impl Future<Output = Result<T>>, code: ErrorCode, text: &str) -> Error {
    let error = soon(text, call).await.expect_err(text);
    assert_eq!((error.code(), error.kind()), (code, ErrorKind::Fatal), "{error:?}");
    assert!(error.message().contains(text), "no `{text}` in {error:?}");
    error
}

/// Repeats `call` until it succeeds. Panics after a minute, with `what` in the message.
pub(crate) async fn eventually<T, E, F: Future<Output = std::result::Result<T, E>>>(
    what: &str,
    call: impl Fn() -> F,
) -> T {
    soon(what, async {
        loop {
            match call().await {
                Ok(value) => return value,
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    })
    .await
}
