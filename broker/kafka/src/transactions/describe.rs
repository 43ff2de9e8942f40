//! `DescribeTransactions` and `ListTransactions`: show the transactions that this broker coordinates.

use std::time::Duration;

use bytestring::ByteString;
use flowstone_broker_node::coordinator_routing::check_all_coordinated;
use flowstone_broker_node::transactions::calls::{self, Described, Filter};
use flowstone_coordination::groups::pattern;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::transactions::state::Stage;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, DescribedTransaction, DescribedTransactionTopic,
    ListTransactionsRequest, ListTransactionsResponse, ListedTransaction,
};
use flowstone_protocol::ProducerId;

use crate::call::Call;

/// Maximum number of transactions that one request describes. Clients must ask again for the transactions beyond this
/// limit.
const DESCRIBED_MAX: usize = 1_000;
/// Number of partitions after which a request describes no further transactions.
const DESCRIBED_PARTITIONS_MAX: usize = 100_000;
const STAGES: [Stage; 6] = [
    Stage::Empty,
    Stage::Ongoing,
    Stage::PrepareCommit,
    Stage::PrepareAbort,
    Stage::CompleteCommit,
    Stage::CompleteAbort,
];
/// Kafka transaction states that never occur in Flowstone, but are accepted in a `ListTransactions` filter.
const OTHER_STATES: [&str; 2] = ["PrepareEpochFence", "Dead"];

const fn state_name(stage: Stage) -> &'static str {
    match stage {
        Stage::Empty => "Empty",
        Stage::Ongoing => "Ongoing",
        Stage::PrepareCommit => "PrepareCommit",
        Stage::PrepareAbort => "PrepareAbort",
        Stage::CompleteCommit => "CompleteCommit",
        Stage::CompleteAbort => "CompleteAbort",
    }
}

pub(super) async fn describe_transactions(
    call: &Call,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let ids = request.transactional_ids;
    if ids.len() > DESCRIBED_MAX {
        call.log_refusal(&format!(
            "one request describes at most {DESCRIBED_MAX} transactions; ask again for the rest"
        ));
    }
    let mut transaction_states = Vec::with_capacity(ids.len());
    let mut partitions = 0;
    for transactional_id in ids {
        let found = match transaction_states.len() < DESCRIBED_MAX && partitions < DESCRIBED_PARTITIONS_MAX {
            true => {
                calls::describe(&call.node, &call.caller, &transactional_id).await.map_err(|error| call.code(&error))
            }
            false => Err(Code::COORDINATOR_LOAD_IN_PROGRESS),
        };
        partitions += found.as_ref().map_or(0, |found| found.partitions.len());
        transaction_states.push(match found {
            Ok(found) => described(call, transactional_id, found),
            Err(error_code) => DescribedTransaction { error_code, transactional_id, ..DescribedTransaction::default() },
        });
    }
    DescribeTransactionsResponse { throttle_time_ms: 0, transaction_states }
}

fn described(call: &Call, transactional_id: ByteString, found: Described) -> DescribedTransaction {
    let Described { listed, partitions, pending_markers, .. } = found;
    let partitions = Vec::from_iter(if listed.stage.is_preparing() { pending_markers } else { partitions });
    let topics = partitions.chunk_by(|a, b| a.topic == b.topic).filter_map(|of_topic| {
        let topic = call.node.table.with(|table| Some(ByteString::from(&*table.topic(of_topic[0].topic)?.name)));
        let topic = topic.filter(|topic| call.may_describe(topic))?;
        Some(DescribedTransactionTopic { topic, partitions: of_topic.iter().map(|tp| tp.partition.get()).collect() })
    });
    DescribedTransaction {
        error_code: Code::NONE,
        transactional_id,
        transaction_state: ByteString::from_static(state_name(listed.stage)),
        transaction_timeout_ms: i32::try_from(listed.timeout.as_millis()).unwrap_or(i32::MAX),
        transaction_start_time_ms: listed.started_at.get(),
        producer_id: listed.producer.get(),
        producer_epoch: listed.epoch.get(),
        topics: topics.collect(),
    }
}

pub(super) async fn list_transactions(call: &Call, request: ListTransactionsRequest) -> ListTransactionsResponse {
    let pattern = request.transactional_id_pattern.as_deref().filter(|pattern| !pattern.is_empty());
    let pattern = match pattern.map(|it| pattern::compile_re2(it, pattern::Alphabet::Unicode)).transpose() {
        Ok(pattern) => pattern,
        Err(error) => return ListTransactionsResponse { error_code: call.code(&error), ..Default::default() },
    };
    let mut states = request.state_filters;
    let is_wanted = |stage: &Stage| states.iter().any(|name| **name == *state_name(*stage));
    let filter = Filter {
        stages: (!states.is_empty()).then(|| STAGES.into_iter().filter(is_wanted).collect()),
        open_longer_than: u64::try_from(request.duration_filter).ok().map(Duration::from_millis),
        producers: request.producer_id_filters.into_iter().map(ProducerId::new).collect(),
        pattern,
    };
    let listed = async {
        check_all_coordinated(&call.node, InternalTopic::Transactions).await?;
        calls::list_all_led(&call.node, &call.caller, &filter).await
    };
    let listed = match listed.await {
        Ok(listed) => listed,
        Err(error) => return ListTransactionsResponse { error_code: call.code(&error), ..Default::default() },
    };
    let listed = listed.into_iter().map(|listed| ListedTransaction {
        transactional_id: (*listed.id).into(),
        producer_id: listed.producer.get(),
        transaction_state: ByteString::from_static(state_name(listed.stage)),
    });
    states.retain(|name| !STAGES.map(state_name).contains(&&**name) && !OTHER_STATES.contains(&&**name));
    states.sort_unstable();
    states.dedup();
    ListTransactionsResponse {
        unknown_state_filters: states,
        transaction_states: listed.collect(),
        ..Default::default()
    }
}
