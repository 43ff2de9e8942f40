//! Collects the archive's status from the brokers. It sends no request to the store.

use std::time::Duration;

use flowstone_broker_node::access::Caller;
use flowstone_broker_node::admin::archive_health::{ArchiveWatch, problems};
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_broker_node::cluster::feature_calls;
use flowstone_protocol::{BrokerId, TopicPartition, pb};
use futures::future::{BoxFuture, join_all};

use crate::Archive;
use crate::broker_calls::{DescribeArchive, DescribeBrokerArchive};
use crate::{backups, restores};

const ANSWER_MAX: Duration = Duration::from_secs(1);
/// Maximum number of topics that the status names as not archived.
const NAMES_MAX: usize = 1_000;

impl Runs<DescribeBrokerArchive> for Archive {
    fn run<'a>(&'a self, _caller: &'a Caller, _call: DescribeBrokerArchive) -> Running<'a, DescribeBrokerArchive> {
        Box::pin(async move { Ok(of_broker(self)) })
    }
}

impl Runs<DescribeArchive> for Archive {
    fn run<'a>(&'a self, _caller: &'a Caller, _call: DescribeArchive) -> Running<'a, DescribeArchive> {
        Box::pin(async move {
            self.check_controller()?;
            Ok(of_cluster(self).await)
        })
    }
}

fn of_broker(archive: &Archive) -> pb::BrokerArchive {
    let (node, uploads) = (&archive.node, archive.uploads.status());
    let (error_since_ms, error) =
        archive.marker.failure().or(uploads.error).map(|(at, why)| (at.get(), why)).unwrap_or_default();
    let named = |partitions: Vec<TopicPartition>| {
        node.table.with(|table| {
            let name = |tp: TopicPartition| Some(format!("{}/{}", table.topic(tp.topic)?.name, tp.partition));
            partitions.into_iter().filter_map(name).collect()
        })
    };
    pb::BrokerArchive {
        broker_id: node.id.get(),
        is_silent: false,
        url: node.config.archive.url.clone(),
        pending_bytes: uploads.pending_bytes,
        stored_bytes: uploads.stored_bytes,
        objects: uploads.objects,
        error,
        error_since_ms,
        full_catalogs: named(uploads.full_catalogs),
        many_aborts: named(uploads.many_aborts),
    }
}

/// Runs on the controller, which alone knows the backups.
pub(crate) async fn of_cluster(archive: &Archive) -> pb::ArchiveStatus {
    let node = &archive.node;
    let mut status = pb::ArchiveStatus {
        url: node.config.archive.url.clone(),
        cluster_id: node.cluster.to_string(),
        ..pb::ArchiveStatus::default()
    };
    let brokers: Vec<(BrokerId, bool)> = node.table.with(|table| {
        let millis = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        status.enabled = table.archive().id().is_some();
        status.interval_ms = millis(table.config().backup_interval());
        status.retention_ms = millis(table.config().backup_retention());
        for topic in table.topics().filter(|topic| !topic.internal) {
            if table.is_archived(topic) {
                status.topics_archived += 1;
            } else {
                status.topics_not_archived += 1;
                status.not_archived.push(topic.name.clone());
            }
        }
        status.not_archived.sort_unstable();
        status.not_archived.truncate(NAMES_MAX);
        table.brokers().map(|broker| (broker.id, broker.fenced)).collect()
    });
    if status.enabled {
        status.brokers = join_all(brokers.into_iter().map(|(id, is_down)| ask(archive, id, is_down))).await;
        status.restore = restores::progress(archive);
        backups::status(archive, &mut status);
    }
    status.now_ms = archive.env.now().get();
    status.problems = problems(&status);
    status
}

async fn ask(archive: &Archive, broker: BrokerId, is_down: bool) -> pb::BrokerArchive {
    let silent = pb::BrokerArchive { broker_id: broker.get(), is_silent: true, ..pb::BrokerArchive::default() };
    if is_down {
        return silent;
    }
    feature_calls::call(&archive.node, broker, &DescribeBrokerArchive(()), ANSWER_MAX).await.unwrap_or(silent)
}

impl ArchiveWatch for Archive {
    fn status(&self) -> BoxFuture<'_, Option<pb::ArchiveStatus>> {
        Box::pin(async move {
            self.id()?;
            Some(of_cluster(self).await)
        })
    }
}
