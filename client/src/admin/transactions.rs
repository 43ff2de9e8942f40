//! Administration of transactions: lists them, describes them, and aborts those that stay open too long.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_protocol::pb;
use flowstone_protocol::pb::CoordinatorKind;
use futures::future::BoxFuture;
use serde::Serialize;

use super::Admin;
use super::groups::{MemberPartition, partitions};
use super::survey::coverage::{TRANSACTIONS, gap_in};
use super::survey::{Gathered, answers_of};
use crate::cluster::coordinator::Coordinator;
use crate::error::{ErrorCode, Result};

/// State of the latest transaction of a transactional id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TransactionState {
    /// No transaction was started with this id yet.
    Empty,
    /// A transaction is open.
    Ongoing,
    /// The transaction is committed, and its markers are being written to the partitions.
    PrepareCommit,
    /// The transaction is aborted, and its markers are being written to the partitions.
    PrepareAbort,
    /// The latest transaction was committed.
    CompleteCommit,
    /// The latest transaction was aborted.
    CompleteAbort,
}

/// A transactional id in the result of [`Admin::list_transactions`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct TransactionSummary {
    /// The transactional id.
    pub transactional_id: String,
    /// Id of the producer that uses the transactional id.
    pub producer_id: i64,
    /// Epoch of the producer, which grows with each transaction.
    pub producer_epoch: i32,
    /// State of the latest transaction with this transactional id.
    pub state: TransactionState,
    /// Start of the open transaction, in milliseconds since 1970; `None` if no transaction is open.
    pub started_at: Option<i64>,
    /// Timeout of transactions with this id, in milliseconds. The cluster aborts a transaction that is open for longer.
    pub timeout_ms: i32,
    /// Number of partitions to which the current transaction has written.
    pub partitions: i32,
}

/// Full description of a transactional id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct TransactionDescription {
    /// Id, producer and state of the transaction, as [`Admin::list_transactions`] returns them.
    #[serde(flatten)]
    pub summary: TransactionSummary,
    /// Id of the broker that coordinates the transactional id.
    pub coordinator: i32,
    /// The partitions to which the open transaction has written.
    pub written: Vec<MemberPartition>,
    /// Names of the consumer groups whose offsets are part of the transaction.
    pub groups: Vec<String>,
    /// The partitions to which the commit or abort marker is not written yet.
    pub pending: Vec<MemberPartition>,
}

impl Admin {
    /// Returns all transactional ids, sorted. With `open_longer_than`, returns only ids whose current transaction has
    /// been open for longer than that.
    ///
    /// # Errors
    /// `TIMED_OUT` if a coordinator does not answer; `NO_LEADER` if one is not elected in time.
    pub async fn list_transactions(&self, open_longer_than: Option<Duration>) -> Result<Vec<TransactionSummary>> {
        self.list_transactions_boxed(open_longer_than).await
    }

    #[inline(never)]
    fn list_transactions_boxed(
        &self,
        open_longer_than: Option<Duration>,
    ) -> BoxFuture<'_, Result<Vec<TransactionSummary>>> {
        Box::pin(async move {
            let request = list_request(open_longer_than);
            Ok(summaries(self.ask_until_covered(TRANSACTIONS, &request, |answer| answer.coverage.as_ref()).await?))
        })
    }

    /// Like [`list_transactions`](Self::list_transactions), but asks each broker only once, and returns the ids of
    /// those that answer within 3 s.
    ///
    /// # Errors
    /// The error of a broker, if none has answered.
    pub async fn survey_transactions(
        &self,
        open_longer_than: Option<Duration>,
    ) -> Result<Gathered<TransactionSummary>> {
        self.survey_transactions_boxed(open_longer_than).await
    }

    #[inline(never)]
    fn survey_transactions_boxed(
        &self,
        open_longer_than: Option<Duration>,
    ) -> BoxFuture<'_, Result<Gathered<TransactionSummary>>> {
        Box::pin(async move {
            let request = list_request(open_longer_than);
            let (answers, mut missing) = answers_of("the transactions", self.ask_each_broker(&request).await?).await?;
            if missing.is_empty() {
                missing.extend(gap_in(TRANSACTIONS, answers.values().map(|answer| answer.coverage.as_ref())));
            }
            Ok(Gathered { items: summaries(answers.into_values().collect()), missing })
        })
    }

    /// Returns the full description of a transactional id.
    ///
    /// # Errors
    /// `UNKNOWN_TRANSACTION` if the id was never used.
    pub async fn describe_transaction(&self, transactional_id: &str) -> Result<TransactionDescription> {
        self.describe_transaction_boxed(transactional_id).await
    }

    #[inline(never)]
    fn describe_transaction_boxed<'a>(
        &'a self,
        transactional_id: &'a str,
    ) -> BoxFuture<'a, Result<TransactionDescription>> {
        Box::pin(async move {
            let request = pb::DescribeTransactionRequest { transactional_id: transactional_id.to_owned() };
            let answer = self.transaction_coordinator(transactional_id).call(&request).await?;
            Ok(TransactionDescription {
                summary: summary(answer.transaction.unwrap_or_default()),
                coordinator: answer.coordinator.map_or(-1, |broker| broker.broker_id),
                written: partitions(answer.partitions),
                groups: answer.groups,
                pending: partitions(answer.pending_markers),
            })
        })
    }

    /// Aborts the open transaction of this transactional id and fences its producer.
    ///
    /// # Errors
    /// `UNKNOWN_TRANSACTION` if the id was never used; `INVALID_TRANSACTION_STATE` if no transaction is open.
    pub async fn abort_transaction(&self, transactional_id: &str) -> Result<()> {
        self.abort_transaction_boxed(transactional_id).await
    }

    #[inline(never)]
    fn abort_transaction_boxed<'a>(&'a self, transactional_id: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let request = pb::AbortTransactionRequest { transactional_id: transactional_id.to_owned() };
            let mut retried = false;
            match self.transaction_coordinator(transactional_id).call_once(&request, &mut retried).await {
                // The first attempt aborted the transaction, but its answer was lost.
                Err(error) if retried && error.code() == ErrorCode::InvalidTransactionState => Ok(()),
                aborted => aborted.map(drop),
            }
        })
    }

    fn transaction_coordinator(&self, transactional_id: &str) -> Coordinator {
        Coordinator::new(self.cluster.clone(), CoordinatorKind::Transaction, transactional_id)
    }
}

fn list_request(open_longer_than: Option<Duration>) -> pb::ListTransactionsRequest {
    let ms = open_longer_than.map_or(0, |time| i64::try_from(time.as_millis()).unwrap_or(i64::MAX).max(1));
    pb::ListTransactionsRequest { states: Vec::new(), open_longer_than_ms: ms }
}

/// Returns the transactional ids in `answers`, sorted.
fn summaries(answers: Vec<pb::ListTransactionsResponse>) -> Vec<TransactionSummary> {
    let listings = answers.into_iter().flat_map(|answer| answer.transactions);
    let by_id: BTreeMap<_, _> = listings.map(|listing| (listing.transactional_id.clone(), summary(listing))).collect();
    by_id.into_values().collect()
}

fn summary(listing: pb::TransactionListing) -> TransactionSummary {
    TransactionSummary {
        state: match listing.state() {
            pb::TransactionState::Unspecified | pb::TransactionState::Empty => TransactionState::Empty,
            pb::TransactionState::Ongoing => TransactionState::Ongoing,
            pb::TransactionState::PrepareCommit => TransactionState::PrepareCommit,
            pb::TransactionState::PrepareAbort => TransactionState::PrepareAbort,
            pb::TransactionState::CompleteCommit => TransactionState::CompleteCommit,
            pb::TransactionState::CompleteAbort => TransactionState::CompleteAbort,
        },
        transactional_id: listing.transactional_id,
        producer_id: listing.producer_id,
        producer_epoch: listing.producer_epoch,
        started_at: (listing.started_at >= 0).then_some(listing.started_at),
        timeout_ms: listing.timeout_ms,
        partitions: listing.partitions,
    }
}
