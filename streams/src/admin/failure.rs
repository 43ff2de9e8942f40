//! Why a command has failed, with the exit codes of `flowstone`.

use std::error::Error;

use flowstone_client::ErrorCode;

pub type Outcome<T = ()> = Result<T, Failure>;

/// Exit codes. Scripts depend on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    Failed = 1,
    /// The same call can never succeed.
    Usage = 2,
    NotFound = 3,
    Unreachable = 4,
    Denied = 5,
}

#[derive(Debug)]
pub struct Failure {
    pub exit: Exit,
    /// One line, which ends with what the user can do.
    pub message: String,
}

impl Failure {
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into() }
    }

    /// Appends what the user can do.
    pub fn advising(self, remedy: &str) -> Self {
        Self { message: format!("{}; {remedy}", self.message), ..self }
    }
}

impl From<flowstone_client::Error> for Failure {
    fn from(error: flowstone_client::Error) -> Self {
        let exit = match error.code() {
            _ if error.is_unreachable() => Exit::Unreachable,
            ErrorCode::TimedOut
            | ErrorCode::NotLeader
            | ErrorCode::LeaderNotReady
            | ErrorCode::NoLeader
            | ErrorCode::NotCoordinator => Exit::Unreachable,
            ErrorCode::UnknownTopic | ErrorCode::UnknownPartition | ErrorCode::UnknownGroup => Exit::NotFound,
            ErrorCode::PermissionDenied | ErrorCode::Unauthenticated | ErrorCode::InternalTopic => Exit::Denied,
            ErrorCode::InvalidTopicName | ErrorCode::InvalidGroup => Exit::Usage,
            _ => Exit::Failed,
        };
        let (text, root) = (error.to_string(), std::iter::successors(error.source(), |&cause| cause.source()).last());
        match root.map(|cause| cause.to_string()) {
            Some(cause) if !text.contains(&cause) => Self::new(exit, format!("{text} ({cause})")),
            _ => Self::new(exit, text),
        }
    }
}

impl From<crate::Error> for Failure {
    fn from(error: crate::Error) -> Self {
        match error.source().and_then(|cause| cause.downcast_ref::<flowstone_client::Error>()) {
            Some(cause) => Self::from(cause.clone()),
            None => Self::new(Exit::Failed, error.to_string()),
        }
    }
}
