//! Decides at the start whether the data directory may be an older copy, names the brokers that its replicas then wait
//! for, and ends that wait on an operator's word. [`super::soft_state_file`] ends the doubt itself.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;

use flowstone_broker_net::beat;
use flowstone_broker_net::peer::{PeerBook, PeerNetwork};
use flowstone_coordination::metadata::table::{MetadataTable, ReplicaLocation};
use flowstone_coordination::partition_machine::PartitionMachine;
use flowstone_levels::gates;
use flowstone_protocol::peer::HelloRequest;
use flowstone_protocol::{Advice, BrokerId, DirectoryId, Error, ErrorCode, ReplicaId, advice, pb};
use flowstone_replication::{Doubt, Shards};
use flowstone_storage::DataDir;
use flowstone_storage::data_dir::Standing;
use futures::future::{BoxFuture, join_all};

use super::broker_calls::{StopWaiting, send};
use super::controller_client::ControllerClient;
use super::identity_file::ClusterIdentity;
use crate::access::{Caller, Operation, Resource};
use crate::node::Node;
use crate::readiness::Readiness;

/// Key of the reason for which a starting broker is not ready while it waits for another one.
pub const CONCERN: &str = "data directory";
/// Interval at which a starting broker looks for whom it waits.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Interval at which a broker records in its anchor that it runs.
const STAMP_EVERY: Duration = Duration::from_secs(5);
/// Timeout for a call to another broker.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// Puts the data directory of the broker `me` in doubt, or else casts its anchor, as its `standing` says. Called
/// before any replica is opened. Blocks on disk I/O.
///
/// # Errors
/// The directory is too old to know the other brokers, and would go on as a cluster by itself.
pub fn begin(
    doubt: &Doubt,
    data_dir: &DataDir,
    standing: Standing,
    identity: &ClusterIdentity,
    me: BrokerId,
) -> Result<(), String> {
    let is_alone = identity.brokers.iter().chain(&identity.bootstrap_record.voters).all(|known| known.broker == me);
    let is_gate_open = gates::UNPROVEN_REPLICAS.is_open_at(identity.bootstrap_record.feature_level);
    match standing {
        Standing::Outdated { had_peers: true } if is_alone => {
            return Err("it is a copy from before the cluster had other brokers; put the newer directory back, or \
                        start with an empty one and with those brokers in cluster.seeds"
                .to_owned());
        }
        // The groups' offsets have gone back together with the records, and no other broker has more.
        Standing::Outdated { .. } if is_alone => {
            tracing::warn!("this data directory is an older copy: the records that were written since are lost");
        }
        // The anchor says the same at each start until the doubt ends.
        Standing::Outdated { .. } if doubt.is_outdated() => {}
        Standing::Outdated { .. } => {
            tracing::error!(
                "this data directory is older than this machine has seen it, as after a restore from a copy: its \
                 replicas catch up from the others, and until then vote only while all replicas of their partition \
                 run; start all brokers; partitions without other replicas need `flowstone partition recover`"
            );
            doubt.set_outdated();
        }
        Standing::New | Standing::NeverAnchored if !is_gate_open => return Ok(()),
        Standing::NeverAnchored | Standing::Unproven if !is_alone => doubt.set_unproven(),
        Standing::New | Standing::Proven | Standing::NeverAnchored | Standing::Unproven => {}
    }
    if !doubt.exists() {
        data_dir.cast_anchor();
    }
    Ok(())
}

/// Stamps the anchor of `data_dir` for as long as the directory is open.
pub async fn keep_stamping(data_dir: Weak<DataDir>) {
    loop {
        tokio::time::sleep_until(beat::after(STAMP_EVERY)).await;
        let Some(data_dir) = data_dir.upgrade() else { return };
        data_dir.stamp_anchor();
    }
}

/// Says why the broker `waiting` waits for the broker `awaited`, and what to do. `is_alive` is said of the latter.
pub(crate) fn explain(waiting: BrokerId, awaited: BrokerId, is_alive: bool) -> (String, Advice) {
    let what = format!(
        "broker {waiting} waits for broker {awaited} before it votes: its data directory may be an older copy, and \
         lack records that only broker {awaited} has"
    );
    let remedy = if is_alive {
        advice!(
            wait_for_a_missing_replica_of_a_live_broker_is_ended,
            "let broker {awaited} open its replicas; if this stays, it has lost one, so go on without that: flowstone cluster stop-waiting {awaited}"
        )
    } else {
        advice!(
            diverged_replicas_are_saved_and_deleted,
            "start broker {awaited}; only if its data is gone for good: flowstone cluster stop-waiting {awaited}"
        )
    };
    (what, remedy)
}

/// Keeps `readiness` informed of the broker that the metadata waits for, while the broker `me` starts.
pub async fn show_wait(
    doubt: &Doubt,
    shards: &Shards<PartitionMachine>,
    network: &PeerNetwork,
    me: BrokerId,
    readiness: &Readiness,
) -> Infallible {
    let mut logged = BTreeSet::new();
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let states = if doubt.exists() { join_all(shards.soft_states()).await } else { Vec::new() };
        let Some(awaited) = states.into_iter().flatten().flat_map(|states| states.awaited).min() else {
            readiness.release(CONCERN);
            continue;
        };
        let (what, remedy) = explain(me, awaited, answers(network, awaited).await);
        if logged.insert(awaited) {
            tracing::info!("{what}; {remedy}");
        }
        readiness.hold(CONCERN, format!("{what}; {remedy}"));
    }
}

/// Returns whether `broker` runs. Without a controller, the metadata cannot tell.
async fn answers(network: &PeerNetwork, broker: BrokerId) -> bool {
    let Some(entry) = network.book().get(broker) else { return false };
    let (client, probe) = (network.client(), HelloRequest { is_probe: true, ..HelloRequest::default() });
    let answer = tokio::time::timeout(ANSWER_MAX, client.hello(&entry.address, probe, ANSWER_MAX)).await;
    matches!(answer, Ok(Ok(answer)) if answer.answerer.as_ref().is_some_and(|it| it.broker_id == broker.get()))
}

/// Notes which brokers are dead at a heartbeat. `proven` is its other end, if that one's directory is not in doubt.
pub(super) fn witness(control: &ControllerClient, proven: Option<BrokerId>) {
    let dead = control.table.with(|table| table.brokers().filter(|it| it.fenced).map(|it| it.id).collect());
    control.book.generations().witness(proven, dead);
}

/// Returns the replicas that are leaving the partitions of `directory` and do not run any more: their own directories
/// were replaced, or belong to their successors. They stay voters until these have caught up.
pub(super) fn gone_replicas(table: &MetadataTable, directory: DirectoryId) -> BTreeSet<ReplicaId> {
    let mut gone = BTreeSet::new();
    for (_, entry) in table.changing().filter(|(_, entry)| entry.places().any(|place| place.directory == directory)) {
        let is_gone = |place: &&ReplicaLocation| {
            table.broker(place.broker).is_none_or(|broker| broker.directory != place.directory)
                || entry.replicas().iter().any(|other| other.directory == place.directory && other != *place)
        };
        gone.extend(entry.leaving().iter().filter(is_gone).map(|place| place.replica));
    }
    gone
}

/// Answers `StopWaiting` on a broker that has started.
///
/// # Errors
/// As [`stop_waiting`].
pub fn stop_waiting_at<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::StopWaitingRequest,
) -> BoxFuture<'a, Result<pb::StopWaitingResponse, Error>> {
    stop_waiting(&node.control, caller, request)
}

/// Tells all running brokers not to wait for the broker of `request`. Needs no controller.
///
/// # Errors
/// The caller lacks the permission, or no such broker is known.
#[inline(never)]
pub fn stop_waiting<'a>(
    control: &'a Arc<ControllerClient>,
    caller: &'a Caller,
    request: pb::StopWaitingRequest,
) -> BoxFuture<'a, Result<pb::StopWaitingResponse, Error>> {
    Box::pin(async move {
        caller.check_change(Operation::Alter, Resource::Cluster, &request)?;
        let others: Vec<BrokerId> =
            control.book.all().into_iter().map(|(broker, _)| broker).filter(|broker| *broker != control.me).collect();
        let awaited = BrokerId::new(request.broker_id);
        let is_awaited = control.book.generations().doubt.awaited().contains(&awaited);
        if awaited != control.me && !others.contains(&awaited) && !is_awaited {
            let text =
                format!("there is no broker {awaited}; `flowstone cluster health` names the one that is waited for");
            return Err(Error::new(ErrorCode::InvalidRequest, text));
        }
        let call = StopWaiting(request);
        // A broker that does not answer goes on waiting, and is not listed.
        let answers = join_all(others.into_iter().map(|to| send(&control.peers, to, &call, ANSWER_MAX))).await;
        let answers = answers.into_iter().flatten().chain([give_up(&control.book, control.me, request)]);
        let brokers: BTreeSet<i32> = answers.flat_map(|answer| answer.broker_ids).collect();
        Ok(pb::StopWaitingResponse { broker_ids: brokers.into_iter().collect() })
    })
}

/// Lets the replicas of the broker `me` go on without the broker of `request`.
pub(super) fn give_up(book: &PeerBook, me: BrokerId, request: pb::StopWaitingRequest) -> pb::StopWaitingResponse {
    let broker = BrokerId::new(request.broker_id);
    if broker == me || !book.generations().doubt.give_up(broker) {
        return pb::StopWaitingResponse::default();
    }
    tracing::warn!(
        %broker,
        "an operator has ended the wait for a broker: if this data directory is an older copy, the records that only \
         that broker has are lost"
    );
    pb::StopWaitingResponse { broker_ids: vec![me.get()] }
}
