//! Exit codes and error messages of the commands.

use flowstone_client::ErrorCode;
use flowstone_security::tls::TlsError;
use std::fmt;
use std::io;

/// Exit codes of the program. They are stable because scripts depend on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// The request was valid but did not succeed. Examples: the name is taken, the offset is out of range, the port is
    /// in use.
    Failed = 1,
    /// The command line or a configuration is invalid. The same call can never succeed.
    Usage = 2,
    /// A topic, partition, group, queue, transactional id or key does not exist.
    NotFound = 3,
    /// No broker answered within the time of `--timeout`.
    Unreachable = 4,
    /// The cluster refused the login, or this user is not allowed to make the request.
    Denied = 5,
    /// A key does not meet the condition of `--if-last`, so nothing was written.
    Changed = 6,
    /// A copy is behind its original, and equal in all else.
    Behind = 7,
    /// Two clusters are not known to differ, but something could not be compared.
    Unknown = 8,
}

/// The reason why a command ended early.
#[derive(Debug)]
pub(crate) enum Failure {
    /// An error that is printed on stderr and sets the exit code.
    Error {
        /// Exit code of the process.
        exit: Exit,
        /// Message for the user. It ends with what the user can do.
        message: String,
    },
    /// The program that reads stdout has closed it (`flowstone ... | head`). This is not an error: there is no message,
    /// and the exit code is 0.
    OutputClosed,
}

/// Result of a command, or of a step of it.
pub(crate) type Outcome<T = ()> = Result<T, Failure>;

impl Failure {
    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> Self {
        Failure::Error { exit, message: message.into() }
    }

    /// Creates the failure for a valid request that did not succeed (exit code 1).
    pub(crate) fn failed(message: impl Into<String>) -> Self {
        Failure::new(Exit::Failed, message)
    }

    /// Creates the failure for an invalid command line or configuration (exit code 2).
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Failure::new(Exit::Usage, message)
    }

    /// Creates the failure for a partition of a topic that has only `count` partitions (exit code 3).
    pub(crate) fn no_partition(topic: &str, partition: i32, count: i32) -> Self {
        Failure::new(Exit::NotFound, format!("{topic} has no partition {partition}; it has 0 to {}", count - 1))
    }

    /// Converts an error from writing to stdout into a failure. A closed pipe becomes `OutputClosed`, which ends the
    /// command without a message and with exit code 0.
    pub(crate) fn from_stdout(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            Failure::OutputClosed
        } else {
            Failure::failed(format!("cannot write to stdout: {error}"))
        }
    }

    /// Prefixes the error message with `attempt`, a description of the action that failed.
    pub(crate) fn context(self, attempt: impl fmt::Display) -> Self {
        match self {
            Failure::Error { exit, message } => Failure::Error { exit, message: format!("{attempt}: {message}") },
            Failure::OutputClosed => Failure::OutputClosed,
        }
    }
}

impl From<flowstone_client::Error> for Failure {
    fn from(error: flowstone_client::Error) -> Self {
        Failure::new(exit_of(&error), chain(&error))
    }
}

/// Returns the exit code for an error from the client library.
pub(crate) fn exit_of(error: &flowstone_client::Error) -> Exit {
    if error.is_unreachable() {
        return Exit::Unreachable;
    }
    // The content of the file of `--ca`, `--cert` or `--key` is unusable.
    if std::error::Error::source(error).is_some_and(|cause| cause.is::<TlsError>()) {
        return Exit::Usage;
    }
    match error.code() {
        ErrorCode::TimedOut
        | ErrorCode::NotLeader
        | ErrorCode::LeaderNotReady
        | ErrorCode::NoLeader
        | ErrorCode::IndexNotReady
        | ErrorCode::NotCoordinator => Exit::Unreachable,
        ErrorCode::UnknownTopic
        | ErrorCode::UnknownPartition
        | ErrorCode::UnknownGroup
        | ErrorCode::UnknownBackup
        | ErrorCode::UnknownSubject
        | ErrorCode::UnknownSchemaVersion
        | ErrorCode::UnknownSchema
        | ErrorCode::UnknownQueue
        | ErrorCode::UnknownSpace
        | ErrorCode::UnknownTransaction => Exit::NotFound,
        ErrorCode::PermissionDenied | ErrorCode::Unauthenticated | ErrorCode::InternalTopic => Exit::Denied,
        ErrorCode::InvalidTopicName
        | ErrorCode::InvalidPartitions
        | ErrorCode::InvalidReplicationFactor
        | ErrorCode::InvalidConfig
        | ErrorCode::InvalidGroup
        | ErrorCode::InvalidPattern
        | ErrorCode::InvalidSchema
        | ErrorCode::InvalidSubject
        | ErrorCode::InvalidTransactionalId
        | ErrorCode::InvalidTransactionTimeout => Exit::Usage,
        ErrorCode::KeyChanged => Exit::Changed,
        _ => Exit::Failed,
    }
}

/// Formats an error followed by its root cause. Intermediate causes are omitted because they add nothing.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let text = error.to_string();
    let mut root = error.source();
    while let Some(deeper) = root.and_then(std::error::Error::source) {
        root = Some(deeper);
    }
    match root.map(ToString::to_string) {
        Some(cause) if !text.contains(&cause) => format!("{text} ({cause})"),
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct Nested(&'static str, Option<Box<Nested>>);
    impl fmt::Display for Nested {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(self.0)
        }
    }
    impl std::error::Error for Nested {
        fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
            self.1.as_deref().map(|nested| nested as _)
        }
    }

    #[test]
    fn error_chain_names_root_cause_once() {
        let error = Nested(
            "cannot connect: refused",
            Some(Box::new(Nested("refused", Some(Box::new(Nested("os error 111", None)))))),
        );
        assert_eq!(chain(&error), "cannot connect: refused (os error 111)");
        assert_eq!(
            chain(&Nested("refused: os error 111", Some(Box::new(Nested("os error 111", None))))),
            "refused: os error 111"
        );
    }

    #[test]
    fn closed_stdout_is_not_an_error() {
        assert!(matches!(Failure::from_stdout(io::ErrorKind::BrokenPipe.into()), Failure::OutputClosed));
        assert!(matches!(
            Failure::from_stdout(io::ErrorKind::StorageFull.into()),
            Failure::Error { exit: Exit::Failed, .. }
        ));
    }
}
