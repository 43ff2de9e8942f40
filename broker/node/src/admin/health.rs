//! Reports the health of the cluster, as seen by the controller: brokers, unhealthy partitions, causes and notes.

mod brokers;
mod majority;
mod partitions;
mod racks;
mod without;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Weak;
use std::time::{Duration, Instant};

use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::change::PartitionEntry;
use flowstone_coordination::metadata::table::{BrokerEntry, MetadataTable, Topic};
use flowstone_coordination::metadata::upgrade;
use flowstone_protocol::peer::DiskProbe;
use flowstone_protocol::{BrokerId, Error, ErrorCode, TopicPartition, pb};
use flowstone_storage::feature_level::JOINT_CHANGES;
use futures::future::BoxFuture;

use self::partitions::{Survey, is_moving};
use self::without::Evidence;
use super::causes::{Cause, Causes};
use super::mirror_health;
use crate::access::{Caller, Operation, Resource};
use crate::clock::now;
use crate::cluster::broker_calls::{self as calls, Runs};
use crate::cluster::report::{Reports, Rows};
use crate::health_notes::Concerned;
use crate::lag_trend::Lags;
use crate::node::Node;

/// Maximum number of unhealthy partitions that one response lists.
const UNHEALTHY_MAX: usize = 1000;
/// Maximum age of the brokers' disk probes in a report. The question whether a broker can be stopped gets new ones.
const PROBE_AGE_MAX: Duration = Duration::from_secs(1);
/// Time in which a hand-over of a leadership ends. Balancing makes them all day.
const SECOND_LOOK_AFTER: Duration = Duration::from_millis(500);

pub async fn health(
    node: &Node,
    caller: &Caller,
    request: pb::ClusterHealthRequest,
) -> Result<pb::ClusterHealthResponse, Error> {
    caller.check(Operation::Describe, Resource::Cluster)?;
    node.control.run(node, caller, calls::ClusterHealth(request)).await
}

impl Runs<calls::ClusterHealth> for Node {
    /// Builds the cluster's health report. Runs on the controller, which knows when each broker last sent a heartbeat
    /// and asks the live brokers for the status of their replicas.
    fn run<'a>(
        &'a self,
        _caller: &'a Caller,
        calls::ClusterHealth(request): calls::ClusterHealth,
    ) -> BoxFuture<'a, Result<pb::ClusterHealthResponse, Error>> {
        Box::pin(async move {
            let (response, passing) = look(self, &request, None).await?;
            if passing.is_empty() || request.without_broker_id.is_some() {
                return Ok(response);
            }
            tokio::time::sleep(SECOND_LOOK_AFTER).await;
            Ok(look(self, &request, Some(&passing)).await?.0)
        })
    }
}

/// Asks the brokers once. Also returns the unhealthy partitions, if a hand-over of the leadership could explain each of
/// them: all its replicas run, but none serves as the leader yet, or the new leader has not heard from all. Such a
/// partition counts in a second look only if it is among `troubled_before`.
async fn look(
    node: &Node,
    request: &pb::ClusterHealthRequest,
    troubled_before: Option<&HashSet<TopicPartition>>,
) -> Result<(pb::ClusterHealthResponse, HashSet<TopicPartition>), Error> {
    if !node.control.leads() {
        return Err(node.control.not_controller());
    }
    // Copies the table, so that the loop over all partitions does not hold the table's lock, which every reader
    // needs.
    let table = node.table.with(MetadataTable::clone);
    let stopped = request.without_broker_id.map(BrokerId::new);
    if let Some(unknown) = stopped.filter(|broker| table.broker(*broker).is_none()) {
        let text = format!("there is no broker {unknown}; `flowstone broker-admin list` shows the brokers");
        return Err(Error::new(ErrorCode::InvalidRequest, text));
    }
    let probe_age_max = if stopped.is_some() { Duration::ZERO } else { PROBE_AGE_MAX };
    let alive = table.brokers().filter(|broker| !broker.fenced).map(|broker| broker.id);
    let archive = async { node.archive_watch.get().and_then(Weak::upgrade)?.status().await };
    let (reports, archive) = tokio::join!(Reports::with_probes(node, alive, &[], Some(probe_age_max)), archive);
    let leaders = reports.working_leaders();
    let mut leads: HashMap<BrokerId, i32> = HashMap::new();
    for (leader, _) in leaders.values() {
        *leads.entry(*leader).or_default() += 1;
    }
    let mut response = pb::ClusterHealthResponse {
        brokers: Vec::new(),
        partitions: Vec::new(),
        partitions_total: 0,
        under_replicated: 0,
        leaderless: 0,
        controller_id: node.id.get(),
        causes: Vec::new(),
        archive,
        mirror_problems: mirror_health::problems(&table, now()),
        notes: notes(node, &table, &reports),
        without: None,
        moving: None,
    };
    let mut causes = Causes::default();
    let rows = reports.rows();
    let cut = node.control.cut_links();
    let is_joint = table.feature_level() >= JOINT_CHANGES.cast_signed();
    let brokers = table.brokers().map(|broker| (broker.id, (broker.directory, broker.fenced))).collect();
    let survey = Survey { brokers, reports: &reports, rows: &rows, cut: &cut, is_joint };
    let (mut moving, mut lags) = (0, Lags::new());
    let (mut troubled, mut may_all_pass) = (HashSet::new(), true);
    let mut stalled: BTreeMap<(BrokerId, Cause), (String, Concerned)> = BTreeMap::new();
    for (topic, tp, entry) in table.entries() {
        response.partitions_total += 1;
        let leader = leaders.get(&tp).copied();
        if let Some((broker, report)) = leader
            && report.error.as_ref().is_some_and(|error| error.code() == ErrorCode::DiskFull)
        {
            // The partition has all its replicas, but cannot be written to.
            causes.concern([(Cause::DiskFull(broker), String::new())], false);
        }
        add_damage(&mut causes, &rows, topic, tp, entry);
        moving += i32::from(is_moving(entry, leader.map(|(_, report)| report)));
        if let Some((leader, _)) = leader {
            for (target, cause, why) in survey.stalled_targets((tp, entry), leader) {
                let (_, concerned) = stalled.entry((target, cause)).or_insert((why, Concerned::default()));
                concerned.add(&topic.name, tp.partition);
            }
        }
        let Some(problem) = survey.problem(&topic.name, (tp, entry), leader) else { continue };
        let may_pass = problem.causes.iter().all(|(cause, _)| matches!(cause, Cause::Behind(_)));
        if may_pass && troubled_before.is_some_and(|before| !before.contains(&tp)) {
            continue;
        }
        troubled.insert(tp);
        may_all_pass &= may_pass;
        lags.extend(problem.lags.iter().map(|(place, lag)| ((place.broker, place.replica), *lag)));
        if problem.needs_dead_brokers {
            causes.cost_majority(problem.causes.iter().map(|(cause, _)| *cause));
        }
        let unhealthy = problem.health;
        let is_leaderless = unhealthy.problem() == pb::PartitionProblem::Leaderless;
        causes.concern(problem.causes, is_leaderless);
        if is_leaderless && topic.coordinated() == Some(InternalTopic::Schemas) {
            let what = "the schema registry does not answer, because `__schemas` has no leader";
            let remedy = "start its brokers, or see `flowstone partition recover __schemas --dry-run`";
            response.notes.push(crate::health_notes::note("schemas", what, remedy));
        }
        match unhealthy.problem() {
            pb::PartitionProblem::Leaderless => response.leaderless += 1,
            _ => response.under_replicated += 1,
        }
        if response.partitions.len() < UNHEALTHY_MAX {
            response.partitions.push(unhealthy);
        }
    }
    for (&broker, report) in &reports.by_broker {
        if report.diverged_replicas > 0 {
            causes.holds(Cause::Diverged(broker, report.diverged_replicas));
        }
        if report.is_disk_full {
            causes.holds(Cause::DiskFull(broker));
            // A single broker sends no heartbeat that would correct this later.
            if broker != node.id {
                node.control.state.found_full(broker, report.disk_free_bytes, report.disk_total_bytes);
            }
        }
        if report.is_outdated {
            causes.holds(Cause::Outdated(broker));
        }
    }
    let now = Instant::now();
    response.brokers = table
        .brokers()
        .map(|broker| {
            let leaders = leads.get(&broker.id).copied().unwrap_or(0);
            let disk = reports.disk(broker.id);
            let is_silent = reports.silent.contains(&broker.id) && disk != DiskProbe::Hangs;
            if let Some(cause) = Cause::of_disk(broker.id, disk).filter(|_| !broker.fenced && disk != DiskProbe::Stalls)
            {
                let is_unused = disk == DiskProbe::Hangs
                    && table.entries().all(|(_, _, entry)| entry.places().all(|it| it.broker != broker.id));
                causes.holds(if is_unused { Cause::UnusedDiskHangs(broker.id) } else { cause });
            }
            if is_silent {
                causes.holds(Cause::Unanswering(broker.id));
            }
            if is_disk_full(node, broker, now) {
                causes.holds(Cause::DiskFull(broker.id));
            }
            broker_health(node, &table, broker, leaders, is_silent, disk, now)
        })
        .collect();
    response.moving = Some(moving);
    let stalled = stalled.into_iter().map(|((target, _), (why, concerned))| stalled_note(target, &why, concerned));
    response.notes.extend(stalled);
    response.notes.extend(brokers::link_notes(cut.iter().copied().filter(|link| !causes.names_link(*link))));
    response.causes = causes.told(node.id, &node.lag_samples.trends(lags, now));
    if let Some(stopped) = stopped {
        let full = table.brokers().filter(|broker| is_disk_full(node, broker, now));
        let full: Vec<BrokerId> = full.map(|broker| broker.id).collect();
        let evidence = Evidence { reports: &reports, rows: &rows, leaders: &leaders, full: &full, is_joint };
        response.without = Some(evidence.check(&table, stopped)?);
    }
    Ok((response, if may_all_pass { troubled } else { HashSet::new() }))
}

/// Returns what an operator should know, although it does not make the cluster unhealthy.
fn notes(node: &Node, table: &MetadataTable, reports: &Reports) -> Vec<pb::HealthNote> {
    let mut notes = racks::notes(table);
    let alive: Vec<&BrokerEntry> = table.brokers().map(|broker| &**broker).filter(|broker| !broker.fenced).collect();
    notes.extend(brokers::setup_notes(&alive));
    let upgrade = upgrade::summary(table, &node.control.hung_brokers());
    notes.extend(upgrade.map(|it| crate::health_notes::note("upgrade", it.what, it.remedy)));
    notes.extend(crate::cluster::unfit::notes(&node.control, table));
    notes.extend(node.health_notes.gather(table));
    for broker in table.brokers() {
        let reported = reports.by_broker.get(&broker.id).into_iter().flat_map(|report| &report.notes);
        notes.extend(reported.map(|it| pb::HealthNote {
            broker_id: broker.id.get(),
            ..crate::health_notes::note(&it.kind, &it.what, &it.remedy)
        }));
    }
    notes
}

/// Returns the note about moves that wait for the broker `target`, which has the fault `why`.
fn stalled_note(target: BrokerId, why: &str, concerned: Concerned) -> pb::HealthNote {
    let remedy = "repair that, or give the moves up with `flowstone partition cancel-move`";
    let note = concerned.note("moves", |named| format!("{named} cannot move to broker {target}: {why}"), remedy);
    pb::HealthNote { broker_id: target.get(), ..note }
}

/// Adds the causes for replicas of a partition that run, but cannot read all of its records.
fn add_damage(causes: &mut Causes, rows: &Rows<'_>, topic: &Topic, tp: TopicPartition, entry: &PartitionEntry) {
    let (name, number) = (&topic.name, tp.partition);
    for place in entry.places() {
        let Some(row) = rows.of(tp, place) else { continue };
        if let Some(offset) = row.unreadable_offset {
            causes.names(Cause::Unreadable(place.broker), &format!("{name}/{number} at offset {offset}"));
        }
        if row.lacks_first_segments {
            let named = format!("{name}/{number} below offset {}", row.log_start);
            causes.names(Cause::FirstSegmentsMissing(place.broker), &named);
        }
    }
}

/// Returns whether the disk of a running broker is full.
fn is_disk_full(node: &Node, broker: &BrokerEntry, now: Instant) -> bool {
    // A single broker sends no heartbeats, so this reads the state of its own disk.
    let is_full_here = broker.id == node.id && node.disk_space.is_full();
    is_full_here || (!broker.fenced && node.control.state.of(broker.id, now).1.is_full)
}

fn broker_health(
    node: &Node,
    table: &MetadataTable,
    broker: &BrokerEntry,
    leaders: i32,
    is_silent: bool,
    probed: DiskProbe,
    now: Instant,
) -> pb::BrokerHealth {
    let (silence, disk) = node.control.state.of(broker.id, now);
    let state = if broker.fenced { pb::BrokerState::Dead } else { pb::BrokerState::Alive };
    let is_here = broker.id == node.id;
    let mut detail = Vec::new();
    if is_silent && is_disk_full(node, broker, now) {
        detail.push("does not answer: a start cannot end without disk space".to_owned());
    } else if is_silent {
        // The broker's heartbeats still arrive. Its partitions may be healthy, although they are counted as partitions
        // without a leader.
        detail.push(format!("does not answer broker {}, the controller: check the network between the two", node.id));
    }
    if let Some(by) = node.control.state.detour(broker.id, now) {
        detail.push(format!(
            "its heartbeats arrive only through broker {by}: check the network between it and broker {}",
            node.id
        ));
    }
    if is_disk_full(node, broker, now) {
        detail.push("its disk is full: leadership moves to other brokers where possible; free some space".to_owned());
    }
    if probed == DiskProbe::Hangs && !broker.fenced {
        detail.push("its disk hangs: leadership moves to other brokers where possible".to_owned());
    } else if disk.is_slow && !broker.fenced {
        detail.push("its disk is slow: leadership moves to other brokers where possible".to_owned());
    }
    let load = table.load(broker.id);
    if broker.fenced && load.replicas == 0 && load.leaving == 0 {
        // A broker that was healed may return, as with its whole zone, and would be refused once it is decommissioned.
        detail.push(if broker.draining {
            format!(
                "holds no replicas: `flowstone broker-admin decommission {}` removes it from the cluster",
                broker.id
            )
        } else {
            "is down and holds no replicas: it can return at any time".to_owned()
        });
    }
    pb::BrokerHealth {
        broker_id: broker.id.get(),
        state: state.into(),
        draining: broker.draining,
        address: broker.client_address.clone(),
        peer_address: broker.peer_address.clone(),
        rack: broker.rack.clone(),
        version: broker.version.clone(),
        replicas: table.load(broker.id).replicas as i32,
        leaders,
        disk_free_bytes: if is_here { node.disk_space.free_bytes() } else { disk.free_bytes },
        disk_total_bytes: if is_here { node.disk_space.total_bytes() } else { disk.total_bytes },
        detail: detail.join("; "),
        maintenance_until_ms: table.autopilot().maintained.get(&broker.id).map(|until| until.get()),
        silent_ms: silence.map_or(-1, |silence| i64::try_from(silence.as_millis()).unwrap_or(i64::MAX)),
    }
}
