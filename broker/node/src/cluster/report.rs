//! Collects the status of replicas (role, offsets, health) from this broker and from others, for admin requests.

mod folders;

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use flowstone_broker_net::sockets::refusals::Finding;
use flowstone_coordination::metadata::change::{PartitionEntry, ReplicaLocation};
use flowstone_coordination::metadata::lacking::lacking;
use flowstone_protocol::peer::{BrokerNote, DiskProbe, MemberReport, ReplicaReport, ReportRequest, ReportResponse};
use flowstone_protocol::{BrokerId, Error, ErrorCode, PartitionId, TopicId, TopicPartition};
use flowstone_replication::{Health, Role};
use flowstone_storage::error::names_full_disk;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};

use crate::disk_watch::is_stuck;
use crate::limit_uses;
use crate::node::Node;
use crate::partitions::calls::group;
use crate::partitions::open::{LocalReplica, OpenPartition};
use crate::partitions::unassigned_files::SetAside;

/// Timeout for asking a broker for the status of its replicas. A broker that takes longer counts as unresponsive.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Timeout for asking a local replica for the status of its Raft group. After a timeout the replica is described
/// without that status, so that one faulty disk does not hold up the admin request.
const GROUP_MAX: Duration = Duration::from_millis(200);
/// Timeout for measuring the free disk space. After a timeout, the periodic measurement counts.
const MEASURE_MAX: Duration = Duration::from_secs(1);
/// Role name reported for a replica whose log is being opened.
const OPENING: &str = "opening";
/// Role name reported for a replica that is receiving a snapshot transfer from another broker.
pub(crate) const PULLING: &str = "pulling";
/// Text shown in a status report in place of the Raft role if the replica could not be opened.
const FAILED: &str = "failed";
/// Maximum number of Raft groups whose status is requested in parallel.
const AT_ONCE: usize = 64;

/// Returns the status of this broker's replicas of `topics`, or of all its replicas if `topics` is empty. With
/// `only`, it has that partition of each topic. With `probe_age_max`, the state of the disk is that of a probe which is
/// no older.
#[inline(never)]
pub(crate) fn of_this_broker<'a>(
    node: &'a Node,
    topics: &'a [TopicId],
    only: Option<PartitionId>,
    probe_age_max: Option<Duration>,
) -> BoxFuture<'a, ReportResponse> {
    Box::pin(async move {
        let disk = match probe_age_max {
            Some(age_max) => node.control.disk.probed(age_max).await,
            None => node.control.disk.state(),
        };
        // A disk that works only now and then has not recovered with one good probe.
        let disk = if node.control.disk.fails() && !is_stuck(disk) { DiskProbe::Fails } else { disk };
        // If the disk blocks the replicas' threads, waiting for each group would make the whole report late.
        let gives_up = is_stuck(disk).then(AtomicBool::default);
        let gives_up = gives_up.as_ref();
        let wanted: HashSet<TopicId> = topics.iter().copied().collect();
        let slots: Vec<(TopicPartition, LocalReplica)> = match only {
            Some(partition) => {
                let named = wanted.into_iter().map(|topic| TopicPartition { topic, partition });
                named.filter_map(|tp| Some((tp, node.replicas.get(tp)?))).collect()
            }
            None if wanted.is_empty() => node.replicas.all(),
            // A description of one topic must not visit the replicas of all others.
            None => {
                let topics: Vec<_> = node
                    .table
                    .with(|table| wanted.iter().filter_map(|id| table.topic_or_deleted(*id).cloned()).collect());
                let partitions = topics.iter().flat_map(|topic| topic.entries());
                partitions.filter_map(|(tp, _)| Some((tp, node.replicas.get(tp)?))).collect()
            }
        };
        let mut replicas: Vec<ReplicaReport> = stream::iter(slots)
            .map(|(tp, slot)| async move {
                match slot {
                    LocalReplica::Open(partition) => Some(of_replica(&partition, gives_up).await),
                    LocalReplica::Failed(error) | LocalReplica::Refused(error) => Some(ReplicaReport {
                        topic_id: tp.topic.to_bytes().to_vec().into(),
                        partition: tp.partition.get(),
                        role: FAILED.to_owned(),
                        error: Some(error.to_detail()),
                        ..ReplicaReport::default()
                    }),
                    LocalReplica::Opening => None,
                }
            })
            .buffer_unordered(AT_ONCE)
            .filter_map(std::future::ready)
            .collect()
            .await;
        // Only the health and the list of partitions ask for a probe. A faulty disk is reported as such.
        if probe_age_max.is_some() && disk == DiskProbe::Works {
            folders::mark_gone(node, &mut replicas).await;
        }
        // A disk that hangs would keep a thread for each report.
        let set_aside = if topics.is_empty() && disk != DiskProbe::Hangs {
            let data_dir = node.config.node.data_dir.clone();
            tokio::task::spawn_blocking(move || SetAside::count(&data_dir)).await.unwrap_or_default()
        } else {
            SetAside::default()
        };
        let wants_newest = probe_age_max == Some(Duration::ZERO) && !is_stuck(disk);
        let is_disk_full = node.disk_space.is_full() || (wants_newest && has_just_filled(node).await);
        let is_for_health = topics.is_empty() && probe_age_max.is_some();
        let limits = if is_for_health { limit_uses::report(node).await } else { Vec::new() };
        ReportResponse {
            limits,
            replicas,
            is_disk_full,
            http_url: node.http_url.get().cloned().unwrap_or_default(),
            disk_free_bytes: node.disk_space.free_bytes(),
            disk_total_bytes: node.disk_space.total_bytes(),
            is_outdated: node.control.book.generations().is_outdated(),
            awaited_broker_ids: node
                .control
                .book
                .generations()
                .doubt
                .awaited()
                .into_iter()
                .map(BrokerId::get)
                .collect(),
            diverged_replicas: set_aside.diverged,
            disk: disk.into(),
            notes: if topics.is_empty() { notes(node, &set_aside) } else { Vec::new() },
        }
    })
}

/// Returns what this broker has to say about itself in the health.
fn notes(node: &Node, set_aside: &SetAside) -> Vec<BrokerNote> {
    let mut notes = refused_connections(node);
    notes.extend(set_aside.note(node.id));
    notes.extend(super::clocks::notes::reported(&node.control.clocks, node.id));
    notes.extend(node.vanished.note(node.id));
    notes.extend(node.health_notes.own());
    notes
}

/// Returns a note for each reason for which this broker has refused connections of clients lately.
fn refused_connections(node: &Node) -> Vec<BrokerNote> {
    let findings = node.metrics.connections.refusals.findings(Instant::now()).into_iter();
    let note = |Finding { what, remedy }| BrokerNote {
        kind: "connections".to_owned(),
        what: format!("broker {} {what}", node.id),
        remedy,
    };
    findings.map(note).collect()
}

/// Measures whether the disk is full. The periodic measurement may be half a second old.
async fn has_just_filled(node: &Node) -> bool {
    let data_dir = node.config.node.data_dir.clone();
    let measuring = tokio::task::spawn_blocking(move || rustix::fs::statvfs(&data_dir));
    let Ok(Ok(Ok(stat))) = tokio::time::timeout(MEASURE_MAX, measuring).await else { return false };
    stat.f_bavail.saturating_mul(stat.f_frsize) < node.config.storage.free_bytes_min
}

/// Describes one replica. With `gives_up`, no further Raft group is asked for its status once one has not answered.
async fn of_replica(partition: &OpenPartition, gives_up: Option<&AtomicBool>) -> ReplicaReport {
    let status = partition.replica.status();
    let compared = partition.replica.compared();
    // `None` is the lowest value, so the time is unknown unless both are known.
    let checked_at = partition.replica.checked_at().min(compared.at);
    let mut report = ReplicaReport {
        topic_id: partition.tp.topic.to_bytes().to_vec().into(),
        partition: partition.tp.partition.get(),
        replica_id: partition.replica_id.get(),
        role: role(status.role).to_owned(),
        term: status.term.get(),
        log_start: status.log_start.get(),
        high_watermark: status.high_watermark.get(),
        end_offset: status.end_offset.get(),
        log_bytes: status.size_bytes,
        records: status.records,
        error: health_error(&status.health).map(|error| error.with_topic(&*partition.topic).to_detail()),
        members: Vec::new(),
        pulled_bytes: 0,
        pull_bytes_total: 0,
        local_start: status.archive.map(|archive| archive.local_start.get()),
        archived_end: status.archived_end().map(|end| end.get()),
        archived_bytes: status.archive.map_or(0, |archive| archive.stored_bytes),
        last_term: 0,
        last_index: 0,
        unreadable_offset: partition.replica.unreadable().map(|offsets| offsets.start().get()),
        checked_age_ms: checked_at.and_then(|at| at.elapsed().as_millis().try_into().ok()),
        disputed_offset: compared.disputed.map(|offset| offset.get()),
        lacks_first_segments: partition.replica.lacks_first_segments(),
        outgoing_replica_ids: Vec::new(),
    };
    // A recovery compares the log of such a replica with the newest backup.
    let may_survive = status.archive.is_some() && (status.leader.is_none() || status.role == Role::Learner);
    let may_be_blocked = status.is_voter && status.leader.is_none();
    if !may_survive && !may_be_blocked && !matches!(status.role, Role::Leader | Role::Pulling) {
        return report;
    }
    if gives_up.is_some_and(|has_given_up| has_given_up.load(Ordering::Relaxed)) {
        return report;
    }
    let answer = tokio::time::timeout(GROUP_MAX, group(&partition.replica)).await;
    if let Some(has_given_up) = gives_up {
        has_given_up.fetch_or(answer.is_err(), Ordering::Relaxed);
    }
    // The replica may have been closed meanwhile. It is then reported without its group's members.
    if let Ok(Ok(view)) = answer {
        // A joint group still needs a majority of its old voters, so a new one does not count as a voter yet.
        let is_new = |replica| view.membership.is_joint() && !view.membership.outgoing.contains(&replica);
        report.members = view
            .members
            .iter()
            .map(|member| MemberReport {
                replica_id: member.replica.get(),
                is_learner: member.is_learner || is_new(member.replica),
                matched_index: member.matched.get(),
                is_active: member.is_active,
                in_sync: member.in_sync,
                lag_entries: member.lag_entries,
            })
            .collect();
        (report.pulled_bytes, report.pull_bytes_total) = view.pulled.unwrap_or_default();
        if status.role == Role::Pulling && view.pulled.is_some() {
            report.log_bytes = view.installed_bytes;
        }
        if may_be_blocked {
            report.outgoing_replica_ids = view.membership.outgoing.iter().map(|replica| replica.get()).collect();
        }
        (report.last_term, report.last_index) = (view.last_term.get(), view.last.get());
    }
    report
}

fn role(role: Role) -> &'static str {
    match role {
        Role::Opening => OPENING,
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Elected => "elected",
        Role::Leader => "leader",
        Role::Learner => "learner",
        Role::Pulling => PULLING,
    }
}

/// Returns the error that prevents a replica from working. `None` if the replica is healthy.
pub(crate) fn health_error(health: &Health) -> Option<Error> {
    match health {
        Health::Ok => None,
        Health::DiskFull => Some(Error::new(
            ErrorCode::DiskFull,
            "the disk is full: the partition is read-only; free disk space, or lower retention",
        )),
        Health::Failed { message } if names_full_disk(message) => {
            Some(Error::new(ErrorCode::DiskFull, message.clone()))
        }
        Health::Failed { message } => Some(Error::new(ErrorCode::StorageFailed, message.clone())),
        Health::Quarantined { message } => Some(Error::new(ErrorCode::Quarantined, message.clone())),
        Health::Lost { message, .. } => Some(Error::new(
            ErrorCode::Quarantined,
            format!("{message}; it is replaced automatically while the partition has a majority"),
        )),
    }
}

/// Status of replicas (role, offsets, health), collected from several brokers.
#[derive(Debug, Default)]
pub struct Reports {
    pub(crate) by_broker: HashMap<BrokerId, ReportResponse>,
    /// Brokers that did not answer in time.
    pub silent: Vec<BrokerId>,
    /// Brokers whose disks hang: by their answers, or else by their heartbeats.
    pub hung: Vec<BrokerId>,
}

impl Reports {
    /// Asks `brokers` in parallel for the status of their replicas of `topics`, or of all topics if `topics` is empty.
    /// Skips brokers that the controller has fenced.
    pub async fn of(node: &Node, brokers: impl IntoIterator<Item = BrokerId>, topics: &[TopicId]) -> Self {
        Self::ask(node, brokers, topics, None, None).await
    }

    /// Like [`Self::of`], for one partition.
    pub(crate) async fn of_partition(node: &Node, brokers: Vec<BrokerId>, tp: TopicPartition) -> Self {
        Self::ask(node, brokers, &[tp.topic], Some(tp.partition), None).await
    }

    /// Like [`Self::of`]. With `probe_age_max`, each broker probes its disk unless it has done so within that time.
    pub(crate) async fn with_probes(
        node: &Node,
        brokers: impl IntoIterator<Item = BrokerId>,
        topics: &[TopicId],
        probe_age_max: Option<Duration>,
    ) -> Self {
        Self::ask(node, brokers, topics, None, probe_age_max).await
    }

    async fn ask(
        node: &Node,
        brokers: impl IntoIterator<Item = BrokerId>,
        topics: &[TopicId],
        only: Option<PartitionId>,
        probe_age_max: Option<Duration>,
    ) -> Self {
        // A fenced broker would only use up the timeout.
        let is_up =
            |broker: &BrokerId| node.table.with(|table| table.broker(*broker).is_some_and(|known| !known.fenced));
        let brokers: HashSet<BrokerId> =
            brokers.into_iter().filter(|broker| *broker == node.id || is_up(broker)).collect();
        let asked = brokers.into_iter().map(|broker| async move {
            if broker == node.id {
                return Ok((broker, of_this_broker(node, topics, only, probe_age_max).await));
            }
            let request = ReportRequest {
                caller: None,
                partition: only.map(PartitionId::get),
                topic_ids: topics.iter().map(|topic| topic.to_bytes().to_vec().into()).collect(),
                probe_age_ms_max: probe_age_max.map(|age| u32::try_from(age.as_millis()).unwrap_or(u32::MAX)),
            };
            match node.control.peers.report(broker, request, ANSWER_MAX).await {
                Ok(report) => Ok((broker, report)),
                Err(error) => {
                    tracing::debug!(%broker, %error, "cannot get the replica status of a broker");
                    Err(broker)
                }
            }
        });
        let mut reports = Self::default();
        for answer in futures::future::join_all(asked).await {
            match answer {
                Ok((broker, report)) => drop(reports.by_broker.insert(broker, report)),
                Err(broker) => reports.silent.push(broker),
            }
        }
        let unasked = node.control.hung_brokers().into_iter().filter(|broker| !reports.by_broker.contains_key(broker));
        let answered = reports.by_broker.iter().filter(|(_, report)| report.disk() == DiskProbe::Hangs);
        let hung = unasked.chain(answered.map(|(broker, _)| *broker)).collect();
        Self { hung, ..reports }
    }

    /// Returns the state of a broker's disk. It is unspecified if the broker has not answered.
    pub(crate) fn disk(&self, broker: BrokerId) -> DiskProbe {
        if self.hung.contains(&broker) {
            return DiskProbe::Hangs;
        }
        self.by_broker.get(&broker).map_or(DiskProbe::Unspecified, ReportResponse::disk)
    }

    /// Iterates over all reported replicas.
    pub fn replicas(&self) -> impl Iterator<Item = (BrokerId, TopicPartition, &ReplicaReport)> {
        self.by_broker.iter().flat_map(|(broker, report)| {
            let rows = report.replicas.iter();
            rows.filter_map(|row| Some((*broker, TopicPartition::from_fields(&row.topic_id, row.partition)?, row)))
        })
    }

    /// Builds an index for looking up a replica's status by broker, partition and replica id.
    pub fn rows(&self) -> Rows<'_> {
        let rows = self.replicas().map(|(broker, tp, row)| ((broker, tp, row.replica_id), row)).collect();
        Rows { answered: &self.by_broker, hung: &self.hung, rows }
    }

    /// Returns, for each partition, the leading broker and the status of its replica. If several replicas claim to lead
    /// a partition, the one with the highest term wins.
    pub fn leaders(&self) -> HashMap<TopicPartition, (BrokerId, &ReplicaReport)> {
        let mut leaders: HashMap<TopicPartition, (BrokerId, &ReplicaReport)> = HashMap::new();
        for (broker, tp, report) in self.replicas().filter(|(_, _, report)| report.role == "leader") {
            let known = leaders.entry(tp).or_insert((broker, report));
            if known.1.term < report.term {
                *known = (broker, report);
            }
        }
        leaders
    }

    /// Like [`Self::leaders`], without the partitions whose leader can acknowledge nothing because its disk hangs.
    pub fn working_leaders(&self) -> HashMap<TopicPartition, (BrokerId, &ReplicaReport)> {
        let mut leaders = self.leaders();
        leaders.retain(|_, (broker, _)| !self.hung.contains(broker));
        leaders
    }
}

/// Status reports of replicas, indexed by broker, partition and replica id.
#[derive(Debug)]
pub struct Rows<'a> {
    answered: &'a HashMap<BrokerId, ReportResponse>,
    hung: &'a [BrokerId],
    rows: HashMap<(BrokerId, TopicPartition, u64), &'a ReplicaReport>,
}

impl Rows<'_> {
    /// Returns the reported status of the given replica. `None` if its broker did not report it.
    pub fn of(&self, tp: TopicPartition, place: &ReplicaLocation) -> Option<&ReplicaReport> {
        self.rows.get(&(place.broker, tp, place.replica.get())).copied()
    }

    /// Returns whether the given replica is the leader whose report is `leader`, or a voter that keeps up with it.
    /// A replica whose storage has failed is not in sync, even if it leads.
    pub fn is_in_sync(&self, tp: TopicPartition, place: &ReplicaLocation, leader: &ReplicaReport) -> bool {
        let id = place.replica.get();
        let follows = |member: &MemberReport| member.replica_id == id && member.in_sync && !member.is_learner;
        if id == leader.replica_id {
            return !has_failed_storage(leader);
        }
        leader.members.iter().any(follows) && !self.is_away(tp, place)
    }

    /// Returns the replicas whose absence makes a partition under-replicated. `leader` is its leader's report.
    pub fn lacking(
        &self,
        (tp, entry): (TopicPartition, &PartitionEntry),
        leader: &ReplicaReport,
    ) -> Vec<ReplicaLocation> {
        let is_copying = |place: &ReplicaLocation| {
            let votes = leader.members.iter().any(|it| it.replica_id == place.replica.get() && !it.is_learner);
            let broker_works = self.answered.contains_key(&place.broker) && !self.hung.contains(&place.broker);
            let has_failed = self.of(tp, place).is_some_and(|row| row.error.is_some());
            !leader.members.is_empty() && !votes && broker_works && !has_failed
        };
        lacking(entry, |place| self.is_in_sync(tp, place, leader), is_copying)
    }

    /// Returns whether the given replica is out of service according to its own broker: the replica is missing, is
    /// being opened, is receiving a snapshot transfer, has failed, or its disk fails or hangs. Its leader may not
    /// have noticed yet. Of a broker that did not answer, only a disk that hangs is known.
    pub(crate) fn is_away(&self, tp: TopicPartition, place: &ReplicaLocation) -> bool {
        let takes_part =
            |row: &ReplicaReport| !matches!(row.role.as_str(), OPENING | PULLING | FAILED) && !has_failed_storage(row);
        self.hung.contains(&place.broker)
            || self.answered.get(&place.broker).is_some_and(|answer| {
                // An idle replica does not notice that its disk fails.
                answer.disk() == DiskProbe::Fails || !self.of(tp, place).is_some_and(takes_part)
            })
    }
}

fn has_failed_storage(row: &ReplicaReport) -> bool {
    row.error.as_ref().is_some_and(|error| error.code() == ErrorCode::StorageFailed)
}

#[cfg(test)]
pub(crate) mod tests {
    use flowstone_protocol::{DirectoryId, ReplicaId};

    use super::*;

    /// Builds a test `ReplicaLocation` from a broker id and a replica id, with a fixed data directory id.
    pub(crate) fn place(broker: i32, replica: u64) -> ReplicaLocation {
        ReplicaLocation {
            broker: BrokerId::new(broker),
            directory: DirectoryId::from_bytes([1; 16]),
            replica: ReplicaId::new(replica),
        }
    }

    #[test]
    fn opening_copied_or_missing_replica_is_away() {
        let tp = TopicPartition { topic: TopicId::from_bytes([7; 16]), partition: PartitionId::new(0) };
        let row = |replica_id: u64, role: Role| ReplicaReport {
            topic_id: tp.topic.to_bytes().to_vec().into(),
            replica_id,
            role: self::role(role).to_owned(),
            ..ReplicaReport::default()
        };
        let mut reports = Reports::default();
        let answer = |replicas| ReportResponse { replicas, ..ReportResponse::default() };
        reports.by_broker.insert(BrokerId::new(1), answer(vec![row(11, Role::Leader)]));
        reports.by_broker.insert(BrokerId::new(2), answer(vec![row(12, Role::Opening)]));
        reports.by_broker.insert(BrokerId::new(3), answer(vec![row(13, Role::Pulling)]));
        reports.by_broker.insert(BrokerId::new(4), answer(vec![row(14, Role::Follower)]));
        reports.silent.push(BrokerId::new(5));
        reports.by_broker.insert(BrokerId::new(6), answer(vec![row(16, Role::Follower)]));
        reports.hung.push(BrokerId::new(6));
        let failing = ReportResponse { disk: DiskProbe::Fails.into(), ..answer(vec![row(17, Role::Follower)]) };
        reports.by_broker.insert(BrokerId::new(7), failing);
        let rows = reports.rows();
        assert!(rows.is_away(tp, &place(7, 17)), "its disk fails");
        assert!(rows.is_away(tp, &place(6, 16)), "its disk hangs");
        for (broker, replica, away) in
            [(1, 11, false), (2, 12, true), (3, 13, true), (4, 14, false), (4, 99, true), (5, 15, false)]
        {
            assert_eq!(rows.is_away(tp, &place(broker, replica)), away, "replica {replica} of broker {broker}");
        }
    }
}
