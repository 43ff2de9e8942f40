//! Sends this broker's heartbeats to the controller every half second. A heartbeat lists the partitions that this
//! broker leads, the progress of replica changes, and replicas that must be replaced because they may have lost data.
//! It also carries the broker's timings, and the answer names the brokers that must not lead.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_broker_net::beat;
use flowstone_broker_net::peer::is_unanswered;
use flowstone_coordination::config::topic::FlushPolicy;
use flowstone_coordination::metadata::change::{Leader, PartitionEntry};
use flowstone_coordination::metadata::degraded::Timings;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::peer::{
    BrokerHeartbeatRequest, BrokerHeartbeatResponse, HelloRequest, LeaderRow, LostReplica, MoveProgress,
    RegisterRequest, RegisterResponse,
};
use flowstone_protocol::{BrokerId, Error, ErrorCode, LeaderEpoch, ReplicaId, TopicPartition};
use flowstone_replication::{Health, Role};
use futures::future::BoxFuture;
use rand::seq::SliceRandom;
use tokio::sync::watch;

use super::broker_calls::{Again, HandOnHeartbeat, send};
use super::broker_sessions;
use super::cluster_session::ClusterSession;
use super::controller_client::ControllerClient;
use super::doubt;
use super::joined_cluster::JoinedCluster;
use super::registration::ANSWER_MAX;
use super::unfit;
use super::verdicts::timings_to_message;
use crate::disk_space::DiskSpace;
use crate::partitions::membership_exchange::MembershipExchange;
use crate::partitions::open::{LocalReplicas, OpenPartition, pause_between_looks};

/// Interval between heartbeats if nothing has changed.
const HEARTBEAT_EVERY: Duration = Duration::from_millis(500);
/// Timeout of the `Hello` call that announces this broker's address to another broker. A failed announcement is
/// repeated later.
const HELLO_MAX: Duration = Duration::from_secs(2);
/// Minimum interval between log messages saying that this broker has lost its session with the controller.
const LOG_EVERY: Duration = Duration::from_secs(10);
/// Time after which this broker reports its leadership of a partition to the controller again, if the metadata still
/// does not show that leadership. The controller may have lost the first heartbeat, or may not have known the replica
/// yet.
const REPORT_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// Maximum number of brokers that are asked in turn to relay a heartbeat when the controller is unreachable.
const DETOURS_MAX: usize = 2;
/// Maximum number of partition leaderships that this broker reports to the controller in one heartbeat.
const ROWS_MAX: usize = 10_000;

/// What this broker has reported to the controller.
#[derive(Debug, Default)]
struct Reported {
    /// Leader epoch last reported to the controller for each partition, and when it was reported.
    leaders: HashMap<TopicPartition, (LeaderEpoch, Instant)>,
    /// Id of the metadata log's latest forced recovery (after the loss of its majority), according to the controller's
    /// last response; 0 if there was none. When the id changes, this broker repeats its reports, because the recovered
    /// metadata may have lost them.
    recovery: i64,
    /// When this broker last checked all its replicas and found nothing to report to the controller.
    checked_at: Option<Instant>,
    /// Time of the last error log message saying that the controller does not know this broker's session.
    unknown_since: Option<Instant>,
    /// Whether the last log message on the matter said that this broker is degraded.
    is_degraded: bool,
}

/// Task that sends this broker's heartbeats to the controller.
#[derive(Debug)]
pub struct Heartbeats {
    pub control: Arc<ControllerClient>,
    pub joined: Arc<JoinedCluster>,
    pub replicas: LocalReplicas,
    pub exchange: Arc<MembershipExchange>,
    pub disk_space: DiskSpace,
    /// This broker's latest measurements; see [`super::timings`].
    pub timings: watch::Receiver<Timings>,
    /// True once this broker begins to transfer its leaderships for a shutdown.
    pub stopping: watch::Receiver<bool>,
    /// Id of the metadata replica that the controller assigned to this broker.
    pub metadata_replica: watch::Sender<ReplicaId>,
    /// Copy of the registration request sent at startup, kept in case this broker must register again.
    pub registration: RegisterRequest,
    pub session: Arc<ClusterSession>,
}

impl Heartbeats {
    /// Sends heartbeats until the task is aborted.
    #[inline(never)]
    pub fn run(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut ticks = beat::interval(HEARTBEAT_EVERY);
            let mut changes = self.replicas.changes();
            let mut seen = *changes.borrow();
            let mut reported =
                Reported { recovery: self.control.table.with(MetadataTable::recovery), ..Reported::default() };
            loop {
                tokio::select! {
                    _ = ticks.tick() => {}
                    changed = changes.changed() => match changed {
                        Ok(()) => tokio::time::sleep(pause_between_looks(self.replicas.count())).await,
                        Err(_) => return,
                    },
                    () = self.exchange.has_news() => {}
                    changed = self.stopping.changed() => if changed.is_err() { return },
                }
                let count = *changes.borrow_and_update();
                if std::mem::replace(&mut seen, count) != count {
                    reported.checked_at = None;
                }
                self.heartbeat(&mut reported).await;
            }
        })
    }

    /// Sends one heartbeat to the controller. It reports the partitions that this broker has begun to lead, the
    /// progress of replica moves, and replicas that lost data. If the heartbeat fails, a later one repeats these
    /// reports.
    async fn heartbeat(&self, reported: &mut Reported) {
        if self.control.table.with(|table| table.brokers().count() <= 1)
            && self.control.leads()
            && !self.exchange.has_progress()
        {
            // A single broker has no other broker to report to.
            self.control.note_answer();
            return;
        }
        let now = Instant::now();
        // Most replicas have not changed, so they are not all checked for each heartbeat. They are still checked now
        // and then, because the metadata may have lost an earlier report.
        let is_quiet = reported.checked_at.is_some_and(|at| now.saturating_duration_since(at) < REPORT_AGAIN_AFTER);
        let open = if is_quiet { Vec::new() } else { self.replicas.open() };
        if reported.leaders.len() > open.len() && !is_quiet {
            let there: HashSet<TopicPartition> = open.iter().map(|partition| partition.tp).collect();
            reported.leaders.retain(|tp, _| there.contains(tp));
        }
        let leads = self.leads(&open, &reported.leaders, now);
        let moves = self.exchange.take_progress().into_iter().map(|(tp, progress)| MoveProgress {
            topic_id: tp.topic.to_bytes().to_vec().into(),
            partition: tp.partition.get(),
            may_remove: progress.may_remove,
            removed: progress.removed.iter().map(|replica| replica.get()).collect(),
            wanted: progress.wanted.iter().map(|replica| replica.get()).collect(),
        });
        self.log_degradation(reported);
        let timings = timings_to_message(&self.timings.borrow());
        let request = BrokerHeartbeatRequest {
            caller: None,
            timings: Some(timings),
            degraded: self.control.verdicts.to_messages(now),
            metadata_replica_id: self.metadata_replica.borrow().get(),
            metadata_applied: self.control.table.with(|table| table.applied().get()),
            leaders: leads.iter().map(|(_, _, row)| row.clone()).collect(),
            moves: moves.collect(),
            lost: open
                .iter()
                .filter_map(|partition| lost(partition).or_else(|| empty_replica_report(partition)))
                .collect(),
            stopping: *self.stopping.borrow(),
            disk_free_bytes: self.disk_space.free_bytes(),
            disk_total_bytes: self.disk_space.total_bytes(),
            disk_reserved_bytes: self.disk_space.reserved_bytes(),
            metadata_recovery: reported.recovery,
            disk_full: self.disk_space.is_full()
                || open.iter().any(|partition| partition.replica.status().health == Health::DiskFull),
            disk_slow: open.iter().any(|partition| partition.replica.is_disk_slow(now)),
            generation: self.control.book.generations().own(),
            is_proven: !self.control.book.generations().doubt.exists(),
            directories_checksum: Some(self.control.book.generations().directories_checksum()),
            lagging_replica_ids: self.control.lagging.of(self.control.me),
            lag_checksums: self.control.lagging.checksums(),
            disk_hangs: self.control.disk.hangs(),
            disk_fails: self.control.disk.fails(),
            slow_flush_ms: self.control.disk.lasting_slow_flush().map_or(0, |took| took.as_millis() as u32),
            trials: self.control.verdicts.trial_messages(now),
        };
        if !is_quiet {
            let is_all = leads.is_empty() && request.lost.is_empty() && !request.disk_full && !request.disk_slow;
            reported.checked_at = is_all.then_some(now);
        }
        match tell(&self.control, &self.joined, &request).await {
            Ok(answer) if answer.register_again => self.register_again(reported, answer.metadata_recovery).await,
            Ok(answer) => {
                if std::mem::replace(&mut reported.recovery, answer.metadata_recovery) != answer.metadata_recovery {
                    // The recovered metadata may have lost what this broker reported before.
                    reported.leaders.clear();
                    reported.checked_at = None;
                }
                if reported.unknown_since.take().is_some() {
                    self.session.regain();
                }
                self.control.verdicts.follow(&answer, self.control.leads(), Instant::now());
                self.control.book.generations().note(answer.generations);
                self.control
                    .book
                    .generations()
                    .note_numbers(request.directories_checksum(), &answer.generation_numbers);
                doubt::witness(&self.control, answer.proven_broker_id.map(BrokerId::new));
                self.control.lagging.set_hung(&answer.hung_brokers);
                for report in answer.lag_reports {
                    self.control.lagging.set(BrokerId::new(report.broker_id), report.replica_ids);
                }
                for (tp, epoch, _) in leads {
                    reported.leaders.insert(tp, (epoch, now));
                }
                self.take_metadata_replica(answer.metadata_replica_id);
            }
            Err(error) if error.code == ErrorCode::InvalidRequest => {
                // The broker was decommissioned, or another broker has taken its place.
                if reported.unknown_since.is_none_or(|logged| logged.elapsed() > LOG_EVERY) {
                    tracing::error!(%error, "this broker is not part of the cluster any more, and serves no clients");
                    reported.unknown_since = Some(Instant::now());
                    self.session.lose(&error);
                }
            }
            Err(error) => {
                tracing::debug!(%error, "heartbeat to the controller failed");
                if self.control.controller().is_none() {
                    self.announce_address();
                }
            }
        }
    }

    /// Logs when this broker becomes degraded, and when that ends.
    fn log_degradation(&self, reported: &mut Reported) {
        let own = unfit::degraded(&self.control).into_iter().find(|(broker, _)| *broker == self.control.me);
        match (std::mem::replace(&mut reported.is_degraded, own.is_some()), own) {
            (false, Some((_, evidence))) => tracing::warn!(
                "this broker is degraded and gives up its leaderships: {evidence}; check its disk and its network"
            ),
            (true, None) => tracing::info!("this broker is no longer degraded, and may lead again"),
            _ => {}
        }
    }

    /// Sends this broker's address to all known brokers, in the background because some may take long to answer.
    ///
    /// Why this is necessary:
    ///
    /// 1. Another broker is down while this one restarts at a new address.
    /// 2. The other broker returns. It knows only the old address, so its answers to this broker's vote requests are
    ///    lost.
    /// 3. If only these two brokers are left, no third one can announce the new address.
    fn announce_address(&self) {
        let request = HelloRequest {
            peer_address: self.registration.peer_address.clone(),
            feature_level: self.registration.feature_level,
            ..HelloRequest::default()
        };
        let known = self.control.book.all().into_iter();
        for (broker, entry) in known.filter(|(broker, entry)| *broker != self.control.me && !entry.address.is_empty()) {
            let (peers, request) = (self.control.peers.clone(), request.clone());
            tokio::spawn(async move {
                if let Err(error) = peers.hello(&entry.address, request, HELLO_MAX).await {
                    tracing::debug!(%broker, %error, "cannot announce this broker's address");
                }
            });
        }
    }

    /// Sends this process's registration to the controller again.
    async fn register(&self) -> Result<RegisterResponse, Error> {
        let register = |to: BrokerId| -> BoxFuture<'_, Result<RegisterResponse, Error>> {
            Box::pin(async move {
                let request = self.registration.clone();
                if to == self.control.me {
                    return broker_sessions::register(&self.joined, self.joined.identity(), request).await;
                }
                self.control.peers.register(to, request, ANSWER_MAX).await
            })
        };
        self.control.at_controller(Again::Harmless, register).await
    }

    /// Registers this broker again after a forced recovery of the metadata log has lost its registration. `recovery` is
    /// the id of that recovery.
    async fn register_again(&self, reported: &mut Reported, recovery: i64) {
        tracing::warn!("the metadata was recovered without this broker's registration: registering again");
        match self.register().await {
            Ok(response) => {
                reported.recovery = recovery;
                reported.leaders.clear();
                reported.checked_at = None;
                self.take_metadata_replica(response.metadata_replica_id);
            }
            Err(error) => tracing::warn!(%error, "registration refused; retrying"),
        }
    }

    /// Stores the id of the metadata replica that the controller assigned to this broker.
    fn take_metadata_replica(&self, id: u64) {
        if id != 0 {
            self.metadata_replica.send_if_modified(|known| std::mem::replace(known, ReplicaId::new(id)).get() != id);
        }
    }

    /// Returns the partitions whose leadership this broker must report in its next heartbeat. The broker reports each
    /// new leader epoch once. It repeats the report after a while if the metadata still does not show that epoch.
    fn leads(
        &self,
        open: &[Arc<OpenPartition>],
        reported: &HashMap<TopicPartition, (LeaderEpoch, Instant)>,
        now: Instant,
    ) -> Vec<(TopicPartition, LeaderEpoch, LeaderRow)> {
        let led = open.iter().map(|partition| (partition, partition.replica.status()));
        let led = led.filter(|(_, status)| status.is_ready());
        let led: Vec<_> = led.map(|(partition, status)| (partition, status.leader_epoch())).collect();
        let known: Vec<Option<Leader>> = self.control.table.with(|table| {
            led.iter().map(|(partition, _)| table.partition(partition.tp).and_then(PartitionEntry::leader)).collect()
        });
        let rows = led.into_iter().zip(known).filter_map(|((partition, epoch), known)| {
            let leads = Leader { broker: self.control.me, epoch };
            if !must_report(leads, known, reported.get(&partition.tp).copied(), now) {
                return None;
            }
            let row = LeaderRow {
                topic_id: partition.tp.topic.to_bytes().to_vec().into(),
                partition: partition.tp.partition.get(),
                leader_epoch: epoch.get(),
                replica_id: partition.replica_id.get(),
            };
            Some((partition.tp, epoch, row))
        });
        rows.take(ROWS_MAX).collect()
    }
}

/// Returns whether this broker must tell the controller that it leads a partition. `leads` holds this broker's id and
/// its leader epoch. `known` is the partition's leader according to the local metadata. `reported` holds the leader
/// epoch that this broker reported last, and the time of that report.
fn must_report(leads: Leader, known: Option<Leader>, reported: Option<(LeaderEpoch, Instant)>, now: Instant) -> bool {
    match reported {
        Some((epoch, at)) if epoch == leads.epoch => {
            known != Some(leads) && now.saturating_duration_since(at) >= REPORT_AGAIN_AFTER
        }
        _ => true,
    }
}

/// Finds the controller and sends it the heartbeat.
pub async fn tell(
    control: &Arc<ControllerClient>,
    joined: &Arc<JoinedCluster>,
    request: &BrokerHeartbeatRequest,
) -> Result<BrokerHeartbeatResponse, Error> {
    let call = |to: BrokerId| -> BoxFuture<'_, Result<BrokerHeartbeatResponse, Error>> {
        Box::pin(async move {
            if to == control.me {
                // A frozen disk keeps the metadata replica from answering, while others elect another controller.
                let own = broker_sessions::heartbeat(joined, to, joined.identity().incarnation, request.clone());
                let late = || Error::new(ErrorCode::TimedOut, "the metadata log does not answer; check the disk");
                return tokio::time::timeout(control.state.answer_max(), own).await.unwrap_or_else(|_| Err(late()));
            }
            send_direct_or_relayed(control, joined, to, request).await
        })
    };
    control.at_controller(Again::Harmless, call).await
}

/// Sends the heartbeat to the controller directly, or through another broker if the controller cannot be reached.
/// Without relaying, a single broken connection would get a healthy broker fenced.
async fn send_direct_or_relayed(
    control: &ControllerClient,
    joined: &JoinedCluster,
    to: BrokerId,
    request: &BrokerHeartbeatRequest,
) -> Result<BrokerHeartbeatResponse, Error> {
    let deadline = control.state.answer_max();
    let mut others: Vec<BrokerId> = control.table.with(|table| {
        let alive = table.brokers().filter(|broker| broker.id != control.me && broker.id != to && !broker.fenced);
        alive.map(|broker| broker.id).collect()
    });
    // Without a third broker, only the direct connection is left. It is then always tried, so that one late answer does
    // not stop the heartbeats.
    if others.is_empty() || !control.is_unreachable(to, Instant::now()) {
        match control.peers.broker_heartbeat(to, request.clone(), deadline).await {
            Err(error) if is_unanswered(&error) => {
                control.mark_unreachable(to, Instant::now());
            }
            answered => return answered,
        }
    }
    // The order is random because any of these brokers may fail to reach the controller too.
    others.shuffle(&mut rand::rng());
    let caller = Some(joined.identity().to_caller(Some(to)));
    let heartbeat = HandOnHeartbeat(BrokerHeartbeatRequest { caller, ..request.clone() });
    let mut why = control.not_controller();
    for by in others.into_iter().take(DETOURS_MAX) {
        match send(&control.peers, by, &heartbeat, 2 * deadline).await {
            Ok(answer) => return Ok(answer),
            // These errors were sent by the controller, or tell which broker it is.
            Err(error) if error.code == ErrorCode::NotLeader || error.code == ErrorCode::InvalidRequest => {
                return Err(error);
            }
            Err(error) => why = error,
        }
    }
    Err(why)
}

/// Builds a report for the controller if this broker's replica of `partition` may have lost acknowledged data;
/// otherwise returns `None`. The report is sent in a heartbeat. It asks the controller to replace the replica, which
/// must not vote again.
pub fn lost(partition: &OpenPartition) -> Option<LostReplica> {
    let Health::Lost { message, lost_memory, last_term, last_index } = partition.replica.status().health else {
        return None;
    };
    Some(LostReplica {
        topic_id: partition.tp.topic.to_bytes().to_vec().into(),
        partition: partition.tp.partition.get(),
        replica_id: partition.replica_id.get(),
        reason: message,
        lost_memory,
        last_term: last_term.get(),
        last_index: last_index.get(),
    })
}

/// Returns a heartbeat entry that reports this broker's replica as having no data yet. If the partition loses its
/// majority, the controller then does not choose this replica as the one to recover the partition from.
///
/// Returns `None` unless the replica is receiving a snapshot and its topic uses the flush policy `Relaxed`, which can
/// lose data.
fn empty_replica_report(partition: &OpenPartition) -> Option<LostReplica> {
    if partition.replica.status().role != Role::Pulling || partition.config().flush != FlushPolicy::Relaxed {
        return None;
    }
    Some(LostReplica {
        topic_id: partition.tp.topic.to_bytes().to_vec().into(),
        partition: partition.tp.partition.get(),
        replica_id: partition.replica_id.get(),
        reason: "the replica is being copied from other replicas".to_owned(),
        lost_memory: true,
        last_term: 0,
        last_index: 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leadership_missing_in_metadata_is_reported_again() {
        let (now, me) = (Instant::now(), BrokerId::new(1));
        let leader = |broker: i32, epoch: i32| Leader { broker: BrokerId::new(broker), epoch: LeaderEpoch::new(epoch) };
        let leads = leader(1, 7);
        assert_eq!(leads.broker, me);
        let reported = Some((LeaderEpoch::new(7), now));
        assert!(must_report(leads, None, None, now));
        assert!(must_report(leads, Some(leader(1, 6)), Some((LeaderEpoch::new(6), now)), now), "another epoch");
        assert!(!must_report(leads, None, reported, now), "the last report may not be applied yet");
        assert!(!must_report(leads, Some(leads), reported, now + 10 * REPORT_AGAIN_AFTER));
        assert!(must_report(leads, None, reported, now + REPORT_AGAIN_AFTER));
        assert!(
            must_report(leads, Some(leader(2, 5)), reported, now + REPORT_AGAIN_AFTER),
            "clients would be sent to broker 2"
        );
    }
}
