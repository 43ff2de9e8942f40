//! Holds the audit events of a request's changes back until it is known how the request has ended.

use std::sync::Arc;

use flowstone_protocol::{Error, ErrorCode};
use parking_lot::Mutex;

use super::Audit;
use super::event::{Change, Event, Outcome};

tokio::task_local! {
    /// The changes for which the running request has got permission.
    static PENDING: Arc<Mutex<Vec<Change>>>;
}

/// Reports a request's changes when it is dropped. So a client cannot keep them out of the log by disconnecting.
struct Report<'a> {
    audit: &'a Audit,
    changes: Arc<Mutex<Vec<Change>>>,
    outcome: Outcome,
}

impl Drop for Report<'_> {
    fn drop(&mut self) {
        let changes = std::mem::take(&mut *self.changes.lock());
        for change in changes {
            self.audit.report(&Event::Change(change, Some(self.outcome)), 1);
        }
    }
}

impl Outcome {
    /// Returns the outcome of a request that has ended with `error`.
    pub fn of(error: &Error) -> Self {
        // The controller may have made the change, and its answer was lost.
        let may_be_made = error.is_retriable() || error.code == ErrorCode::Internal;
        if may_be_made { Self::Unknown } else { Self::Failed(Some(error.code)) }
    }
}

impl Audit {
    /// Runs a request, and records its changes with its outcome.
    pub async fn with_outcome<T>(&self, request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        self.with_outcome_by(request, Outcome::of).await
    }

    /// Like [`Self::with_outcome`], for a request with errors of its own. `outcome` says what such an error means.
    pub async fn with_outcome_by<T, E>(
        &self,
        request: impl Future<Output = Result<T, E>>,
        outcome: impl FnOnce(&E) -> Outcome,
    ) -> Result<T, E> {
        let mut report = Report { audit: self, changes: Arc::default(), outcome: Outcome::Unknown };
        let result = PENDING.scope(Arc::clone(&report.changes), request).await;
        report.outcome = result.as_ref().err().map_or(Outcome::Succeeded, outcome);
        result
    }

    /// Records `change` when the running request ends. Outside a request, records it now and without an outcome.
    pub(super) fn report_with_outcome(&self, change: Change) {
        match PENDING.try_with(Arc::clone) {
            Ok(pending) => pending.lock().push(change),
            Err(_) => self.report(&Event::Change(change, None), 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use flowstone_coordination::access::{Operation, Resource};
    use flowstone_protocol::BrokerId;
    use futures::FutureExt;

    use super::*;

    #[test]
    fn change_of_a_request_that_is_given_up_is_recorded_as_unknown() {
        let audit = Audit::new(BrokerId::new(1));
        let request = async {
            audit.changed("User:ann", None, Operation::Alter, Resource::Cluster, None);
            assert!(audit.queue.lock().is_empty());
            std::future::pending::<Result<(), Error>>().await
        };
        assert!(audit.with_outcome(request).now_or_never().is_none());
        let event = audit.queue.lock().pop_front().expect("an event");
        assert!(String::from_utf8_lossy(&event).contains(r#""outcome":"unknown""#), "{event:?}");
    }
}
