//! Starts an archive afresh, in an emptied or new bucket or directory.
//!
//! It gets a new number, so the old archive is not taken for it if that comes back. The catalogs stay: the controller's
//! check finds their objects missing, and the replicas upload them again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flowstone_archive::names;
use flowstone_broker_node::access::Caller;
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_coordination::metadata::commands::{ArchiveCommand, MetadataCommand};
use flowstone_protocol::{Error, ErrorCode, TopicPartition, pb};
use flowstone_storage::Catalog;
use tokio::time::{Instant, timeout_at};

use crate::broker_calls::{Absent, LocalRecords, Replica, Replicas};
use crate::enable::{call_all, enable, probe_all, remove_id, unusable, write_id};
use crate::jobs::Reporter;
use crate::{Archive, marker};

/// Time in which a broker compares its catalogs with the store. The other partitions' objects count as absent.
const COMPARE_MAX: Duration = Duration::from_secs(20);

/// Answers `EnableArchive` on the controller.
pub(crate) async fn call(
    archive: Arc<Archive>,
    request: pb::EnableArchiveRequest,
    progress: Reporter,
) -> Result<pb::EnableArchiveResponse, Error> {
    progress(pb::Progress { step: "testing the archive".to_owned(), ..pb::Progress::default() });
    let started = if request.afresh { start(&archive, &request).await? } else { None };
    match started {
        Some(started) => Ok(started),
        None => enable(&archive, request.validate_only).await,
    }
}

/// Returns `None`, and changes nothing, if the archive is not enabled yet, or if the controller finds it.
async fn start(
    archive: &Archive,
    request: &pb::EnableArchiveRequest,
) -> Result<Option<pb::EnableArchiveResponse>, Error> {
    let (node, store) = (&archive.node, archive.store()?);
    let mut unsure = archive.enabling.lock().await;
    let Some(known) = archive.id() else { return Ok(None) };
    let has_file = match marker::read(&**store, node.cluster).await {
        Ok(Some(found)) if found == known => return Ok(None),
        Ok(found) => found.is_some(),
        Err(damaged) if damaged.code == ErrorCode::InvalidConfig => true,
        Err(error) => return Err(unusable(&[(node.id, error)])),
    };
    let command = |id, validate_only| MetadataCommand::Archive(ArchiveCommand::StartAfresh { id, validate_only });
    node.control.command(command(known, true)).await?;
    let (url, only_in_old) = (node.config.archive.url.clone(), only_in_archive(archive).await?);
    let is_directory = node.config.archive.directory().is_some();
    let planned = pb::EnableArchiveResponse {
        was_enabled: true,
        is_afresh: true,
        needs_confirmation: is_directory || !only_in_old.is_empty(),
        url,
        only_in_old,
        ..pb::EnableArchiveResponse::default()
    };
    if request.validate_only {
        return Ok(Some(planned));
    }
    if planned.needs_confirmation && !request.is_confirmed {
        let why = match planned.only_in_old.is_empty() {
            true => "a directory that is only not mounted looks like an emptied one",
            false => "some records exist only in the old archive",
        };
        let text = format!(
            "nothing was changed, because {why}; if the old archive is gone for good, confirm with `--yes`, or over HTTP with `confirmed`"
        );
        return Err(Error::new(ErrorCode::InvalidRequest, text));
    }
    let id = write_id(archive, &mut unsure).await?;
    let tested = probe_all(archive, id).await;
    if tested.is_err() && !has_file {
        remove_id(archive).await;
    }
    let broker_ids = tested?.broker_ids;
    node.control.command(command(id, false)).await?;
    tracing::warn!(url = planned.url, "the archive is started afresh; the replicas upload their records again");
    Ok(Some(pb::EnableArchiveResponse { broker_ids, ..planned }))
}

impl Runs<LocalRecords> for Archive {
    fn run<'a>(&'a self, _caller: &'a Caller, _call: LocalRecords) -> Running<'a, LocalRecords> {
        Box::pin(async move {
            let (mut replicas, until) = (Vec::new(), Instant::now() + COMPARE_MAX);
            let mut listing = Listing::default();
            for partition in self.node.replicas.open() {
                let status = partition.replica.status();
                let Some(local_start) = status.archive.as_ref().map(|it| it.local_start) else { continue };
                let mut absent = None;
                if status.log_start < local_start && status.is_ready() {
                    let compare =
                        async { listing.absent(self, &partition.replica.archive_state().await?.catalog).await };
                    absent = timeout_at(until, compare).await.ok().and_then(Result::ok);
                }
                replicas.push(Replica {
                    topic_id: partition.tp.topic.to_bytes().to_vec(),
                    partition: partition.tp.partition.get(),
                    log_start: status.log_start.get(),
                    local_start: local_start.get(),
                    high_watermark: status.high_watermark.get(),
                    absent,
                });
            }
            Ok(Replicas { replicas })
        })
    }
}

/// What the present store has. It may lack only its file `id`, or have copies of the old archive's objects.
#[derive(Default)]
struct Listing {
    prefixes: BTreeSet<String>,
    sizes: BTreeMap<String, u64>,
}

impl Listing {
    async fn absent(&mut self, archive: &Archive, catalog: &Catalog) -> Result<Absent, Error> {
        let mut absent = Absent::default();
        for object in catalog.objects() {
            let prefix = format!("{}{}/", names::objects(object.name.cluster), object.name.tp.topic);
            if !self.prefixes.contains(&prefix) {
                self.sizes.extend(archive.store()?.list(&prefix).await?.into_iter().map(|file| (file.key, file.bytes)));
                self.prefixes.insert(prefix);
            }
            if self.sizes.get(&names::object(&object.name)) == Some(&object.bytes) {
                continue;
            }
            if absent.ends.pop_if(|end| *end == object.first().get()).is_none() {
                absent.firsts.push(object.first().get());
            }
            absent.ends.push(object.end.get());
        }
        Ok(absent)
    }
}

/// Returns the records that no broker's disk has, unless the present store is known to have them.
async fn only_in_archive(archive: &Archive) -> Result<Vec<pb::RecordsAtRisk>, Error> {
    let mut replicas: BTreeMap<Option<TopicPartition>, Vec<Replica>> = BTreeMap::new();
    for (_, answer) in call_all(archive, &LocalRecords(())).await? {
        for replica in answer.replicas {
            replicas
                .entry(TopicPartition::from_fields(&replica.topic_id, replica.partition))
                .or_default()
                .push(replica);
        }
    }
    Ok(archive.node.table.with(|table| {
        let archived = table.entries().filter(|(topic, ..)| table.is_archived(topic));
        let ranges = archived.flat_map(|(topic, tp, _)| {
            let ranges = match replicas.get(&Some(tp)) {
                Some(replicas) => nowhere(replicas),
                None => Vec::from_iter(topic.had_local_limit.then_some((-1, -1))),
            };
            ranges.into_iter().map(move |(first_offset, end_offset)| pb::RecordsAtRisk {
                topic: topic.name.clone(),
                partition: tp.partition.get(),
                first_offset,
                end_offset,
            })
        });
        // The replicas of a deleted topic are closed, so they cannot tell what they have offloaded.
        let deleted = table.deleted_topics().all().map(|deleted| &deleted.topic).filter(|topic| topic.had_local_limit);
        let unknown = deleted.flat_map(|topic| topic.entries()).map(|(tp, _)| pb::RecordsAtRisk {
            topic: tp.topic.to_string(),
            partition: tp.partition.get(),
            first_offset: -1,
            end_offset: -1,
        });
        ranges.chain(unknown).collect()
    }))
}

/// Returns the ranges of offsets that are neither on the disks of a partition's `replicas` nor in the present store.
fn nowhere(replicas: &[Replica]) -> Vec<(i64, i64)> {
    let Some((first, end)) = on_no_disk(replicas) else { return Vec::new() };
    let Some(absent) = replicas.iter().find_map(|it| it.absent.as_ref()) else { return vec![(first, end)] };
    let ranges = absent.firsts.iter().zip(&absent.ends).map(|(from, to)| (first.max(*from), end.min(*to)));
    ranges.filter(|(first, end)| first < end).collect()
}

/// Returns the first offset that none of a partition's `replicas` has on its disk, and the end of those offsets.
fn on_no_disk(replicas: &[Replica]) -> Option<(i64, i64)> {
    let first = replicas.iter().map(|it| it.log_start).max()?;
    let latest = replicas.iter().map(|it| it.local_start).max()?;
    // A replica that is still copying begins early, but lacks the rest.
    let end = replicas.iter().filter(|it| it.high_watermark >= latest).map(|it| it.local_start).min().unwrap_or(latest);
    (first < end).then_some((first, end))
}
