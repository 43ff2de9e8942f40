//! [`Host`]: a broker's part of mirrors, key indexes, queues and mixed groups. It serves the calls of clients, and runs background work.

use std::sync::Arc;

use flowstone_archive::cache::Cache;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{Error, ErrorCode, TopicPartition};
use flowstone_replication::{ReadAnswer, ReadRequest};
use flowstone_storage::ReadError;

use crate::World;
use crate::broker::process::{Process, reply_to};
use crate::index::indexes::Indexes;
use crate::mirror::reports::Reports;
use crate::queues::inbox::Inbox;
use crate::tasks::Tasks;

/// What the tasks of a broker share.
#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) process: Arc<Process>,
    /// The archive's cache; `None` in a run without an archive.
    pub(crate) cache: Option<Arc<Cache>>,
    pub(crate) indexes: Indexes,
    pub(crate) reports: Reports,
}

/// A host and its tasks.
pub(crate) struct Hosting {
    pub(crate) host: Host,
    calls: Tasks,
    /// The tasks that follow logs. They are apart, so that they can starve while calls are served.
    pub(crate) followers: Tasks,
    /// The way to the queue's server; `None` in a run without a queue.
    pub(crate) queue: Option<Inbox>,
}

impl Hosting {
    /// Polls the tasks. Returns whether it has polled one.
    pub(crate) fn run_tasks(&mut self) -> bool {
        self.calls.run() | self.followers.run()
    }
}

impl Host {
    /// Reads this broker's copy of the metadata, which may be outdated.
    pub(crate) fn table<T>(&self, read: impl FnOnce(&MetadataTable) -> T) -> T {
        self.process.view.published().with(read)
    }

    /// Reads verified batches from the replica or from the archive.
    pub(crate) async fn read(&self, tp: TopicPartition, request: ReadRequest) -> Result<ReadAnswer, Error> {
        let (handle, bytes_max) = (self.process.handle(tp)?, request.max_bytes);
        let mut answer = reply_to(|reply| handle.read(request, reply)).await?;
        while let Some(cache) = &self.cache
            && let Some(loading) = cache.complete(&mut answer, bytes_max)?
        {
            loading.await;
        }
        let Err(error) = answer.bytes.verify() else { return Ok(answer) };
        if let ReadError::Corrupt { offset, .. } = &error {
            handle.found_corrupt(*offset);
        }
        Err(Error::new(ErrorCode::StorageFailed, error.to_string()))
    }
}

impl World {
    /// Starts the host of a broker, once that has a view of the metadata.
    pub(crate) fn start_host(&mut self, broker: usize) {
        if !(self.plan.has_features() || self.plan.mixed_groups.is_some()) || self.hosting(broker).is_some() {
            return;
        }
        let (Some(process), Some(running)) = (Process::of(self, broker, 41), &mut self.brokers[broker].running) else {
            return;
        };
        let host = Host {
            process: Arc::new(process),
            cache: running.archiver.as_ref().map(|archiver| archiver.cache()),
            indexes: Indexes::new(&self.plan),
            reports: Reports::default(),
        };
        running.host = Some(Hosting { host, calls: Tasks::default(), followers: Tasks::default(), queue: None });
        self.start_queue_server(broker);
    }

    pub(crate) fn hosting(&mut self, broker: usize) -> Option<&mut Hosting> {
        self.brokers[broker].running.as_mut()?.host.as_mut()
    }

    /// Runs `task` on a broker, until the broker's process ends. Returns false if the broker is down.
    pub(crate) fn on_host(&mut self, broker: usize, task: impl AsyncFnOnce(Host) + 'static) -> bool {
        let Some(hosting) = self.hosting(broker) else { return false };
        hosting.calls.spawn(task(hosting.host.clone()));
        self.after(broker);
        true
    }

    /// Does the periodic work of a broker's host.
    pub(crate) fn drive_host(&mut self, broker: usize) {
        if let Some(hosting) = self.hosting(broker) {
            hosting.host.set_writers();
            self.reconcile_indexes(broker);
            self.drive_queue_server(broker);
        }
    }
}
