//! [`Loads`]: answers `parcels.load` by getting this broker's sections of another broker's parcel.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_broker_net::beat;
use flowstone_broker_node::access::Caller;
use flowstone_broker_node::cluster::broker_calls::{BrokerCall, Opaque, Running, Runs};
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_parcels::{Answer, Load};
use flowstone_protocol::ClusterId;
use futures::future::join_all;

use crate::broker_calls::LoadParcel;
use crate::bucket::Bucket;
use crate::memory::Memory;

/// Time between two removals of the sections that no reference has used.
const EXPIRE_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct Loads {
    pub(crate) cluster: ClusterId,
    pub(crate) table: Published<MetadataTable>,
    pub(crate) memory: Arc<Memory>,
    /// `None` if the broker has no section `[parcels]`.
    pub(crate) bucket: Option<Arc<Bucket>>,
}

impl Loads {
    /// Removes old sections from the memory. Never returns.
    pub(crate) async fn expire(&self) {
        let mut ticks = beat::interval(EXPIRE_EVERY);
        loop {
            ticks.tick().await;
            self.memory.loaded.lock().expire(Instant::now());
        }
    }

    /// Keeps the sections of `load` in memory. The error is the answer that says why it does not.
    async fn load(&self, load: Load) -> Result<(), Answer> {
        let bucket = self.bucket.as_ref().ok_or(Answer::Unable)?;
        let name = load.parcel().name(self.cluster);
        let deadline = Instant::now() + self.table.with(|table| table.config().parcel_times().deadline);
        let loading = self.memory.loaded.lock().begin(load)?;
        let gets = join_all(loading.ranges().into_iter().map(|range| bucket.get(&name, range, deadline))).await;
        let sealed: Vec<_> = gets.into_iter().collect::<Option<_>>().ok_or(Answer::Failed)?;
        // Opening 8 MiB takes milliseconds, in which this thread would serve no connection.
        let opened = tokio::task::spawn_blocking(move || loading.open(&sealed)).await.map_err(|_| Answer::Failed)?;
        let opened = opened.inspect_err(|_| bucket.note_damage(&name))?;
        self.memory.loaded.lock().keep(opened, Instant::now());
        Ok(())
    }
}

impl Runs<LoadParcel> for Loads {
    fn run<'a>(&'a self, _caller: &'a Caller, LoadParcel(Opaque(request)): LoadParcel) -> Running<'a, LoadParcel> {
        Box::pin(async move {
            let load =
                Load::from_bytes(&request).ok_or_else(|| LoadParcel::malformed("it names no sections".into()))?;
            Ok(self.load(load).await.err().unwrap_or(Answer::Loaded).code())
        })
    }
}
