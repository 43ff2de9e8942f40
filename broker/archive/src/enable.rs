//! Turns the archive on: every broker tests it, and then the metadata gets its number.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_archive::{Store, StoreError, names};
use flowstone_broker_node::access::Caller;
use flowstone_broker_node::cluster::broker_calls::{BrokerCall, Running, Runs};
use flowstone_broker_node::cluster::feature_calls;
use flowstone_coordination::metadata::commands::{ArchiveCommand, MetadataCommand};
use flowstone_protocol::{BrokerId, Error, ErrorCode, pb};
use futures::future::join_all;

use crate::Archive;
use crate::broker_calls::{ArchiveNumber, ProbeArchive};
use crate::marker;

const STEP_MAX: Duration = Duration::from_secs(20);
const PROBE_CONTENT: &[u8] = b"This file tests the archive. It may be deleted.\n";

/// Runs on the controller. If the archive is enabled already, only tests it.
pub(crate) async fn enable(archive: &Arc<Archive>, validate_only: bool) -> Result<pb::EnableArchiveResponse, Error> {
    let (node, store) = (&archive.node, archive.store()?);
    let mut unsure = archive.enabling.lock().await;
    let known = archive.id();
    let command = |id, validate_only| MetadataCommand::Archive(ArchiveCommand::Enable { id, validate_only });
    node.control.command(command(known.unwrap_or_default(), true)).await?;
    let found = match known {
        Some(id) => Some(id),
        // An attempt with an unknown outcome may have enabled the archive with this number, so it is not replaced.
        None => marker::read(&**store, node.cluster).await.map_err(|error| unusable(&[(node.id, error)]))?,
    };
    let id = match found {
        Some(id) => id,
        None => write_id(archive, &mut unsure).await?,
    };
    let tested = probe_all(archive, id).await;
    if found.is_none() && (validate_only || tested.is_err()) {
        remove_id(archive).await;
    }
    let tested = tested?;
    node.control.command(command(id, validate_only)).await?;
    Ok(pb::EnableArchiveResponse { was_enabled: known.is_some(), ..tested })
}

/// Writes a new number into the file `id`. No two places get the same one: this may be a mount point, and the next
/// attempt may find the real directory there. `unsure` is the content of [`Archive::enabling`].
pub(crate) async fn write_id(archive: &Archive, unsure: &mut Option<u128>) -> Result<u128, Error> {
    let (id, key) = (*unsure.get_or_insert_with(|| archive.env.random()), names::id(archive.node.cluster));
    let written = in_time(archive.store()?.put(&key, vec![marker::encode(id)])).await;
    written.map_err(|error| unusable(&[(archive.node.id, error)]))?;
    *unsure = None;
    Ok(id)
}

/// Deletes the file `id` of an attempt that has enabled nothing, so that a mount point stays empty.
pub(crate) async fn remove_id(archive: &Archive) {
    let key = names::id(archive.node.cluster);
    if let Ok(store) = archive.store()
        && let Err(error) = in_time(store.delete(&key)).await
    {
        tracing::warn!(key, %error, "cannot delete a file with which the archive was tested");
    }
}

/// Has every broker test the archive with the number `id`.
pub(crate) async fn probe_all(archive: &Archive, id: u128) -> Result<pb::EnableArchiveResponse, Error> {
    let answers = call_all(archive, &ProbeArchive(ArchiveNumber(id))).await?;
    Ok(pb::EnableArchiveResponse {
        url: archive.node.config.archive.url.clone(),
        broker_ids: answers.iter().map(|(broker, _)| broker.get()).collect(),
        ..pb::EnableArchiveResponse::default()
    })
}

/// Calls every broker, and fails unless all answer.
pub(crate) async fn call_all<C: BrokerCall>(
    archive: &Archive,
    call: &C,
) -> Result<Vec<(BrokerId, C::Response)>, Error> {
    let node = &archive.node;
    let brokers: Vec<BrokerId> = node.table.with(|table| table.brokers().map(|broker| broker.id).collect());
    let calls: Vec<_> = brokers.iter().map(|&to| feature_calls::call(node, to, call, 2 * STEP_MAX)).collect();
    let (mut answers, mut failures) = (Vec::new(), Vec::new());
    for (result, broker) in join_all(calls).await.into_iter().zip(brokers) {
        match result {
            Ok(answer) => answers.push((broker, answer)),
            Err(error) => failures.push((broker, error)),
        }
    }
    if failures.is_empty() { Ok(answers) } else { Err(unusable(&failures)) }
}

/// Builds an error that clients do not retry, so that a wrong key or path is reported at once.
pub(crate) fn unusable(failures: &[(BrokerId, Error)]) -> Error {
    let each: Vec<_> = failures.iter().map(|(broker, error)| format!("broker {broker}: {}", error.message)).collect();
    Error::new(ErrorCode::InvalidConfig, format!("not every broker can use the archive: {}", each.join("; ")))
}

impl Runs<ProbeArchive> for Archive {
    fn run<'a>(&'a self, _caller: &'a Caller, ProbeArchive(number): ProbeArchive) -> Running<'a, ProbeArchive> {
        Box::pin(async move {
            marker::check(&self.node, &**self.store()?, number.0).await?;
            let folder = format!("{}/probes/", self.node.cluster);
            in_time(try_requests(&**self.store()?, &folder, self.env.random())).await
        })
    }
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
