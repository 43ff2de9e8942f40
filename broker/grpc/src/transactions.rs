//! The service `flowstone.v1.Transactions`: calls that producers and operators send to the transaction coordinators on
//! this broker.

use std::time::Duration;

use flowstone_broker_node::access::Caller;
use flowstone_broker_node::metrics::Api;
use flowstone_broker_node::named_partitions::by_topic;
use flowstone_broker_node::node::Node;
use flowstone_broker_node::transactions::calls::{self, Filter, Listed, OpenTransaction};
use flowstone_broker_node::transactions::forget::forget;
use flowstone_coordination::transactions::commands::check_id;
use flowstone_coordination::transactions::state::{Stage, TransactionVersion};
use flowstone_protocol::{Error, ErrorCode, ProducerEpoch, ProducerId, pb};

use super::groups::to_partitions;
use crate::calls::{Call, unary_calls};

pub(crate) const CALLS: &[Call] = unary_calls! {
    Api::Transactions, node:
    InitTransactionsRequest => init,
    EndTransactionRequest => end,
    ListTransactionsRequest => list,
    DescribeTransactionRequest => describe,
    AbortTransactionRequest => abort,
    ForgetTransactionalIdsRequest => forget,
};

async fn init(
    node: &Node,
    caller: &Caller,
    request: pb::InitTransactionsRequest,
) -> Result<pb::InitTransactionsResponse, Error> {
    let timeout = Duration::from_millis(request.timeout_ms.max(0).unsigned_abs().into());
    let (producer, epoch) = calls::init(node, caller, &request.transactional_id, timeout).await?;
    Ok(pb::InitTransactionsResponse { producer_id: producer.get(), producer_epoch: epoch.get().into() })
}

async fn end(
    node: &Node,
    caller: &Caller,
    request: pb::EndTransactionRequest,
) -> Result<pb::EndTransactionResponse, Error> {
    let Some(pb::TransactionRef { transactional_id: id, producer_id, producer_epoch }) = request.transaction else {
        return Err(Error::new(
            ErrorCode::InvalidRequest,
            "`transaction` is not set; set it to the transaction to end",
        ));
    };
    check_id(&id)?;
    let Ok(epoch) = i16::try_from(producer_epoch) else {
        return Err(Error::new(
            ErrorCode::InvalidRequest,
            format!(
                "{producer_epoch} is not a valid epoch; send the one that `InitTransactions` or `EndTransaction` \
                 returned"
            ),
        ));
    };
    let transaction = OpenTransaction {
        id: id.into(),
        producer: ProducerId::new(producer_id),
        epoch: ProducerEpoch::new(epoch),
        version: TransactionVersion::V2,
    };
    let (producer, epoch) = calls::end_in_turn(node, caller, &transaction, request.commit, request.begin_next).await?;
    Ok(pb::EndTransactionResponse { producer_id: producer.get(), producer_epoch: epoch.get().into() })
}

async fn abort(
    node: &Node,
    caller: &Caller,
    request: pb::AbortTransactionRequest,
) -> Result<pb::AbortTransactionResponse, Error> {
    calls::abort(node, caller, &request.transactional_id).await?;
    Ok(pb::AbortTransactionResponse {})
}

async fn list(
    node: &Node,
    caller: &Caller,
    request: pb::ListTransactionsRequest,
) -> Result<pb::ListTransactionsResponse, Error> {
    if let Some(state) = request.states.iter().find(|state| pb::TransactionState::try_from(**state).is_err()) {
        return Err(Error::new(ErrorCode::InvalidRequest, format!("{state} is not a valid transaction state")));
    }
    let filter = Filter {
        stages: (!request.states.is_empty())
            .then(|| request.states.iter().filter_map(|state| Stage::from_number(*state)).collect()),
        open_longer_than: u64::try_from(request.open_longer_than_ms)
            .ok()
            .filter(|ms| *ms > 0)
            .map(Duration::from_millis),
        ..Filter::default()
    };
    let (transactions, coverage) = calls::list(node, caller, &filter).await?;
    let transactions = transactions.into_iter().map(to_listing).collect();
    Ok(pb::ListTransactionsResponse { transactions, coverage: Some(coverage) })
}

fn to_listing(listed: Listed) -> pb::TransactionListing {
    pb::TransactionListing {
        transactional_id: listed.id.to_string(),
        producer_id: listed.producer.get(),
        producer_epoch: listed.epoch.get().into(),
        state: listed.stage.to_pb() as i32,
        started_at: listed.started_at.get(),
        timeout_ms: i32::try_from(listed.timeout.as_millis()).unwrap_or(i32::MAX),
        partitions: i32::try_from(listed.partitions).unwrap_or(i32::MAX),
    }
}

async fn describe(
    node: &Node,
    caller: &Caller,
    request: pb::DescribeTransactionRequest,
) -> Result<pb::DescribeTransactionResponse, Error> {
    let described = calls::describe(node, caller, &request.transactional_id).await?;
    Ok(pb::DescribeTransactionResponse {
        transaction: Some(to_listing(described.listed)),
        partitions: to_partitions(by_topic(node, described.partitions)),
        groups: described.groups.iter().map(|group| group.to_string()).collect(),
        coordinator: node
            .client_address(node.id)
            .map(|address| pb::BrokerAddress { broker_id: node.id.get(), address }),
        pending_markers: to_partitions(by_topic(node, described.pending_markers)),
    })
}
