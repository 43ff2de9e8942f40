//! Takes a sample every 5 seconds, keeps the file `history` up to date, and answers the call `ReadHistory`.

use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::clock::now;
use flowstone_broker_node::node::Node;
use flowstone_broker_queues::Queues;
use flowstone_protocol::{Error, ErrorCode, pb};
use flowstone_storage::{DataDir, DataDirError};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;

use super::file;
use super::layout::{TICK_MS, Tick, last_tick};
use super::sampler::Sampler;
use super::store::Store;

/// Number of ticks between two writes of the file: a minute.
const SAVE_EVERY: Tick = 60_000 / TICK_MS;
/// The same while no record is written or read, so that the disk of an idle broker rests.
const SAVE_IDLE_EVERY: Tick = 30 * SAVE_EVERY;
/// Maximum number of topics, groups or queues that one request may name.
const NAMES_MAX: usize = 100;

/// The history of one broker.
#[derive(Debug)]
pub struct Recorder {
    node: Arc<Node>,
    queues: Arc<Queues>,
    /// Locked to record a sample, to encode the file and to copy an answer; never while waiting for the disk.
    store: Mutex<Store>,
}

impl Recorder {
    /// Creates an empty history. [`Recorder::run`] fills it.
    pub fn new(node: &Arc<Node>, queues: &Arc<Queues>) -> Arc<Self> {
        let store = Mutex::new(Store::new(node.config.history.bytes));
        Arc::new(Self { node: Arc::clone(node), queues: Arc::clone(queues), store })
    }

    /// Loads the file, and records samples until the broker stops. Then writes the file a last time.
    #[inline(never)]
    pub fn run(self: Arc<Self>, data_dir: Arc<DataDir>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if self.node.config.history.bytes == 0 {
                return;
            }
            let mut stops = self.node.stops.clone();
            let mut sampler = Sampler::new(last_tick(now().get()));
            self.off_runtime(&data_dir, Self::load).await;
            loop {
                let rest = until_next_sample(sampler.tick, now().get());
                if tokio::time::timeout(rest, stops.wait_for(|stops| *stops)).await.is_ok() {
                    break;
                }
                let (tick, previous) = (last_tick(now().get()), sampler.tick);
                if tick == previous {
                    continue;
                }
                let sampled = self.off_runtime(&data_dir, move |recorder, _| recorder.sample(sampler, tick)).await;
                let Some(sampled) = sampled else { return };
                sampler = sampled;
                let every = if sampler.has_seen_traffic { SAVE_EVERY } else { SAVE_IDLE_EVERY };
                if tick / every != previous / every {
                    sampler.has_seen_traffic = false;
                    self.off_runtime(&data_dir, Self::save).await;
                }
            }
            self.off_runtime(&data_dir, Self::save).await;
        })
    }

    /// Runs `work` on a thread that serves no sockets. Returns `None` if the runtime shuts down.
    async fn off_runtime<R: Send + 'static>(
        self: &Arc<Self>,
        data_dir: &Arc<DataDir>,
        work: impl FnOnce(&Self, &DataDir) -> R + Send + 'static,
    ) -> Option<R> {
        let (recorder, data_dir) = (Arc::clone(self), Arc::clone(data_dir));
        spawn_blocking(move || work(&recorder, &data_dir)).await.ok()
    }

    fn load(&self, data_dir: &DataDir) {
        let bytes_max = self.node.config.history.bytes;
        let stored = data_dir.history().map_err(|error| match error {
            // The whole message advises a restore, which charts are not worth.
            DataDirError::Damaged { detail, .. } => detail.to_owned(),
            error => error.to_string(),
        });
        let loaded = stored.and_then(|body| match body {
            Some(body) => file::decode(&body, bytes_max).ok_or_else(|| "its content is malformed".to_owned()),
            None => Ok(Store::new(bytes_max)),
        });
        let mut store = loaded.unwrap_or_else(|error| {
            tracing::warn!(error, "cannot read the file `history`: this broker's charts start empty");
            Store::new(bytes_max)
        });
        store.note_start(now().get());
        *self.store.lock() = store;
    }

    fn sample(&self, mut sampler: Sampler, tick: Tick) -> Sampler {
        let sample = sampler.sample(&self.node, self.queues.measures(), tick);
        let mut store = self.store.lock();
        store.record(tick, &sample);
        store.retain_topics(|name| self.node.table.with(|table| table.topic_named(name).is_some()));
        store.retain_queues(|name| self.node.table.with(|table| table.queue(name).is_some()));
        sampler
    }

    fn save(&self, data_dir: &DataDir) {
        // Records need the last free space more than charts do.
        if self.node.disk_space.is_full() {
            return;
        }
        let body = file::encode(&self.store.lock());
        if let Err(error) = data_dir.set_history(&body) {
            tracing::debug!(%error, "cannot write the file `history`; trying again in a minute");
        }
    }

    /// Answers the call `ReadHistory`.
    ///
    /// # Errors
    /// `INVALID_REQUEST` for a wrong number of names; `PERMISSION_DENIED`; `UNSUPPORTED` if the history is turned off.
    pub fn read(&self, caller: &Caller, mut request: pb::ReadHistoryRequest) -> Result<pb::ReadHistoryResponse, Error> {
        check(&request)?;
        let (scope, span) = (request.scope(), request.span());
        request.names.sort_unstable();
        request.names.dedup();
        if resource(scope, "") == Resource::Cluster {
            caller.check(Operation::Describe, Resource::Cluster)?;
        }
        request.names.iter().try_for_each(|name| caller.check(Operation::Describe, resource(scope, name)))?;
        if self.node.config.history.bytes == 0 {
            let message = "the broker keeps no history, because `limits.history_bytes` is 0; raise that setting";
            return Err(Error::new(ErrorCode::Unsupported, message));
        }
        let mut response = self.store.lock().read(scope, span, &request.names, last_tick(now().get()));
        let lag = self.node.groups.lag();
        // These figures are sums over topics, so they would tell of a topic that is hidden from the caller.
        let may_see = |topic: &str| caller.may(Operation::Describe, Resource::Topic(topic));
        let may_see_topics = |name: &str| match scope {
            pb::HistoryScope::Groups => lag.of_group(name).iter().all(|it| may_see(&it.topic)),
            pb::HistoryScope::Queues => {
                let queue = self.node.table.with(|table| table.queue(name).cloned());
                queue.is_some_and(|queue| queue.topics.keys().all(|topic| may_see(topic)))
            }
            _ => true,
        };
        response
            .items
            .retain(|it| caller.may(Operation::Describe, resource(scope, &it.name)) && may_see_topics(&it.name));
        Ok(response)
    }
}

fn resource(scope: pb::HistoryScope, name: &str) -> Resource<'_> {
    match scope {
        pb::HistoryScope::Unspecified | pb::HistoryScope::Broker => Resource::Cluster,
        pb::HistoryScope::Topics => Resource::Topic(name),
        pb::HistoryScope::Groups | pb::HistoryScope::Queues => Resource::Group(name),
    }
}

fn check(request: &pb::ReadHistoryRequest) -> Result<(), Error> {
    let is_known = pb::HistoryScope::try_from(request.scope).is_ok() && pb::HistorySpan::try_from(request.span).is_ok();
    let is_broker = resource(request.scope(), "") == Resource::Cluster;
    let is_latest = matches!(request.span(), pb::HistorySpan::Unspecified | pb::HistorySpan::Latest);
    let mistake = match request.names.len() {
        _ if !is_known => {
            "the history's scope or span is unknown; choose one that this broker's release has".to_owned()
        }
        1.. if is_broker => "the history of a broker takes no names; leave them out".to_owned(),
        0 if !is_broker && !is_latest => {
            "the hour or day of all topics, groups or queues is too large; name some, or ask for the latest values"
                .to_owned()
        }
        0..=NAMES_MAX => return Ok(()),
        count => {
            format!("{count} names exceed the limit of {NAMES_MAX} for one history; split them into several calls")
        }
    };
    Err(Error::new(ErrorCode::InvalidRequest, mistake))
}

/// Returns the time from `now_ms` until the tick after `sampled` is over. That may have happened while the file was read
/// or written. If the clock was set back, the wait is still one tick at most.
fn until_next_sample(sampled: Tick, now_ms: i64) -> Duration {
    Duration::from_millis(((sampled + 2) * TICK_MS - now_ms).clamp(0, TICK_MS).unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_is_due_at_the_end_of_the_next_tick_even_if_that_has_passed() {
        let sampled = last_tick(100_000);
        let waits = [100_000, 104_999, 105_001, 7].map(|now_ms| until_next_sample(sampled, now_ms).as_millis());
        assert_eq!(waits, [5_000, 1, 0, 5_000]);
    }
}
