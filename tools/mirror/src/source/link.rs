//! A connection that is logged in and whose cluster is known.

use std::sync::Arc;

use flowstone_kafka::messages::MetadataRequest;
use tokio::time::Instant;

use super::answers::{ErrorKind, Result, SourceError};
use super::connection::Connection;
use super::login::{Expiry, Login};
use super::refusals::quoted;
use super::session::Session;
use super::settings::SourceSettings;

/// Maximum length of a cluster's id, in bytes.
const CLUSTER_ID_BYTES_MAX: usize = 128;

/// One connection to a broker of the source.
///
/// It never connects again, since the broker may have lost records meanwhile. Once the connection has failed, or a call
/// has been dropped, all calls fail.
#[derive(Debug)]
pub struct Link {
    pub(super) connection: Connection,
    pub(super) cluster: Arc<str>,
    /// The login with its end; `None` if there is none, or if it does not expire.
    renewal: Option<(Arc<Login>, Expiry)>,
    /// End of the pause that the source's quota asks for.
    pub(super) throttled_until: Option<Instant>,
    pub(super) session: Option<Session>,
}

impl Link {
    /// Connects and logs in. Checks that the broker belongs to `cluster`, if that is given.
    pub(super) async fn open(settings: &SourceSettings, address: &Arc<str>, cluster: Option<&str>) -> Result<Link> {
        settings.check_private(address).map_err(|why| SourceError::new(ErrorKind::Denied, why))?;
        let (mut connection, renewal) = match &settings.login {
            Some(login) => {
                let (connection, expiry) = logged_in(settings, address, login).await?;
                (connection, expiry.map(|expiry| (login.clone(), expiry)))
            }
            None => (Connection::open(settings.tls.as_ref(), address).await?, None),
        };
        let no_topics = MetadataRequest { allow_auto_topic_creation: false, ..MetadataRequest::default() };
        let answer = connection.call(&no_topics).await.map_err(|error| match error.kind {
            // Kafka closes the connection of a client that has not logged in.
            ErrorKind::Unreachable if settings.login.is_none() => SourceError::new(
                error.kind,
                format!(
                    "{error}; if it needs a login, set `user` and `password_file`, `token_file` or `oauth` in `from`"
                ),
            ),
            _ => error,
        })?;
        let is_valid = |id: &str| (1..=CLUSTER_ID_BYTES_MAX).contains(&id.len()) && !id.contains(char::is_control);
        let Some(id) = answer.cluster_id.filter(|id| is_valid(id)) else {
            return Err(connection.error(ErrorKind::Unsupported, "has no valid cluster id"));
        };
        if let Some(expected) = cluster.filter(|expected| **expected != *id) {
            let what = format!("belongs to cluster {}, and not to {expected}", quoted(&id));
            return Err(connection.error(ErrorKind::OtherCluster, what));
        }
        Ok(Link { connection, cluster: Arc::from(&*id), renewal, throttled_until: None, session: None })
    }

    /// Lets the fetches use a session, which pays if most of them name the same partitions.
    pub(crate) fn with_session(self) -> Self {
        Self { session: Some(Session::default()), ..self }
    }

    pub(super) fn address(&self) -> &Arc<str> {
        &self.connection.address
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.connection.is_broken
    }

    /// Returns the connection for a call. First waits out a quota's pause, and repeats a login that is about to expire.
    pub(super) async fn ready(&mut self) -> Result<&mut Connection> {
        if let Some(until) = self.throttled_until {
            tokio::time::sleep_until(until).await;
            self.throttled_until = None;
        }
        match self.renewal.clone() {
            Some((login, Expiry::RenewAt(at))) if at <= Instant::now() => {
                let credential = login.credentials().await?.swap_remove(0);
                let renewed = login.log_in(&mut self.connection, &credential).await;
                self.connection.is_broken |= renewed.is_err();
                self.renewal = renewed?.map(|expiry| (login, expiry));
            }
            Some((_, Expiry::CloseAt(at))) if at <= Instant::now() => {
                self.connection.is_broken = true;
                let what =
                    "is connected again with a new token; with `connections.max.reauth.ms` there, it need not be";
                return Err(self.connection.error(ErrorKind::Unreachable, what));
            }
            _ => {}
        }
        Ok(&mut self.connection)
    }
}

/// Tries each reading of the password's file on a connection of its own, because a failed login closes the connection.
async fn logged_in(
    settings: &SourceSettings,
    address: &Arc<str>,
    login: &Login,
) -> Result<(Connection, Option<Expiry>)> {
    let mut refusal = None;
    for credential in login.credentials().await? {
        let mut connection = Connection::open(settings.tls.as_ref(), address).await?;
        match login.log_in(&mut connection, &credential).await {
            Ok(expiry) => return Ok((connection, expiry)),
            Err(error) if error.kind == ErrorKind::Denied => refusal = refusal.or(Some(error)),
            Err(error) => return Err(error),
        }
    }
    Err(refusal.expect("a file has at least one reading"))
}
