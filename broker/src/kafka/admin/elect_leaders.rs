//! `ElectLeaders`: moves the leadership of partitions back to their preferred replicas.

use bytestring::ByteString;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    ElectLeadersPartitionResult, ElectLeadersRequest, ElectLeadersResponse, ElectLeadersTopicResult,
};

use super::items::{Items, by_topic, timeout};
use super::lookup;
use super::refusal::{Refusal, error_fields, permitted};
use crate::access::{Operation, Resource};
use crate::admin::elections::{self, Elected, Election};
use crate::kafka::call::Call;

pub(super) async fn elect_leaders(call: &Call, request: ElectLeadersRequest) -> ElectLeadersResponse {
    let election = match request.election_type {
        0 => Election::Preferred,
        1 => Election::Unclean,
        _ => return ElectLeadersResponse { error_code: ErrorCode::INVALID_REQUEST, ..ElectLeadersResponse::default() },
    };
    let permission = permitted(call, Operation::Alter, Resource::Cluster);
    let (error_code, _) = error_fields(call, &permission);
    // The order of the replicas may have just been changed through another broker.
    call.node.control.caught_up_soon().await;
    let items = match request.topic_partitions {
        Some(topics) => Items::new(topics.into_iter().flat_map(|asked| {
            asked.partitions.into_iter().map(move |partition| ((asked.topic.clone(), partition), ()))
        })),
        None if permission.is_ok() => all_in_need(call, election),
        None => Items::listed(std::iter::empty()),
    };
    let items = items.provided(permission);
    let results = items.run(timeout(request.timeout_ms), |partition, ()| elect(call, election, partition)).await;
    let rows = results.into_iter().map(|((topic, partition_id), result)| {
        let (error_code, error_message) = error_fields(call, &result);
        (topic, ElectLeadersPartitionResult { partition_id, error_code, error_message })
    });
    let topics = by_topic(rows).map(|(topic, partition_result)| ElectLeadersTopicResult { topic, partition_result });
    ElectLeadersResponse { error_code, replica_election_results: topics.collect(), ..ElectLeadersResponse::default() }
}

/// Returns all partitions that need a leader election of the given type.
fn all_in_need(call: &Call, election: Election) -> Items<(ByteString, i32), ()> {
    Items::listed(lookup::all_topics(call).iter().flat_map(|topic| {
        let name = ByteString::from(topic.name.as_str());
        let in_need = topic.entries().filter(|(tp, entry)| elections::is_needed(&call.node, election, *tp, entry));
        in_need.map(move |(tp, _)| ((name.clone(), tp.partition.get()), ()))
    }))
}

async fn elect(call: &Call, election: Election, (name, partition): (ByteString, i32)) -> Result<(), Refusal> {
    let topic = lookup::topic(call, &name)?;
    match elections::elect(&call.node, &call.caller, election, &topic, partition).await? {
        Elected::Done => Ok(()),
        Elected::NotNeeded => {
            Err(Refusal::new(ErrorCode::ELECTION_NOT_NEEDED, "the partition already has the requested leader"))
        }
        Elected::Impossible(why) => Err(match election {
            Election::Preferred => Refusal::new(ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE, why),
            Election::Unclean => Refusal::new(ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE, why),
        }),
    }
}
