//! The errors that simulated brokers give, and what clients conclude from an error.

use flowstone_protocol::{Error, ErrorCode};

/// Returns whether a request that failed with this error may succeed later or at another broker. That is the case for
/// any retriable error, such as a lost leadership, for a failed or quarantined replica, and for a frozen topic.
pub(crate) fn may_pass(error: &Error) -> bool {
    error.is_retriable()
        || matches!(error.code, ErrorCode::Quarantined | ErrorCode::StorageFailed | ErrorCode::TopicReadOnly)
}

/// Returns whether this error forces a producer that uses transaction protocol version 1 to request a new epoch.
pub(crate) fn ends_epoch(error: &Error) -> bool {
    use ErrorCode::{InvalidTransactionState, ProducerFenced, TransactionAborted, UnknownTransaction};
    matches!(error.code, ProducerFenced | TransactionAborted | UnknownTransaction | InvalidTransactionState)
}

pub(crate) fn nobody_there() -> Error {
    Error::new(ErrorCode::NotLeader, "nobody leads there; ask another one")
}
