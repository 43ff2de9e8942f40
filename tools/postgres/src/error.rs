//! What can go wrong, and whether a new connection may help.

use std::fmt;

/// A failure. No text in it has a password.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The URL, a file that it names, or a statement cannot be used.
    #[error("{0}")]
    Settings(String),
    /// The connection cannot be made, or is lost.
    #[error("{0}")]
    Unreachable(String),
    /// This side has refused the server's certificate, or its way of logging in.
    #[error("{0}")]
    Refused(String),
    /// The other side has sent what PostgreSQL does not send.
    #[error("unexpected answer from PostgreSQL: {0}")]
    Protocol(String),
    /// The server has reported an error.
    #[error("{0}")]
    Server(Box<ServerError>),
}

impl Error {
    /// Returns the server's report, if the error is one.
    pub fn server(&self) -> Option<&ServerError> {
        match self {
            Self::Server(error) => Some(error),
            _ => None,
        }
    }

    /// Returns the SQLSTATE, if the server has reported the error.
    pub fn code(&self) -> Option<&str> {
        self.server().map(|error| error.code.as_str())
    }

    /// Returns whether the same work may succeed later on a new connection, without a change of settings or data.
    pub fn is_retriable(&self) -> bool {
        // Connections, deadlocks, resources, and shutdowns.
        const CLASSES: [&str; 4] = ["08", "40", "53", "57"];
        // A standby after a failover, a session that was idle in its transaction, an object in use, and a lock that was
        // not granted in time.
        const CODES: [&str; 4] = ["25006", "25P03", "55006", "55P03"];
        match self {
            Self::Unreachable(_) => true,
            Self::Server(error) => {
                CLASSES.iter().any(|class| error.code.starts_with(class)) || CODES.contains(&error.code.as_str())
            }
            Self::Settings(_) | Self::Refused(_) | Self::Protocol(_) => false,
        }
    }

    pub(crate) fn unexpected(tag: u8) -> Self {
        Self::Protocol(format!("a message of the kind `{}`", tag.escape_ascii()))
    }

    pub(crate) fn reported(body: &[u8]) -> Self {
        Self::Server(Box::new(ServerError::parse(body)))
    }
}

/// An error as PostgreSQL reports it.
#[derive(Clone, Debug, Default)]
pub struct ServerError {
    /// SQLSTATE, such as `23505`.
    pub code: String,
    /// What has failed.
    pub message: String,
    /// More about the cause. It may quote values of a row.
    pub detail: Option<String>,
    /// The server's advice.
    pub hint: Option<String>,
    /// Where it has failed, such as the line of a `COPY`.
    pub context: Option<String>,
}

impl ServerError {
    pub(crate) fn parse(body: &[u8]) -> Self {
        let mut error = Self::default();
        for (kind, text) in body.split(|byte| *byte == 0).filter_map(<[u8]>::split_first) {
            let text = String::from_utf8_lossy(text).into_owned();
            match kind {
                b'C' => error.code = text,
                b'M' => error.message = text,
                b'D' => error.detail = Some(text),
                b'H' => error.hint = Some(text),
                b'W' => error.context = Some(text),
                _ => {}
            }
        }
        error
    }
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PostgreSQL: {} (SQLSTATE {})", self.message, self.code)?;
        [&self.detail, &self.hint]
            .into_iter()
            .flatten()
            .try_for_each(|more| write!(f, "; {}", more.trim_end_matches('.')))
    }
}
