//! A session: queries, and both directions of `COPY`.

use std::fmt::{self, Write};

use bytes::Bytes;
use postgres_protocol::message::frontend;

use crate::error::Error;
use crate::login::{log_in, unsendable};
use crate::quoting::quote_text;
use crate::row::Row;
use crate::target::{Host, Target};
use crate::wire::Wire;

/// The settings of every session, whatever the server, the database and the role have.
const SETTINGS: [(&str, &str); 14] = [
    ("standard_conforming_strings", "on"),
    ("TimeZone", "UTC"),
    ("DateStyle", "ISO, YMD"),
    ("IntervalStyle", "iso_8601"),
    ("bytea_output", "hex"),
    ("extra_float_digits", "3"),
    ("client_min_messages", "error"),
    ("statement_timeout", "0"),
    ("transaction_timeout", "0"),
    ("idle_session_timeout", "0"),
    ("idle_in_transaction_session_timeout", "0"),
    // The server ends the session of a machine that has vanished within a minute, and so frees its locks.
    ("tcp_keepalives_idle", "30"),
    ("tcp_keepalives_interval", "10"),
    ("tcp_keepalives_count", "3"),
];

/// A session with PostgreSQL. Dropping it closes the socket, and the server rolls back.
///
/// After an error of the server that is not [retriable](Error::is_retriable), the session can be used on. After a
/// cancelled call it cannot, unless the method says so.
pub struct Connection {
    wire: Wire,
    server_version: u32,
    is_over_tcp: bool,
}

/// What the statements of one query have returned.
#[derive(Default)]
struct Answers {
    rows: Vec<Row>,
    counts: Vec<u64>,
}

impl Connection {
    /// Connects and logs in.
    pub async fn open(target: &Target) -> Result<Self, Error> {
        Box::pin(Self::open_any(target, false)).await
    }

    /// Opens a session that takes the commands of logical replication, and SQL too.
    pub async fn open_replication(target: &Target) -> Result<Self, Error> {
        Box::pin(Self::open_any(target, true)).await
    }

    async fn open_any(target: &Target, is_replication: bool) -> Result<Self, Error> {
        let mut failure: Option<Error> = None;
        for host in &target.hosts {
            let limit = target.connect_timeout;
            let silent = |_| Err(Error::Unreachable(format!("PostgreSQL at {host} has not answered within {limit:?}")));
            match tokio::time::timeout(limit, Self::open_at(target, host, is_replication)).await.unwrap_or_else(silent)
            {
                Ok(connection) => return Ok(connection),
                // A host that may come back is a reason to try again, whatever the others have said.
                Err(error) => failure = failure.filter(Error::is_retriable).or(Some(error)),
            }
        }
        Err(failure.expect("a target has a host"))
    }

    async fn open_at(target: &Target, host: &Host, is_replication: bool) -> Result<Self, Error> {
        let wire = log_in(target, host, is_replication).await?;
        let mut this = Self { wire, server_version: 0, is_over_tcp: !host.is_socket() };
        this.answers(0).await?;
        let mut sql =
            "select pg_catalog.pg_is_in_recovery(), pg_catalog.current_setting('server_version_num')".to_owned();
        let own = target.settings.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        for (name, value) in SETTINGS.into_iter().chain(own) {
            let (name, value) = (quote_text(name), quote_text(value));
            let _ = write!(
                sql,
                ", case when pg_catalog.current_setting({name}, true) is not null \
                 then pg_catalog.set_config({name}, {value}, false) end"
            );
        }
        let row = this.query_one(&sql).await?;
        if row.flag(0) && target.hosts.len() > 1 {
            return Err(Error::Unreachable(format!("PostgreSQL at {host} is a standby")));
        }
        this.server_version = row.parse::<u32>(1)? / 10_000;
        Ok(this)
    }

    /// Returns the server's major version, such as 15.
    pub fn server_version(&self) -> u32 {
        self.server_version
    }

    /// Returns whether the session uses TCP, and no Unix socket.
    pub fn is_over_tcp(&self) -> bool {
        self.is_over_tcp
    }

    /// Runs one or more statements, and returns the rows of all.
    pub async fn query(&mut self, sql: &str) -> Result<Vec<Row>, Error> {
        self.queue_query(sql)?;
        Ok(self.answers(0).await?.rows)
    }

    /// Runs one or more statements, and returns the last row. Fails if there is none.
    pub async fn query_one(&mut self, sql: &str) -> Result<Row, Error> {
        self.query(sql).await?.pop().ok_or_else(|| Error::Protocol("a result without a row".to_owned()))
    }

    /// Runs one or more statements, and returns how many rows each has read or changed.
    pub async fn execute(&mut self, sql: &str) -> Result<Vec<u64>, Error> {
        self.copy_in(sql, &[]).await
    }

    /// Like [`Self::execute`]. The n-th `COPY ... FROM STDIN` in `sql` gets `data[n]`. It takes one round trip.
    pub async fn copy_in(&mut self, sql: &str, data: &[&[u8]]) -> Result<Vec<u64>, Error> {
        self.queue_query(sql)?;
        // After an error, the server skips the data that it has not asked for.
        for rows in data {
            self.wire.queue_copied(rows);
            frontend::copy_done(&mut self.wire.outgoing);
        }
        Ok(self.answers(data.len()).await?.counts)
    }

    /// Starts a `COPY ... TO STDOUT` or a `START_REPLICATION`. [`Self::next_copied`] then returns its data.
    pub async fn start_copy(&mut self, sql: &str) -> Result<(), Error> {
        self.queue_query(sql)?;
        match self.receive().await? {
            (b'H' | b'W', _) => Ok(()),
            (b'E', body) => Err(self.recover(&body).await),
            (kind, _) => Err(Error::unexpected(kind)),
        }
    }

    /// Returns the next row of a `COPY`, or the next message of a replication. Returns `None` at the end. It may be
    /// cancelled while data is still to come.
    pub async fn next_copied(&mut self) -> Result<Option<Bytes>, Error> {
        match self.receive().await? {
            (b'd', data) => Ok(Some(data)),
            (b'c', _) => self.answers(0).await.map(|_| None),
            // A server that shuts down ends a replication so.
            (b'C', _) => Err(Error::Unreachable("PostgreSQL has ended the replication".to_owned())),
            (b'E', body) => Err(Error::reported(&body)),
            (kind, _) => Err(Error::unexpected(kind)),
        }
    }

    /// Returns what [`Self::next_copied`] would, if that is data and has arrived.
    #[inline]
    pub fn buffered_copied(&mut self) -> Result<Option<Bytes>, Error> {
        if self.wire.next_kind() != Some(b'd') {
            return Ok(None);
        }
        Ok(self.wire.buffered()?.map(|(_, data)| data))
    }

    /// Sends a message of a replication. It may be cancelled: the next call sends the rest.
    pub async fn send_copied(&mut self, data: &[u8]) -> Result<(), Error> {
        self.wire.queue_copied(data);
        self.wire.flush().await
    }

    /// Ends the session, so that the server logs no lost connection.
    pub async fn close(mut self) {
        frontend::terminate(&mut self.wire.outgoing);
        // The socket is closed either way.
        let _ = self.wire.flush().await;
    }

    fn queue_query(&mut self, sql: &str) -> Result<(), Error> {
        let queued = self.wire.outgoing.len();
        frontend::query(sql, &mut self.wire.outgoing).map_err(|error| {
            self.wire.outgoing.truncate(queued);
            unsendable(error)
        })
    }

    /// Returns the next message that is no notice, notification or changed setting.
    async fn receive(&mut self) -> Result<(u8, Bytes), Error> {
        loop {
            match self.wire.receive().await? {
                (b'N' | b'A' | b'S', _) => {}
                message => return Ok(message),
            }
        }
    }

    /// Reads until the server is ready for the next query. The data of `copies` statements is queued.
    async fn answers(&mut self, mut copies: usize) -> Result<Answers, Error> {
        let mut answers = Answers::default();
        loop {
            match self.receive().await? {
                (b'Z', _) => return Ok(answers),
                (b'E', body) => return Err(self.recover(&body).await),
                (b'D', body) => answers.rows.push(Row::parse_message(&body).ok_or_else(|| Error::unexpected(b'D'))?),
                (b'C', tag) => {
                    let tag = String::from_utf8_lossy(&tag);
                    let count = tag.trim_end_matches('\0').rsplit(' ').next().and_then(|word| word.parse().ok());
                    answers.counts.push(count.unwrap_or(0));
                }
                (b'G', _) if copies > 0 => copies -= 1,
                (b'G', _) => frontend::copy_fail("no data was given", &mut self.wire.outgoing).map_err(unsendable)?,
                // The columns of a result, an empty query, and the key for cancelling.
                (b'T' | b'I' | b'K', _) => {}
                (kind, _) => return Err(Error::unexpected(kind)),
            }
        }
    }

    /// Skips the rest of a failed query, and returns its error. After a fatal one, the server closes the connection.
    async fn recover(&mut self, report: &[u8]) -> Error {
        while self.receive().await.is_ok_and(|(kind, _)| kind != b'Z') {}
        Error::reported(report)
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("server_version", &self.server_version).finish_non_exhaustive()
    }
}
