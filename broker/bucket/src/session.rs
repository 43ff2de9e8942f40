//! Keeps the library's client, and builds a new one when the file with the credentials changes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_broker_config::ArchiveConfig;
use object_store::ObjectStore;
use parking_lot::Mutex;

use crate::clouds::{Access, Location};
use crate::credentials::{self, Environment, Source};
use crate::transport::{STALL_MAX, Transport};

/// Time after which a request reads the file with the credentials again.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// A bucket's location, and the client with the newest valid credentials.
pub(crate) struct Session {
    pub(crate) location: Location,
    source: Source,
    environment: Environment,
    transport: Transport,
    /// Locked only to copy or replace fields.
    current: Mutex<Current>,
}

struct Current {
    client: Arc<dyn ObjectStore>,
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
        let transport = Transport::new(config, &source, Arc::clone(&environment), stall_max)?;
        let invalid = |why| format!("archive.credentials = `{}`: {why}", config.credentials);
        let file = match &source {
            Source::File(path) => Some(credentials::read(path).map_err(invalid)?),
            Source::Environment | Source::Platform => None,
        };
        let access =
            Access { source: &source, file: file.as_deref(), environment: &environment, transport: &transport };
        let client = location.client(&access).map_err(invalid)?;
        let current = Mutex::new(Current { client, file: file.map(Ok), checked_at: Instant::now() });
        Ok(Self { location, source, environment, transport, current })
    }

    /// Returns the client for the next request. May read a small file.
    pub(crate) fn client(&self) -> Arc<dyn ObjectStore> {
        if let Source::File(path) = &self.source
            && self.begin_check()
        {
            self.reload(path);
        }
        Arc::clone(&self.current.lock().client)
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
        match file.and_then(|file| self.location.client(&Access { source, file: Some(&file), environment, transport }))
        {
            Ok(client) => {
                self.current.lock().client = client;
                tracing::info!(path, "read new credentials for the archive");
            }
            Err(why) => tracing::warn!(path, why, "`archive.credentials` has become invalid; using the earlier keys"),
        }
    }
}
