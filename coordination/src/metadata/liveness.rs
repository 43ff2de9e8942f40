//! Tracks which brokers are alive, based on the heartbeats that the controller receives.
//!
//! The controller keeps the heartbeats in memory only. The metadata stores only the outcome: which brokers are fenced.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use flowstone_protocol::BrokerId;

use super::commands::MetadataCommand;
use super::table::MetadataTable;

/// Last heartbeat of each broker since this controller began to lead.
#[derive(Clone, Debug)]
pub struct Liveness {
    session_timeout: Duration,
    /// When this controller became the leader. Every broker gets a full session timeout from then on, so that the new
    /// controller does not fence all brokers right after a failover.
    began: Instant,
    heard: HashMap<BrokerId, Heard>,
}

#[derive(Clone, Copy, Debug)]
struct Heard {
    at: Instant,
    incarnation: u64,
    stopping: bool,
}

impl Liveness {
    pub fn new(session_timeout: Duration, now: Instant) -> Self {
        Self { session_timeout, began: now, heard: HashMap::new() }
    }

    /// Records a broker's heartbeat. `incarnation` is the random id of the broker's process. `stopping` is set if the
    /// broker is shutting down.
    pub fn heard(&mut self, broker: BrokerId, incarnation: u64, stopping: bool, now: Instant) {
        let heard = Heard { at: now, incarnation, stopping };
        let known = self.heard.entry(broker).or_insert(heard);
        // A heartbeat of an earlier start may arrive late. It is stored, and `due` compares its incarnation with the
        // table.
        if known.at <= now {
            *known = heard;
        }
    }

    /// Returns the time since the broker's last heartbeat; `None` if this controller has not received any.
    pub fn silence(&self, broker: BrokerId, now: Instant) -> Option<Duration> {
        self.heard.get(&broker).map(|heard| now.saturating_duration_since(heard.at))
    }

    /// Returns whether the last heartbeat from `broker` carried `incarnation`, the random id of one run of the broker
    /// process.
    pub fn hears(&self, broker: BrokerId, incarnation: u64) -> bool {
        self.heard.get(&broker).is_some_and(|heard| heard.incarnation == incarnation)
    }

    /// Returns whether the broker's last heartbeat announced its shutdown.
    pub fn stops(&self, broker: BrokerId) -> bool {
        self.heard.get(&broker).is_some_and(|heard| heard.stopping)
    }

    /// Returns whether the broker has sent no heartbeat for longer than the session timeout.
    pub fn is_dead(&self, broker: BrokerId, now: Instant) -> bool {
        let heard = self.heard.get(&broker).map_or(self.began, |heard| heard.at);
        now.saturating_duration_since(heard) > self.session_timeout
    }

    /// Returns the commands that fence brokers whose heartbeats have stopped, and unfence brokers whose heartbeats have
    /// resumed. A broker that is shutting down is fenced at once, so that no more replicas are assigned to it.
    pub fn due(&self, table: &MetadataTable, now: Instant) -> Vec<MetadataCommand> {
        let due = table.brokers().filter_map(|known| {
            let (broker, incarnation) = (known.id, known.incarnation);
            let heard = self.heard.get(&broker).filter(|heard| heard.incarnation == incarnation);
            let is_out = self.is_dead(broker, now) || heard.is_some_and(|heard| heard.stopping);
            match (known.fenced, is_out) {
                (false, true) => Some(MetadataCommand::FenceBroker { broker, incarnation }),
                // Only a heartbeat unfences: a new controller has received none yet, and knows nothing about the
                // broker.
                (true, false) if heard.is_some() => Some(MetadataCommand::UnfenceBroker { broker, incarnation }),
                _ => None,
            }
        });
        due.collect()
    }

    /// Drops the heartbeat state of decommissioned brokers.
    pub fn keep(&mut self, table: &MetadataTable) {
        self.heard.retain(|broker, _| table.broker(*broker).is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::Cluster;
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(6);

    fn ids(commands: &[MetadataCommand]) -> Vec<(i32, bool)> {
        let ids = commands.iter().map(|command| match command {
            MetadataCommand::FenceBroker { broker, .. } => (broker.get(), true),
            MetadataCommand::UnfenceBroker { broker, .. } => (broker.get(), false),
            other => panic!("{other:?}"),
        });
        ids.collect()
    }

    #[test]
    fn silent_broker_is_fenced_until_its_next_heartbeat() {
        let mut cluster = Cluster::of(3);
        let start = Instant::now();
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        let mut liveness = Liveness::new(TIMEOUT, start);
        for second in [0, 2, 4, 6] {
            for broker in [1, 2] {
                liveness.heard(BrokerId::new(broker), cluster.incarnation(broker), false, at(second));
            }
            assert_eq!(
                ids(&liveness.due(cluster.table(), at(second))),
                [],
                "a new controller gives every broker a session"
            );
        }
        let due = liveness.due(cluster.table(), at(7));
        assert_eq!(ids(&due), [(3, true)]);
        cluster.run_all(due);
        assert_eq!(ids(&liveness.due(cluster.table(), at(8))), [], "once");
        // A new controller has no heartbeat of broker 3: it stays fenced until it sends one.
        let mut next = Liveness::new(TIMEOUT, at(9));
        assert_eq!(ids(&next.due(cluster.table(), at(9))), []);
        next.heard(BrokerId::new(3), 999, false, at(9));
        assert_eq!(ids(&next.due(cluster.table(), at(9))), [], "an earlier incarnation");
        next.heard(BrokerId::new(3), cluster.incarnation(3), false, at(10));
        assert_eq!(ids(&next.due(cluster.table(), at(10))), [(3, false)]);
    }

    #[test]
    fn stopping_broker_is_fenced_at_once() {
        let mut cluster = Cluster::of(2);
        let now = Instant::now();
        let mut liveness = Liveness::new(TIMEOUT, now);
        liveness.heard(BrokerId::new(2), cluster.incarnation(2), true, now);
        let due = liveness.due(cluster.table(), now);
        assert_eq!(ids(&due), [(2, true)]);
        cluster.run_all(due);
        // The restarted broker is another incarnation: the announced shutdown of the last one no longer counts.
        cluster.restart(2);
        assert_eq!(ids(&liveness.due(cluster.table(), now)), []);
        assert!(!cluster.table().broker(BrokerId::new(2)).expect("registered").fenced);
    }

    #[test]
    fn silence_is_counted_from_last_heartbeat() {
        let start = Instant::now();
        let mut liveness = Liveness::new(TIMEOUT, start);
        let broker = BrokerId::new(1);
        assert_eq!(liveness.silence(broker, start), None);
        liveness.heard(broker, 1, false, start);
        assert_eq!(liveness.silence(broker, start + TIMEOUT), Some(TIMEOUT));
        assert!(!liveness.is_dead(broker, start + TIMEOUT));
        assert!(liveness.is_dead(broker, start + TIMEOUT + Duration::from_millis(1)));
        liveness.keep(Cluster::of(0).table());
        assert_eq!(liveness.silence(broker, start), None);
    }
}
