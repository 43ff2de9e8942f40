//! The calls of `flowstone.v1.Archive`. The broker that gets a call checks the permission, and the controller runs it.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::admin::archive_health::{hide_in_backups, hide_in_status};
use flowstone_broker_node::cluster::broker_calls::{BrokerCall, Payload, Running, Runs};
use flowstone_broker_node::cluster::feature_calls::call_controller;
use flowstone_protocol::{Error, ErrorCode, pb};
use futures::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;

use crate::Archive;
use crate::jobs::{Reporter, Stage};
use crate::{afresh, backups, broker_calls, owners, restores};

/// Number of audited requests that are remembered, so that their repetitions are not audited.
const AUDITED_MAX: usize = 64;
const REQUEST_ID_BYTES: usize = 16;
/// Maximum size of a request. The longest valid one has two names of topics.
const REQUEST_BYTES_MAX: usize = 4 << 10;

/// Permission that a call needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Needs {
    Describe,
    Alter,
    /// The role `admin`: the call could bring back users and ACLs, show any topic, or lead to deleted backups.
    Admin,
}

/// The latest requests that this broker has written to the audit log, with their users.
#[derive(Debug, Default)]
pub(crate) struct Audited(Mutex<VecDeque<(String, &'static str, Bytes)>>);

impl Audited {
    fn is_new(&self, caller: &Caller, method: &'static str, request: &Bytes) -> bool {
        let (mut audited, this) = (self.0.lock(), (caller.principal().to_owned(), method, request.clone()));
        if audited.contains(&this) {
            return false;
        }
        audited.truncate(AUDITED_MAX - 1);
        audited.push_front(this);
        true
    }
}

/// A call whose work may take long. See `archive.proto`.
trait LongCall: BrokerCall<Request: Debug, Response: Default> {
    const NEEDS: Needs;

    fn request_id(&mut self) -> &mut Bytes;
    fn progress(response: &mut Self::Response) -> &mut Option<pb::Progress>;
    fn work(self, archive: Arc<Archive>, progress: Reporter) -> Running<'static, Self>;
}

/// Gives calls of [`broker_calls`] their permission and their work, and defines the function that gRPC calls for each.
macro_rules! long_calls {
    ($($name:ident($request:ident) -> $response:ident, $call:ident, $needs:ident = $work:path;)*) => {$(
        impl LongCall for broker_calls::$call {
            const NEEDS: Needs = Needs::$needs;

            fn request_id(&mut self) -> &mut Bytes {
                &mut self.0.request_id
            }

            fn progress(response: &mut pb::$response) -> &mut Option<pb::Progress> {
                &mut response.progress
            }

            fn work(self, archive: Arc<Archive>, progress: Reporter) -> Running<'static, Self> {
                Box::pin($work(archive, self.0, progress))
            }
        }

        pub fn $name<'a>(
            archive: &'a Archive,
            caller: &'a Caller,
            request: pb::$request,
        ) -> BoxFuture<'a, Result<pb::$response, Error>> {
            Box::pin(forward(archive, caller, broker_calls::$call(request), None))
        }
    )*};
}

long_calls! {
    enable_archive(EnableArchiveRequest) -> EnableArchiveResponse, EnableArchive, Admin = afresh::call;
    create_backup(CreateBackupRequest) -> CreateBackupResponse, CreateBackup, Alter = backups::create;
    list_unfiltered(ListBackupsRequest) -> ListBackupsResponse, ListBackups, Describe = restores::list_backups;
    verify_backup(VerifyBackupRequest) -> VerifyBackupResponse, VerifyBackup, Alter = backups::verify;
    release_hold(ReleaseHoldRequest) -> ReleaseHoldResponse, ReleaseHold, Admin = backups::release;
    adopt_cluster(AdoptClusterRequest) -> AdoptClusterResponse, AdoptCluster, Admin = backups::adopt;
    restore_any_topic(RestoreTopicRequest) -> RestoreTopicResponse, RestoreTopic, Admin = restores::restore_topic;
    restore_cluster(RestoreClusterRequest) -> RestoreClusterResponse, RestoreCluster, Admin = restores::restore_cluster;
}

pub fn restore_topic<'a>(
    archive: &'a Archive,
    caller: &'a Caller,
    request: pb::RestoreTopicRequest,
) -> BoxFuture<'a, Result<pb::RestoreTopicResponse, Error>> {
    Box::pin(async move {
        let Some(owner) = owners::of_restore(&archive.node, caller, &request)? else {
            return restore_any_topic(archive, caller, pb::RestoreTopicRequest { owner: String::new(), ..request })
                .await;
        };
        let name = owners::new_name(&request).to_owned();
        let call = broker_calls::RestoreTopic(pb::RestoreTopicRequest { owner, ..request });
        let mut restored = forward(archive, caller, call, Some(&name)).await?;
        owners::hide_others(caller, restored.restore.iter_mut().filter_map(|restore| restore.backup.as_mut()));
        Ok(restored)
    })
}

pub fn list_backups<'a>(
    archive: &'a Archive,
    caller: &'a Caller,
    request: pb::ListBackupsRequest,
) -> BoxFuture<'a, Result<pb::ListBackupsResponse, Error>> {
    Box::pin(async move {
        if let Some(owner) = owners::of_list(&archive.node, caller, &request) {
            let call = broker_calls::ListBackups(pb::ListBackupsRequest { owner, ..request.clone() });
            let mut listed = forward(archive, caller, call, Some(&request.topic)).await?;
            owners::hide_others(caller, listed.backups.iter_mut());
            let (holds, clusters, unreadable) = Default::default();
            return Ok(pb::ListBackupsResponse { holds, clusters, unreadable, ..listed });
        }
        let mut listed = list_unfiltered(archive, caller, request).await?;
        let newest = listed.clusters.iter_mut().filter_map(|cluster| cluster.newest.as_mut());
        hide_in_backups(caller, listed.backups.iter_mut().chain(newest));
        Ok(listed)
    })
}

pub fn describe_archive<'a>(
    archive: &'a Archive,
    caller: &'a Caller,
    _request: pb::DescribeArchiveRequest,
) -> BoxFuture<'a, Result<pb::DescribeArchiveResponse, Error>> {
    Box::pin(async move {
        caller.check(Operation::Describe, Resource::Cluster)?;
        let mut status = call_controller(&archive.node, &broker_calls::DescribeArchive(())).await?;
        hide_in_status(caller, &mut status);
        Ok(pb::DescribeArchiveResponse { status: Some(status) })
    })
}

/// `own_topic` is set if the caller may make the call as the owner of that topic.
async fn forward<C: LongCall>(
    archive: &Archive,
    caller: &Caller,
    mut call: C,
    own_topic: Option<&str>,
) -> Result<C::Response, Error> {
    match C::NEEDS {
        _ if own_topic.is_some() => {}
        Needs::Describe => caller.check(Operation::Describe, Resource::Cluster)?,
        Needs::Alter => caller.check(Operation::Alter, Resource::Cluster)?,
        Needs::Admin => caller.check_admin()?,
    }
    // A request without an id cannot be repeated, so it is answered only when the work is done.
    let waits = call.request_id().is_empty();
    if waits {
        *call.request_id() = Bytes::copy_from_slice(&archive.env.random().to_be_bytes());
    }
    let encoded = call.request().to_bytes();
    if call.request_id().len() != REQUEST_ID_BYTES || encoded.len() > REQUEST_BYTES_MAX {
        let text = format!("request_id needs {REQUEST_ID_BYTES} bytes, and a request has {REQUEST_BYTES_MAX} at most");
        return Err(Error::new(ErrorCode::InvalidRequest, text));
    }
    if C::NEEDS != Needs::Describe && archive.audited.is_new(caller, C::NAME, &encoded) {
        match own_topic {
            Some(topic) => caller.check_change(Operation::Create, Resource::Topic(topic), call.request())?,
            None => caller.check_change(Operation::Alter, Resource::Cluster, call.request())?,
        }
    }
    loop {
        let mut response = call_controller(&archive.node, &call).await?;
        if C::progress(&mut response).is_none() {
            // So that the client's next call to this broker sees the change.
            archive.node.control.caught_up_soon().await;
        } else if waits {
            continue;
        }
        return Ok(response);
    }
}

impl<C: LongCall> Runs<C> for Archive {
    fn run<'a>(&'a self, _caller: &'a Caller, call: C) -> Running<'a, C> {
        Box::pin(follow(self, call))
    }
}

async fn follow<C: LongCall>(archive: &Archive, call: C) -> Result<C::Response, Error> {
    archive.check_controller()?;
    let (archive, encoded) = (archive.shared()?, call.request().to_bytes());
    let start = |progress| {
        let (work, mut stops) = (call.work(Arc::clone(&archive), progress), archive.node.stops.clone());
        let archive = Arc::clone(&archive);
        // A restore may be the first to miss a file.
        let note = move |error: &Error| {
            if error.code == ErrorCode::CorruptLog {
                backups::check_soon(&archive);
            }
        };
        async move {
            tokio::select! {
                response = work => Ok(response.inspect_err(note)?.to_bytes()),
                _ = stops.wait_for(|stops| *stops) => Err(Error::shutting_down()),
            }
        }
        .boxed()
    };
    match archive.jobs.follow(C::NAME, encoded, start).await? {
        Stage::Ended(response, _) => C::Response::from_bytes(response?).map_err(C::malformed),
        Stage::Running(progress) => {
            let mut response = C::Response::default();
            *C::progress(&mut response) = Some(progress);
            Ok(response)
        }
    }
}
