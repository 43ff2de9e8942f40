//! A replica on a simulated broker, and the view of its state machine.

use flowstone_coordination::partition_machine::MachineView;
use flowstone_protocol::ReplicaId;
use flowstone_replication::ReplicaHandle;
use flowstone_storage::ArchiveConfig;

use crate::coordination::{GroupsView, TransactionsView};
use crate::machine::SimMachine;

/// A replica on this broker that is open or being opened.
#[derive(Debug, Clone)]
pub(crate) struct Local {
    pub(crate) replica: ReplicaId,
    pub(crate) handle: Option<ReplicaHandle<SimMachine>>,
    pub(crate) is_closing: bool,
    pub(crate) view: View,
    pub(super) archive: Option<ArchiveConfig>,
}

/// Read access to a replica's committed state, if the replica belongs to a transaction or group coordinator.
#[derive(Debug, Clone)]
pub(crate) enum View {
    None,
    Transactions(TransactionsView),
    Groups(GroupsView),
}

impl View {
    pub(crate) fn of_machine(&self) -> MachineView {
        match self {
            Self::None => MachineView::Records(Default::default()),
            Self::Transactions(view) => MachineView::Transactions(view.0.clone()),
            Self::Groups(view) => MachineView::Groups(view.0.clone()),
        }
    }
}
