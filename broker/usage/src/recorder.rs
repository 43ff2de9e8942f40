//! Ends a period at each full hour and at a clean stop, and has the leader of `__usage` store it.
//!
//! The topic is created only by a broker that has run for an hour. A cluster that lives for one test never has it.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_broker_node::clock::now;
use flowstone_broker_node::cluster::feature_calls;
use flowstone_broker_node::coordinator_topics::create_internal;
use flowstone_broker_node::node::Node;
use flowstone_coordination::internal_topics::USAGE_TOPIC;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{BrokerId, Error, Offset, TopicId};
use flowstone_usage::{Ending, HOUR_MS, Ledger, Period};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::broker_calls::AppendPeriod;
use crate::stored;

/// Time for which a broker runs before it creates `__usage`.
const CREATE_AFTER: Duration = Duration::from_secs(3_600);
/// Longest sleep, so that a step of the clock delays the end of a period only a little.
const LOOK_EVERY: Duration = Duration::from_secs(60);
/// Pause after the first failed attempt to store. It doubles up to [`LOOK_EVERY`].
const RETRY_MIN: Duration = Duration::from_millis(200);
const ATTEMPT_MAX: Duration = Duration::from_secs(15);
/// Time for which a stop waits until the last period is stored.
const STOP_MAX: Duration = Duration::from_secs(2);

/// The periods of this broker's run.
pub(crate) struct Recorder {
    node: Arc<Node>,
    /// Held while the meter is read, so that no bytes are between the two. Nothing awaits with it.
    state: Mutex<State>,
}

struct State {
    ledger: Ledger,
    /// The topics that existed at the position `seen_to` of the metadata, but for those that a mirror was filling.
    topics: HashSet<TopicId>,
    seen_to: Offset,
    own_run: (BrokerId, u64),
    /// The runs of all brokers at that position. Empty until the metadata has `own_run`: older ones are no news.
    runs: HashSet<(BrokerId, u64)>,
}

impl State {
    /// Notes the topics that have appeared since the last call, and the runs that have ended.
    fn follow(&mut self, table: &MetadataTable) {
        let runs: HashSet<_> = table.brokers().map(|broker| (broker.id, broker.incarnation)).collect();
        if runs.contains(&self.own_run) {
            self.runs.difference(&runs).for_each(|(broker, run)| self.ledger.note_ended(*broker, *run, now()));
            self.runs = runs;
        }
        match table.deleted_since(self.seen_to) {
            Some(deleted) => deleted.iter().for_each(|id| _ = self.topics.remove(id)),
            None => self.topics.retain(|id| table.topic(*id).is_some()),
        }
        for topic in table.changed_since(self.seen_to) {
            if topic.live_mirror().is_some() {
                // Its clients are at the source, so it appears with its promotion.
                self.topics.remove(&topic.id);
            } else if self.topics.insert(topic.id) && !topic.internal {
                self.ledger.note_appeared(topic.id, now());
            }
        }
        self.seen_to = table.applied();
    }
}

impl Recorder {
    pub(crate) fn new(node: &Arc<Node>) -> Self {
        let run = node.control.peers.incarnation();
        let state = node.table.with(|table| {
            let mut state = State {
                ledger: Ledger::new(node.id, run, now()),
                topics: table.topics().filter(|it| it.live_mirror().is_none()).map(|it| it.id).collect(),
                seen_to: table.applied(),
                own_run: (node.id, run),
                runs: HashSet::new(),
            };
            state.follow(table);
            state
        });
        Self { node: Arc::clone(node), state: Mutex::new(state) }
    }

    /// Returns the periods that are not stored, with the open one.
    pub(crate) fn periods(&self) -> Vec<Period> {
        self.follow_metadata();
        let state = self.state.lock();
        state.ledger.periods(self.node.metrics.clients.rows(), now())
    }

    pub(crate) fn close(&self, ending: Ending) {
        self.follow_metadata();
        let mut state = self.state.lock();
        state.ledger.close(self.node.metrics.clients.take(), now(), ending);
    }

    fn follow_metadata(&self) {
        let mut state = self.state.lock();
        self.node.table.with(|table| state.follow(table));
    }

    /// Records until the broker has stopped serving, and then stores the last period.
    pub(crate) async fn run(&self) {
        let stopped = async {
            let mut stops = self.node.stops.clone();
            // An error means that the broker has shut down completely.
            drop(stops.wait_for(|stops| *stops).await);
            self.node.drained().await;
        };
        tokio::select! {
            () = stopped => {}
            () = self.watch_metadata() => {}
            () = self.record() => {}
        }
        if stored::partition(&self.node).is_none() {
            return;
        }
        self.close(Ending::Stopped);
        let storing = async {
            while self.store().await.is_err() {
                sleep(RETRY_MIN).await;
            }
        };
        if timeout(STOP_MAX, storing).await.is_err() {
            tracing::info!("cannot store in `__usage` who has used the topics lately; that time will count as unknown");
        }
    }

    /// Notes new topics and ended runs. It never returns.
    async fn watch_metadata(&self) {
        let mut changes = self.node.table.changes();
        while changes.changed().await.is_ok() {
            self.follow_metadata();
        }
        std::future::pending().await
    }

    /// Ends and stores a period each hour. It never returns.
    async fn record(&self) {
        let (node, began) = (&self.node, Instant::now());
        let (mut hour, mut is_announced, mut retry) = (now().get() / HOUR_MS, false, RETRY_MIN);
        let mut changes = node.table.changes();
        loop {
            let (exists, is_new_hour) = (stored::partition(node).is_some(), now().get() / HOUR_MS != hour);
            // A run stores its first period at once. Otherwise a crash in its first hour would leave no trace.
            if is_new_hour || (exists && !is_announced) {
                (hour, is_announced) = (now().get() / HOUR_MS, exists);
                self.close(Ending::Continued);
            }
            let may_create = began.elapsed() >= CREATE_AFTER;
            if (exists || may_create)
                && let Err(error) = self.store().await
            {
                if is_new_hour && retry == LOOK_EVERY {
                    tracing::warn!(%error, "cannot store in `__usage` who uses the topics; the newest figures wait in memory");
                }
                sleep(retry).await;
                retry = (2 * retry).min(LOOK_EVERY);
                continue;
            }
            retry = RETRY_MIN;
            let rest = Duration::from_millis(((hour + 1) * HOUR_MS - now().get()).max(1).unsigned_abs());
            tokio::select! {
                () = sleep(rest.min(LOOK_EVERY)) => {}
                Ok(()) = changes.changed(), if !is_announced => {}
            }
        }
    }

    /// Makes one attempt to store all periods that have ended. Creates `__usage` if it does not exist.
    pub(crate) async fn store(&self) -> Result<(), Error> {
        let node = &*self.node;
        if stored::partition(node).is_none() {
            create_internal(node, USAGE_TOPIC).await?;
        }
        while let Some(period) = self.oldest() {
            let (leader, sequence) = (stored::leader(node)?, period.span.sequence);
            // The handlers of calls may be gone while this broker stops.
            if leader == node.id {
                timeout(ATTEMPT_MAX, stored::append(node, &period)).await.map_err(|_| stored::no_leader())??;
            } else {
                feature_calls::call(node, leader, &AppendPeriod(period), ATTEMPT_MAX).await?;
            }
            self.state.lock().ledger.note_stored(sequence);
        }
        Ok(())
    }

    fn oldest(&self) -> Option<Period> {
        self.state.lock().ledger.oldest().cloned()
    }
}
