//! Changes the members of each Raft group that this broker leads until they match the replicas that the cluster
//! metadata assigns. Reports the progress to the controller.
//!
//! [`GroupGoal::next`] decides each step from the group's status and the metadata alone. There is no other state, so a
//! new leader continues where the earlier one stopped. This module carries out the steps.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use flowstone_broker_net::beat;
use flowstone_coordination::metadata::group_goal::GroupGoal;
use flowstone_coordination::metadata::table::{METADATA_PARTITION, MetadataTable};
use flowstone_coordination::metadata::unfit::UnfitBrokers;
use flowstone_protocol::{BrokerId, Error, Offset, ReplicaId, TopicPartition};
use flowstone_replication::membership_plan::PlanStep;
use flowstone_replication::{GroupStatus, Health, Reply};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use tokio::sync::oneshot;
use tokio::task::{self, JoinSet};

use crate::cluster::controller_client::ControllerClient;
use crate::cluster::unfit;
use crate::partitions::calls::{answer, group, transfer};
use crate::partitions::hand_over;
use crate::partitions::membership_exchange::{MembershipExchange, Progress};
use crate::partitions::open::{LocalReplica, LocalReplicas, Replica};

/// Interval at which pending membership changes of Raft groups are advanced. Without any, the task sleeps until the
/// next survey or change of the metadata.
const STEP_EVERY: Duration = Duration::from_millis(150);
/// Interval at which the members of all Raft groups led by this broker are compared with the metadata.
const SURVEY_EVERY: Duration = Duration::from_secs(2);
/// Maximum number of Raft groups whose status is requested in parallel.
const AT_ONCE: usize = 64;
/// Maximum number of Raft groups whose members are changed at the same time. The task that changes a group ends after
/// at most [`STEPS_MAX`] changes, so a stuck group cannot block others for ever.
const STEPPING_MAX: usize = 256;
/// Timeout for querying the status of a Raft group. After a timeout, the group is skipped until the next membership
/// check.
const VIEW_MAX: Duration = Duration::from_secs(1);
/// Maximum number of consecutive membership changes that one task makes to a Raft group.
const STEPS_MAX: usize = 8;
/// How long the preferred leader must have been in sync before leadership returns to it. A replica that often falls
/// behind is not worth the transfer.
const PREFERRED_AFTER: Duration = Duration::from_secs(5);
/// Flush time of a majority from which leaderships stay where they are. A transfer stops writes for several flushes.
const TRANSFER_FLUSH_MAX: Duration = Duration::from_secs(1);
/// Maximum number of leadership transfers at the same time.
const TRANSFERS_MAX: usize = 50;

/// Changes the members and leaders of the Raft groups that are led on this broker.
#[derive(Debug)]
pub struct MembershipDriver {
    control: Arc<ControllerClient>,
    replicas: LocalReplicas,
    exchange: Arc<MembershipExchange>,
    /// Whether leadership returns to the preferred leaders automatically.
    restores_preferred: bool,
    /// Time since which a partition's preferred leader has been in sync. Has an entry for each partition whose
    /// leadership is to return to its preferred leader.
    in_sync_since: HashMap<TopicPartition, Instant>,
    /// Partitions whose Raft members differed from the replicas assigned in the metadata, as of the last periodic
    /// check.
    mismatched: HashSet<TopicPartition>,
    /// Replicas that were not in sync at the last periodic check.
    lagging: Vec<(TopicPartition, ReplicaId)>,
    /// Idle Raft groups that the periodic membership check skips, because their members are known to match the cluster
    /// metadata. Each value is the clock tick at which the group became idle (quiesced). The map is valid only for the
    /// metadata log offset and the unfit brokers in the field `settled_by`, and is cleared when either changes.
    settled: HashMap<TopicPartition, u64>,
    settled_by: (Offset, HashSet<BrokerId>),
    steps: JoinSet<()>,
    /// Maps each partition whose Raft members are being changed to the id of the task that changes them.
    stepping: HashMap<TopicPartition, task::Id>,
    /// Leadership transfers to preferred leaders that are in progress.
    transfers: JoinSet<()>,
}

impl MembershipDriver {
    pub fn new(
        control: Arc<ControllerClient>,
        replicas: LocalReplicas,
        exchange: Arc<MembershipExchange>,
        restores_preferred: bool,
    ) -> Self {
        Self {
            control,
            replicas,
            exchange,
            restores_preferred,
            in_sync_since: HashMap::new(),
            mismatched: HashSet::new(),
            lagging: Vec::new(),
            settled: HashMap::new(),
            settled_by: (Offset::ZERO, HashSet::new()),
            steps: JoinSet::new(),
            stepping: HashMap::new(),
            transfers: JoinSet::new(),
        }
    }

    /// Reconciles the members of the Raft groups led here with the metadata, and hands them over while this broker must
    /// not lead. Runs until the task is aborted.
    #[inline(never)]
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let handing_over = hand_over::run(Arc::clone(&self.control), self.replicas.clone());
            tokio::join!(self.reconcile(), handing_over);
        })
    }

    async fn reconcile(mut self) {
        let mut ticks = beat::interval(STEP_EVERY);
        let mut changes = self.control.table.changes();
        let (mut survey_at, mut changed_at) = (beat::after(SURVEY_EVERY), Instant::now());
        loop {
            if self.may_have_steps(changed_at) {
                ticks.tick().await;
            } else if let Ok(Ok(())) = tokio::time::timeout_at(survey_at, changes.changed()).await {
                changed_at = Instant::now();
            } else {
                // The wait above also ends if the metadata is closed.
                tokio::time::sleep_until(survey_at).await;
            }
            if changes.has_changed().unwrap_or(false) {
                changes.mark_unchanged();
                changed_at = Instant::now();
            }
            self.step_all();
            if survey_at.into_std() <= Instant::now() {
                self.survey().await;
                survey_at = beat::after(SURVEY_EVERY);
            }
        }
    }

    /// Returns whether a group may need a step before the metadata changes again, as it last did at `changed_at`.
    fn may_have_steps(&self, changed_at: Instant) -> bool {
        // The metadata's own group may need steps that only a survey shows, so one must have followed the change.
        changed_at.elapsed() < 2 * SURVEY_EVERY
            || !self.mismatched.is_empty()
            || self.control.table.with(|table| table.changing().next().is_some())
    }

    /// Returns this broker's replica of `tp`, or `None` if that replica is not the leader.
    fn leader(&self, tp: TopicPartition) -> Option<Replica> {
        match self.replicas.get(tp)? {
            LocalReplica::Open(partition) if partition.replica.status().is_ready() => Some(partition.replica.clone()),
            _ => None,
        }
    }

    /// Spawns a task for each Raft group whose members must change, unless one is already running. The tasks run in
    /// parallel, so that a slow group does not delay the others.
    fn step_all(&mut self) {
        while let Some(ended) = self.steps.try_join_next_with_id() {
            let ended = ended.map_or_else(|error| error.id(), |(id, ())| id);
            self.stepping.retain(|_, step| *step != ended);
        }
        let goals: Vec<(Replica, GroupGoal)> = self.control.table.with(|table| {
            let changing = table.changing().map(|(tp, _)| tp);
            let mut tps: HashSet<TopicPartition> = changing.chain(self.mismatched.iter().copied()).collect();
            if self.control.leads() {
                tps.insert(METADATA_PARTITION);
            }
            let goal = |tp: TopicPartition| Some((self.leader(tp)?, GroupGoal::of(table, tp, table.partition(tp)?)));
            tps.into_iter().filter(|tp| !self.stepping.contains_key(tp)).filter_map(goal).collect()
        });
        let unfit = Arc::new(unfit::brokers(&self.control));
        for (replica, goal) in goals.into_iter().take(STEPPING_MAX.saturating_sub(self.stepping.len())) {
            let (tp, exchange, unfit) = (replica.tp(), Arc::clone(&self.exchange), Arc::clone(&unfit));
            let begun = self.steps.spawn(async move {
                if let Err(error) = step(&replica, &goal, &unfit, &exchange).await {
                    // The replica no longer leads, or another change is in progress. The next check decides what to do.
                    tracing::debug!(%tp, %error, "membership change refused");
                }
            });
            self.stepping.insert(tp, begun.id());
        }
    }

    /// Compares the members of each Raft group that this broker leads with the replicas assigned in the cluster
    /// metadata. Also returns leaderships to preferred leaders. Skips groups that matched earlier and have been idle
    /// since.
    async fn survey(&mut self) {
        let reasons = unfit::brokers(&self.control);
        let unfit = reasons.brokers();
        let basis = (self.control.table.with(MetadataTable::applied), unfit.clone());
        if self.settled_by != basis {
            self.settled.clear();
            self.settled_by = basis;
        }
        // The replicas are read before the metadata table is locked, because the lock keeps new metadata from being
        // applied.
        let open = self.replicas.open().into_iter().filter_map(|partition| {
            let (tp, status) = (partition.tp, partition.replica.status());
            // This must be read before the group's status. Anything that happens after this line may be missing in
            // the status.
            let quiesced_at = partition.replica.quiesced_since().filter(|_| status.health == Health::Ok);
            let is_settled = quiesced_at.is_some() && self.settled.get(&tp).copied() == quiesced_at;
            (status.is_ready() && !is_settled).then(|| (tp, partition.replica.clone(), quiesced_at))
        });
        let open: Vec<(TopicPartition, Replica, Option<u64>)> = open.collect();
        let quiesced: HashMap<TopicPartition, u64> =
            open.iter().filter_map(|(tp, _, quiesced_at)| Some((*tp, (*quiesced_at)?))).collect();
        let open: Vec<(TopicPartition, Replica)> = open.into_iter().map(|(tp, replica, _)| (tp, replica)).collect();
        let goals: Vec<(Replica, GroupGoal)> = self.control.table.with(|table| {
            let goal = |(tp, replica): (TopicPartition, Replica)| {
                let goal = GroupGoal::of(table, tp, table.partition(tp)?);
                // A group that is to have a single replica, and has it, needs no check.
                (goal.replicas().len() > 1 || goal.is_changing()).then_some((replica, goal))
            };
            open.into_iter().filter_map(goal).collect()
        });
        let views: Vec<(Replica, GroupGoal, GroupStatus)> = stream::iter(goals)
            .map(|(replica, goal)| async move {
                let view = tokio::time::timeout(VIEW_MAX, group(&replica)).await.ok()?.ok()?;
                Some((replica, goal, view))
            })
            .buffer_unordered(AT_ONCE)
            .filter_map(std::future::ready)
            .collect()
            .await;
        let faulty = crate::cluster::unfit::with_faulty_disks(&self.control);
        let lacking = views.iter().filter(|(_, goal, view)| !goal.lacking(view, &faulty).is_empty());
        let lacking = lacking.count();
        self.exchange.under_replicated.store(lacking, Ordering::Relaxed);
        let moving = views.iter().filter(|(_, goal, view)| goal.is_changing() || goal.awaits_voter(view));
        self.exchange.moving.store(moving.count(), Ordering::Relaxed);
        self.publish_lagging(&views);
        self.mismatched = views
            .iter()
            .filter(|(_, goal, view)| goal.next(view, &reasons) != PlanStep::Nothing || goal.awaits_voter(view))
            .map(|(replica, _, _)| replica.tp())
            .collect();
        for (replica, goal, view) in &views {
            let as_wanted = goal.in_sync(view) == goal.replicas().len()
                && !goal.involves(&faulty)
                && goal.next(view, &reasons) == PlanStep::Nothing
                && goal.preferred_successor(view, &unfit).is_none();
            match quiesced.get(&replica.tp()).filter(|_| as_wanted) {
                Some(since) => self.settled.insert(replica.tp(), *since),
                None => self.settled.remove(&replica.tp()),
            };
        }
        while self.transfers.try_join_next().is_some() {}
        if self.restores_preferred {
            self.restore_preferred_leaders(&views, &unfit);
        }
    }

    /// Publishes the replicas of the groups in `views` that are lacking, lag or have no vote yet. Those of a group that is missing
    /// in `views` are published once more, because its next leader may not have checked it yet.
    fn publish_lagging(&mut self, views: &[(Replica, GroupGoal, GroupStatus)]) {
        let mut lagging = Vec::new();
        for (replica, goal, view) in views {
            let members = view.members.iter();
            let absent = goal.lacking(view, &[]).into_iter().chain(goal.added(view));
            let behind = members.filter(|member| !member.in_sync && !member.is_learner).map(|member| member.replica);
            lagging.extend(absent.chain(behind).map(|id| (replica.tp(), id)));
        }
        let checked: HashSet<TopicPartition> = views.iter().map(|(replica, _, _)| replica.tp()).collect();
        let unchecked = self.lagging.iter().filter(|(tp, _)| !checked.contains(tp));
        self.control.lagging.set(self.control.me, lagging.iter().chain(unchecked).map(|(_, id)| id.get()).collect());
        self.lagging = lagging;
    }

    /// Transfers leadership back to preferred leaders that have been in sync for long enough. `views` describes Raft
    /// groups that this broker leads. Brokers in `unfit` get no leadership.
    fn restore_preferred_leaders(&mut self, views: &[(Replica, GroupGoal, GroupStatus)], unfit: &HashSet<BrokerId>) {
        let now = Instant::now();
        let are_disks_fast = self.control.verdicts.majority_flush() < TRANSFER_FLUSH_MAX;
        let mut due = Vec::new();
        let mut waiting = HashMap::new();
        for (replica, goal, view) in views {
            let Some((broker, preferred)) = goal.preferred_successor(view, unfit) else { continue };
            let since = *self.in_sync_since.get(&replica.tp()).unwrap_or(&now);
            waiting.insert(replica.tp(), since);
            if are_disks_fast && now.duration_since(since) >= PREFERRED_AFTER {
                due.push((replica, broker, preferred));
            }
        }
        self.in_sync_since = waiting;
        let free_transfers = TRANSFERS_MAX.saturating_sub(self.transfers.len());
        for (replica, broker, preferred) in due.into_iter().take(free_transfers) {
            self.in_sync_since.remove(&replica.tp());
            let replica = Replica::clone(replica);
            self.transfers.spawn(async move {
                match transfer(&replica, Some(preferred)).await {
                    Ok(()) => tracing::debug!(tp = %replica.tp(), %broker, "restored the preferred leader"),
                    Err(error) => tracing::debug!(tp = %replica.tp(), %broker, %error, "preferred election failed"),
                }
            });
        }
    }
}

/// Makes up to [`STEPS_MAX`] membership changes to bring the Raft group of `replica` closer to `goal`, the members that
/// the metadata assigns.
async fn step(
    replica: &Replica,
    goal: &GroupGoal,
    unfit: &UnfitBrokers,
    exchange: &MembershipExchange,
) -> Result<(), Error> {
    for _ in 0..STEPS_MAX {
        let view = group(replica).await?;
        let change = match goal.next(&view, unfit) {
            PlanStep::Nothing => return Ok(()),
            PlanStep::Change(change) => change,
            PlanStep::TransferAway(to) => return transfer(replica, Some(to)).await,
            PlanStep::ReportMayRemove => {
                exchange.tell(
                    replica.tp(),
                    Progress { may_remove: true, removed: Vec::new(), wanted: goal.replicas().to_vec() },
                );
                return Ok(());
            }
            PlanStep::Done { removed } => {
                exchange.tell(replica.tp(), Progress { may_remove: false, removed, wanted: goal.replicas().to_vec() });
                return Ok(());
            }
        };
        tracing::debug!(tp = %replica.tp(), ?change, "changing the members of a Raft group");
        let (sender, receiver) = oneshot::channel();
        replica.change_membership(change, Reply::from(sender));
        answer(receiver).await?;
    }
    Ok(())
}
