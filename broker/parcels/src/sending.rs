//! [`Sending`]: the task that performs the effects of this broker's own parcels.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use flowstone_broker_node::cluster::broker_calls::Opaque;
use flowstone_broker_node::cluster::feature_calls;
use flowstone_broker_node::node::Node;
use flowstone_coordination::config::parcels::uses_parcels;
use flowstone_parcels::{Answer, Effect, Load, Reason, Released, Settings, Unsealed};
use flowstone_protocol::{BrokerId, TopicId};
use tokio::task::JoinSet;

use crate::broker_calls::LoadParcel;
use crate::bucket::Bucket;
use crate::memory::Memory;

/// Probes follow each other after this many deadlines, if that is sooner than their default.
const DEADLINES_PER_PROBE: u32 = 5;
/// Minimum time between two probes, which cost money.
const PROBE_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Returns the settings of the sender and of the loader, by the broker's and the cluster's configuration.
pub(crate) fn settings(node: &Node) -> Settings {
    let (times, defaults) = (node.table.with(|table| table.config().parcel_times()), Settings::default());
    Settings {
        gather: times.gather,
        deadline: times.deadline,
        memory_bytes: node.config.parcels.memory_bytes,
        probe_interval: (times.deadline * DEADLINES_PER_PROBE).clamp(PROBE_INTERVAL_MIN, defaults.probe_interval),
        ..defaults
    }
}

/// Counts a batch that has not reached all its loaders in a parcel.
pub(crate) fn count_direct(node: &Node, memory: &Memory, topic: TopicId, reason: Reason, bytes: usize) {
    node.count_direct(topic, reason.name(), bytes);
    if matches!(reason, Reason::BucketAway | Reason::LoaderAway) {
        memory.outage_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

#[derive(Clone)]
pub(crate) struct Sending {
    pub(crate) node: Arc<Node>,
    pub(crate) memory: Arc<Memory>,
    pub(crate) bucket: Arc<Bucket>,
}

/// Releases the waiting batches when the task is aborted.
struct Abandons<'a>(&'a Memory);

impl Drop for Abandons<'_> {
    fn drop(&mut self) {
        self.0.abandon();
    }
}

impl Sending {
    /// Never returns.
    pub(crate) async fn run(&self) {
        let _abandons = Abandons(&self.memory);
        let (mut changes, mut stops) = (self.node.table.changes(), self.node.stops.clone());
        // Their time limits bound the number of requests.
        let mut requests = JoinSet::new();
        let (mut has_stopped, mut had_outage) = (false, false);
        self.follow_metadata();
        loop {
            let (effects, due) = self.memory.poll();
            effects.into_iter().for_each(|effect| self.perform(effect, &mut requests));
            had_outage = self.note_outage(had_outage);
            tokio::select! {
                () = sleep_until(due) => {}
                () = self.memory.due_earlier.notified() => {}
                Some(_) = requests.join_next() => {}
                Ok(()) = changes.changed() => self.follow_metadata(),
                // A released batch may lose the race with the hand-over. Its producer then goes to the new leader.
                () = async { drop(stops.wait_for(|stops| *stops).await) }, if !has_stopped => {
                    has_stopped = true;
                    self.memory.tell(|sender, now| sender.stop(now));
                }
            }
        }
    }

    fn perform(&self, effect: Effect, requests: &mut JoinSet<()>) {
        match effect {
            Effect::Put { parcel, deadline } => drop(requests.spawn(self.clone().put(parcel, deadline))),
            Effect::Load { loader, load, deadline } => drop(requests.spawn(self.clone().load(loader, load, deadline))),
            Effect::Delete(parcel) => {
                let (bucket, name) = (Arc::clone(&self.bucket), parcel.name(self.node.cluster));
                requests.spawn(async move { bucket.delete(&name).await });
            }
            Effect::Release(Released { topic, bytes, direct: Some(reason), .. }) => {
                count_direct(&self.node, &self.memory, topic, reason, bytes);
            }
            Effect::Release(_) => {}
        }
    }

    async fn put(self, parcel: Unsealed, deadline: Instant) {
        let id = parcel.id();
        // Sealing 8 MiB takes milliseconds, in which this thread would serve no connection.
        let is_stored = match tokio::task::spawn_blocking(move || parcel.seal()).await {
            Ok(sealed) => self.bucket.put(&id.name(self.node.cluster), sealed, deadline).await,
            Err(_) => false,
        };
        self.memory.tell(|sender, now| sender.put_ended(id, is_stored, now));
    }

    async fn load(self, loader: BrokerId, load: Load, deadline: Instant) {
        let (call, limit) = (LoadParcel(Opaque(load.to_bytes())), deadline.saturating_duration_since(Instant::now()));
        let answer = match feature_calls::call(&self.node, loader, &call, limit.max(Duration::from_millis(1))).await {
            Ok(code) => Answer::from_code(code),
            Err(_) => Answer::Failed,
        };
        self.memory.tell(|sender, now| sender.answered(load.parcel(), loader, answer, now));
    }

    /// Takes the cluster's settings, and releases the batches of topics that no longer ask for parcels.
    fn follow_metadata(&self) {
        let (settings, mut withdrawn) = (settings(&self.node), self.memory.waiting_topics());
        self.node.table.with(|table| {
            withdrawn.retain(|topic| !table.topic(*topic).is_some_and(|topic| uses_parcels(&topic.overrides)));
        });
        self.memory.tell(|sender, now| {
            sender.configure(settings);
            withdrawn.into_iter().for_each(|topic| sender.release_topic(topic, now));
        });
    }

    /// Logs the beginning and the end of an outage of the bucket or of a loader. Returns whether there is one now.
    fn note_outage(&self, had_outage: bool) -> bool {
        let status = self.memory.status();
        let has_outage = status.is_bucket_away || !status.absent_loaders.is_empty();
        if has_outage && !had_outage {
            tracing::warn!(
                "parcels do not arrive in time, so batches cross zones directly; see `flowstone cluster health`"
            );
        } else if had_outage && !has_outage {
            let direct_bytes = self.memory.outage_bytes.swap(0, Ordering::Relaxed);
            tracing::info!(direct_bytes, "the outage of parcels has ended");
        }
        has_outage
    }
}

async fn sleep_until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due.into()).await,
        None => std::future::pending().await,
    }
}
