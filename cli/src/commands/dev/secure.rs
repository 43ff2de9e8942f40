//! `flowstone dev --secure`: creates the certificates, the administrator and the profile of a development cluster.

use crate::command_line::args::SOCKET_PREFIX;
use crate::commands::cert::{new_authority, read_authority, write_pair};
use crate::commands::profile::DevProfile;
use crate::connect::credentials::Credentials;
use crate::connect::password;
use crate::failure::{Failure, Outcome};
use crate::output::new_file;
use crate::output::stdio::say;
use flowstone_client::security::PrincipalChange;
use flowstone_client::{AlterClusterConfig, Client};
use flowstone_security::Secret;
use flowstone_security::authority::{CA_DAYS, CERTIFICATE_DAYS, Validity};
use serde::Serialize;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

/// Name of the administrator account that `flowstone dev --secure` creates.
const USER: &str = "admin";
/// Name of the folder in a development cluster's data directory that holds the certificates and the administrator's
/// password.
const FOLDER: &str = "tls";
/// Name of the file with the administrator's password. `flowstone dev --secure` writes this file first. The file
/// therefore also marks a folder that this command has already used.
const PASSWORD_FILE: &str = "admin.password";
/// Maximum length in bytes of a data directory's path such that the brokers' Unix sockets can be created inside it. Linux
/// limits a socket's path to 107 bytes, and macOS to 103.
const DATA_DIR_BYTES_MAX: usize =
    (if flowstone_platform::IS_PORTABLE { 103 } else { 107 }) - "/broker-99/admin.sock".len();
/// Time limit for creating the administrator account of a secure development cluster.
const SETUP_MAX: Duration = Duration::from_secs(60);

/// The folders and the administrator's password of a development cluster that runs with `flowstone dev --secure`.
#[derive(Debug)]
pub(super) struct Secure {
    folder: PathBuf,
    password: Secret,
    /// Temporary folder for the brokers' Unix sockets. `None` if the data directory's path is short enough for the
    /// sockets to be created there.
    sockets: Option<TempDir>,
}

/// Credentials and settings with which clients connect to a secure development cluster. Dropping this value deletes the
/// CLI connection profile that was stored for the cluster.
#[derive(Debug, Serialize)]
pub(super) struct Access {
    pub(super) ca: String,
    pub(super) user: &'static str,
    pub(super) password_file: String,
    /// Path of the file with the connection settings for kcat and other programs that use librdkafka.
    pub(super) kafka_properties: String,
    /// Name of the CLI connection profile for this development cluster; `None` if the profile could not be stored.
    pub(super) profile: Option<String>,
    #[serde(skip)]
    _stored: Option<DevProfile>,
}

/// Returns whether an earlier `flowstone dev --secure` has used this data directory.
pub(super) fn has_used(data_dir: &Path) -> bool {
    data_dir.join(FOLDER).join(PASSWORD_FILE).exists()
}

impl Secure {
    /// Writes one TLS certificate that is valid for `hosts` and is shared by all brokers of the development cluster.
    /// Reuses the CA and the administrator's password from an earlier run, if there was one.
    pub(super) fn prepare(data_dir: &Path, hosts: &[String]) -> Outcome<Self> {
        let cannot_make = |error: io::Error| {
            let remedy = if error.kind() == io::ErrorKind::AlreadyExists { "; choose another --data-dir" } else { "" };
            Failure::failed(format!("cannot create {}: {error}{remedy}", data_dir.join(FOLDER).display()))
        };
        let data_dir = std::path::absolute(data_dir).map_err(cannot_make)?;
        let folder = data_dir.join(FOLDER);
        if !has_used(&data_dir) {
            DirBuilder::new().recursive(true).mode(0o700).create(&data_dir).map_err(cannot_make)?;
            DirBuilder::new().mode(0o700).create(&folder).map_err(cannot_make)?;
            let line = format!("{}\n", Secret::generate().expose());
            new_file::write(&folder.join(PASSWORD_FILE), &line, new_file::PRIVATE)?;
        }
        let sockets = (data_dir.as_os_str().len() > DATA_DIR_BYTES_MAX).then(TempDir::new).transpose();
        let sockets = sockets.map_err(|error| Failure::failed(format!("cannot create a temporary folder: {error}")))?;
        let secure = Secure { password: password::read("password", &folder.join(PASSWORD_FILE))?, folder, sockets };
        let ca = [secure.ca(), secure.folder.join("ca.key")];
        if !ca[0].exists() {
            ca.iter().try_for_each(|path| remove(path))?;
            write_pair(&ca, &new_authority(Validity::days(CA_DAYS))?)?;
        }
        let issued = read_authority(&ca)?.broker(hosts, Validity::days(CERTIFICATE_DAYS)).map_err(Failure::usage)?;
        let pair = [secure.certificate(), secure.key()];
        pair.iter().try_for_each(|path| remove(path))?;
        write_pair(&pair, &issued)?;
        Ok(secure)
    }

    fn ca(&self) -> PathBuf {
        self.folder.join("ca.crt")
    }

    fn certificate(&self) -> PathBuf {
        self.folder.join("broker.crt")
    }

    fn key(&self) -> PathBuf {
        self.folder.join("broker.key")
    }

    /// Returns the keys and values for the section `[tls]` of a development broker's configuration.
    pub(super) fn tls_section(&self) -> [(&'static str, String); 4] {
        [("certificate", self.certificate()), ("key", self.key()), ("ca", self.ca()), ("client_ca", self.ca())]
            .map(|(key, path)| (key, path.display().to_string()))
    }

    /// Returns the path of the socket for the broker with this id and data directory.
    pub(super) fn socket(&self, id: usize, data_dir: &Path) -> PathBuf {
        match &self.sockets {
            Some(sockets) => sockets.path().join(format!("{id}.sock")),
            None => data_dir.join("admin.sock"),
        }
    }

    /// Creates the administrator account through a broker's Unix socket, turns on permission checks, and stores the
    /// connection settings for clients. `server` is the address for Flowstone clients, and `kafka` the one for Kafka
    /// clients.
    pub(super) async fn set_up(&self, socket: &Path, server: &str, kafka: &str) -> Outcome<Access> {
        self.enforce(socket).await.map_err(|error| Failure::from(error).context("cannot create the user admin"))?;
        let properties = self.folder.join("kafka.properties");
        let text = format!(
            "bootstrap.servers={kafka}\nsecurity.protocol=SASL_SSL\nssl.ca.location={}\nsasl.mechanism=SCRAM-SHA-512\n\
             sasl.username={USER}\nsasl.password={}\n",
            self.ca().display(),
            self.password.expose()
        );
        remove(&properties)?;
        new_file::write(&properties, &text, new_file::PRIVATE)?;
        let password_file = self.folder.join(PASSWORD_FILE);
        let credentials = Credentials {
            ca: Some(self.ca()),
            user: Some(USER.to_owned()),
            password_file: Some(password_file.clone()),
            ..Credentials::default()
        };
        let stored = DevProfile::create(server, credentials);
        if let Err(Failure::Error { message, .. }) = &stored {
            say(format_args!("no profile was created: {message}"));
        }
        let stored = stored.ok();
        Ok(Access {
            ca: self.ca().display().to_string(),
            user: USER,
            password_file: password_file.display().to_string(),
            kafka_properties: properties.display().to_string(),
            profile: stored.as_ref().map(|profile| profile.name.clone()),
            _stored: stored,
        })
    }

    async fn enforce(&self, socket: &Path) -> flowstone_client::Result<()> {
        let client = Client::builder(format!("{SOCKET_PREFIX}{}", socket.display()))
            .client_id("flowstone-cli")
            .connect_timeout(SETUP_MAX)
            .request_timeout(SETUP_MAX)
            .connect()
            .await?;
        let password = flowstone_client::Secret::new(self.password.expose());
        let admin = PrincipalChange::create_or_change(USER).password(password).grant_role("admin").disabled(false);
        client.security().alter_principals([admin]).await?;
        client.admin().alter_cluster_config(AlterClusterConfig::new().set("security.access", "enforce")).await.map(drop)
    }
}

/// Removes the file at `path`, which an earlier run of `flowstone dev` may have left. Succeeds if it does not exist.
fn remove(path: &Path) -> Outcome {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Failure::failed(format!("cannot replace {}: {error}", path.display())))
        }
        _ => Ok(()),
    }
}
