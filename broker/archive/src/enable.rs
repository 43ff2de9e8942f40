//! Turns the archive on: every broker tests it, and then the metadata gets its number.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_archive::{Store, StoreError, names};
use flowstone_broker_node::cluster::feature_calls;
use flowstone_coordination::metadata::commands::{ArchiveCommand, MetadataCommand};
use flowstone_protocol::{BrokerId, Error, ErrorCode, pb};
use futures::future::join_all;

use crate::Archive;
use crate::jobs::Reporter;
use crate::marker;

/// Name of the call by which the controller has a broker test the archive. The request is the archive's number.
pub(crate) const PROBE: &str = "ProbeArchive";
const STEP_MAX: Duration = Duration::from_secs(20);
const PROBE_CONTENT: &[u8] = b"This file tests the archive. It may be deleted.\n";

pub(crate) async fn call(
    archive: Arc<Archive>,
    request: pb::EnableArchiveRequest,
    progress: Reporter,
) -> Result<pb::EnableArchiveResponse, Error> {
    progress(pb::Progress { step: "testing the archive".to_owned(), ..pb::Progress::default() });
    enable(&archive, request.validate_only).await
}

/// Runs on the controller. If the archive is enabled already, only tests it.
pub(crate) async fn enable(archive: &Arc<Archive>, validate_only: bool) -> Result<pb::EnableArchiveResponse, Error> {
    let (node, store) = (&archive.node, archive.store()?);
    let _alone = archive.enabling.lock().await;
    let known = archive.id();
    let command = |id, validate_only| MetadataCommand::Archive(ArchiveCommand::Enable { id, validate_only });
    node.control.command(command(known.unwrap_or(archive.fresh_id), true)).await?;
    // The file is never replaced. Its number stays valid if an earlier attempt has failed, or was a dry run.
    let id = match known {
        Some(id) => id,
        None => write_id(archive, &**store).await.map_err(|error| unusable(&[(node.id, error)]))?,
    };
    let brokers: Vec<BrokerId> = node.table.with(|table| table.brokers().map(|broker| broker.id).collect());
    let request = Bytes::copy_from_slice(&id.to_be_bytes());
    let probes = brokers.iter().map(|&to| feature_calls::call(node, to, PROBE, request.clone(), 2 * STEP_MAX));
    let results = brokers.iter().zip(join_all(probes).await);
    let failures: Vec<_> = results.filter_map(|(&broker, result)| Some((broker, result.err()?))).collect();
    if !failures.is_empty() {
        return Err(unusable(&failures));
    }
    node.control.command(command(id, validate_only)).await?;
    Ok(pb::EnableArchiveResponse {
        progress: None,
        url: node.config.archive.url.clone(),
        was_enabled: known.is_some(),
        broker_ids: brokers.iter().map(|broker| broker.get()).collect(),
    })
}

async fn write_id(archive: &Archive, store: &dyn Store) -> Result<u128, Error> {
    let cluster = archive.node.cluster;
    if let Some(id) = marker::read(store, cluster).await? {
        return Ok(id);
    }
    in_time(store.put(&names::id(cluster), vec![marker::encode(archive.fresh_id)])).await?;
    Ok(archive.fresh_id)
}

/// Builds an error that clients do not retry, so that a wrong key or path is reported at once.
fn unusable(failures: &[(BrokerId, Error)]) -> Error {
    let each: Vec<_> = failures.iter().map(|(broker, error)| format!("broker {broker}: {}", error.message)).collect();
    Error::new(ErrorCode::InvalidConfig, format!("not every broker can use the archive: {}", each.join("; ")))
}

/// Answers the call [`PROBE`].
pub(crate) async fn probe(archive: Arc<Archive>, request: Bytes) -> Result<Bytes, Error> {
    let malformed = |_| Error::new(ErrorCode::InvalidRequest, "the archive's number needs 16 bytes");
    marker::check(&archive, u128::from_be_bytes(request[..].try_into().map_err(malformed)?)).await?;
    let folder = format!("{}/probes/", archive.node.cluster);
    in_time(try_requests(&**archive.store()?, &folder, archive.env.random())).await?;
    Ok(Bytes::new())
}

/// Sends each kind of request that the archive needs.
async fn try_requests(store: &dyn Store, folder: &str, random: u128) -> Result<(), StoreError> {
    let key = format!("{folder}{random:032x}");
    let is_listed = async || Ok(store.list(folder).await?.iter().any(|file| file.key == key));
    store.put(&key, vec![Bytes::from_static(PROBE_CONTENT)]).await?;
    let (range, listed) = (store.get_range(&key, 5..9).await, is_listed().await);
    store.delete(&key).await?;
    let fault = if range? != PROBE_CONTENT[5..9] {
        "returns wrong bytes for a part of a file"
    } else if !listed? {
        "does not list a file that was just written"
    } else if is_listed().await? {
        "still lists a file that was deleted"
    } else {
        return Ok(());
    };
    Err(StoreError::Failed(format!("the store {fault}, so it cannot be the archive")))
}

async fn in_time(requests: impl Future<Output = Result<(), StoreError>>) -> Result<(), Error> {
    let late = |_| Err(StoreError::Failed(format!("the archive has not answered within {} s", STEP_MAX.as_secs())));
    Ok(tokio::time::timeout(STEP_MAX, requests).await.unwrap_or_else(late)?)
}
