//! The controller's part of broker sessions: registers brokers and handles their heartbeats.

use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_broker_net::peer::PeerIdentity;
use flowstone_coordination::metadata::commands::{
    Leadership, MetadataCommand, MetadataReply, MoveProgress, Registration, maybe_copy,
};
use flowstone_coordination::metadata::table::{KafkaListener, METADATA_PARTITION, MetadataTable, ReplicaLocation};
use flowstone_protocol::peer::{
    BrokerHeartbeatRequest, BrokerHeartbeatResponse, Generation, RegisterRequest, RegisterResponse,
};
use flowstone_protocol::{BrokerId, Error, ErrorCode, LeaderEpoch, ReplicaId, TopicPartition};

use super::bootstrap::{MetadataMember, member_to_message};
use super::controller_client::ControllerClient;
use super::controller_state::Lost;
use super::doubt;
use super::joined_cluster::JoinedCluster;
use super::migration;
use super::recovery;
use super::slow_disks;

/// Time after which a heartbeat is answered although its reports are not committed yet. Otherwise slow disks would
/// delay the next heartbeat, and a running broker would be fenced. A broker repeats what the metadata does not show.
const COMMIT_WAIT_MAX: Duration = Duration::from_millis(250);

/// Registers a broker in the metadata. Returns an error if this broker is not the controller.
pub async fn register(
    joined: &JoinedCluster,
    from: PeerIdentity,
    request: RegisterRequest,
) -> Result<RegisterResponse, Error> {
    let control = joined.control()?;
    if !control.leads() {
        return Err(control.not_controller());
    }
    found(joined, &control).await?;
    recovery::adopt(&control).await?;
    migration::check_committed(&control)?;
    // The controller registers itself first. A registered broker calls the controller at the address in the metadata,
    // which may still be the one of the controller's previous process.
    let own = joined.identity().incarnation;
    if from.broker != control.me
        && !control.table.with(|table| table.broker(control.me).is_some_and(|broker| broker.incarnation == own))
    {
        return Err(Error::new(
            ErrorCode::LeaderNotReady,
            "the controller has not registered itself yet; try again in a moment",
        ));
    }
    let replaces = check_not_a_copy(&control, &from, &request).await?;
    let registration = Registration {
        id: from.broker,
        directory: from.directory,
        client_address: request.client_address,
        peer_address: request.peer_address,
        rack: request.rack,
        version: request.version,
        incarnation: from.incarnation,
        replaces,
        feature_level: request.feature_level,
        kafka_listeners: request
            .kafka_listeners
            .into_iter()
            .map(|listener| KafkaListener { name: listener.name, address: listener.address })
            .collect(),
        seed: rand::random(),
    };
    let reply = control.command(MetadataCommand::RegisterBroker(registration)).await?;
    let MetadataReply::Registered { metadata_replica, is_initial_voter } = reply else {
        return Err(Error::new(ErrorCode::Internal, "the controller sent an unexpected answer"));
    };
    control.state.heard(from.broker, from.incarnation, Instant::now(), None);
    Ok(control.table.with(|table| RegisterResponse {
        error: None,
        cluster_id: table
            .bootstrap_record()
            .map(|bootstrap_record| Bytes::copy_from_slice(&bootstrap_record.cluster.to_bytes()))
            .unwrap_or_default(),
        metadata_replica_id: metadata_replica.get(),
        is_founder: is_initial_voter,
        metadata_replicas: metadata_replicas(table).iter().map(member_to_message).collect(),
        feature_level: table.feature_level(),
    }))
}

/// Handles a broker's heartbeat, and submits the changes that it reports to the metadata log. Returns
/// an error if this broker is not the controller.
pub(crate) async fn heartbeat(
    joined: &JoinedCluster,
    from: BrokerId,
    incarnation: u64,
    request: BrokerHeartbeatRequest,
) -> Result<BrokerHeartbeatResponse, Error> {
    let control = joined.control()?;
    if !control.leads() {
        return Err(control.not_controller());
    }
    let known = control.table.with(|table| table.broker(from).cloned());
    let Some(known) = known.filter(|known| known.incarnation == incarnation) else {
        // A majority must confirm the leadership first. A deposed controller may not know the latest registration, and
        // the answer below ends the broker's session.
        control.committed_end().await?;
        let recovery = control.table.with(MetadataTable::recovery);
        if request.metadata_recovery < recovery {
            return Ok(BrokerHeartbeatResponse {
                register_again: true,
                metadata_recovery: recovery,
                ..BrokerHeartbeatResponse::default()
            });
        }
        return Err(Error::new(
            ErrorCode::InvalidRequest,
            format!(
                "this process of broker {from} has no session: the broker was decommissioned, or another process has \
                 registered with its id; restart it if it belongs to the cluster, else stop it"
            ),
        ));
    };
    control.state.heard(from, incarnation, Instant::now(), Some(&request));
    control.verdicts.adopt(&request.degraded, Instant::now());
    control.verdicts.adopt_trials(&request.trials, Instant::now());
    control.table.with(|table| {
        let is_alive = |broker| table.broker(broker).is_some_and(|known| !known.fenced);
        control.verdicts.note_disk(from, request.disk_fails, is_alive);
    });
    let directory_id = known.directory.to_bytes().to_vec().into();
    control.book.generations().note([Generation { broker_id: from.get(), directory_id, number: request.generation }]);
    doubt::witness(&control, request.is_proven.then_some(from));
    // The controller's own list may be newer than that in its heartbeat.
    if from != control.me {
        control.lagging.set(from, request.lagging_replica_ids.clone());
    }
    let mut commands = Vec::new();
    if known.fenced && !request.stopping {
        commands.push(MetadataCommand::UnfenceBroker { broker: from, incarnation });
    }
    let leaders: Vec<Leadership> = request
        .leaders
        .iter()
        .filter_map(|row| {
            Some(Leadership {
                tp: TopicPartition::from_fields(&row.topic_id, row.partition)?,
                replica: ReplicaId::new(row.replica_id),
                epoch: LeaderEpoch::new(row.leader_epoch),
            })
        })
        .collect();
    if !leaders.is_empty() {
        commands.push(MetadataCommand::LeadersChanged { broker: from, leaders });
    }
    let ids = |ids: &[u64]| ids.iter().copied().map(ReplicaId::new).collect::<Vec<_>>();
    let moves = request.moves.iter().filter_map(|progress| {
        let tp = TopicPartition::from_fields(&progress.topic_id, progress.partition)?;
        Some(MetadataCommand::MoveProgress(MoveProgress {
            tp,
            may_remove: progress.may_remove,
            removed: ids(&progress.removed),
            wanted: ids(&progress.wanted),
            seed: rand::random(),
        }))
    });
    commands.extend(moves);
    // All commands are submitted at once so that they share one flush. They go on if the wait ends.
    let committing = futures::future::try_join_all(commands.into_iter().map(|command| control.command(command)));
    if let Ok(committed) = tokio::time::timeout(COMMIT_WAIT_MAX, committing).await {
        committed?;
    }
    control.state.lost(from, request.lost.iter().filter_map(Lost::of));
    let metadata_replica =
        || control.table.with(|table| table.broker(from).map_or(0, |broker| broker.metadata_replica.get()));
    if metadata_replica() != request.metadata_replica_id {
        // A majority must confirm the leadership first. A deposed controller may know only an earlier replica id. The
        // broker would then replace a replica that votes by one that must never return.
        control.committed_end().await?;
    }
    let degraded = control.verdicts.to_messages(Instant::now());
    let trials = control.verdicts.trial_messages(Instant::now());
    let numbers = request.directories_checksum.and_then(|checksum| control.book.generations().numbers(checksum));
    let disks = control.table.with(|table| slow_disks::gather(&control, table));
    let answer = control.table.with(|table| BrokerHeartbeatResponse {
        trials,
        failed_brokers: control.verdicts.failed().into_iter().map(BrokerId::get).collect(),
        unreachable_brokers: control.verdicts.unreachable().into_iter().map(BrokerId::get).collect(),
        error: None,
        degraded,
        finds_degraded: true,
        metadata_end: table.applied().get(),
        metadata_replica_id: table.broker(from).map_or(0, |broker| broker.metadata_replica.get()),
        register_again: false,
        metadata_recovery: table.recovery(),
        full_brokers: control.state.full(table).iter().map(|broker| broker.get()).collect(),
        slow_brokers: disks.stragglers().into_iter().map(BrokerId::get).collect(),
        majority_flush_ms: disks.majority_flush().map_or(0, |took| took.as_millis() as u32),
        generations: if numbers.is_some() { Vec::new() } else { control.book.generations().all() },
        proven_broker_id: (!control.book.generations().doubt.exists()).then_some(control.me.get()),
        generation_numbers: numbers.unwrap_or_default(),
        hung_brokers: control
            .lagging
            .note_disk(from, request.disk_hangs, |broker| table.broker(broker).is_some_and(|known| !known.fenced)),
        lag_reports: control.lagging.changes(
            table.brokers().map(|broker| broker.id).filter(|&broker| broker != from && from != control.me),
            &request.lag_checksums,
        ),
    });
    Ok(answer)
}

/// Writes the cluster's bootstrap record (id, initial voters and feature level) to the metadata log, unless the log
/// already has it. This must happen before any broker is registered.
async fn found(joined: &JoinedCluster, control: &ControllerClient) -> Result<(), Error> {
    if control.table.with(|table| table.bootstrap_record().is_some()) {
        return Ok(());
    }
    let Some(bootstrap_record) = joined.bootstrap_record()? else { return Err(joined.starting()) };
    let voters = bootstrap_record.voters.iter().map(|voter| ReplicaLocation {
        broker: voter.broker,
        directory: voter.directory,
        replica: voter.replica,
    });
    let found = MetadataCommand::Found {
        cluster: bootstrap_record.cluster,
        voters: voters.collect(),
        feature_level: bootstrap_record.feature_level,
    };
    control.command(found).await.map(|_| ())
}

/// Returns all replicas of the metadata log, each with its broker: the voters, and the observers, which do not vote.
fn metadata_replicas(table: &MetadataTable) -> Vec<MetadataMember> {
    let voters = table.partition(METADATA_PARTITION).into_iter().flat_map(|entry| entry.places().copied());
    let places = voters.chain(table.observers());
    places
        .map(|place| MetadataMember {
            broker: place.broker,
            directory: place.directory,
            replica: place.replica,
            peer_address: table.broker(place.broker).map(|broker| broker.peer_address.clone()).unwrap_or_default(),
        })
        .collect()
}

/// Refuses a registration that may come from a second broker running on a copy of a data directory. The original and
/// the copy would vote and acknowledge records under the same ids. A broker that was killed and restarted at another
/// address looks like a copy, so it must wait until its earlier session ends.
///
/// On success, returns the incarnation id of the broker's earlier registration, if any.
/// [`MetadataCommand::RegisterBroker`] carries that id, and may replace only that registration. So if another process
/// registers between this check and the commit, the command does not overwrite the newer registration.
async fn check_not_a_copy(
    control: &ControllerClient,
    from: &PeerIdentity,
    request: &RegisterRequest,
) -> Result<Option<u64>, Error> {
    let Some(known) = control.table.with(|table| table.broker(from.broker).cloned()) else { return Ok(None) };
    let may_be_copy = known.directory == from.directory
        && known.incarnation != from.incarnation
        && known.peer_address != request.peer_address
        && !known.fenced
        && from.broker != control.me;
    if !may_be_copy {
        return Ok(Some(known.incarnation));
    }
    // After a whole cluster was stopped and started at other addresses, no broker has to wait: its earlier process has
    // sent nothing to this controller, and does not answer at its old address.
    if !control.state.hears(known.id, known.incarnation)
        && control.peers.has_left(&known.peer_address, known.directory).await
    {
        return Ok(Some(known.incarnation));
    }
    Err(maybe_copy(&known, &request.peer_address))
}
