//! Keeps the library's client, and builds a new one when the file with the credentials changes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use flowstone_archive::store::retries::Retries;
use flowstone_broker_config::ArchiveConfig;
use object_store::aws::AwsCredentialProvider;
use object_store::gcp::GcpCredentialProvider;
use parking_lot::Mutex;

use crate::clouds::{Access, Client, Clients, Location};
use crate::credentials::{self, Environment, Source};
use crate::transport::{STALL_MAX, Transport};

/// Time after which a request reads the file with the credentials again.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// A bucket's location, and the client with the newest valid credentials.
pub(crate) struct Session {
    pub(crate) location: Location,
    pub(crate) retries: Retries,
    /// Whether puts have the header with a checksum. Object Lock needs it, and some servers refuse it. So apart from
    /// Amazon's, a server gets it only after it has asked for one.
    sends_checksums: AtomicBool,
    source: Source,
    environment: Environment,
    pub(crate) transport: Transport,
    /// Locked only to copy or replace fields.
    current: Mutex<Current>,
}

struct Current {
    clients: Clients,
    /// What the last read of the file gave, valid or not. `None` if the credentials are in no file.
    file: Option<Result<String, String>>,
    checked_at: Instant,
}

impl Session {
    pub(crate) fn open(config: &ArchiveConfig, environment: Environment) -> Result<Self, String> {
        Self::with_timeout(config, environment, STALL_MAX)
    }

    /// Opens a session whose requests fail after `stall_max` without progress.
    pub(crate) fn with_timeout(
        config: &ArchiveConfig,
        environment: Environment,
        stall_max: Duration,
    ) -> Result<Self, String> {
        let (location, source) = (Location::parse(config)?, Source::parse(&config.credentials)?);
        let transport =
            Transport::new(config, location.endpoint.as_deref(), &source, Arc::clone(&environment), stall_max)?;
        let invalid = |why| format!("archive.credentials = `{}`: {why}", config.credentials);
        let file = match &source {
            Source::File(path) => Some(credentials::read(path).map_err(invalid)?),
            Source::Environment | Source::Platform => None,
        };
        let access =
            Access { source: &source, file: file.as_deref(), environment: &environment, transport: &transport };
        let clients = location.clients(&access).map_err(invalid)?;
        let current = Mutex::new(Current { clients, file: file.map(Ok), checked_at: Instant::now() });
        let sends_checksums = AtomicBool::new(location.endpoint.is_none());
        Ok(Self { location, retries: Retries::default(), sends_checksums, source, environment, transport, current })
    }

    /// Returns a session with the same location and connections, whose keys are those of `environment`.
    pub(crate) fn with_keys_of(&self, environment: Environment) -> Result<Self, String> {
        let source = Source::Environment;
        let access = Access { source: &source, file: None, environment: &environment, transport: &self.transport };
        let clients = self.location.clients(&access)?;
        Ok(Self {
            location: self.location.clone(),
            retries: Retries::default(),
            sends_checksums: AtomicBool::new(self.sends_checksums()),
            source,
            environment,
            transport: self.transport.clone(),
            current: Mutex::new(Current { clients, file: None, checked_at: Instant::now() }),
        })
    }

    /// Returns the keys for the next request, if they are AWS's. May read a small file.
    pub(crate) fn aws_keys(&self) -> Option<AwsCredentialProvider> {
        self.reload_if_due();
        self.current.lock().clients.aws_keys.clone()
    }

    /// Like [`Self::aws_keys`], for Google's.
    pub(crate) fn google_keys(&self) -> Option<GcpCredentialProvider> {
        self.reload_if_due();
        self.current.lock().clients.google_keys.clone()
    }

    /// Returns the client for the next request. May read a small file.
    pub(crate) fn client(&self) -> Arc<dyn Client> {
        self.reload_if_due();
        let clients = &self.current.lock().clients;
        Arc::clone(if self.sends_checksums() { &clients.with_checksums } else { &clients.plain })
    }

    pub(crate) fn sends_checksums(&self) -> bool {
        self.sends_checksums.load(Ordering::Relaxed)
    }

    /// Gives all further puts a checksum.
    pub(crate) fn send_checksums(&self) {
        self.sends_checksums.store(true, Ordering::Relaxed);
    }

    fn reload_if_due(&self) {
        if let Source::File(path) = &self.source
            && self.begin_check()
        {
            self.reload(path);
        }
    }

    fn begin_check(&self) -> bool {
        let mut current = self.current.lock();
        let is_due = current.checked_at.elapsed() >= CHECK_EVERY;
        if is_due {
            current.checked_at = Instant::now();
        }
        is_due
    }

    /// Takes the file's keys if they have changed. Keeps the old ones if the file is invalid: it may be half written.
    fn reload(&self, path: &str) {
        let file = credentials::read(path);
        if self.current.lock().file.replace(file.clone()).as_ref() == Some(&file) {
            return;
        }
        let Self { source, environment, transport, .. } = self;
        match file.and_then(|file| self.location.clients(&Access { source, file: Some(&file), environment, transport }))
        {
            Ok(clients) => {
                self.current.lock().clients = clients;
                tracing::info!(path, "read new credentials for a bucket");
            }
            Err(why) => tracing::warn!(
                path,
                why,
                "the file of a bucket's credentials has become invalid; using the earlier keys"
            ),
        }
    }
}
