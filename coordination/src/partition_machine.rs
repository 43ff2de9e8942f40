//! The state machine to which a partition's log entries are applied. It tracks producers in an ordinary topic, and is a
//! coordinator (of metadata, groups, transactions or schemas) in an internal topic.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::lost::LostRanges;
use flowstone_protocol::{
    BatchHeader, ControlType, Error, ErrorCode, Marker, Offset, ProducerId, Term, Timestamp, TransactionNumber,
    WritersState,
};
use flowstone_replication::{Admission, Commanded, Machine, MachineEntry};
use flowstone_storage::{AbortedTransaction, MachineState, QueueHold};

use crate::coordinator::{Coordinator, Published};
use crate::groups::commands::{GroupCommand, GroupReply};
use crate::groups::state::{GroupRules, GroupTable};
use crate::internal_topics::InternalTopic;
use crate::metadata::commands::{MetadataCommand, MetadataReply};
use crate::metadata::table::MetadataTable;
use crate::producers::{ActiveProducer, Producers, TransactionCounts};
pub use crate::producers::{QueueCommand, QueueReply};
use crate::schemas::commands::{SchemaCommand, SchemaReply};
use crate::schemas::table::SchemaTable;
use crate::transactions::commands::{TransactionCommand, TransactionReply};
use crate::transactions::state::{TransactionRules, TransactionTable};

/// State machine to which a replica applies its log entries.
#[derive(Debug)]
pub enum PartitionMachine {
    /// State machine for a partition of an ordinary (not internal) topic. It tracks its producers and queues.
    Records(Box<Producers>),
    /// State machine of `__cluster_metadata-0`, which holds the cluster's metadata.
    Metadata(Box<Coordinator<MetadataTable>>),
    /// State machine of a partition of `__consumer_offsets`, which coordinates consumer groups.
    Groups(Box<Coordinator<GroupTable>>),
    /// State machine of a partition of `__transaction_state`, which coordinates transactions.
    Transactions(Box<Coordinator<TransactionTable>>),
    /// State machine of `__schemas-0`, the schema registry.
    Schemas(Box<Coordinator<SchemaTable>>),
}

/// Readers' view of the committed state of a replica's state machine.
#[derive(Clone, Debug)]
pub enum MachineView {
    /// A partition of a user topic. Readers see only how many transactions it tracks.
    Records(Arc<TransactionCounts>),
    Groups(Published<GroupTable>),
    Transactions(Published<TransactionTable>),
    Schemas(Published<SchemaTable>),
}

/// Settings for the state machines of partitions: for group coordinators, for transaction coordinators, and for
/// expiring the state of idle producers.
#[derive(Clone, Debug)]
pub struct MachineRules {
    pub groups: Arc<GroupRules>,
    pub transactions: Arc<TransactionRules>,
    /// Idle time after which a partition forgets a producer's state.
    pub producer_expiration: Duration,
}

impl Default for MachineRules {
    fn default() -> Self {
        Self { groups: Arc::default(), transactions: Arc::default(), producer_expiration: Producers::EXPIRATION }
    }
}

/// Command to the state machine of a partition.
#[derive(Debug)]
pub enum PartitionCommand {
    Metadata(MetadataCommand),
    Groups(GroupCommand),
    Transactions(TransactionCommand),
    Schemas(SchemaCommand),
    Queues(QueueCommand),
    /// Lists the producers known to a partition of an ordinary (not internal) topic.
    DescribeProducers,
    /// Asks what the partition would do with a producer's batch that has this header. Nothing is appended.
    Admit(Box<BatchHeader>),
}

/// Reply to a [`PartitionCommand`].
#[derive(Debug)]
pub enum PartitionReply {
    Metadata(MetadataReply),
    Groups(GroupReply),
    Transactions(TransactionReply),
    Schemas(SchemaReply),
    Queues(QueueReply),
    Producers(Vec<ActiveProducer>),
    Admission(Admission),
}

impl PartitionMachine {
    pub fn records() -> Self {
        Self::Records(Box::default())
    }

    /// Creates the state machine for a partition of a coordinator's topic, or of any other for `None`. Also returns a
    /// view for reading its committed state.
    pub fn behind(topic: Option<InternalTopic>, rules: &MachineRules) -> (Self, MachineView) {
        match topic {
            Some(InternalTopic::Groups) => {
                let (coordinator, view) = Coordinator::new(GroupTable::new(Arc::clone(&rules.groups)));
                (Self::Groups(Box::new(coordinator)), MachineView::Groups(view))
            }
            Some(InternalTopic::Transactions) => {
                let (coordinator, view) = Coordinator::new(TransactionTable::new(Arc::clone(&rules.transactions)));
                (Self::Transactions(Box::new(coordinator)), MachineView::Transactions(view))
            }
            Some(InternalTopic::Schemas) => {
                let (coordinator, view) = Coordinator::new(SchemaTable::default());
                (Self::Schemas(Box::new(coordinator)), MachineView::Schemas(view))
            }
            None => {
                let producers = Producers::new(rules.producer_expiration);
                let view = MachineView::Records(producers.counts());
                (Self::Records(Box::new(producers)), view)
            }
        }
    }

    /// Marks the machine of a partition that was created as a mirror, even if it was promoted since. Call it before the
    /// replica is opened.
    pub fn begin_as_mirror(&mut self) {
        if let Self::Records(producers) = self {
            producers.begin_as_mirror();
        }
    }

    /// Marks the machine of a partition whose topic is frozen. Call it before the replica is opened.
    pub fn begin_frozen(&mut self) {
        if let Self::Records(producers) = self {
            producers.begin_frozen();
        }
    }

    /// Notes what the partition has lost. Call it before the replica is opened.
    pub fn begin_with_losses(&mut self, lost: LostRanges) {
        if let Self::Records(producers) = self {
            producers.begin_with_losses(lost);
        }
    }

    /// Notes how often the partition's topic has come back from its deletion. Call it before the replica is opened.
    pub fn begin_returned(&mut self, returns: u32) {
        if let Self::Records(producers) = self {
            producers.begin_returned(returns);
        }
    }

    /// Returns the metadata's state machine, and a view of its committed state.
    pub fn metadata(empty: MetadataTable) -> (Self, Published<MetadataTable>) {
        let (coordinator, view) = Coordinator::new(empty);
        (Self::Metadata(Box::new(coordinator)), view)
    }
}

impl PartitionMachine {
    /// Creates a new state machine for the cluster metadata, after this broker's replica of the metadata log was
    /// replaced. `view` is the readers' handle to the previous state machine. The new state machine publishes its state
    /// through the same handle, so readers can keep using it.
    pub fn metadata_again(view: &Published<MetadataTable>) -> Self {
        Self::Metadata(Box::new(Coordinator::behind(view)))
    }

    /// Serializes the coordinator's state as a checkpoint, including the effects of uncommitted entries. Returns `None`
    /// if this replica is not the leader, or if the partition belongs to an ordinary (not internal) topic.
    pub fn live_checkpoint(&self) -> Option<Bytes> {
        match self {
            Self::Records(_) => None,
            Self::Metadata(coordinator) => coordinator.live_checkpoint(),
            Self::Groups(coordinator) => coordinator.live_checkpoint(),
            Self::Transactions(coordinator) => coordinator.live_checkpoint(),
            Self::Schemas(coordinator) => coordinator.live_checkpoint(),
        }
    }
}

impl Machine for PartitionMachine {
    type Command = PartitionCommand;
    type Reply = Result<PartitionReply, Error>;

    fn admit(&mut self, batch: &BatchHeader, number: Option<TransactionNumber>, _now: Timestamp) -> Admission {
        match self {
            Self::Records(producers) => producers.admit(batch, number),
            Self::Metadata(coordinator) => coordinator.admit(batch),
            Self::Groups(coordinator) => coordinator.admit(batch),
            Self::Transactions(coordinator) => coordinator.admit(batch),
            Self::Schemas(coordinator) => coordinator.admit(batch),
        }
    }

    fn admit_marker(&mut self, marker: &Marker, _now: Timestamp) -> Admission {
        match self {
            Self::Records(producers) => producers.admit_marker(marker),
            _ => Admission::Refuse(Error::new(
                ErrorCode::InternalTopic,
                "transactions cannot write to a coordinator's log",
            )),
        }
    }

    fn writers(&self) -> Option<WritersState> {
        match self {
            Self::Records(producers) => Some(producers.writers()),
            _ => None,
        }
    }

    fn set_writers(&mut self, state: WritersState) {
        if let Self::Records(producers) = self {
            producers.set_writers(state);
        }
    }

    fn expired(&mut self, now: Timestamp) -> Option<Bytes> {
        match self {
            Self::Records(producers) => producers.expired(now),
            _ => None,
        }
    }

    fn outdated_producers(&self) -> Option<Bytes> {
        match self {
            Self::Records(producers) => producers.outdated_producers(),
            _ => None,
        }
    }

    fn may_expire(&self) -> bool {
        matches!(self, Self::Records(producers) if producers.may_expire())
    }

    fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        match self {
            Self::Records(producers) => producers.last_stable_offset(high_watermark),
            _ => high_watermark,
        }
    }

    fn records_end(&self, log_start: Offset) -> Offset {
        match self {
            Self::Records(producers) => producers.before_holes(producers.records_end(log_start)),
            _ => log_start,
        }
    }

    fn continues_at(&self, end: Offset) -> Offset {
        match self {
            Self::Records(producers) => producers.continues_at(end),
            _ => end,
        }
    }

    fn lowest_unfinished(&self, hold: &QueueHold) -> Option<Offset> {
        match self {
            Self::Records(producers) => producers.lowest_unfinished(hold),
            _ => None,
        }
    }

    fn logged_start(&self) -> Option<Offset> {
        match self {
            Self::Records(producers) => Some(producers.logged_start()),
            _ => None,
        }
    }

    fn aborted_between(&self, from: Offset, to: Offset) -> Vec<(ProducerId, Offset)> {
        match self {
            Self::Records(producers) => producers.aborted_between(from, to),
            _ => Vec::new(),
        }
    }

    fn aborted_transactions(&self, from: Offset, to: Offset, count_max: usize) -> Vec<AbortedTransaction> {
        match self {
            Self::Records(producers) => producers.aborted_transactions(from, to, count_max),
            _ => Vec::new(),
        }
    }

    fn forget_aborts(&mut self, clean_to: Offset) {
        if let Self::Records(producers) = self {
            producers.forget_aborts(clean_to);
        }
    }

    fn aborts_forgotten_to(&self) -> Offset {
        match self {
            Self::Records(producers) => producers.aborts_forgotten_to(),
            _ => Offset::ZERO,
        }
    }

    fn wants_clean_to(&self) -> Option<Offset> {
        match self {
            Self::Records(producers) => producers.wants_clean_to(),
            _ => None,
        }
    }

    fn continue_restored(&mut self, log_start: Offset, end: Offset) {
        if let Self::Records(producers) = self {
            producers.continue_restored(log_start, end);
        }
    }

    fn forget_erasable_text(&mut self) {
        if let Self::Records(producers) = self {
            producers.forget_reasons();
        }
    }

    fn tolerates_gaps(&self) -> bool {
        // A record of the metadata depends on earlier ones. A record of another coordinator sets or removes one key.
        !matches!(self, Self::Metadata(_))
    }

    fn orphan_transactions(&mut self, offset: Offset) {
        if let Self::Records(producers) = self {
            producers.orphan_transactions(offset);
        }
    }

    fn failure(&self) -> Option<Error> {
        match self {
            Self::Records(_) => None,
            Self::Metadata(coordinator) => coordinator.failure(),
            Self::Groups(coordinator) => coordinator.failure(),
            Self::Transactions(coordinator) => coordinator.failure(),
            Self::Schemas(coordinator) => coordinator.failure(),
        }
    }

    fn orphan_aborts(&self) -> Vec<Marker> {
        match self {
            Self::Records(producers) => producers.orphan_aborts(),
            _ => Vec::new(),
        }
    }

    fn appended(&mut self, entry: &MachineEntry<'_>) {
        match self {
            Self::Records(producers) => producers.appended(entry),
            Self::Metadata(coordinator) => coordinator.appended(entry),
            Self::Groups(coordinator) => coordinator.appended(entry),
            Self::Transactions(coordinator) => coordinator.appended(entry),
            Self::Schemas(coordinator) => coordinator.appended(entry),
        }
    }

    fn committed(&mut self, entry: &MachineEntry<'_>) {
        match self {
            Self::Records(producers) => producers.committed(entry),
            Self::Metadata(coordinator) => coordinator.committed(entry),
            Self::Groups(coordinator) => coordinator.committed(entry),
            Self::Transactions(coordinator) => coordinator.committed(entry),
            Self::Schemas(coordinator) => coordinator.committed(entry),
        }
    }

    fn command(&mut self, command: PartitionCommand, now: Timestamp) -> Commanded<Self::Reply> {
        match (self, command) {
            (Self::Metadata(coordinator), PartitionCommand::Metadata(command)) => {
                let Commanded { batch, reply } = coordinator.command(command, now);
                Commanded { batch, reply: reply.map(PartitionReply::Metadata) }
            }
            (Self::Groups(coordinator), PartitionCommand::Groups(command)) => {
                let Commanded { batch, reply } = coordinator.command(command, now);
                Commanded { batch, reply: reply.map(PartitionReply::Groups) }
            }
            (Self::Transactions(coordinator), PartitionCommand::Transactions(command)) => {
                let Commanded { batch, reply } = coordinator.command(command, now);
                Commanded { batch, reply: reply.map(PartitionReply::Transactions) }
            }
            (Self::Schemas(coordinator), PartitionCommand::Schemas(command)) => {
                let Commanded { batch, reply } = coordinator.command(command, now);
                Commanded { batch, reply: reply.map(PartitionReply::Schemas) }
            }
            (Self::Records(producers), PartitionCommand::Queues(command)) => {
                Commanded { batch: None, reply: producers.queue_reply(&command).map(PartitionReply::Queues) }
            }
            (Self::Records(producers), PartitionCommand::DescribeProducers) => {
                Commanded { batch: None, reply: Ok(PartitionReply::Producers(producers.describe())) }
            }
            (machine, PartitionCommand::Admit(batch)) => {
                Commanded { batch: None, reply: Ok(PartitionReply::Admission(machine.admit(&batch, None, now))) }
            }
            (_, PartitionCommand::DescribeProducers) => {
                Commanded { batch: None, reply: Ok(PartitionReply::Producers(Vec::new())) }
            }
            (
                Self::Records(_) | Self::Metadata(_) | Self::Groups(_) | Self::Transactions(_) | Self::Schemas(_),
                command,
            ) => {
                let error =
                    Error::new(ErrorCode::Internal, format!("this partition has no coordinator for {command:?}"));
                Commanded { batch: None, reply: Err(error) }
            }
        }
    }

    fn control_entry(&self, command: &PartitionCommand) -> Option<(ControlType, Bytes)> {
        match (self, command) {
            (Self::Records(producers), PartitionCommand::Queues(command)) => {
                producers.queue_entry(command).map(|payload| (ControlType::Deliveries, payload))
            }
            _ => None,
        }
    }

    fn control_appended(&mut self, ctype: ControlType, payload: &Bytes) {
        if let (Self::Records(producers), ControlType::Deliveries) = (self, ctype) {
            producers.queue_entry_appended(payload);
        }
    }

    fn lead(&mut self, term: Term) {
        match self {
            Self::Records(producers) => {
                producers.lead();
                producers.lead_queues(term);
            }
            Self::Metadata(coordinator) => coordinator.lead(term),
            Self::Groups(coordinator) => coordinator.lead(term),
            Self::Transactions(coordinator) => coordinator.lead(term),
            Self::Schemas(coordinator) => coordinator.lead(term),
        }
    }

    fn step_down(&mut self) {
        match self {
            Self::Records(producers) => producers.step_down(),
            Self::Metadata(coordinator) => coordinator.step_down(),
            Self::Groups(coordinator) => coordinator.step_down(),
            Self::Transactions(coordinator) => coordinator.step_down(),
            Self::Schemas(coordinator) => coordinator.step_down(),
        }
    }

    fn reads_records(&self) -> bool {
        match self {
            Self::Records(_) => false,
            Self::Metadata(_) | Self::Groups(_) | Self::Transactions(_) | Self::Schemas(_) => true,
        }
    }

    fn checkpoint(&self) -> Bytes {
        match self {
            Self::Records(producers) => producers.checkpoint(),
            Self::Metadata(coordinator) => coordinator.checkpoint(),
            Self::Groups(coordinator) => coordinator.checkpoint(),
            Self::Transactions(coordinator) => coordinator.checkpoint(),
            Self::Schemas(coordinator) => coordinator.checkpoint(),
        }
    }

    fn capture(&self) -> MachineState {
        match self {
            // Copies of this table share their entries.
            Self::Metadata(coordinator) => coordinator.capture(),
            _ => self.checkpoint().into(),
        }
    }

    fn restore(&mut self, checkpoint: &[u8]) -> Result<(), Error> {
        match self {
            Self::Records(producers) => producers.restore(checkpoint),
            Self::Metadata(coordinator) => coordinator.restore(checkpoint),
            Self::Groups(coordinator) => coordinator.restore(checkpoint),
            Self::Transactions(coordinator) => coordinator.restore(checkpoint),
            Self::Schemas(coordinator) => coordinator.restore(checkpoint),
        }
    }
}
