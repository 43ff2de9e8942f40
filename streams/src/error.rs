//! Why an app cannot start or has stopped.

use std::fmt;
use std::sync::Arc;

use flowstone_client::ErrorCode;

/// Any error of a step, a codec or a sink.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// Why an app cannot start or has stopped. Its text says what failed, and what to do.
///
/// `Debug` prints the same text, so that `main` can return this error.
#[derive(Clone)]
pub struct Error(Arc<Inner>);

struct Inner {
    kind: ErrorKind,
    message: String,
    client: Option<flowstone_client::Error>,
    is_refusal: bool,
}

/// What an [`Error`] is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The program is wrong by itself. For example, two stores have one name.
    Definition,
    /// The program does not fit the topics in the cluster, or what its earlier version has stored.
    Setup,
    /// A record cannot be decoded, or a step has refused it.
    BadRecord,
    /// A step has panicked, or its state cannot be stored or decoded.
    Step,
    /// State and positions do not fit each other or the input any more.
    Positions,
    /// The state folder is in use, full or damaged.
    LocalState,
    /// The client's user lacks a permission.
    Denied,
    /// Another process has taken this one's place.
    Fenced,
    /// The cluster has refused a call, or does not answer.
    Cluster,
    /// The stored state belongs to another [fingerprint](crate::App::fingerprint).
    Changed,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self(Arc::new(Inner { kind, message: message.into(), client: None, is_refusal: false }))
    }

    /// Returns the same error with another text.
    pub(crate) fn reworded(&self, message: String) -> Self {
        Self(Arc::new(Inner { kind: self.0.kind, message, client: self.0.client.clone(), is_refusal: false }))
    }

    /// Marks the error as one for which only the current value is to blame. A guarded step goes on after it.
    pub(crate) fn into_refusal(self) -> Self {
        Self(Arc::new(Inner { kind: self.0.kind, message: self.0.message.clone(), client: None, is_refusal: true }))
    }

    pub(crate) fn is_refusal(&self) -> bool {
        self.0.is_refusal
    }

    /// Returns what the error is about.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Returns whether the cause is a topic or partition that does not exist.
    pub(crate) fn is_not_found(&self) -> bool {
        self.0.client.as_ref().is_some_and(flowstone_client::Error::is_not_found)
    }

    /// Returns whether the cause is a call to the cluster that may succeed later.
    pub fn is_retriable(&self) -> bool {
        self.0.client.as_ref().is_some_and(flowstone_client::Error::is_retriable)
    }
}

impl From<flowstone_client::Error> for Error {
    fn from(error: flowstone_client::Error) -> Self {
        let (kind, message) = match error.code() {
            ErrorCode::PermissionDenied => (ErrorKind::Denied, error.to_string()),
            ErrorCode::FencedInstance | ErrorCode::ProducerFenced => {
                let message = format!(
                    "another process has taken this one's place, or an operator has aborted its transaction; if the \
                     state folder was copied, remove the file `instance` from the copy ({error})"
                );
                (ErrorKind::Fenced, message)
            }
            _ => (ErrorKind::Cluster, error.to_string()),
        };
        Self(Arc::new(Inner { kind, message, client: Some(error), is_refusal: false }))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.message)
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.client.as_ref().map(|error| error as _)
    }
}

/// An error of a step that stops the app, even if that has [dead letters](crate::App::dead_letters). It is for a record
/// without which all later results would be wrong.
#[derive(Clone, Debug)]
pub struct Stop(pub String);

impl fmt::Display for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Stop {}

/// The error of a function that adds up values. It unwinds as a panic does, but is not printed. So the many places at
/// which sums merge need no code for it, and a guarded step undoes its work.
pub(crate) struct FailedSum(String);

impl FailedSum {
    #[cold]
    pub(crate) fn raise(error: BoxError) -> ! {
        std::panic::resume_unwind(Box::new(Self(error.to_string())))
    }
}

/// Returns the message of a caught panic.
pub(crate) fn panic_message(panic: &(dyn std::any::Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().or(panic.downcast_ref::<FailedSum>().map(|it| &it.0)).map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message")
}
