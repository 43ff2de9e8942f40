//! [`End`]: why the connection of a link to another broker has ended, or was not opened.

use std::io;

use flowstone_protocol::Error;

#[derive(Debug, thiserror::Error)]
pub(crate) enum End {
    /// The other broker refused the link, or ended it with an error.
    #[error("{}", .0.message)]
    Refused(Error),
    /// The other broker closed or reset the connection.
    #[error("{0}")]
    Gone(String),
    #[error("its address has changed, or it has left the cluster")]
    Moved,
    /// Any other failure.
    #[error("{0}")]
    Broken(String),
}

impl End {
    pub(crate) fn unanswered(address: &str) -> Self {
        Self::Broken(format!("{address} does not answer"))
    }

    /// A broker that has accepted a link answers again only to end it.
    pub(crate) fn second_answer() -> Self {
        Self::Broken("unexpected second response on the stream".to_owned())
    }

    pub(crate) fn of_socket(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Gone("the connection was closed".to_owned()),
            io::ErrorKind::ConnectionReset | io::ErrorKind::ConnectionAborted | io::ErrorKind::BrokenPipe => {
                Self::Gone(error.to_string())
            }
            _ => Self::Broken(error.to_string()),
        }
    }
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> Self {
        Self::of_socket(&error)
    }
}
