//! Builds the [`Model`] from the metadata, the reports and the moves under way.

use std::collections::HashMap;

use flowstone_coordination::metadata::ranking::{BrokerCondition, Ranking};
use flowstone_coordination::metadata::table::{METADATA_PARTITION, METADATA_TOPIC_ID};
use flowstone_protocol::{BrokerId, TopicPartition};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::Facts;
use super::ids::{ByDimension, ById, Dimension, HostId};
use super::model::{DISK_MARGIN, Disk, Host, Model, Part};
use crate::BYTES_FLOOR;
use crate::action::brokers;
use crate::watch::has_majority;

/// The floors for a plan that a person has asked for. Below them, differences are only those of idle logs.
const MANUAL_LOAD_FLOOR: f64 = 1_000.0;
const MANUAL_BYTES_FLOOR: f64 = (1 << 20) as f64;
/// Share of the disks from which sizes count even below the floor in bytes.
const DISK_SHARE_FLOOR: f64 = 0.02;
/// Share of the floor in bytes down to which sizes keep their weight. Sizes that wander across the floor would otherwise
/// let counts and sizes undo each other.
const BYTES_FLOOR_KEPT: f64 = 0.05;
/// Share of the mean partition below which a load or a size counts as 0. Such partitions even out the counts.
const LIGHT: f64 = 0.02;

/// Returns the model. `sizes` has fresh sizes if a person has asked for the plan.
pub(super) fn model<'a>(
    facts: &Facts<'a>,
    sizes: Option<&HashMap<TopicPartition, u64>>,
    copies_max: usize,
) -> Model<'a> {
    let mut model = Model {
        hosts: ById::with_capacity(facts.table.brokers().count()),
        parts: ById::with_capacity(facts.table.partition_count()),
        places: Vec::new(),
        rack_names: Vec::new(),
        is_manual: sizes.is_some(),
        disk_limit: facts.settings.disk_max() - DISK_MARGIN,
        weighs_bytes: false,
        mean_bytes: 0.0,
        drafts: Vec::new(),
        copies_left: copies_max,
        is_cut_short: false,
    };
    add_hosts(&mut model, facts);
    add_parts(&mut model, facts, sizes);
    weigh(&mut model, facts);
    if !is_injected(Bug::IgnoreMovesUnderWay) {
        count_moves(&mut model, facts, sizes);
    }
    model
}

fn add_hosts<'a>(model: &mut Model<'a>, facts: &Facts<'a>) {
    let mut racks: HashMap<&str, usize> = HashMap::new();
    let unfit = facts.usage.unfit_brokers(facts.table);
    for broker in facts.table.brokers() {
        let rack = *racks.entry(&broker.rack).or_insert_with(|| {
            model.rack_names.push(&broker.rack);
            model.rack_names.len() - 1
        });
        let disk = match facts.usage.disks.get(&broker.id) {
            Some(disk) => Disk {
                total: disk.total_bytes as f64,
                used: disk.total_bytes.saturating_sub(disk.free_bytes) as f64,
                is_full: disk.is_full,
                ..Disk::default()
            },
            None => Disk { is_uncertain: !model.is_manual, ..Disk::default() },
        };
        let is_shunned =
            !model.is_manual && (facts.watch.shunned.contains_key(&broker.id) || facts.watch.doubts_disk(broker.id));
        let condition = BrokerCondition::of(broker, &unfit).shunned(is_shunned);
        model.hosts.push(Host {
            id: broker.id,
            rack,
            condition,
            is_member: Ranking::Heal.admits(condition),
            leads: condition.may_lead(),
            receives: Ranking::Improve.admits(condition),
            disk,
            amount: ByDimension([0.0; 3]),
            capacity: ByDimension([1.0; 3]),
            held: Vec::new(),
        });
    }
}

fn add_parts<'a>(model: &mut Model<'a>, facts: &Facts<'a>, sizes: Option<&HashMap<TopicPartition, u64>>) {
    let Facts { table, loads, watch, times, .. } = *facts;
    let is_manual = model.is_manual;
    let ids = model.hosts.map(|host| host.id);
    // The data directory of each broker whose partitions may move.
    let steady = model.hosts.map(|host| {
        table.broker(host.id).filter(|_| host.condition.is_up() && !table.is_maintained(host.id)).map(|it| it.directory)
    });
    // A person's plan has no forecast, and ignores loads of which some are unknown.
    let forecast = if is_manual { 0.0 } else { times.forecast.as_secs_f64() };
    let has_loads = !is_manual || loads.silent(table, &times, facts.now).is_none();
    for topic in table.topics() {
        let (first, measures) = (model.parts.next_id(), loads.of_topic(topic.id));
        let is_metadata = topic.id == METADATA_TOPIC_ID;
        let may_have_losses = !table.archive().losses().is_empty() && table.is_archived(topic);
        for (number, (tp, entry)) in topic.entries().enumerate() {
            let start = model.places.len();
            let mut is_steady = !entry.is_changing();
            for place in entry.replicas() {
                let Some(host) = ids.find_sorted(&place.broker, |id| *id) else { break };
                is_steady &= steady[host] == Some(place.directory);
                model.places.push(host);
            }
            // An initial voter of the metadata may not have registered yet.
            if model.places.len() - start < entry.replicas().len() {
                model.places.truncate(start);
                continue;
            }
            // Every broker has the metadata, whether it votes or not.
            let measure = measures.get(number).copied().flatten().filter(|_| !is_metadata);
            let is_measured = measure.is_some() || is_metadata || is_manual || is_injected(Bug::PlanWithoutLoads);
            let measure = measure.unwrap_or_default();
            let (leader_load, follower_load) = match loads.has_weighed {
                _ if !has_loads => (0.0, 0.0),
                false if is_manual => (measure.leader_load, measure.follower_load),
                _ => measure.weighed,
            };
            let fresh_bytes = sizes.filter(|_| !is_metadata).and_then(|sizes| sizes.get(&tp).copied());
            let is_free = is_steady && (is_manual || !entry.is_pinned());
            let rests = !is_manual && watch.moved.contains_key(&tp);
            // The old replicas may have the last copy of records that the archive has lost, so a move would not end.
            let waits_for_archive = may_have_losses && table.archive().losses().may_concern(tp);
            model.parts.push(Part {
                topic,
                tp,
                entry,
                places: start..model.places.len(),
                siblings: first..first,
                bytes: fresh_bytes.unwrap_or(measure.bytes) as f64,
                growth: measure.growth * forecast,
                leader_load,
                follower_load: follower_load.min(leader_load),
                peak_load: measure.peak_load,
                size: 0.0,
                is_measured,
                may_move: is_free && is_measured && !waits_for_archive && !(is_metadata && is_manual),
                rests,
                may_reorder: is_free && !is_metadata && !rests && (is_manual || !watch.led.contains_key(&tp)),
                is_hot: false,
                draft: None,
            });
        }
        let end = model.parts.next_id();
        model.parts.tail_mut(first).iter_mut().for_each(|part| part.siblings.end = end);
    }
}

/// Turns loads and sizes into weights, and sums them up for each host.
fn weigh(model: &mut Model<'_>, facts: &Facts<'_>) {
    set_capacities(&mut model.hosts, Dimension::Load, |host| {
        facts.loads.heard(host.id).map_or(0.0, |heard| f64::from(heard.cores))
    });
    let mean_disk = set_capacities(&mut model.hosts, Dimension::Bytes, |host| host.disk.total);

    let members = model.hosts.iter().filter(|host| host.is_member).count().max(1) as f64;
    let (mut load, mut bytes, mut leader_load) = (0.0, 0.0, 0.0);
    for part in model.parts.iter() {
        let replicas = part.places.len() as f64;
        load += (part.leader_load + part.follower_load * (replicas - 1.0)) / members;
        bytes += part.bytes * replicas / members;
        leader_load += part.leader_load / model.parts.len() as f64;
        model.mean_bytes += part.bytes / model.parts.len() as f64;
    }
    // `Loads` has applied the autopilot's own floor.
    let weighs_load = if facts.loads.has_weighed { load > 0.0 } else { load >= MANUAL_LOAD_FLOOR };
    let floor = if model.is_manual { MANUAL_BYTES_FLOOR } else { BYTES_FLOOR };
    let floor = mean_disk.map_or(floor, |disk| floor.min(disk * DISK_SHARE_FLOOR));
    model.weighs_bytes = bytes >= if facts.watch.weighs_bytes { floor * BYTES_FLOOR_KEPT } else { floor };
    for index in model.parts.ids() {
        let part = &mut model.parts[index];
        let load_counts = weighs_load && part.leader_load >= LIGHT * leader_load;
        if !weighs_load || part.peak_load < LIGHT * leader_load {
            part.peak_load = 0.0;
        }
        let per_load = if load_counts { 1.0 / load } else { 0.0 };
        part.leader_load *= per_load;
        part.follower_load *= per_load;
        if model.weighs_bytes && part.bytes >= LIGHT * model.mean_bytes {
            part.size = part.bytes / bytes;
        }
        for (position, host) in model.places[part.places.clone()].iter().enumerate() {
            let host = &mut model.hosts[*host];
            host.add(1.0, part.weight(position));
            host.disk.growth += part.growth;
            host.held.push(index);
        }
    }
}

/// Sets the capacities in one dimension. A host whose `size` is 0 gets the mean. Returns the mean of the known sizes.
fn set_capacities(hosts: &mut ById<HostId, Host>, dimension: Dimension, size: impl Fn(&Host) -> f64) -> Option<f64> {
    let known: Vec<f64> = hosts.iter().filter(|host| host.is_member).map(&size).filter(|size| *size > 0.0).collect();
    let mean = (!known.is_empty()).then(|| known.iter().sum::<f64>() / known.len() as f64)?;
    for host in hosts.ids() {
        let size = size(&hosts[host]);
        if size > 0.0 {
            hosts[host].capacity[dimension] = size / mean;
        }
    }
    Some(mean)
}

/// Notes on each disk what the moves under way will write and delete, and those that the disk may not show yet.
fn count_moves(model: &mut Model<'_>, facts: &Facts<'_>, sizes: Option<&HashMap<TopicPartition, u64>>) {
    let mut count = |tp: TopicPartition, joining: &[BrokerId], leaving: &[BrokerId], may_copy: bool| {
        let bytes = sizes.and_then(|sizes| sizes.get(&tp).copied()).or_else(|| facts.loads.bytes(tp));
        let is_unknown = bytes.is_none() && may_copy && !model.is_manual && !is_injected(Bug::PlanWithoutLoads);
        for broker in joining.iter().chain(leaving).filter(|_| tp != METADATA_PARTITION) {
            let Some(host) = model.host(*broker) else { continue };
            let (disk, bytes) = (&mut model.hosts[host].disk, bytes.unwrap_or(0));
            if joining.contains(broker) {
                disk.incoming += bytes.saturating_sub(facts.loads.copied(*broker, tp)) as f64;
                disk.is_uncertain |= is_unknown;
            } else {
                disk.leaving += bytes as f64;
            }
        }
    };
    for (tp, entry) in facts.table.changing() {
        let joining: Vec<BrokerId> = entry.joining().map(|place| place.broker).collect();
        // A partition without a majority has no leader that could report its size, or send its records.
        count(tp, &joining, &brokers(entry.leaving()), has_majority(facts.table, &facts.usage.unfit, entry));
    }
    for (tp, flight, _) in &facts.watch.landed {
        count(*tp, &flight.joining, &flight.leaving, false);
    }
}
