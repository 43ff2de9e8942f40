//! Transactions in the recorded history of a test run, and their outcomes as far as their producers know.

use crate::{History, LogId, Offset, ValueId};

/// Identifies a transaction in a [`History`], the record of what clients sent and received in a test.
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

/// All that a transaction has sent. A copy of the logs must have all of it or nothing.
#[derive(Clone, Debug)]
pub struct TransactionWrites {
    /// The transaction.
    pub id: TransactionId,
    /// How it ended; `None` if it has not.
    pub end: Option<TransactionEnd>,
    /// Its values, in the order in which they were sent.
    pub writes: Vec<TransactionWrite>,
    /// The input log and the offset in it that the transaction commits, if it is part of a pipeline.
    pub input: Option<(LogId, Offset)>,
}

/// A value that was sent in a transaction.
#[derive(Clone, Copy, Debug)]
pub struct TransactionWrite {
    /// The value.
    pub value: ValueId,
    /// The log that it was sent to.
    pub log: LogId,
    /// Its offset; `None` if the send was not acknowledged.
    pub offset: Option<Offset>,
}

impl History {
    /// Returns all transactions with their writes.
    pub fn transaction_writes(&self) -> Vec<TransactionWrites> {
        let empty = |(number, progress): (u32, &Progress)| {
            let end = if let Progress::Ended(end) = progress { Some(*end) } else { None };
            TransactionWrites { id: TransactionId(number), end, writes: Vec::new(), input: None }
        };
        let mut all: Vec<_> = (0..).zip(&self.transactions).map(empty).collect();
        for (number, send) in (0..).zip(&self.sends) {
            if let Some(transaction) = send.transaction {
                let (value, offset) = (ValueId::new(number), send.acknowledged_at().map(Offset::new));
                all[transaction.0 as usize].writes.push(TransactionWrite { value, log: send.log, offset });
            }
        }
        for derived in &self.derived {
            if let Some(transaction) = self.sends[derived.value.get() as usize].transaction {
                all[transaction.0 as usize].input = Some((derived.source, Offset::new(derived.to)));
            }
        }
        all
    }
}
