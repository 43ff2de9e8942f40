//! Decides whether the data directory may be an older copy, names the brokers that its replicas then wait for, and
//! ends that wait on an operator's word. [`super::soft_state_file`] ends the doubt itself.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime};

use flowstone_basics::levels::gates;
use flowstone_broker_net::beat;
use flowstone_broker_net::peer::{PeerBook, PeerNetwork};
use flowstone_coordination::metadata::table::{METADATA_PARTITION, MetadataTable, ReplicaLocation};
use flowstone_coordination::partition_machine::PartitionMachine;
use flowstone_protocol::peer::HelloRequest;
use flowstone_protocol::{Advice, BrokerId, DirectoryId, Error, ErrorCode, ReplicaId, advice, pb};
use flowstone_replication::{Doubt, Shards};
use flowstone_storage::DataDir;
use flowstone_storage::data_dir::Standing;
use futures::future::{BoxFuture, join_all};
use tokio::sync::watch;
use tokio::task::JoinHandle;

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
/// Interval at which a broker records that it runs.
const STAMP_EVERY: Duration = Duration::from_secs(1);
/// Timeout for a call to another broker.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// Returns whether the data directory with `identity` knows no other broker than `me`.
pub fn is_alone(identity: &ClusterIdentity, me: BrokerId) -> bool {
    identity.brokers.iter().chain(&identity.bootstrap_record.voters).all(|known| known.broker == me)
}

/// Puts the data directory in doubt, or else casts its anchor, as its `standing` says. `is_alone` means that the cluster
/// has no other broker, as far as the directory and the seeds know. Called before any replica is opened. Blocks on disk
/// I/O.
///
/// # Errors
/// The directory is too old to know the other brokers, and no seed leads to them.
pub fn begin(
    doubt: &Doubt,
    data_dir: &DataDir,
    standing: Standing,
    identity: &ClusterIdentity,
    is_alone: bool,
) -> Result<(), String> {
    let is_gate_open = gates::UNPROVEN_REPLICAS.is_open_at(identity.bootstrap_record.feature_level);
    doubt.inherit(identity.metadata_replica);
    // So far, only another broker's generation can have revoked anything.
    let had_peers = standing == Standing::Outdated { had_peers: true } || doubt.revocations() > 0;
    match standing {
        _ if is_alone && had_peers => {
            return Err("it is a copy from before the cluster had other brokers; add them to cluster.seeds, or put \
                        the newer directory back"
                .to_owned());
        }
        _ if is_alone && (doubt.is_outdated() || matches!(standing, Standing::Outdated { .. })) => {
            go_back_with_all(doubt, identity, "this machine has seen it");
        }
        // The anchor says the same at each start until the doubt ends.
        Standing::Outdated { .. } if doubt.is_outdated() => {}
        Standing::Outdated { .. } => {
            tracing::error!(
                "this data directory is older than this machine has seen it, as after a restore from a copy: its \
                 replicas catch up from the others, and do not vote until then; start all brokers; partitions that \
                 stay without a leader need `flowstone partition recover`"
            );
            doubt.set_outdated();
        }
        Standing::New | Standing::NeverAnchored if !is_gate_open => return Ok(()),
        Standing::Lapsed if !is_alone => doubt.begin_again(data_dir.dead_brokers()),
        Standing::NeverAnchored | Standing::Unproven if !is_alone => doubt.set_unproven(),
        Standing::New | Standing::Proven | Standing::Lapsed | Standing::NeverAnchored | Standing::Unproven => {}
    }
    if !doubt.exists() {
        data_dir.cast_anchor();
    }
    Ok(())
}

/// Records that the whole cluster is older than `evidence`, so that its partitions wait for a recovery. The metadata
/// goes on, since no other replica has more of it, and a recovery needs a controller.
pub fn go_back_with_all(doubt: &Doubt, identity: &ClusterIdentity, evidence: &str) {
    identity.metadata_replica.into_iter().for_each(|replica| doubt.spare(replica));
    if !doubt.is_outdated() {
        tracing::error!(
            "this data directory is older than {evidence}, as after a restore from a copy: all later changes are lost; \
             if you have the newer directory, put it back first; then run `flowstone partition recover --all`"
        );
        doubt.set_outdated();
    }
}

/// Records every second that the broker runs, and who is missing: in the anchor for its next start, and in memory for
/// the case that this process is paused. `lost` has the brokers to which no connection can be opened.
pub async fn keep_stamping(
    data_dir: Weak<DataDir>,
    control: Arc<ControllerClient>,
    lost: watch::Receiver<BTreeSet<BrokerId>>,
) {
    let Some(directory) = data_dir.upgrade().map(|data_dir| data_dir.id()) else { return };
    let (generations, mut changes) = (control.book.generations(), control.table.changes());
    let mut stamping: Option<JoinHandle<()>> = None;
    loop {
        let (dead, is_in_touch) = (dead_brokers(&control), control.controller().is_some());
        // A broker counts as dead only after its session has timed out.
        let mut missing = dead.clone();
        if missing.is_empty() {
            missing.extend(lost.borrow().iter().filter(|&&broker| control.book.get(broker).is_some()));
        }
        let is_gate_open = gates::UNPROVEN_REPLICAS.is_open_at(control.table.with(MetadataTable::feature_level));
        // Without a controller too many are missing, and any of them may have returned first.
        let excused = (is_gate_open && !missing.is_empty()).then(|| if is_in_touch { missing } else { Vec::new() });
        let had_gap = generations.absence.note_running(SystemTime::now(), excused, &generations.doubt);
        if had_gap {
            control.table.with(|table| inherit(&generations.doubt, table, directory));
        }
        let (withdraws, data_dir, stamped) = (had_gap && generations.doubt.exists(), data_dir.clone(), dead.clone());
        let stamp = move || match data_dir.upgrade() {
            Some(data_dir) if withdraws => data_dir.withdraw_anchor(),
            Some(data_dir) if is_in_touch => data_dir.stamp_anchor(stamped),
            _ => {}
        };
        // A disk that hangs may hold the anchor's lock, which must not look like a pause of the process.
        if stamping.as_ref().is_none_or(JoinHandle::is_finished) || withdraws {
            stamping = Some(tokio::task::spawn_blocking(stamp));
        }
        // The anchor must know of a death as soon as a witness does.
        let death = async { while changes.changed().await.is_ok() && dead_brokers(&control) == dead {} };
        drop(tokio::time::timeout_at(beat::after(STAMP_EVERY), death).await);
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
            "let broker {awaited} open its replicas; if this stays, its disk fails, so go on without it: flowstone cluster stop-waiting {awaited}"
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
    control.book.generations().witness(proven, dead_brokers(control), Instant::now());
}

fn dead_brokers(control: &ControllerClient) -> Vec<BrokerId> {
    control.table.with(|table| table.brokers().filter(|it| it.fenced && it.id != control.me).map(|it| it.id).collect())
}

/// Records that the partitions' replicas which `table` assigns to `directory` would have gone back with it.
pub fn inherit(doubt: &Doubt, table: &MetadataTable, directory: DirectoryId) {
    let places = table.entries().filter(|(_, tp, _)| *tp != METADATA_PARTITION).flat_map(|(.., it)| it.places());
    doubt.inherit(places.filter(|place| place.directory == directory).map(|place| place.replica));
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
