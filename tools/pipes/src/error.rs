//! Sorts failures into those that a runner waits out, and those that end it.

use std::fmt;

use flowstone_client::{ErrorCode, ErrorKind};

/// Why a pipe cannot go on. The text ends with the remedy, and never has a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The cause may go away, so a runner tries again.
    Passing(String),
    /// The cluster refuses the login or a permission. A runner ends.
    Denied(String),
    /// A person must act. A runner ends.
    Stop(String),
}

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub(crate) fn passing(text: impl Into<String>) -> Self {
        Self::Passing(text.into())
    }

    pub(crate) fn stop(text: impl Into<String>) -> Self {
        Self::Stop(text.into())
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Passing(text) | Self::Denied(text) | Self::Stop(text)) = self;
        f.write_str(text)
    }
}

impl std::error::Error for Error {}

impl From<flowstone_client::Error> for Error {
    fn from(error: flowstone_client::Error) -> Self {
        match error.code() {
            ErrorCode::PermissionDenied | ErrorCode::Unauthenticated => Self::Denied(error.to_string()),
            // The next attempt finds out whether another runner has taken over, and then stands by.
            ErrorCode::ProducerFenced => Self::Passing(error.to_string()),
            _ if error.kind() == ErrorKind::Fatal => Self::Stop(error.to_string()),
            _ => Self::Passing(error.to_string()),
        }
    }
}

impl From<flowstone_postgres::Error> for Error {
    fn from(error: flowstone_postgres::Error) -> Self {
        if error.is_retriable() { Self::Passing(error.to_string()) } else { Self::Stop(error.to_string()) }
    }
}

impl From<flowstone_sql::Error> for Error {
    fn from(error: flowstone_sql::Error) -> Self {
        match error.kind() {
            flowstone_sql::ErrorKind::Denied => Self::Denied(error.to_string()),
            flowstone_sql::ErrorKind::Cluster if error.client_error().is_none_or(|it| it.is_retriable()) => {
                Self::Passing(error.to_string())
            }
            _ => Self::Stop(error.to_string()),
        }
    }
}

impl From<flowstone_registry::Error> for Error {
    fn from(error: flowstone_registry::Error) -> Self {
        match error.kind() {
            flowstone_registry::ErrorKind::Unreachable => Self::Passing(error.to_string()),
            flowstone_registry::ErrorKind::Denied => Self::Denied(error.to_string()),
            _ => Self::Stop(error.to_string()),
        }
    }
}
