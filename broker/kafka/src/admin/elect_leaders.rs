//! `ElectLeaders`: moves the leadership of partitions back to their preferred replicas.

use bytestring::ByteString;
use flowstone_broker_node::access::{Operation, Resource};
use flowstone_broker_node::admin::elections::{self, Elected, Election};
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    ElectLeadersPartitionResult, ElectLeadersRequest, ElectLeadersResponse, ElectLeadersTopicResult,
};

use super::items::{Partitions, limit, run_partitions, timeout};
use super::lookup;
use super::refusal::{Refusal, error_fields, permitted};
use crate::call::Call;

pub(super) async fn elect_leaders(call: &Call, request: ElectLeadersRequest) -> ElectLeadersResponse {
    let election = permitted(call, Operation::Alter, Resource::Cluster).and(match request.election_type {
        0 => Ok(Election::Preferred),
        1 => Ok(Election::Unclean),
        other => Err(Refusal::invalid_request(format!("Unknown election type {other}; send 0 or 1"))),
    });
    let (error_code, _) = error_fields(call, &election);
    // The order of the replicas may have just been changed through another broker.
    call.node.control.caught_up_soon().await;
    let (asked, fits) = match request.topic_partitions {
        Some(topics) => {
            let topics =
                topics.into_iter().map(|it| (it.topic, it.partitions.into_iter().map(|it| (it, ())).collect()));
            let mut asked: Partitions<()> = topics.collect();
            let fits = limit(&mut asked);
            (asked, fits)
        }
        None => (election.as_ref().map(|election| all_in_need(call, *election)).unwrap_or_default(), Ok(())),
    };
    let election = &election;
    let run = |partition, ()| async move { elect(call, election.clone()?, partition).await };
    let results = run_partitions(asked, election.clone().and(fits), timeout(request.timeout_ms), run).await;
    let topics = results.into_iter().map(|(topic, results)| {
        let partitions = results.into_iter().map(|(partition_id, result)| {
            let (error_code, error_message) = error_fields(call, &result);
            ElectLeadersPartitionResult { partition_id, error_code, error_message }
        });
        ElectLeadersTopicResult { topic, partition_result: partitions.collect() }
    });
    ElectLeadersResponse { error_code, replica_election_results: topics.collect(), ..ElectLeadersResponse::default() }
}

/// Returns all topics, each with its partitions that need a leader election of the given type.
fn all_in_need(call: &Call, election: Election) -> Partitions<()> {
    let topics = lookup::all_topics(call).into_iter().map(|topic| {
        let in_need = topic.entries().filter(|(tp, entry)| elections::is_needed(&call.node, election, *tp, entry));
        (topic.name.as_str().into(), in_need.map(|(tp, _)| (tp.partition.get(), ())).collect())
    });
    topics.collect()
}

async fn elect(call: &Call, election: Election, (name, partition): (ByteString, i32)) -> Result<(), Refusal> {
    let topic = lookup::existing(call, &name)?;
    match call.audited(elections::elect(&call.node, &call.caller, election, &topic, partition)).await? {
        Elected::Done => Ok(()),
        Elected::NotNeeded => Err(Refusal::new(
            ErrorCode::ELECTION_NOT_NEEDED,
            "Leader election not needed: the partition already has the requested leader",
        )),
        Elected::Impossible(why) => Err(match election {
            Election::Preferred => Refusal::new(ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE, why),
            Election::Unclean => Refusal::new(ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE, why),
        }),
    }
}
