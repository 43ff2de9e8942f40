//! The controller's in-memory state: broker liveness, disks, timings and lost replicas. It is not in the metadata log,
//! so it is lost when another broker becomes the controller.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_coordination::metadata::commands::MetadataCommand;
use flowstone_coordination::metadata::degraded::{Detector, Verdicts};
use flowstone_coordination::metadata::links::Links;
use flowstone_coordination::metadata::liveness::Liveness;
use flowstone_coordination::metadata::lost::{LogEnd, LostReplicas, ReportedLoss};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::metadata::trials::{Returns, Trials};
use flowstone_coordination::metadata::upgrade::Stopwatch;
use flowstone_coordination::metadata::upkeep;
use flowstone_coordination::metadata::usage::{DiskUsage, Measured, Usage};
use flowstone_protocol::peer::{BrokerHeartbeatRequest, LostReplica};
use flowstone_protocol::{BrokerId, RaftIndex, ReplicaId, Term, TopicPartition};
use parking_lot::Mutex;

use super::verdicts::timings_of;

/// Maximum number of partitions that are moved off a draining broker at the same time. Each move copies data and so
/// slows down clients.
const MOVES_AT_ONCE: usize = 8;
/// How long a broker relays its heartbeats through other brokers before it tries the controller directly again.
pub(crate) const UNREACHABLE_FOR: Duration = Duration::from_secs(5);
/// How long a broker's heartbeats must have been relayed by another broker before the cluster health shows a problem.
/// Shorter periods are ignored, because a single late response can cause them.
const DETOUR_MIN: Duration = UNREACHABLE_FOR.saturating_add(Duration::from_secs(1));

/// In-memory state of the controller. It is dropped when another broker becomes the controller.
#[derive(Debug)]
pub struct ControllerState {
    session_timeout: Duration,
    /// What the brokers have reported in their heartbeats. The lock is never held across an `await`.
    state: Mutex<BrokerReports>,
    /// Timings from the heartbeats. The lock is never held across an `await`.
    detector: Mutex<Detector>,
}

#[derive(Debug, Default)]
struct BrokerReports {
    /// Time of each broker's last heartbeat or registration. `None` while another broker is the controller.
    liveness: Option<Liveness>,
    lost: LostReplicas,
    upgrade: Stopwatch,
    disks: HashMap<BrokerId, Disk>,
    links: Links,
    returns: Returns,
    measured: Arc<Measured>,
    /// Brokers that cannot reach the controller directly, each with the broker that relays its heartbeats and the time
    /// when relaying began.
    detours: HashMap<BrokerId, (BrokerId, Instant)>,
}

/// State of a broker's disk, from the broker's last heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    pub free_bytes: u64,
    pub total_bytes: u64,
    /// The part of `total_bytes` that is unused, but not available to the broker.
    pub(crate) reserved_bytes: u64,
    /// Whether the broker reports its disk as full.
    pub is_full: bool,
    /// Whether the broker reports its disk as slow.
    pub(crate) is_slow: bool,
    /// Duration of a probe of the disk, if the probes have been slow for some seconds.
    pub(crate) slow_flush: Option<Duration>,
}

/// A replica that, according to its broker's heartbeat, may have lost acknowledged data or has no data yet.
#[derive(Clone, Copy, Debug)]
pub struct Lost {
    tp: TopicPartition,
    replica: ReplicaId,
    told: ReportedLoss,
}

impl Lost {
    /// Converts a broker's protobuf report of a lost replica. Returns `None` if it does not name a valid partition.
    pub(crate) fn of(message: &LostReplica) -> Option<Self> {
        let end = LogEnd { term: Term::new(message.last_term), index: RaftIndex::new(message.last_index) };
        Some(Self {
            tp: TopicPartition::from_fields(&message.topic_id, message.partition)?,
            replica: ReplicaId::new(message.replica_id),
            told: ReportedLoss::of(message.lost_memory, end),
        })
    }
}

impl ControllerState {
    pub fn new(session_timeout: Duration) -> Self {
        Self { session_timeout, state: Mutex::default(), detector: Mutex::default() }
    }

    /// Renews the session of `broker` after a registration or a heartbeat. For a heartbeat, also stores the reported
    /// disk state and timings.
    pub(crate) fn heard(
        &self,
        broker: BrokerId,
        incarnation: u64,
        now: Instant,
        heartbeat: Option<&BrokerHeartbeatRequest>,
    ) {
        if let Some(timings) = heartbeat.and_then(|heartbeat| heartbeat.timings.as_ref()) {
            self.detector.lock().heard(broker, timings_of(timings), now);
        }
        let mut state = self.state.lock();
        let session_timeout = self.session_timeout;
        let liveness = state.liveness.get_or_insert_with(|| Liveness::new(session_timeout, now));
        liveness.heard(broker, incarnation, heartbeat.is_some_and(|heartbeat| heartbeat.stopping), now);
        if let Some(heartbeat) = heartbeat {
            let disk = Disk {
                free_bytes: heartbeat.disk_free_bytes,
                total_bytes: heartbeat.disk_total_bytes,
                reserved_bytes: heartbeat.disk_reserved_bytes,
                is_full: heartbeat.disk_full,
                is_slow: heartbeat.disk_slow,
                slow_flush: (heartbeat.slow_flush_ms > 0)
                    .then(|| Duration::from_millis(heartbeat.slow_flush_ms.into())),
            };
            state.disks.insert(broker, disk);
            let unreached = heartbeat.timings.iter().flat_map(|timings| &timings.unreached_brokers);
            state.links.heard(broker, unreached.copied().map(BrokerId::new), now);
            state.returns.heard(broker, incarnation, heartbeat.stopping);
        }
    }

    /// Records a full disk of another broker whose first heartbeat has not arrived yet, so that it gets no replicas.
    pub(crate) fn found_full(&self, broker: BrokerId, free_bytes: u64, total_bytes: u64) {
        let disk = Disk { free_bytes, total_bytes, is_full: true, ..Disk::default() };
        self.state.lock().disks.entry(broker).or_insert(disk);
    }

    /// Records the replicas that broker `by` reports as having lost data or as having no data yet. `lost` must list all
    /// such replicas of that broker: the controller assumes that an unlisted replica has data.
    pub fn lost(&self, by: BrokerId, lost: impl IntoIterator<Item = Lost>) {
        let mut state = self.state.lock();
        state.lost.heard(by);
        for lost in lost {
            state.lost.tell(by, lost.tp, lost.replica, lost.told);
        }
    }

    /// Returns the replicas of `tp` that their brokers have reported as having lost data.
    pub(crate) fn known_lost(&self, tp: TopicPartition) -> Vec<ReplicaId> {
        self.state.lock().lost.known_lost(tp)
    }

    /// Returns the time since the broker's last heartbeat or registration (`None` if there was none), and the state of
    /// its disk.
    pub fn of(&self, broker: BrokerId, now: Instant) -> (Option<Duration>, Disk) {
        let state = self.state.lock();
        let silence = state.liveness.as_ref().and_then(|liveness| liveness.silence(broker, now));
        (silence, state.disks.get(&broker).copied().unwrap_or_default())
    }

    /// Records that a heartbeat of `broker` was forwarded by broker `by`, or came directly if `by` is `None`.
    pub(crate) fn record_relay(&self, broker: BrokerId, by: Option<BrokerId>, now: Instant) {
        let mut state = self.state.lock();
        match by {
            Some(by) => state.detours.entry(broker).or_insert((by, now)).0 = by,
            None => drop(state.detours.remove(&broker)),
        }
    }

    /// Returns the broker through which `broker` sends its heartbeats to the controller. Returns `None` if `broker`
    /// sends them directly, or has used the relay for no longer than `DETOUR_MIN`. Brief relaying is ignored, because
    /// one late heartbeat response is enough to cause it.
    pub(crate) fn detour(&self, broker: BrokerId, now: Instant) -> Option<BrokerId> {
        let state = self.state.lock();
        let (by, since) = state.detours.get(&broker)?;
        (now.saturating_duration_since(*since) > DETOUR_MIN).then_some(*by)
    }

    /// Returns how long a broker waits for the response to a heartbeat. The wait is a third of the session timeout,
    /// which leaves time to retry through another broker.
    pub(crate) fn answer_max(&self) -> Duration {
        self.session_timeout / 3
    }

    /// Returns the brokers' disks, and what the autopilot has measured.
    pub(super) fn usage(&self) -> Usage {
        let state = self.state.lock();
        let disks = state.disks.iter().map(|(broker, disk)| {
            let total_bytes = disk.total_bytes.saturating_sub(disk.reserved_bytes);
            (*broker, DiskUsage { free_bytes: disk.free_bytes, total_bytes, is_full: disk.is_full })
        });
        Usage { disks: disks.collect(), measured: Arc::clone(&state.measured), ..Usage::default() }
    }

    /// Runs `read` on the brokers' reports of which other brokers they cannot reach.
    pub(super) fn with_links<T>(&self, read: impl FnOnce(&Links) -> T) -> T {
        read(&self.state.lock().links)
    }

    /// Stores the sizes and loads that the autopilot has measured, for the placement of replicas.
    pub fn set_measured(&self, measured: Arc<Measured>) {
        self.state.lock().measured = measured;
    }

    /// Returns the unfenced brokers whose disks are full.
    pub(crate) fn full(&self, table: &MetadataTable) -> Vec<BrokerId> {
        self.alive_with(table, |disk| disk.is_full)
    }

    /// Returns the unfenced brokers whose disks are slow.
    pub(crate) fn slow(&self, table: &MetadataTable) -> Vec<BrokerId> {
        self.alive_with(table, |disk| disk.is_slow)
    }

    fn alive_with(&self, table: &MetadataTable, is_meant: impl Fn(&Disk) -> bool) -> Vec<BrokerId> {
        let state = self.state.lock();
        let is_alive = |broker: BrokerId| table.broker(broker).is_some_and(|known| !known.fenced);
        let meant = state.disks.iter().filter(|(broker, disk)| is_meant(disk) && is_alive(**broker));
        meant.map(|(broker, _)| *broker).collect()
    }

    /// Restarts the session timeout of all brokers if this process appears to have been suspended. A suspended
    /// controller cannot receive heartbeats, so missing ones do not mean that a broker is dead.
    ///
    /// `rested` and `now` are the start and end of the last sleep of the controller's background task. A sleep of more
    /// than half a session timeout counts as a suspension.
    pub(super) fn woke(&self, rested: Instant, now: Instant) {
        if now.saturating_duration_since(rested) > self.session_timeout / 2 {
            tracing::warn!(
                "this process was paused for a while: restarting the session timeouts of all brokers; check whether \
                 the machine was suspended or is out of memory"
            );
            self.state.lock().liveness = Some(Liveness::new(self.session_timeout, now));
        }
    }

    /// Discards the state that this broker collected from heartbeats while it was the controller. Called while another
    /// broker is the controller.
    pub(super) fn resign(&self) {
        *self.state.lock() = BrokerReports::default();
        *self.detector.lock() = Detector::default();
    }

    /// Updates `verdicts` from the brokers' latest timings.
    pub(super) fn find_degraded(&self, table: &MetadataTable, verdicts: &mut Verdicts, now: Instant) {
        self.detector.lock().judge(table, verdicts, now);
    }

    /// Adds the brokers that have returned since the last call to `trials`.
    pub(super) fn find_returns(&self, table: &MetadataTable, trials: &mut Trials, now: Instant) {
        self.state.lock().returns.observe(table, trials, now);
    }

    /// Returns the metadata commands that the controller must submit now, for example to fence silent brokers, replace
    /// lost replicas or continue draining a broker. The disks of the brokers `hung` hang.
    pub(super) fn due(
        &self,
        table: &MetadataTable,
        usage: &Usage,
        hung: &[BrokerId],
        now: Instant,
    ) -> Vec<MetadataCommand> {
        let mut state = self.state.lock();
        let session_timeout = self.session_timeout;
        let BrokerReports { liveness, upgrade, lost, disks, detours, .. } = &mut *state;
        let liveness = liveness.get_or_insert_with(|| Liveness::new(session_timeout, now));
        liveness.keep(table);
        disks.retain(|broker, _| table.broker(*broker).is_some());
        detours.retain(|broker, _| table.broker(*broker).is_some());
        let mut due = liveness.due(table, now);
        due.extend(upgrade.due(table, hung, now).map(MetadataCommand::AdvanceUpgrade));
        due.extend(lost.due(table, session_timeout, now, rand::random()));
        due.extend(upkeep::due(table, usage, MOVES_AT_ONCE, rand::random()));
        due
    }

    /// Returns whether the last heartbeat received from `broker` came from the process identified by `incarnation`.
    pub(crate) fn hears(&self, broker: BrokerId, incarnation: u64) -> bool {
        self.state.lock().liveness.as_ref().is_some_and(|liveness| liveness.hears(broker, incarnation))
    }

    /// Returns whether the broker has announced that it is stopping.
    pub(super) fn stops(&self, broker: BrokerId) -> bool {
        self.state.lock().liveness.as_ref().is_some_and(|liveness| liveness.stops(broker))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use flowstone_coordination::coordinator::StateMachine;
    use flowstone_coordination::metadata::commands::{MetadataRules, Registration};
    use flowstone_coordination::metadata::table::{FEATURE_LEVEL, ReplicaLocation};

    use super::*;
    use flowstone_protocol::{ClusterId, DirectoryId, ReplicaId, Timestamp};

    /// Decides `command`, and applies its records.
    pub(crate) fn commit(table: &mut MetadataTable, command: MetadataCommand) {
        let (records, reply) = table.decide(command, Timestamp::new(1));
        reply.expect("possible");
        for record in records {
            table.apply(record, table.applied().next()).expect("decided in this state");
        }
    }

    /// Returns the metadata of a cluster with brokers 1 to 3, which support the newest level.
    pub(crate) fn of_three_brokers(feature_level: i32) -> MetadataTable {
        let (topics_max, partitions_per_topic_max, partitions_max, batch_bytes_max) = (10, 10, 100, 16 << 20);
        let rules = MetadataRules {
            topics_max,
            partitions_per_topic_max,
            partitions_max,
            batch_bytes_max,
            ..Default::default()
        };
        let mut table = MetadataTable::new(rules);
        let voter =
            ReplicaLocation { broker: BrokerId::new(1), directory: DirectoryId::new(1), replica: ReplicaId::new(1) };
        let found = MetadataCommand::Found { cluster: ClusterId::new(9), voters: vec![voter], feature_level };
        let register = |id: i32| {
            MetadataCommand::RegisterBroker(Registration {
                id: BrokerId::new(id),
                directory: DirectoryId::new(id.unsigned_abs().into()),
                client_address: format!("127.0.0.1:{}", 7_070 + id),
                peer_address: format!("127.0.0.1:{}", 7_170 + id),
                rack: String::new(),
                version: "0".to_owned(),
                incarnation: 1,
                replaces: None,
                feature_level: FEATURE_LEVEL,
                kafka_listeners: Vec::new(),
                seed: 1,
            })
        };
        for command in [found, register(1), register(2), register(3)] {
            commit(&mut table, command);
        }
        table
    }

    /// Returns the metadata of a cluster with brokers 1 to 3. Broker 3 is fenced.
    fn metadata() -> MetadataTable {
        let mut table = of_three_brokers(FEATURE_LEVEL);
        commit(&mut table, MetadataCommand::FenceBroker { broker: BrokerId::new(3), incarnation: 1 });
        table
    }

    #[test]
    fn full_and_slow_lists_omit_fenced_and_removed_brokers() {
        let (table, now) = (metadata(), Instant::now());
        let controller = ControllerState::new(Duration::from_secs(6));
        let heartbeat = BrokerHeartbeatRequest {
            disk_full: true,
            disk_slow: true,
            disk_total_bytes: 7,
            ..BrokerHeartbeatRequest::default()
        };
        // The fourth broker was decommissioned just before this call.
        let [first, second, third, fourth] = [1, 2, 3, 4].map(BrokerId::new);
        for broker in [first, second, third, fourth] {
            controller.heard(broker, 1, now, Some(&heartbeat));
            controller.record_relay(broker, Some(first), now);
        }
        controller.due(&table, &Usage::default(), &[], now);
        for mut told in [controller.full(&table), controller.slow(&table)] {
            told.sort_unstable();
            assert_eq!(told, [first, second]);
        }
        assert_eq!(controller.of(third, now).1.total_bytes, 7, "the disk of a fenced broker is still reported");
        let later = now + DETOUR_MIN * 2;
        assert_eq!((controller.of(fourth, now), controller.detour(fourth, later)), ((None, Disk::default()), None));
        assert_eq!((controller.detour(third, now), controller.detour(third, later)), (None, Some(first)));
    }

    #[test]
    fn suspended_controller_fences_no_broker() {
        let (start, timeout) = (Instant::now(), Duration::from_secs(6));
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        let broker = BrokerId::new(2);
        let is_dead = |controller: &ControllerState, now: Instant| {
            controller.state.lock().liveness.as_ref().is_some_and(|liveness| liveness.is_dead(broker, now))
        };
        let controller = ControllerState::new(timeout);
        controller.heard(broker, 1, start, None);
        controller.woke(at(6), at(7));
        assert!(is_dead(&controller, at(7)), "the controller was running and received nothing");
        controller.heard(broker, 1, at(7), None);
        controller.woke(at(8), at(60));
        assert!(!is_dead(&controller, at(60)));
        assert!(is_dead(&controller, at(67)));
    }
}
