//! Reports the health of the cluster, as seen by the controller: brokers, unhealthy partitions, causes and notes.

mod brokers;
mod guards;
mod held_disks;
mod limits;
mod losses;
mod majority;
mod partitions;
mod racks;
mod tally;
mod without;

use std::collections::{HashMap, HashSet};
use std::sync::Weak;
use std::time::{Duration, Instant};

use flowstone_coordination::metadata::table::{BrokerEntry, MetadataTable};
use flowstone_coordination::metadata::upgrade;
use flowstone_protocol::peer::DiskProbe;
use flowstone_protocol::{BrokerId, Error, ErrorCode, TopicPartition, advice, pb};
use futures::future::BoxFuture;

use self::partitions::Survey;
use self::tally::Tally;
use self::without::Evidence;
use super::causes::{Cause, Causes};
use super::mirror_health;
use super::moves::replicas_on;
use crate::access::{Caller, Operation, Resource};
use crate::clock::now;
use crate::cluster::broker_calls::{self as calls, Runs};
use crate::cluster::report::Reports;
use crate::cluster::slow_disks;
use crate::node::Node;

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
        caller: &'a Caller,
        calls::ClusterHealth(request): calls::ClusterHealth,
    ) -> BoxFuture<'a, Result<pb::ClusterHealthResponse, Error>> {
        Box::pin(async move {
            let (response, passing) = look(self, caller, &request, None).await?;
            if passing.is_empty() || request.without_broker_id.is_some() {
                return Ok(response);
            }
            tokio::time::sleep(SECOND_LOOK_AFTER).await;
            Ok(look(self, caller, &request, Some(&passing)).await?.0)
        })
    }
}

/// Asks the brokers once. Also returns the unhealthy partitions, if a hand-over of the leadership could explain each of
/// them: all its replicas run, but none serves as the leader yet, or the new leader has not heard from all. Such a
/// partition counts in a second look only if it is among `troubled_before`, and otherwise gets a note.
async fn look(
    node: &Node,
    caller: &Caller,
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
    let archive = async {
        let mut status = node.archive_watch.get().and_then(Weak::upgrade)?.status().await?;
        super::archive_health::hide_in_status(caller, &mut status);
        Some(status)
    };
    let (reports, archive) = tokio::join!(Reports::with_probes(node, alive, &[], Some(probe_age_max)), archive);
    let leaders = reports.working_leaders();
    let (rows, cut) = (reports.rows(), node.control.cut_links());
    let brokers = table.brokers().map(|broker| (broker.id, (broker.directory, broker.fenced))).collect();
    let survey = Survey { brokers, reports: &reports, rows: &rows, cut: &cut };
    let mut tally = Tally::default();
    let mut leads: HashMap<BrokerId, i32> = HashMap::new();
    for (topic, tp, entry) in table.entries() {
        let leader = leaders.get(&tp).copied();
        if let Some((broker, _)) = leader {
            *leads.entry(broker).or_default() += 1;
        }
        tally.add(&survey, (topic, tp, entry), leader, troubled_before);
    }
    let mirror_problems = mirror_health::problems(&table, now());
    let now = Instant::now();
    add_reported_causes(&mut tally.causes, node, &reports);
    add_broker_causes(&mut tally.causes, node, &table, &reports, now);
    tally.causes.advise_on_full_disks(|broker| held_disks::remedy(&table, broker));
    let mut notes = notes(node, &table, &reports);
    notes.extend(tally.take_notes());
    notes.extend(losses::notes(&table, caller));
    notes.extend(guards::notes(&table, caller));
    notes.extend(brokers::link_notes(cut.iter().copied().filter(|link| !tally.causes.names_link(*link))));
    let brokers = table
        .brokers()
        .map(|broker| broker_health(node, &table, broker, leads.get(&broker.id).copied().unwrap_or(0), &reports, now));
    let passing = tally.take_passing();
    let mut response = pb::ClusterHealthResponse {
        brokers: brokers.collect(),
        partitions: tally.listed,
        partitions_total: tally.total,
        under_replicated: tally.under_replicated,
        leaderless: tally.leaderless,
        controller_id: node.id.get(),
        causes: tally.causes.told(node.id, &node.lag_samples.trends(tally.lags, now)),
        archive,
        mirror_problems,
        notes,
        without: None,
        moving: Some(tally.moving),
        checked_age_ms: tally.checked.millis(),
        limits: Vec::new(),
        limits_missing: Vec::new(),
    };
    limits::add(&mut response, &table, &reports, caller);
    if let Some(stopped) = stopped {
        let full = table.brokers().filter(|broker| is_disk_full(node, broker, now));
        let full: Vec<BrokerId> = full.map(|broker| broker.id).collect();
        let evidence = Evidence { reports: &reports, rows: &rows, leaders: &leaders, full: &full };
        response.without = Some(evidence.check(&table, stopped));
    }
    Ok((response, passing))
}

/// Adds the causes that brokers report about their data directories.
fn add_reported_causes(causes: &mut Causes, node: &Node, reports: &Reports) {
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
        for awaited in report.awaited_broker_ids.iter().copied().map(BrokerId::new) {
            let is_alive = node.table.with(|table| table.broker(awaited).is_some_and(|known| !known.fenced));
            causes.holds(Cause::Awaited { awaited, waiting: broker, is_alive });
        }
    }
}

/// Adds the causes for brokers that do not answer, or whose disks are faulty or full.
fn add_broker_causes(causes: &mut Causes, node: &Node, table: &MetadataTable, reports: &Reports, now: Instant) {
    for broker in table.brokers() {
        let disk = reports.disk(broker.id);
        if let Some(cause) = Cause::of_disk(broker.id, disk).filter(|_| !broker.fenced && disk != DiskProbe::Stalls) {
            let is_unused = disk == DiskProbe::Hangs && replicas_on(table, broker.id) == 0;
            causes.holds(if is_unused { Cause::UnusedDiskHangs(broker.id) } else { cause });
        }
        if is_silent(reports, broker.id) {
            causes.holds(Cause::Unanswering(broker.id));
        }
        if is_disk_full(node, broker, now) {
            causes.holds(Cause::DiskFull(broker.id));
        }
    }
}

/// Returns whether a broker has not answered, and no hanging disk explains that.
fn is_silent(reports: &Reports, broker: BrokerId) -> bool {
    reports.silent.contains(&broker) && reports.disk(broker) != DiskProbe::Hangs
}

/// Returns what an operator should know, although it does not make the cluster unhealthy.
fn notes(node: &Node, table: &MetadataTable, reports: &Reports) -> Vec<pb::HealthNote> {
    let mut notes = racks::notes(table);
    let alive: Vec<&BrokerEntry> = table.brokers().map(|broker| &**broker).filter(|broker| !broker.fenced).collect();
    notes.extend(brokers::setup_notes(&alive));
    let upgrade = upgrade::summary(table, &node.control.hung_brokers());
    notes.extend(upgrade.map(|it| crate::health_notes::note("upgrade", it.what, it.remedy)));
    notes.extend(crate::cluster::unfit::notes(&node.control, table));
    notes.extend(slow_disks::health_note(&slow_disks::gather(&node.control, table)));
    notes.extend(crate::cluster::clocks::notes::of_cluster(&node.control.clocks));
    notes.extend(node.health_notes.gather(table));
    for broker in table.brokers() {
        let reported = reports.by_broker.get(&broker.id).into_iter().flat_map(|report| &report.notes);
        notes.extend(reported.map(|it| pb::HealthNote {
            broker_id: broker.id.get(),
            kind: it.kind.clone(),
            what: it.what.clone(),
            remedy: it.remedy.clone(),
            ..pb::HealthNote::default()
        }));
    }
    notes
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
    reports: &Reports,
    now: Instant,
) -> pb::BrokerHealth {
    let (is_silent, probed) = (is_silent(reports, broker.id), reports.disk(broker.id));
    let (silence, disk) = node.control.state.of(broker.id, now);
    let state = if broker.fenced { pb::BrokerState::Dead } else { pb::BrokerState::Alive };
    let is_here = broker.id == node.id;
    let mut detail = Vec::new();
    if is_silent && is_disk_full(node, broker, now) {
        detail.push("does not answer: a start cannot end without disk space".to_owned());
    } else if is_silent {
        // The broker's heartbeats still arrive. Its partitions may be healthy, although they are counted as partitions
        // without a leader.
        detail.push(
            advice!(
                stuck_broker_is_restarted,
                "does not answer broker {}, the controller: check the network between the two",
                node.id
            )
            .into(),
        );
    }
    if let Some(by) = node.control.state.detour(broker.id, now).filter(|_| !broker.fenced) {
        detail.push(
            advice!(
                cut_links_are_mended,
                "its heartbeats arrive only through broker {by}: check the network between it and broker {}",
                node.id
            )
            .into(),
        );
    }
    if is_disk_full(node, broker, now) {
        detail.push(
            advice!(
                full_disk_is_freed_by_lower_retention,
                "its disk is full: leadership moves to other brokers where possible; free some space"
            )
            .into(),
        );
    }
    if probed == DiskProbe::Hangs && !broker.fenced {
        detail.push("its disk hangs: leadership moves to other brokers where possible".to_owned());
    } else if disk.is_slow && slow_disks::gather(&node.control, table).stragglers().contains(&broker.id) {
        detail.push("its disk is slow: leadership moves to other brokers where possible".to_owned());
    }
    let replicas = replicas_on(table, broker.id);
    if broker.fenced && replicas == 0 {
        // A broker that was healed may return, as with its whole zone, and would be refused once it is decommissioned.
        detail.push(if broker.draining {
            advice!(
                dead_broker_and_its_dead_successor_are_replaced,
                "holds no replicas: `flowstone broker-admin decommission {}` removes it from the cluster",
                broker.id
            )
            .into()
        } else {
            advice!(move_to_a_dead_broker_is_cancelled, "is down and holds no replicas: it can return at any time")
                .into()
        });
    }
    pb::BrokerHealth {
        broker_id: broker.id.get(),
        state: state.into(),
        unreachable: is_silent,
        draining: broker.draining,
        address: broker.client_address.clone(),
        peer_address: broker.peer_address.clone(),
        rack: broker.rack.clone(),
        version: broker.version.clone(),
        replicas: replicas as i32,
        leaders,
        disk_free_bytes: if is_here { node.disk_space.free_bytes() } else { disk.free_bytes },
        disk_total_bytes: match is_here {
            true => node.disk_space.total_bytes().saturating_sub(node.disk_space.reserved_bytes()),
            false => disk.total_bytes.saturating_sub(disk.reserved_bytes),
        },
        http_url: reports.by_broker.get(&broker.id).map(|report| report.http_url.clone()).unwrap_or_default(),
        detail: detail.join("; "),
        maintenance_until_ms: table.autopilot().maintained.get(&broker.id).map(|until| until.get()),
        silent_ms: silence.map_or(-1, |silence| i64::try_from(silence.as_millis()).unwrap_or(i64::MAX)),
    }
}
