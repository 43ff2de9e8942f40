//! Lifecycle of a group membership: active, leaving, ended. Each stage can hold an error to report to the application.

use crate::error::Error;

/// Why a member leaves its consumer group: the application either closed or dropped the consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Closing {
    /// The application dropped the consumer without closing it. The member waits only briefly for its last commits.
    Dropped,
    /// The application closed the consumer, and waits for the result of its last commits.
    Closed,
}

/// Stage of a group membership. It never returns to an earlier stage.
#[derive(Debug)]
pub(crate) enum Life {
    /// The member is joining its group or is part of it.
    Active {
        /// An error that does not end the membership and has not been returned to the application yet.
        failure: Option<Error>,
    },
    /// The member commits its last offsets and leaves the group.
    Leaving {
        how: Closing,
        /// Whether the leaving member has queued its final offset commits.
        is_committing: bool,
        /// Error from one of the final offset commits that the member makes before leaving.
        failure: Option<Error>,
    },
    /// The membership has ended.
    Ended {
        /// Error that ended the membership, kept until it is returned to the application. `None` if the member left
        /// voluntarily and its final commits succeeded.
        failure: Option<Error>,
    },
}

impl Life {
    pub(crate) const fn new() -> Self {
        Self::Active { failure: None }
    }

    /// Returns whether the group member is active, so that the application can still read records and commit offsets.
    pub(crate) fn is_active(&self) -> bool {
        matches!(self, Self::Active { .. })
    }

    pub(crate) fn is_ended(&self) -> bool {
        matches!(self, Self::Ended { .. })
    }

    /// Returns why the member is leaving its group: its consumer was either closed or dropped. Returns `None` if the
    /// member is still active or has already left.
    pub(crate) fn leaving(&self) -> Option<Closing> {
        match self {
            Self::Leaving { how, .. } => Some(*how),
            Self::Active { .. } | Self::Ended { .. } => None,
        }
    }

    /// Starts leaving the group. `closing` says whether the consumer was closed or dropped.
    ///
    /// If the member is already leaving, only stores the new `closing`. This happens when the application cancels a
    /// call of `close` and then drops the consumer.
    pub(crate) fn leave(&mut self, closing: Closing) {
        match self {
            Self::Active { .. } => *self = Self::Leaving { how: closing, is_committing: false, failure: None },
            Self::Leaving { how, .. } => *how = closing,
            Self::Ended { .. } => {}
        }
    }

    /// Returns whether the caller must queue the member's final offset commits now. This is true only once: on the
    /// first call after the member has started to leave its group.
    pub(crate) fn begins_last_commits(&mut self) -> bool {
        match self {
            Self::Leaving { is_committing, .. } => !std::mem::replace(is_committing, true),
            Self::Active { .. } | Self::Ended { .. } => false,
        }
    }

    /// Stores an error for the application to receive. The consumer stays a member of its group.
    pub(crate) fn fail(&mut self, error: Error) {
        if let Self::Active { failure } = self {
            *failure = Some(error);
        }
    }

    /// Handles the failure of a background offset commit. If the consumer is being closed, stores the error for `close`
    /// to return. Otherwise ignores it: an active member commits the offsets again, and a dropped consumer has nobody
    /// to report to.
    pub(crate) fn commit_failed(&mut self, error: Error) {
        if let Self::Leaving { how: Closing::Closed, failure, .. } = self {
            failure.get_or_insert(error);
        }
    }

    /// Ends the membership. `reason` is `None` if the member left on its own.
    pub(crate) fn end(&mut self, reason: Option<Error>) {
        let failure = match self {
            Self::Active { .. } => reason,
            Self::Leaving { failure, .. } => reason.or(failure.take()),
            Self::Ended { .. } => return,
        };
        *self = Self::Ended { failure };
    }

    /// Takes the error that is waiting to be returned to the application, if any.
    pub(crate) fn take_failure(&mut self) -> Option<Error> {
        match self {
            Self::Active { failure } | Self::Ended { failure } => failure.take(),
            Self::Leaving { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorCode;

    fn error(code: ErrorCode) -> Error {
        Error::new(code, "a test says so")
    }

    fn code(life: &mut Life) -> Option<ErrorCode> {
        life.take_failure().map(|error| error.code())
    }

    #[test]
    fn failure_of_active_member_is_returned_once() {
        let mut life = Life::new();
        life.fail(error(ErrorCode::Internal));
        assert_eq!((code(&mut life), code(&mut life)), (Some(ErrorCode::Internal), None));
        life.commit_failed(error(ErrorCode::NotAssigned));
        assert_eq!(code(&mut life), None, "the next commit repeats it");
        assert!(life.is_active() && !life.begins_last_commits());
    }

    #[test]
    fn failed_last_commit_is_reported_only_after_close() {
        for (closing, reported) in [(Closing::Closed, Some(ErrorCode::NotAssigned)), (Closing::Dropped, None)] {
            let mut life = Life::new();
            life.leave(closing);
            assert!(life.begins_last_commits() && !life.begins_last_commits());
            life.commit_failed(error(ErrorCode::NotAssigned));
            assert_eq!(code(&mut life), None, "the member has not left yet");
            life.end(None);
            assert_eq!((code(&mut life), life.is_ended()), (reported, true));
        }
    }

    #[test]
    fn reason_of_the_end_precedes_failed_commit() {
        let mut life = Life::new();
        life.leave(Closing::Closed);
        life.commit_failed(error(ErrorCode::NotAssigned));
        life.end(Some(error(ErrorCode::FencedInstance)));
        assert_eq!(code(&mut life), Some(ErrorCode::FencedInstance));
    }

    #[test]
    fn ended_membership_stays_ended_with_its_reason() {
        let mut life = Life::new();
        life.end(Some(error(ErrorCode::FencedInstance)));
        life.leave(Closing::Closed);
        life.fail(error(ErrorCode::Internal));
        life.end(None);
        assert!(life.is_ended() && life.leaving().is_none());
        assert_eq!(code(&mut life), Some(ErrorCode::FencedInstance));
    }
}
