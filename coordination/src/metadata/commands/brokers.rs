//! Commands about brokers: registering, fencing, draining, replacing and decommissioning them.

use flowstone_protocol::internal::ClusterFounded;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::{BrokerId, ClusterId, Error, ErrorCode, ErrorKind};

use super::super::balance;
use super::super::change::Assignment;
use super::super::order::{Order, OrderKind};
use super::super::placement::{Placement, SeededRandom};
use super::super::records::{
    show_broker, show_config, show_draining, show_fenced, show_place, show_reassigned, show_removed,
};
use super::super::table::{BrokerEntry, METADATA_PARTITION, MetadataTable, ReplicaLocation};
use super::super::usage::Usage;
use super::super::wholeness;
use super::partitions::{can_replace, fresh_place, planned};
use super::{Decided, MetadataReply, Registration, ReplaceBroker, unknown_broker};
use crate::config::cluster::ClusterConfig;

/// Maximum number of partitions that one command changes, and that one reply lists. The limit exists because all
/// metadata records of a command must fit into one batch.
const PARTITIONS_MAX: usize = 500;

pub(super) fn found(
    table: &MetadataTable,
    cluster: ClusterId,
    voters: &[ReplicaLocation],
    feature_level: i32,
) -> Decided {
    if table.bootstrap_record().is_some() {
        return (Vec::new(), MetadataReply::Done);
    }
    let record = ClusterFounded {
        cluster_id: cluster.to_bytes().to_vec().into(),
        feature_level,
        voters: voters.iter().map(show_place).collect(),
        undelete_window_ms: Some(table.rules().undelete_window.as_millis() as u64),
    };
    let config = ClusterConfig::of_topics(&table.rules().topic_defaults);
    let records = std::iter::once(Kind::ClusterFounded(record)).chain(show_config(&config));
    (records.collect(), MetadataReply::Done)
}

/// Returns the error for a registration from `peer_address` that uses the same data directory id as the registered
/// broker `known`. The registering broker may be running on a copy of that directory.
pub fn maybe_copy(known: &BrokerEntry, peer_address: &str) -> Error {
    let mut error = Error::new(
        ErrorCode::InvalidRequest,
        format!(
            "broker {} runs at {} with the same data directory, or did a moment ago, and this broker is at \
             {peer_address}: if its directory is a copy, start it with an empty one; otherwise wait until the \
             previous session expires (limits.broker_session_timeout)",
            known.id, known.peer_address
        ),
    );
    error.kind = ErrorKind::Retriable;
    error
}

pub(super) fn register(table: &MetadataTable, registration: Registration) -> Result<Decided, Error> {
    let Registration { id, directory, incarnation, replaces, seed, feature_level, .. } = registration;
    let peer_address = &registration.peer_address;
    let invalid = |text: String| Error::new(ErrorCode::InvalidRequest, text);
    if id.get() < 0 {
        return Err(invalid(format!("node.id {id} is below 0; set it to 0 or higher")));
    }
    let needed = table.feature_level();
    if feature_level < needed {
        return Err(invalid(format!(
            "the cluster's feature level is {needed}, and this broker's release knows up to {feature_level}: it could not \
             read the metadata; start it with a newer release"
        )));
    }
    if let Some(removed) = table.removed(directory) {
        return Err(invalid(format!(
            "this data directory (id {directory}) belonged to broker {removed}, which was decommissioned; to add this \
             broker, start it with an empty node.data_dir"
        )));
    }
    if let Some(other) = table.brokers().find(|other| other.id != id && other.directory == directory) {
        return Err(invalid(format!(
            "this data directory (id {directory}) belongs to broker {}; start this broker with node.id = {}, or with \
             an empty node.data_dir",
            other.id, other.id
        )));
    }
    let known = table.broker(id);
    if let Some(known) = known.filter(|known| known.directory != directory && !known.fenced) {
        let mut error = invalid(format!(
            "node.id {id} belongs to a broker at {} with another data directory (id {}), which is alive or was a \
             moment ago; give this broker a node.id of its own, or, if the other broker is permanently gone, wait \
             until its session ends (limits.broker_session_timeout)",
            known.peer_address, known.directory
        ));
        // This broker may be the same machine with a new disk, back before its old session has ended.
        error.kind = ErrorKind::Retriable;
        return Err(error);
    }
    // Two brokers on copies of one data directory may register at the same time:
    // 1. The controller finds for each of them that the earlier start has left its address.
    // 2. The first one is registered.
    // The second one must not replace the first one, which was not checked.
    let is_unchecked = |known: &BrokerEntry| {
        known.incarnation != incarnation && Some(known.incarnation) != replaces && known.peer_address != *peer_address
    };
    if let Some(known) = known.filter(|known| !known.fenced && is_unchecked(known)) {
        return Err(maybe_copy(known, peer_address));
    }
    let metadata = table.partition(METADATA_PARTITION);
    let voter = metadata
        .and_then(|entry| entry.replicas().iter().find(|place| place.broker == id && place.directory == directory));
    let observer = known.filter(|known| known.directory == directory).map(|known| known.metadata_replica);
    let metadata_replica = voter
        .map(|place| place.replica)
        .or(observer.filter(|replica| replica.get() != 0))
        .unwrap_or_else(|| SeededRandom::from_seed(seed).replica());
    let is_initial_voter = metadata.is_some_and(|entry| entry.is_initial_voter(metadata_replica));
    let reply = MetadataReply::Registered { metadata_replica, is_initial_voter };
    let broker = BrokerEntry {
        id,
        directory,
        client_address: registration.client_address,
        peer_address: registration.peer_address,
        rack: registration.rack,
        version: registration.version,
        metadata_replica,
        incarnation,
        feature_level,
        kafka_listeners: registration.kafka_listeners,
        fenced: false,
        draining: known.is_some_and(|known| known.draining),
    };
    let records = if known.is_some_and(|known| **known == broker) { Vec::new() } else { vec![show_broker(&broker)] };
    Ok((records, reply))
}

pub(super) fn fence(table: &MetadataTable, broker: BrokerId, incarnation: u64, fenced: bool) -> Decided {
    let meant = table.broker(broker).filter(|known| known.incarnation == incarnation && known.fenced != fenced);
    (meant.map(|_| show_fenced(broker, fenced)).into_iter().collect(), MetadataReply::Done)
}

/// Returns the record that begins the drain of `broker`, which `user` has ordered.
fn draining(broker: BrokerId, user: &str) -> Kind {
    show_draining(broker, true, &Order::new(OrderKind::Drain, user).user)
}

pub(super) fn undo_drain(table: &MetadataTable, broker: BrokerId, validate_only: bool) -> Result<Decided, Error> {
    let known = table.broker(broker).ok_or_else(|| unknown_broker(table, broker))?;
    let records = if known.draining && !validate_only { vec![show_draining(broker, false, "")] } else { Vec::new() };
    Ok((records, MetadataReply::Moves { moves: Vec::new(), more: false }))
}

pub(super) fn drain(
    table: &MetadataTable,
    usage: &Usage,
    broker: BrokerId,
    user: &str,
    seed: u64,
    validate_only: bool,
) -> Result<Decided, Error> {
    let known = table.broker(broker).ok_or_else(|| unknown_broker(table, broker))?;
    let emptied = balance::emptied(table, usage, broker, usize::MAX, &mut SeededRandom::from_seed(seed));
    if let Some(tp) = emptied.stuck.first() {
        let (topic, entry) =
            table.topic(tp.topic).zip(table.partition(*tp)).ok_or_else(|| unknown_broker(table, broker))?;
        let others: Vec<String> = entry.replicas().iter().map(|place| place.broker.to_string()).collect();
        let further = match emptied.stuck.len() - 1 {
            0 => String::new(),
            1 => ", nor that of 1 more partition".to_owned(),
            more => format!(", nor those of {more} more partitions"),
        };
        return Err(Error::new(
            ErrorCode::InvalidRequest,
            format!(
                "broker {broker} cannot be drained: no other broker that accepts new replicas could take its \
                 replica of topic `{}` partition {} (on {}){further}; add a broker, or move the \
                 partition to fewer replicas, first",
                topic.name,
                tp.partition,
                others.join(", "),
            ),
        ));
    }
    let records = if known.draining || validate_only { Vec::new() } else { vec![draining(broker, user)] };
    let more = emptied.moves.len() > PARTITIONS_MAX;
    let moves = emptied.moves.into_iter().take(PARTITIONS_MAX).collect();
    Ok((records, MetadataReply::Moves { moves, more }))
}

pub(super) fn decommission(table: &MetadataTable, broker: BrokerId, validate_only: bool) -> Result<Decided, Error> {
    let known = table.broker(broker).ok_or_else(|| unknown_broker(table, broker))?;
    let refuse = |text: String| Err(Error::new(ErrorCode::InvalidRequest, text));
    let load = table.load(broker);
    let left = load.replicas + load.leaving;
    if left > 0 {
        let remedy = match (known.draining, known.fenced) {
            (true, false) => "wait until it is empty".to_owned(),
            (_, true) if load.replicas == 0 => {
                "they are being replaced; wait until that is done: flowstone partition list --moving".to_owned()
            }
            (false, false) => format!("drain it first: flowstone broker-admin drain {broker}"),
            (_, true) => format!(
                "it is down: start it again, or give its replicas to another one: flowstone broker-admin replace {broker} \
                 NEW"
            ),
        };
        return refuse(format!(
            "broker {broker} still holds {left} replica(s), and decommissioning it would lose them; {remedy}"
        ));
    }
    // The data directory of a decommissioned broker is never accepted again. A broker that may get replicas at any
    // moment is therefore not removed.
    if known.takes_replicas() {
        return refuse(format!(
            "broker {broker} holds no replicas, but it is alive and may be assigned some at any moment; drain it \
             first: flowstone broker-admin drain {broker}"
        ));
    }
    let mut needing = wholeness::needing(table, broker);
    if let Some(deleted) = needing.next() {
        let (name, id) = (&deleted.topic.name, deleted.topic.id);
        let further = match needing.count() {
            0 => String::new(),
            more => format!(", nor could {more} more"),
        };
        return refuse(format!(
            "without broker {broker}, the deleted topic `{name}` could not come back whole{further}; wait until it \
             expires, or bring it back so that it moves: `flowstone topic undelete {name} --id {id}`, or give it up: \
             `flowstone topic purge {name} --id {id}`"
        ));
    }
    let records = if validate_only { Vec::new() } else { vec![show_removed(broker, known.directory)] };
    Ok((records, MetadataReply::Done))
}

pub(super) fn replace(
    table: &MetadataTable,
    usage: &Usage,
    replace: &ReplaceBroker,
    user: &str,
) -> Result<Decided, Error> {
    let ReplaceBroker { old, new, seed, validate_only } = *replace;
    let refuse = |text: String| Err(Error::new(ErrorCode::InvalidRequest, text));
    let old_broker = table.broker(old).ok_or_else(|| unknown_broker(table, old))?;
    let new_broker = table.broker(new).ok_or_else(|| unknown_broker(table, new))?;
    if old == new {
        return refuse(format!("broker {old} cannot replace itself; name the broker that takes over"));
    }
    if !old_broker.fenced {
        return refuse(format!(
            "broker {old} is alive, or was a moment ago; drain it instead: flowstone broker-admin drain {old}"
        ));
    }
    if !new_broker.takes_replicas() {
        let (why, remedy) = match new_broker.fenced {
            true => ("down", "start it"),
            false => ("draining", "stop draining it"),
        };
        return refuse(format!("broker {new} is {why} and accepts no new replicas; {remedy}, or name another one"));
    }

    let (mut placement, mut draws) = (Placement::of(table).knowing(table, usage), SeededRandom::from_seed(seed));
    let mut records = Vec::new();
    if !old_broker.draining {
        records.push(draining(old, user));
    }
    let mut moves = Vec::new();
    let held = table.entries().filter_map(|(topic, tp, entry)| {
        let lost = entry.replicas().iter().find(|place| place.broker == old)?;
        // A Raft group without a majority cannot add a replica, and the record would only hinder a recovery.
        can_replace(table, entry, lost.replica).then_some((topic, tp, entry, *lost))
    });
    let mut held = held.peekable();
    while moves.len() < PARTITIONS_MAX
        && let Some((topic, tp, entry, lost)) = held.next()
    {
        let taken: Vec<BrokerId> = entry.places().map(|place| place.broker).collect();
        let target = if taken.contains(&new) {
            let is_preferred = entry.replicas()[0] == lost;
            let chosen = placement.choose_for(usage.bytes_of(tp), &taken, &taken, is_preferred, &mut draws);
            chosen.and_then(|other| table.broker(other.broker))
        } else {
            Some(new_broker)
        };
        let Some(target) = target else {
            return refuse(format!(
                "topic `{}` partition {} has a replica on broker {new} already, and no other broker could take the \
                 replica of broker {old}; add a broker, or move the partition to fewer replicas",
                topic.name, tp.partition
            ));
        };
        let (fresh, registered) = fresh_place(table, tp, target, &mut draws);
        let next = Assignment::replaced(entry, lost, fresh).ordered(entry, Some(Order::new(OrderKind::Replace, user)));
        moves.push(planned(topic, tp, entry, &next.replicas));
        records.extend(registered);
        records.push(show_reassigned(tp, &next));
    }
    let more = held.peek().is_some();
    if validate_only {
        records.clear();
    }
    Ok((records, MetadataReply::Moves { moves, more }))
}
