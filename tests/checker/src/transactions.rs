//! Transactions in the recorded history of a test run, and their outcomes as far as their producers know.

/// Identifies a transaction in a [`History`](crate::History), the record of what clients sent and received in a test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TransactionId(pub(crate) u32);

impl TransactionId {
    /// Returns the number of this transaction. Transactions of a history are numbered from 0.
    pub const fn number(self) -> u32 {
        self.0
    }
}

/// How a transaction ended, as far as its producer knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionEnd {
    /// The cluster acknowledged the commit.
    Committed,
    /// The cluster acknowledged the abort, or the sender was fenced before it requested a commit.
    Aborted,
    /// The sender requested a commit but does not know whether it succeeded.
    Unknown,
}

/// State of a transaction, as far as its producer knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// The transaction's producer has not requested a commit yet.
    Open,
    /// The transaction's producer has requested a commit. Readers may receive the transaction's records from now on.
    Committing,
    /// The transaction has ended.
    Ended(TransactionEnd),
}
