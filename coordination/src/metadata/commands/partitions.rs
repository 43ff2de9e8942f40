//! Commands about partitions: moving replicas, recording progress and leaders, and replacing or recovering lost
//! replicas.

use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{LeadersChanged, PartitionLeader};
use flowstone_protocol::{BrokerId, Error, ErrorCode, ReplicaId, Timestamp, TopicPartition};

use super::super::change::{Assignment, Mover, NotCancelled, PartitionEntry};
use super::super::order::{Order, OrderKind};
use super::super::placement::{Placement, SeededRandom};
use super::super::records::{show_broker, show_fenced, show_reassigned, show_recovered, show_topic};
use super::super::table::{BrokerEntry, METADATA_PARTITION, MetadataTable, Recovery, ReplicaLocation, Topic};
use super::config::check_config;
use super::protection::check_may_resize;
use super::space_limits::check_resize;
use super::{
    Decided, Leadership, MetadataReply, MovePartition, MoveProgress, Orderer, PlannedMove, RecoverPartition,
    unknown_broker, unknown_partition, unknown_topic,
};

/// Maximum number of partition leader changes in one `LeadersChanged` metadata record. The limit keeps the record below
/// 40 KiB.
const LEADERS_PER_RECORD_MAX: usize = 1_000;

/// Returns the metadata records that change the id of `broker`'s replica of the metadata log to `metadata_replica`.
fn with_metadata_replica(broker: &BrokerEntry, metadata_replica: ReplicaId) -> Vec<Kind> {
    let mut records = vec![show_broker(&BrokerEntry { metadata_replica, ..broker.clone() })];
    if broker.fenced {
        // The first record registers the broker and thereby unfences it, although the broker has sent nothing.
        records.push(show_fenced(broker.id, true));
    }
    records
}

/// Creates a new replica of the partition `tp` on `broker`. Returns the replica's location, and any extra metadata
/// records that the caller must write.
///
/// The metadata partition is a special case. The broker already has a non-voting replica of it (an observer). That
/// replica becomes a voter and keeps its id. A new replica id is generated only if the broker has no such id, or if the
/// partition's assignment already contains that id.
pub(super) fn fresh_place(
    table: &MetadataTable,
    tp: TopicPartition,
    broker: &BrokerEntry,
    draws: &mut SeededRandom,
) -> (ReplicaLocation, Vec<Kind>) {
    let place = |replica: ReplicaId| ReplicaLocation { broker: broker.id, directory: broker.directory, replica };
    if tp != METADATA_PARTITION {
        return (place(draws.replica()), Vec::new());
    }
    let is_member = table.partition(tp).is_some_and(|entry| entry.place(broker.metadata_replica).is_some());
    if is_member || broker.metadata_replica.get() == 0 {
        let replica = draws.replica();
        return (place(replica), with_metadata_replica(broker, replica));
    }
    (place(broker.metadata_replica), Vec::new())
}

pub(super) fn planned(topic: &Topic, tp: TopicPartition, from: &PartitionEntry, to: &[ReplicaLocation]) -> PlannedMove {
    let brokers = |places: &[ReplicaLocation]| places.iter().map(|place| place.broker).collect();
    PlannedMove { topic: topic.name.clone(), tp, from: brokers(from.replicas()), to: brokers(to) }
}

pub(super) fn find<'a>(
    table: &'a MetadataTable,
    name: &str,
    partition: i32,
) -> Result<(&'a Topic, TopicPartition, &'a PartitionEntry), Error> {
    let topic = table.topic_named(name).ok_or_else(|| unknown_topic(name))?;
    let tp = TopicPartition { topic: topic.id, partition: partition.into() };
    let entry = topic.partition(tp.partition).ok_or_else(|| unknown_partition(topic, partition))?;
    Ok((topic, tp, entry))
}

/// Begins a move that no user has ordered.
pub(super) fn move_to(table: &MetadataTable, wanted: &MovePartition, mover: Mover) -> Result<Decided, Error> {
    move_for(table, wanted, mover, &Orderer::default())
}

/// Returns the order to store with a move of `entry` to the brokers `to`.
fn order_of(
    table: &MetadataTable,
    entry: &PartitionEntry,
    to: &[BrokerId],
    mover: Mover,
    by: &Orderer,
) -> Option<Order> {
    let mut leaving = entry.replicas().iter().map(|place| place.broker).filter(|broker| !to.contains(broker));
    let drained = leaving.find(|broker| table.broker(*broker).is_some_and(|known| known.draining));
    Some(match (mover, by.kind, drained) {
        (Mover::Autopilot(_), ..) => return None,
        (_, Some(kind), _) => Order::new(kind, &by.user),
        (Mover::Other, ..) if to.len() != entry.replicas().len() => Order::new(OrderKind::ReplicationFactor, &by.user),
        // The controller begins the moves of a drain later, a few at a time.
        (Mover::Other, _, Some(broker)) if by.user.is_empty() => Order::new(OrderKind::Drain, table.drained_by(broker)),
        _ => Order::new(OrderKind::Move, &by.user),
    })
}

pub(super) fn move_for(
    table: &MetadataTable,
    wanted: &MovePartition,
    mover: Mover,
    by: &Orderer,
) -> Result<Decided, Error> {
    let (topic, tp, entry) = find(table, &wanted.topic, wanted.partition)?;
    let in_partition = |error: Error| error.with_topic(topic.name.as_str()).with_partition(tp.partition);
    let refuse = |text: String| Err(in_partition(Error::new(ErrorCode::InvalidRequest, text)));
    if wanted.brokers.is_empty() {
        return refuse("a partition needs at least one replica; name the brokers that should hold it".to_owned());
    }
    for (order, broker) in wanted.brokers.iter().enumerate() {
        if wanted.brokers[..order].contains(broker) {
            return refuse(format!("broker {broker} is named twice, but can hold at most one replica; name it once"));
        }
        let known = table.broker(*broker).ok_or_else(|| in_partition(unknown_broker(table, *broker)))?;
        let has_it = entry.replicas().iter().any(|place| place.broker == *broker);
        if !has_it && !known.takes_replicas() {
            let (why, remedy) = match known.fenced {
                true => ("down", "start it"),
                false => ("draining", "stop draining it"),
            };
            return refuse(format!(
                "broker {broker} is {why} and accepts no new replicas; {remedy}, or name another one"
            ));
        }
    }
    if entry.is_changing() {
        let by = entry
            .autopilot_rule()
            .map_or("", |_| ", by the autopilot (`flowstone autopilot pause` prevents further moves)");
        return refuse(format!(
            "topic `{}` partition {} is being moved already{by}; wait until that is done, or cancel it: flowstone \
             partition cancel-move {} {}",
            topic.name, tp.partition, topic.name, tp.partition
        ));
    }
    // An unchanged number of replicas is not checked: it stays valid even if the limits have changed since.
    if wanted.brokers.len() != entry.replicas().len() {
        check_may_resize(topic, entry.replicas().len(), wanted.brokers.len()).map_err(in_partition)?;
        check_resize(table, topic, entry.replicas().len(), wanted.brokers.len()).map_err(in_partition)?;
        check_config(table, &table.inherited(topic), &topic.overrides, wanted.brokers.len() as u32)
            .map_err(in_partition)?;
    }

    let (mut draws, mut records) = (SeededRandom::from_seed(wanted.seed), Vec::new());
    let mut places = Vec::with_capacity(wanted.brokers.len());
    for broker in &wanted.brokers {
        match entry.replicas().iter().find(|place| place.broker == *broker) {
            Some(place) => places.push(*place),
            None => {
                let broker = table.broker(*broker).ok_or_else(|| unknown_broker(table, *broker))?;
                let (fresh, registered) = fresh_place(table, tp, broker, &mut draws);
                places.push(fresh);
                records.extend(registered);
            }
        }
    }
    let moves = vec![planned(topic, tp, entry, &places)];
    // A person who names the present brokers pins the partition there.
    if places != entry.replicas() || (mover == Mover::Person && !entry.is_pinned()) {
        let order = order_of(table, entry, &wanted.brokers, mover, by);
        records.push(show_reassigned(tp, &Assignment::moved(entry, places).by(mover).ordered(entry, order)));
    }
    if wanted.validate_only {
        records.clear();
    }
    Ok((records, MetadataReply::Moves { moves, more: false }))
}

/// Cancels a move without a user's order.
pub(super) fn cancel_move(table: &MetadataTable, name: &str, partition: i32) -> Result<Decided, Error> {
    cancel_for(table, name, partition, "")
}

pub(super) fn cancel_for(table: &MetadataTable, name: &str, partition: i32, user: &str) -> Result<Decided, Error> {
    let (topic, tp, entry) = find(table, name, partition)?;
    let why = match Assignment::cancelled(entry) {
        Ok(mut next) => {
            next.order = (!next.leaving.is_empty()).then(|| Order::new(OrderKind::Cancel, user));
            let moves = vec![planned(topic, tp, entry, &next.replicas)];
            return Ok((vec![show_reassigned(tp, &next)], MetadataReply::Moves { moves, more: false }));
        }
        Err(NotCancelled::AtRest) => {
            "is not being moved: there is nothing to cancel; list the current moves: flowstone partition list --moving"
        }
        Err(NotCancelled::PastReturn) if entry.is_cancelled() => {
            "has a move that can no longer be cancelled, because it was cancelled already; wait until its new replicas \
             are removed"
        }
        Err(NotCancelled::PastReturn) => {
            "has a move that can no longer be cancelled: its new replicas have caught up or replace lost ones, and old \
             ones are being removed; wait until that is done, then move it back"
        }
    };
    let error = Error::new(ErrorCode::InvalidRequest, format!("topic `{}` partition {partition} {why}", topic.name));
    Err(error.with_topic(topic.name.as_str()).with_partition(tp.partition))
}

pub(super) fn cancel_addition(
    table: &MetadataTable,
    name: &str,
    partition: i32,
    added: &[ReplicaId],
    user: &str,
) -> Result<Decided, Error> {
    let (topic, tp, entry) = find(table, name, partition)?;
    // Another change has come first.
    if entry.is_changing() || !added.iter().any(|replica| entry.place(*replica).is_some()) {
        return cancel_for(table, name, partition, user);
    }
    let in_partition = |error: Error| error.with_topic(name).with_partition(tp.partition);
    let Some(mut next) = Assignment::without_added(entry, added) else {
        let text = format!(
            "topic `{name}` partition {partition} gains replicas that it may need, as after a recovery, so that is not \
             cancelled; to give them up, name the brokers that stay: flowstone partition move {name} {partition} --to IDS"
        );
        return Err(in_partition(Error::new(ErrorCode::InvalidRequest, text)));
    };
    check_config(table, &table.inherited(topic), &topic.overrides, next.replicas.len() as u32).map_err(in_partition)?;
    next.order = Some(Order::new(OrderKind::Cancel, user));
    let moves = vec![planned(topic, tp, entry, &next.replicas)];
    Ok((vec![show_reassigned(tp, &next)], MetadataReply::Moves { moves, more: false }))
}

pub(super) fn progress(table: &MetadataTable, progress: &MoveProgress) -> Decided {
    let nothing = (Vec::new(), MetadataReply::Done);
    // The topic may have been deleted meanwhile.
    let Some(entry) = table.partition(progress.tp) else { return nothing };
    let is_of_this_change = super::super::change::ids(entry.replicas()) == progress.wanted;
    let may_remove = progress.may_remove && is_of_this_change && !waits_for_archive(table, progress.tp, entry);
    let Some(next) = Assignment::progressed(entry, may_remove, &progress.removed) else { return nothing };
    let mut records = vec![show_reassigned(progress.tp, &next)];
    if progress.tp == METADATA_PARTITION {
        // A removed voter becomes an observer, under an id that was never used.
        let mut draws = SeededRandom::from_seed(progress.seed);
        let gone = entry.leaving().iter().filter(|place| progress.removed.contains(&place.replica));
        for place in gone {
            let observer = table.broker(place.broker).filter(|broker| broker.metadata_replica == place.replica);
            if let Some(broker) = observer {
                records.extend(with_metadata_replica(broker, draws.replica()));
            }
        }
    }
    (records, MetadataReply::Done)
}

/// Returns whether a move must keep its old replicas, because one may have the last copy of a lost object. A new replica
/// does not copy archived records.
pub fn waits_for_archive(table: &MetadataTable, tp: TopicPartition, entry: &PartitionEntry) -> bool {
    table.archive().losses().may_concern(tp)
        && table.topic(tp.topic).is_some_and(|topic| table.is_archived(topic))
        && entry.leaving().iter().any(|place| !is_gone(table, entry, place))
}

pub(super) fn leaders_changed(table: &MetadataTable, broker: BrokerId, leaders: &[Leadership]) -> Decided {
    let news = leaders.iter().filter(|leadership| {
        table.partition(leadership.tp).is_some_and(|entry| {
            // A replica that was removed from the partition may still report that it leads.
            entry.place(leadership.replica).is_some_and(|place| place.broker == broker)
                && entry.leader().is_none_or(|known| known.epoch < leadership.epoch)
        })
    });
    let rows: Vec<PartitionLeader> = news
        .map(|leadership| PartitionLeader {
            topic_id: show_topic(leadership.tp.topic),
            partition: leadership.tp.partition.get(),
            broker_id: broker.get(),
            leader_epoch: leadership.epoch.get(),
        })
        .collect();
    let records = rows.chunks(LEADERS_PER_RECORD_MAX);
    let records = records.map(|rows| Kind::LeadersChanged(LeadersChanged { leaders: rows.to_vec() }));
    (records.collect(), MetadataReply::Done)
}

/// Returns whether a replica is permanently lost. This is the case if its broker now has a different data directory, or
/// if its broker has a newer replica of the same partition.
fn is_gone(table: &MetadataTable, entry: &PartitionEntry, place: &ReplicaLocation) -> bool {
    let is_replaced = entry.leaving().contains(place) && entry.replicas().iter().any(|new| new.broker == place.broker);
    is_replaced || table.broker(place.broker).is_none_or(|broker| broker.directory != place.directory)
}

/// Returns whether the partition's Raft group can replace the replica `lost`. The replacement needs a majority of the
/// voters, and `lost` does not count towards that majority.
pub fn can_replace(table: &MetadataTable, entry: &PartitionEntry, lost: ReplicaId) -> bool {
    let is_whole = |voter: &&ReplicaLocation| voter.replica != lost && !is_gone(table, entry, voter);
    // A replica that does not vote yet counts in no majority.
    let voters = entry.voters();
    let votes = voters.iter().any(|voter| voter.replica == lost);
    if !votes || voters.iter().filter(is_whole).count() > voters.len() / 2 {
        return true;
    }
    // Some of the target replicas may not vote yet, and only the leader knows which ones. If the leader is alive, it
    // may therefore try to replace the replica. Without a majority, the attempt has no effect.
    let leads = |place: &&ReplicaLocation| {
        let lives = table.broker(place.broker).is_some_and(|broker| !broker.fenced);
        lives && entry.leader().is_some_and(|leader| leader.broker == place.broker)
    };
    !entry.has_voted(lost) && entry.places().filter(is_whole).any(|place| leads(&place))
}

pub(super) fn replace(
    table: &MetadataTable,
    tp: TopicPartition,
    replica: ReplicaId,
    seed: u64,
) -> Result<Decided, Error> {
    let nothing = (Vec::new(), MetadataReply::Done);
    let mut draws = SeededRandom::from_seed(seed);
    let Some((topic, entry)) = table.topic(tp.topic).zip(table.partition(tp)) else { return Ok(nothing) };
    let Some(lost) = entry.replicas().iter().find(|place| place.replica == replica) else {
        // The replica is leaving or was already replaced, or it is an observer of the metadata. Observers are not among
        // the partition's replicas.
        let is_observer = tp == METADATA_PARTITION && entry.place(replica).is_none();
        let observer = table.brokers().find(|broker| is_observer && broker.metadata_replica == replica);
        let records = observer.map(|broker| with_metadata_replica(broker, draws.replica())).unwrap_or_default();
        return Ok((records, MetadataReply::Done));
    };
    let broker = table.broker(lost.broker).ok_or_else(|| unknown_broker(table, lost.broker))?;
    if !can_replace(table, entry, replica) {
        let error = Error::new(
            ErrorCode::InvalidRequest,
            format!(
                "topic `{}` partition {}: without the replica on broker {} no majority of its voters is left to add a \
                 replacement; bring the others back, or recover from one replica's log: flowstone partition recover \
                 {} {}",
                topic.name, tp.partition, lost.broker, topic.name, tp.partition
            ),
        );
        return Err(error.with_topic(topic.name.as_str()).with_partition(tp.partition));
    }
    let (fresh, mut records) = fresh_place(table, tp, broker, &mut draws);
    let next = Assignment::replaced(entry, *lost, fresh).ordered(entry, Some(Order::new(OrderKind::LostReplica, "")));
    records.push(show_reassigned(tp, &next));
    Ok((records, MetadataReply::Done))
}

pub(super) fn recover(table: &MetadataTable, recover: RecoverPartition, now: Timestamp) -> Result<Decided, Error> {
    let RecoverPartition { tp, survivor, survives_as, known_lost, lost, reason, seed, validate_only } = recover;
    let topic = table.topic(tp.topic).ok_or_else(|| unknown_topic(&tp.topic.to_string()))?;
    let entry = topic.partition(tp.partition).ok_or_else(|| unknown_partition(topic, tp.partition.get()))?;
    let refuse = |text: String| {
        let error = Error::new(ErrorCode::InvalidRequest, text);
        Err(error.with_topic(topic.name.as_str()).with_partition(tp.partition))
    };
    let holders = || {
        let holders: Vec<String> = entry.places().map(|place| place.broker.to_string()).collect();
        holders.join(", ")
    };
    if reason.trim().is_empty() {
        return refuse(
            "a recovery may lose records, so its reason is stored in the metadata; give the reason for it".to_owned(),
        );
    }
    // An observer of the metadata has a complete log, too, so it can be the survivor.
    let observer = || table.observers().find(|place| tp == METADATA_PARTITION && place.replica == survivor);
    let Some(survived) = entry.place(survivor).copied().or_else(observer) else {
        return refuse(format!(
            "replica {survivor} does not belong to topic `{}` partition {}; name a broker that has one: {}",
            topic.name,
            tp.partition,
            holders()
        ));
    };
    let host = table.broker(survived.broker).ok_or_else(|| unknown_broker(table, survived.broker))?;
    if host.directory != survived.directory {
        let others: Vec<String> = entry
            .places()
            .filter(|place| !is_gone(table, entry, place))
            .map(|place| place.broker.to_string())
            .collect();
        let remedy = match others.is_empty() {
            true => format!(
                "no other replica is left; let the partition start again with `--empty`, or delete the topic and \
                 create it again: flowstone topic delete {}",
                topic.name
            ),
            false => format!("name another one of brokers {}", others.join(", ")),
        };
        return refuse(format!(
            "broker {} has another data directory now, and the replica's data is lost; {remedy}",
            host.id
        ));
    }
    // With `survives_as`, the survivor has already recovered on its own. The table must record this, whatever state it
    // contains for the brokers.
    let is_done = survives_as.is_some();
    if host.fenced && !is_done {
        return refuse(format!("broker {} is down and cannot recover the partition; start it first", host.id));
    }
    if !is_done {
        check_majority_lost(table, topic, tp, entry, &known_lost)?;
    }

    let mut draws = SeededRandom::from_seed(seed);
    let replica = survives_as.unwrap_or_else(|| draws.replica());
    let survives = ReplicaLocation { replica, ..survived };
    let others = companions(table, entry, host.id, &mut draws);
    let given_up: Vec<ReplicaLocation> = entry.places().copied().collect();
    let mut records = Vec::new();
    if tp == METADATA_PARTITION {
        // The survivor is the only member of the new Raft group. All other brokers join it under ids that were never
        // used.
        for broker in table.brokers() {
            let place = others.iter().find(|place| place.broker == broker.id);
            let id = match place {
                Some(place) => place.replica,
                None if broker.id == host.id => replica,
                None => draws.replica(),
            };
            records.extend(with_metadata_replica(broker, id));
        }
    }
    let recovery = Recovery { tp, survivor: survives, given_up: given_up.clone(), at: now, reason, backup: 0 };
    let mut next = Assignment::recovered(survives, survivor, others).succeeding(entry);
    if tp != METADATA_PARTITION {
        next = next.giving_up(table.feature_level(), entry);
    }
    records.extend(super::lost_ranges::recovered(topic, tp.partition, &lost));
    records.push(show_recovered(&recovery, &next));
    if validate_only {
        records.clear();
    }
    Ok((records, MetadataReply::Recovered { given_up }))
}

/// Refuses a forced recovery if a majority of the partition's voters seems to be alive.
pub(super) fn check_majority_lost(
    table: &MetadataTable,
    topic: &Topic,
    tp: TopicPartition,
    entry: &PartitionEntry,
    known_lost: &[ReplicaId],
) -> Result<(), Error> {
    let alive = |voter: &&ReplicaLocation| {
        let lives = table.broker(voter.broker).is_some_and(|broker| !broker.fenced);
        lives && !known_lost.contains(&voter.replica) && !is_gone(table, entry, voter)
    };
    // While a change is under way, the Raft group may have one of several sets of voters. A majority is alive for
    // certain only if each of these sets has one.
    if !entry.possible_voter_sets().iter().all(|voters| voters.iter().filter(alive).count() > voters.len() / 2) {
        return Ok(());
    }
    let alive: Vec<String> = entry.voters().iter().filter(alive).map(|voter| voter.broker.to_string()).collect();
    let text = format!(
        "a majority of topic `{}` partition {} seems to be alive (brokers {}), and recovering would discard \
         acknowledged records; wait until it has a leader, or find out why it has none: flowstone cluster health",
        topic.name,
        tp.partition,
        alive.join(", ")
    );
    Err(Error::new(ErrorCode::InvalidRequest, text).with_topic(topic.name.as_str()).with_partition(tp.partition))
}

/// Places the only voter of a partition that is recovered without a survivor, on one of its brokers if possible.
pub(super) fn first_voter(
    table: &MetadataTable,
    entry: &PartitionEntry,
    draws: &mut SeededRandom,
) -> Option<ReplicaLocation> {
    let mut former = entry.replicas().iter().filter_map(|place| table.broker(place.broker));
    let host = match former.find(|broker| broker.takes_replicas()) {
        Some(host) => host,
        None => table.broker(Placement::of(table).choose(&[], &[], false, draws)?.broker)?,
    };
    Some(ReplicaLocation { broker: host.id, directory: host.directory, replica: draws.replica() })
}

/// Places the other replicas of a recovered partition whose only voter is on the broker `host`.
pub(super) fn companions(
    table: &MetadataTable,
    entry: &PartitionEntry,
    host: BrokerId,
    draws: &mut SeededRandom,
) -> Vec<ReplicaLocation> {
    let (mut placement, mut brokers) = (Placement::of(table), vec![host]);
    // The host may not have one of the target replicas. The number of replicas stays the same.
    let others = entry.replicas().len() - 1;
    for place in entry.replicas().iter().filter(|place| place.broker != host).take(others) {
        let is_up = table.broker(place.broker).is_some_and(|broker| broker.takes_replicas());
        let excluded: Vec<BrokerId> = brokers.iter().copied().chain(entry.places().map(|place| place.broker)).collect();
        if is_up {
            brokers.push(place.broker);
        } else if let Some(other) = placement.choose(&brokers, &excluded, false, draws) {
            brokers.push(other.broker);
        } else if table.broker(place.broker).is_some() {
            // No other broker is available. The replica starts empty when its broker is back.
            brokers.push(place.broker);
        }
    }
    let others = brokers[1..].iter().filter_map(|broker| table.broker(*broker));
    let place =
        |broker: &BrokerEntry, replica| ReplicaLocation { broker: broker.id, directory: broker.directory, replica };
    others.map(|broker| place(broker, draws.replica())).collect()
}
