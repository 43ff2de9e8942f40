//! Finds the controller and sends calls to it. Also gives access to this broker's replica of the metadata log and to
//! the committed metadata.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use flowstone_broker_net::peer::{PeerBook, PeerClient, PeerNetwork};
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::change::PartitionEntry;
use flowstone_coordination::metadata::commands::{MetadataCommand, MetadataReply};
use flowstone_coordination::metadata::table::{METADATA_PARTITION, MetadataTable};
use flowstone_coordination::partition_machine::{PartitionCommand, PartitionReply};
use flowstone_protocol::{BrokerId, Error, ErrorCode, Offset, ReplicaId};
use flowstone_replication::Reply;
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{mpsc, oneshot};

use super::broker_calls::{Again, BrokerCall, MetadataEnd, MetadataPosition, Runs, send, send_for};
use super::clocks::known::KnownClocks;
use super::controller_state::{ControllerState, UNREACHABLE_FOR};
use super::lagging::LaggingReplicas;
use super::verdicts::KnownVerdicts;
use crate::access::Caller;
use crate::disk_watch::DiskWatch;
use crate::partitions::open::Replica;

/// Maximum time that a call spends finding the controller; about as long as two elections take. Also, if no controller
/// has answered this broker for this long, the controller counts as unreachable.
const LOOK_FOR_CONTROLLER_MAX: Duration = Duration::from_secs(8);
/// Timeout for asking the controller for the committed end offset of the metadata log.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// Timeout of a call that this broker forwards to the controller. It can be short, because such a call transfers no
/// partition data.
pub(crate) const FORWARD_MAX: Duration = Duration::from_secs(30);
/// Maximum wait for the local metadata to catch up when a client names something unknown, such as a new topic.
const LOOK_UP_MAX: Duration = Duration::from_secs(2);
/// Interval between attempts to find the controller for a call. The next attempt starts early if this broker's metadata
/// replica changes its status.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Request for a forced recovery of the metadata log: this broker's replica is reopened under a new id, as the only
/// voter.
#[derive(Debug)]
pub struct MetadataRecovery {
    pub survives_as: ReplicaId,
    /// Signals that the forced recovery has reopened this broker's replica of the metadata log under a new replica id.
    pub done: oneshot::Sender<()>,
}

/// Client with which this broker calls the controller.
#[derive(Debug)]
pub struct ControllerClient {
    pub me: BrokerId,
    /// Id and handle of this broker's replica of the metadata log. Code that needs the handle clones it, because this
    /// field changes when the controller assigns a new replica to this broker.
    metadata: RwLock<(ReplicaId, Replica)>,
    /// The committed metadata.
    pub table: Published<MetadataTable>,
    /// In-memory state of the controller. Unused while another broker is the controller.
    pub state: ControllerState,
    /// Replicas that are not in sync. The lists travel with the heartbeats.
    pub lagging: LaggingReplicas,
    /// Brokers that should not lead, by the controller's findings. The lists travel with the heartbeats.
    pub verdicts: KnownVerdicts,
    /// The brokers' clocks, as this broker has read them.
    pub clocks: KnownClocks,
    /// State of this broker's disk. The heartbeats report whether it hangs or fails.
    pub disk: DiskWatch,
    /// Client for calls to other brokers.
    pub peers: PeerClient,
    /// Addresses of the other brokers. Any of these brokers can be asked which broker is the controller.
    pub book: PeerBook,
    /// Channel for requesting a forced recovery of the metadata log after its majority is lost. The recovery makes this
    /// broker's replica of that log the only voter.
    pub recover: mpsc::Sender<MetadataRecovery>,
    /// Lock that keeps two forced recoveries of the metadata log from running at the same time.
    pub(crate) recovering: tokio::sync::Mutex<()>,
    /// Round-robin counter for choosing the next broker to try while the controller is unknown.
    asked: AtomicUsize,
    /// Last controller that this broker failed to reach, and the time of the failure. The lock is never held across an
    /// `await`.
    cut: Mutex<Option<(BrokerId, Instant)>>,
    /// When this broker last got a response from a controller, usually to a heartbeat. The lock is never held across an
    /// `await`.
    answered: Mutex<Instant>,
}

impl ControllerClient {
    pub fn new(
        me: BrokerId,
        metadata: (ReplicaId, Replica),
        table: Published<MetadataTable>,
        state: ControllerState,
        network: &PeerNetwork,
        recover: mpsc::Sender<MetadataRecovery>,
    ) -> Arc<Self> {
        Arc::new(Self {
            me,
            metadata: RwLock::new(metadata),
            table,
            state,
            lagging: LaggingReplicas::default(),
            verdicts: KnownVerdicts::default(),
            clocks: KnownClocks::default(),
            disk: DiskWatch::default(),
            peers: network.client(),
            book: network.book().clone(),
            recover,
            recovering: tokio::sync::Mutex::new(()),
            asked: AtomicUsize::new(0),
            cut: Mutex::new(None),
            answered: Mutex::new(Instant::now()),
        })
    }

    /// Returns this broker's replica of the metadata log.
    pub fn metadata(&self) -> Replica {
        self.metadata.read().1.clone()
    }

    /// Returns the id of this broker's replica of the metadata log.
    pub(crate) fn metadata_id(&self) -> ReplicaId {
        self.metadata.read().0
    }

    /// Stores `replica` and its `id` as this broker's current replica of the metadata log.
    pub fn set_metadata(&self, id: ReplicaId, replica: Replica) {
        *self.metadata.write() = (id, replica);
    }

    /// Returns the next broker to ask for the controller's id, in round-robin order. Asking other brokers is necessary
    /// because this broker's metadata replica may have been removed from its Raft group. Such a replica no longer
    /// learns of new controllers.
    fn next_candidate(&self) -> Option<BrokerId> {
        let known = self.book.all();
        if known.is_empty() {
            return None;
        }
        let turn = self.asked.fetch_add(1, Ordering::Relaxed) % known.len();
        Some(known[turn].0)
    }

    /// Returns the broker to ask first for the controller `known`. That is another voter if this broker seems to be the
    /// controller while its disk is stuck:
    ///
    /// 1. The disk blocks the thread of this broker's metadata replica, whose status remains that of a leader.
    /// 2. The other voters elect a new controller.
    /// 3. This broker would send its heartbeats to itself, and the new controller would take it for dead.
    ///
    /// The other voter names the controller, which may still be this broker.
    fn first_to_ask(&self, known: BrokerId) -> BrokerId {
        if known != self.me || !self.disk.is_stuck() {
            return known;
        }
        let others: Vec<BrokerId> = self.table.with(|table| {
            let voters = table.partition(METADATA_PARTITION).into_iter().flat_map(PartitionEntry::places);
            let is_alive = |broker: &BrokerId| table.broker(*broker).is_some_and(|known| !known.fenced);
            voters.map(|place| place.broker).filter(|broker| *broker != self.me).filter(is_alive).collect()
        });
        let turn = self.asked.fetch_add(1, Ordering::Relaxed) % others.len().max(1);
        others.get(turn).copied().unwrap_or(known)
    }

    /// Returns the brokers whose disks hang, as far as this broker knows. It knows best about its own.
    pub fn hung_brokers(&self) -> Vec<BrokerId> {
        let others = self.lagging.hung().into_iter().filter(|broker| *broker != self.me);
        others.chain(self.disk.hangs().then_some(self.me)).collect()
    }

    /// Returns the sorted pairs of live brokers of which the first reports that it cannot reach the second. Only the
    /// controller knows them. The caller must not hold the lock of the metadata table.
    pub fn cut_links(&self) -> Vec<(BrokerId, BrokerId)> {
        self.table.with(|table| self.state.with_links(|links| links.cut(table, Instant::now())))
    }

    /// Returns whether this broker failed to reach `broker` within the last [`UNREACHABLE_FOR`].
    pub(crate) fn is_unreachable(&self, broker: BrokerId, now: Instant) -> bool {
        self.cut.lock().is_some_and(|(cut, at)| cut == broker && now.saturating_duration_since(at) < UNREACHABLE_FOR)
    }

    /// Records that this broker cannot reach `broker`.
    pub(crate) fn mark_unreachable(&self, broker: BrokerId, now: Instant) {
        *self.cut.lock() = Some((broker, now));
    }

    /// Prolongs a timeout that suits a healthy cluster by the time that slow disks and links add to commits now. Calls
    /// to other brokers do that by themselves.
    pub fn prolonged(&self, timeout: Duration) -> Duration {
        self.peers.slowness().for_commits(timeout)
    }

    /// Returns whether this broker is the controller.
    pub fn leads(&self) -> bool {
        self.metadata().status().is_ready()
    }

    /// Returns the controller, if this broker knows it.
    pub fn controller(&self) -> Option<BrokerId> {
        let status = self.metadata().status();
        if status.is_ready() {
            return Some(self.me);
        }
        // A replica without a vote never notices that the leader is gone. For such a replica, the time of the
        // controller's last answer decides.
        status.leader_broker.filter(|_| status.is_voter || !self.is_unanswered())
    }

    /// Records that the controller has just answered.
    pub(crate) fn note_answer(&self) {
        *self.answered.lock() = Instant::now();
    }

    /// Returns whether this broker has had no response from any controller for longer than `LOOK_FOR_CONTROLLER_MAX`,
    /// which is about the time of two elections.
    fn is_unanswered(&self) -> bool {
        self.answered.lock().elapsed() > LOOK_FOR_CONTROLLER_MAX
    }

    /// Waits until this broker has applied all metadata that the controller had committed at the time of this call.
    ///
    /// # Errors
    /// Fails if the request to the controller for its committed position fails.
    #[inline(never)]
    pub fn caught_up(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let ask = |to| -> BoxFuture<'_, Result<MetadataPosition, Error>> {
                Box::pin(async move {
                    if to == self.me {
                        return self.committed().await;
                    }
                    send(&self.peers, to, &MetadataEnd(()), ANSWER_MAX).await
                })
            };
            let MetadataPosition { recovery, end } = self.at_controller(MetadataEnd::AGAIN, ask).await?;
            // `changes` also announces entries that change nothing, such as the first one of a term.
            let is_there = || self.table.with(MetadataTable::recovery) >= recovery;
            drop(self.table.changes().wait_for(|applied| is_there() && *applied >= end).await);
            Ok(())
        })
    }

    /// Waits until the local metadata has caught up with the controller, for at most [`LOOK_UP_MAX`]. Used before
    /// looking up something that may have just been created. After a timeout, the caller uses the local metadata as it
    /// is.
    pub async fn caught_up_soon(&self) {
        drop(tokio::time::timeout(self.prolonged(LOOK_UP_MAX), self.caught_up()).await);
    }

    /// Returns the offset after the last committed record of the metadata log. First waits until a majority of the
    /// voters has confirmed that this broker is still the controller.
    ///
    /// # Errors
    /// This broker is not the controller.
    pub(crate) async fn committed_end(&self) -> Result<Offset, Error> {
        if !self.leads() {
            return Err(self.not_controller());
        }
        let (sender, receiver) = oneshot::channel();
        self.metadata().read_index(Reply::from(sender));
        receiver.await.map_err(|_| Error::shutting_down())?
    }

    /// Returns the committed end offset of the metadata log, and the id of the log's last forced recovery. A forced
    /// recovery restores the log after a majority of its replicas is lost. Before returning, waits until a majority
    /// confirms that this broker is still the controller.
    ///
    /// # Errors
    /// This broker is not the controller.
    pub async fn committed(&self) -> Result<MetadataPosition, Error> {
        let end = self.committed_end().await?;
        Ok(MetadataPosition { recovery: self.table.with(MetadataTable::recovery), end })
    }

    /// Submits a command to the metadata state machine, and waits until its result is committed. This broker must be
    /// the controller.
    ///
    /// # Errors
    /// `NOT_LEADER` if another broker is the controller; `LEADER_NOT_READY` or `NO_LEADER` if there is none at the
    /// moment.
    pub async fn command(&self, command: MetadataCommand) -> Result<MetadataReply, Error> {
        if !self.leads() {
            return Err(self.not_controller());
        }
        let metadata = self.metadata();
        let before = metadata.status();
        let decided = command_to(&metadata, command.knowing(|| self.usage())).await;
        let after = metadata.status();
        let has_committed = after.term == before.term && after.high_watermark > before.end_offset;
        if decided.as_ref().map_or_else(|error| !error.is_retriable(), |_| !has_committed) {
            // An error writes nothing, and neither does a command that finds nothing to change. So no majority has
            // confirmed this answer, and a deposed controller must not give it: the new one may decide otherwise.
            self.committed_end().await?;
        }
        decided
    }

    /// Returns the error for a call that only the controller can answer. The error names the controller if this broker
    /// knows it.
    pub fn not_controller(&self) -> Error {
        match self.controller().filter(|controller| *controller != self.me) {
            Some(controller) => {
                let error = Error::new(
                    ErrorCode::NotLeader,
                    format!("broker {} is not the controller; send the request to broker {controller}", self.me),
                );
                let address =
                    self.table.with(|table| table.broker(controller).map(|broker| broker.client_address.clone()));
                error.with_leader(controller, address.unwrap_or_default())
            }
            None => {
                let voters = self.table.with(|table| {
                    let entry = table.partition(METADATA_PARTITION);
                    let voters = entry.map(PartitionEntry::voters).unwrap_or_default();
                    let voters: Vec<String> = voters.iter().map(|place| place.broker.to_string()).collect();
                    // A broker that has just started may not know the metadata's voters yet.
                    if voters.is_empty() { String::new() } else { format!(" ({})", voters.join(", ")) }
                });
                let text = format!(
                    "the cluster has no controller at the moment: an election is in progress, or a majority of the \
                     metadata voters{voters} cannot be reached; try again in a moment, or start the brokers that are \
                     down; a restarted broker that waits for one of them says so in its log"
                );
                // Without a controller there is no health, so nothing else would name this cause.
                let text = match self.metadata().status().health {
                    flowstone_replication::Health::Failed { message } => {
                        format!("{text}; the metadata of broker {} has failed: {message}", self.me)
                    }
                    _ => text,
                };
                Error::new(ErrorCode::NoLeader, text)
            }
        }
    }

    /// Executes `call` on the controller: locally through the handler `here` if this broker is the controller,
    /// otherwise by forwarding it.
    ///
    /// # Errors
    /// The controller's error, or an error saying that there is no controller.
    pub async fn run<C, N>(&self, here: &N, caller: &Caller, call: C) -> Result<C::Response, Error>
    where
        C: BrokerCall,
        N: Runs<C> + Sync,
    {
        let call = &call;
        let run = |to| -> BoxFuture<'_, Result<C::Response, Error>> {
            Box::pin(async move {
                if to == self.me {
                    return here.run(caller, call.clone()).await;
                }
                send_for(caller, &self.peers, to, call, FORWARD_MAX).await
            })
        };
        self.at_controller(C::AGAIN, run).await
    }

    /// Finds the controller and runs the closure `call` with the controller's broker id. If that broker is not the
    /// controller or is not ready, tries another broker. The argument `again` says whether to retry after a timeout
    /// too. Such a retry may execute the call twice.
    ///
    /// # Errors
    /// The controller's error, or an error saying that there is no controller.
    pub(crate) async fn at_controller<'a, T, C>(&self, again: Again, call: C) -> Result<T, Error>
    where
        C: Fn(BrokerId) -> BoxFuture<'a, Result<T, Error>>,
    {
        let began = Instant::now();
        let mut hint = None;
        // The controller known here may be dead, and this broker may not know the new one yet. So a candidate that has
        // just failed is skipped once.
        let mut failed = None;
        loop {
            let known = self.controller().map(|controller| self.first_to_ask(controller));
            let known = known.filter(|controller| failed.take() != Some(*controller));
            let error = match hint.take().or(known).or_else(|| self.next_candidate()) {
                Some(controller) => match call(controller).await {
                    Ok(answer) => {
                        self.note_answer();
                        return Ok(answer);
                    }
                    Err(error) => {
                        failed = Some(controller);
                        hint = error.leader_hint.as_ref().map(|(broker, _)| *broker).filter(|hint| *hint != controller);
                        error
                    }
                },
                None => self.not_controller(),
            };
            // After these errors, the call may be sent again.
            let is_elsewhere =
                matches!(error.code, ErrorCode::NotLeader | ErrorCode::NoLeader | ErrorCode::LeaderNotReady)
                    || (error.code == ErrorCode::TimedOut && again == Again::Harmless);
            if !is_elsewhere || began.elapsed() > LOOK_FOR_CONTROLLER_MAX {
                return Err(error);
            }
            // Heartbeats have looked for a controller for a while without success. This call fails now, before its
            // client takes this broker for dead.
            if hint.is_none() && self.is_unanswered() {
                return Err(self.not_controller());
            }
            let metadata = self.metadata();
            let seen = metadata.status();
            drop(tokio::time::timeout(LOOK_EVERY, metadata.changed(&seen)).await);
        }
    }
}

/// Submits a command to the replica `metadata`, which must be the leader of the metadata log. Returns when the result
/// is committed.
pub(crate) async fn command_to(metadata: &Replica, command: MetadataCommand) -> Result<MetadataReply, Error> {
    let (sender, receiver) = oneshot::channel();
    metadata.command(PartitionCommand::Metadata(command), Reply::from(sender));
    let answered = receiver.await.map_err(|_| Error::shutting_down())?;
    match answered?? {
        PartitionReply::Metadata(reply) => Ok(reply),
        other => {
            Err(Error::new(ErrorCode::Internal, format!("unexpected reply from the metadata state machine: {other:?}")))
        }
    }
}
