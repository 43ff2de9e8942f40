//! What a broker keeps in memory for Kafka's share consumers (KIP-932). A share group is a queue.
//!
//! | module | job |
//! |---|---|
//! | `members` | the members of the share groups that this broker coordinates |
//! | `sessions` | share sessions: their epochs, partitions and limits |
//! | `worker`, `mail` | a session's exchange with its queue |

mod mail;
pub(crate) mod members;
pub(crate) mod sessions;
pub(crate) mod worker;

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use flowstone_broker_node::shared_limits::Limited;
use flowstone_broker_queues::Queues;
use flowstone_coordination::limits::{Detail, Limit, LimitOverrides, LimitUse};
use parking_lot::Mutex;

use self::members::{Limits, Members};
use self::sessions::{ConnectionId, Sessions};

/// Time without a heartbeat after which a member is removed. The protocol does not let a member choose it.
const SESSION_TIMEOUT: Duration = Duration::from_secs(45);
/// Maximum memory of the members of all share groups at one coordinator, unless the cluster sets it.
const MEMBERS_BYTES_MAX: usize = 64 << 20;

/// The share groups' state of all Kafka listeners of a broker.
pub struct Shares {
    pub(crate) queues: Arc<Queues>,
    /// Locked only for one call, which never waits.
    pub(crate) members: Mutex<Members>,
    pub(crate) sessions: Sessions,
    pub(crate) heartbeat_interval: Duration,
    connections: AtomicU64,
}

/// One connection's access to [`Shares`]. Dropping it ends the share sessions that the connection has opened.
#[derive(Debug)]
pub(crate) struct ShareConnection {
    pub(crate) shares: Arc<Shares>,
    id: ConnectionId,
    has_sessions: AtomicBool,
}

impl Shares {
    /// Creates the state of a broker without members and sessions, and adds it to the broker's shared limits.
    pub fn start(queues: Arc<Queues>) -> Arc<Self> {
        let shares = Arc::new(Self::new(queues));
        shares.queues.node().limits.add(Arc::new(LimitedShares(Arc::downgrade(&shares))));
        shares
    }

    fn new(queues: Arc<Queues>) -> Self {
        let overrides = queues.node().limits.overrides.clone();
        let config = &queues.node().config;
        let timeout = SESSION_TIMEOUT.clamp(config.group.session_timeout_min, config.group.session_timeout_max);
        let limits = Limits { timeout, members_max: config.group.members, bytes_max: MEMBERS_BYTES_MAX };
        Self {
            members: Mutex::new(Members::new(limits)),
            sessions: Sessions::new(config.limits.fetch_partitions, config.kafka.fetch_session_partitions, overrides),
            heartbeat_interval: config.group.heartbeat_interval.min(timeout / 3),
            connections: AtomicU64::new(0),
            queues,
        }
    }
}

/// The share groups' part of the shared limits.
struct LimitedShares(Weak<Shares>);

impl Limited for LimitedShares {
    fn apply(&self, overrides: &LimitOverrides) {
        let Some(shares) = self.0.upgrade() else { return };
        let members_max = overrides.or(Limit::GroupMembers, shares.queues.node().config.group.members);
        shares.members.lock().allow(members_max, overrides.or(Limit::ShareMemberBytes, MEMBERS_BYTES_MAX));
    }

    fn uses(&self, detail: Detail) -> Vec<LimitUse> {
        let Some(shares) = self.0.upgrade() else { return Vec::new() };
        let of_members = shares.members.lock().uses(detail, Instant::now());
        of_members.into_iter().chain(shares.sessions.uses(detail)).collect()
    }
}

impl fmt::Debug for Shares {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shares").finish_non_exhaustive()
    }
}

impl ShareConnection {
    pub(crate) fn new(shares: Arc<Shares>) -> Self {
        let id = ConnectionId(shares.connections.fetch_add(1, Ordering::Relaxed));
        Self { shares, id, has_sessions: AtomicBool::new(false) }
    }

    /// Returns the id under which this connection opens a session.
    pub(crate) fn as_owner(&self) -> ConnectionId {
        self.has_sessions.store(true, Ordering::Relaxed);
        self.id
    }
}

impl Drop for ShareConnection {
    fn drop(&mut self) {
        if *self.has_sessions.get_mut() {
            self.shares.sessions.end_all_of(self.id);
        }
    }
}
