//! Network between the nodes of a cluster. Tests can cut, delay or disturb the link between any two nodes.

use crate::dialer::Connections;
use std::collections::HashMap;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// A node at one end of a network link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Node {
    /// The broker with this id.
    Broker(i32),
    /// All clients together.
    Clients,
    /// A process that is neither a client nor a broker of this cluster, such as a broker of another cluster.
    Stranger,
}

/// Properties of the network link from one node to another. The opposite direction has its own properties.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Link {
    /// Whether the link is blocked. As with an unplugged cable, connections stay open, and data is held until the link
    /// is restored.
    pub cut: bool,
    /// Time by which every byte is delayed.
    pub delay: Duration,
    /// Share of packets that are lost, from 0 to 1. A lost packet is sent again, which delays all bytes behind it.
    pub loss: f64,
}

/// Delay that a lost packet causes: the minimum retransmission timeout of TCP.
const SENT_AGAIN_AFTER: Duration = Duration::from_millis(200);

/// All network links of a cluster. A link passes bytes without delay until a test changes it.
#[derive(Debug, Default)]
pub struct Network {
    /// Properties of all network links, and the process id of each node. The lock is held only briefly.
    state: Mutex<NetworkState>,
    /// Notified whenever a link changes.
    changed: Condvar,
    connections: Connections,
}

#[derive(Debug, Default)]
struct NetworkState {
    links: HashMap<(Node, Node), Link>,
    processes: HashMap<Node, u32>,
    /// Number of packets sent so far over links with simulated packet loss. Which packets are lost is computed from
    /// this counter, so that the losses are deterministic.
    packets: u64,
    closed: bool,
}

impl Network {
    fn state(&self) -> MutexGuard<'_, NetworkState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the properties of the link from one node to another. The opposite direction does not change.
    pub fn set(&self, from: Node, to: Node, link: Link) {
        self.state().links.insert((from, to), link);
        self.changed.notify_all();
    }

    /// Returns the properties of the link from one node to another.
    pub fn link(&self, from: Node, to: Node) -> Link {
        self.state().links.get(&(from, to)).copied().unwrap_or_default()
    }

    /// Cuts the link from one node to another. The opposite direction does not change.
    pub fn cut_one_way(&self, from: Node, to: Node) {
        let link = Link { cut: true, ..self.link(from, to) };
        self.set(from, to, link);
    }

    /// Cuts the links between two nodes in both directions.
    pub fn cut(&self, one: Node, other: Node) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Restores all links: no cuts, delays or losses.
    pub fn heal(&self) {
        self.state().links.clear();
        self.changed.notify_all();
    }

    /// Wakes and stops all proxy threads that are waiting on a cut or delayed link. Called when the cluster shuts down.
    pub(crate) fn close(&self) {
        self.state().closed = true;
        self.changed.notify_all();
    }

    /// Records the process id of a node. Proxies use it to determine which node has opened a connection.
    pub(crate) fn runs_as(&self, node: Node, process: u32) {
        self.state().processes.insert(node, process);
    }

    /// Returns all nodes with their process ids.
    pub(crate) fn processes(&self) -> Vec<(Node, u32)> {
        self.state().processes.iter().map(|(node, process)| (*node, *process)).collect()
    }

    /// Returns the table of this machine's TCP connections, which shows the process that opened each connection.
    pub(crate) fn connections(&self) -> &Connections {
        &self.connections
    }

    /// Returns when data sent now should be delivered, given the link's delay and simulated packet loss.
    pub(crate) fn due(&self, from: Node, to: Node) -> Instant {
        let mut state = self.state();
        let link = state.links.get(&(from, to)).copied().unwrap_or_default();
        let mut due = Instant::now() + link.delay;
        if link.loss > 0.0 {
            state.packets += 1;
            // Multiples of the golden ratio are distributed evenly. So the right share of any hundred packets is lost.
            if (state.packets as f64 * 0.618_033_988_749_895).fract() < link.loss {
                due += SENT_AGAIN_AFTER;
            }
        }
        due
    }

    /// Waits until the time `due` has come and the link from `from` to `to` is not cut. Returns false if the cluster
    /// has shut down.
    pub(crate) fn wait_to_pass(&self, from: Node, to: Node, due: Instant) -> bool {
        let mut state = self.state();
        loop {
            if state.closed {
                return false;
            }
            let cut = state.links.get(&(from, to)).is_some_and(|link| link.cut);
            let now = Instant::now();
            if !cut && now >= due {
                return true;
            }
            // On a cut link, only a change of the link ends this wait.
            let wait = if cut { Duration::from_secs(3600) } else { due - now };
            state = self.changed.wait_timeout(state, wait).unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}
