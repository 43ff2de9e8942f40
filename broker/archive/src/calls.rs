//! The calls of `flowstone.v1.Archive`. The broker that gets a call checks the permission, and the controller runs it.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::cluster::feature_calls::{FeatureCalls, call_controller};
use flowstone_protocol::{Error, ErrorCode, pb};
use flowstone_storage::feature_level;
use futures::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use prost::Message;

use crate::Archive;
use crate::jobs::{Reporter, Stage};
use crate::{afresh, backups, decode, enable, restores, status};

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

/// A request whose work may take long. See `archive.proto`.
trait LongCall: Message + Debug + Default + Send + 'static {
    const METHOD: &'static str;
    const NEEDS: Needs;
    type Response: Message + Default + Send;

    fn request_id(&mut self) -> &mut Bytes;
    fn progress(response: &mut Self::Response) -> &mut Option<pb::Progress>;
    fn run(self, archive: Arc<Archive>, progress: Reporter) -> BoxFuture<'static, Result<Self::Response, Error>>;
}

/// Declares a public function for each long call, and `answer_long`, which runs the calls on the controller.
macro_rules! long_calls {
    ($($name:ident($request:ident) -> $response:ident, $method:literal, $needs:ident = $run:path;)*) => {
        $(
            impl LongCall for pb::$request {
                const METHOD: &'static str = $method;
                const NEEDS: Needs = Needs::$needs;
                type Response = pb::$response;

                fn request_id(&mut self) -> &mut Bytes {
                    &mut self.request_id
                }

                fn progress(response: &mut pb::$response) -> &mut Option<pb::Progress> {
                    &mut response.progress
                }

                fn run(self, archive: Arc<Archive>, progress: Reporter) -> BoxFuture<'static, Result<pb::$response, Error>> {
                    Box::pin($run(archive, self, progress))
                }
            }

            pub fn $name<'a>(
                archive: &'a Archive,
                caller: &'a Caller,
                request: pb::$request,
            ) -> BoxFuture<'a, Result<pb::$response, Error>> {
                Box::pin(forward(archive, caller, request))
            }
        )*

        fn answer_long(archive: Arc<Archive>, method: &str, request: Bytes) -> Option<BoxFuture<'static, Result<Bytes, Error>>> {
            match method {
                $($method => Some(Box::pin(follow::<pb::$request>(archive, request))),)*
                _ => None,
            }
        }
    };
}

long_calls! {
    enable_archive(EnableArchiveRequest) -> EnableArchiveResponse, "EnableArchive", Admin = afresh::call;
    create_backup(CreateBackupRequest) -> CreateBackupResponse, "CreateBackup", Alter = backups::create;
    list_backups(ListBackupsRequest) -> ListBackupsResponse, "ListBackups", Describe = restores::list_backups;
    verify_backup(VerifyBackupRequest) -> VerifyBackupResponse, "VerifyBackup", Alter = backups::verify;
    release_hold(ReleaseHoldRequest) -> ReleaseHoldResponse, "ReleaseHold", Admin = backups::release;
    adopt_cluster(AdoptClusterRequest) -> AdoptClusterResponse, "AdoptCluster", Admin = backups::adopt;
    restore_topic(RestoreTopicRequest) -> RestoreTopicResponse, "RestoreTopic", Admin = restores::restore_topic;
    restore_cluster(RestoreClusterRequest) -> RestoreClusterResponse, "RestoreCluster", Admin = restores::restore_cluster;
}

pub fn describe_archive<'a>(
    archive: &'a Archive,
    caller: &'a Caller,
    _request: pb::DescribeArchiveRequest,
) -> BoxFuture<'a, Result<pb::DescribeArchiveResponse, Error>> {
    Box::pin(async move {
        caller.check(Operation::Describe, Resource::Cluster)?;
        let status = match check_level(archive) {
            Ok(()) => decode(call_controller(&archive.node, status::OF_CLUSTER, Bytes::new()).await?)?,
            // The controller may not know the call, and the archive cannot be enabled.
            Err(_) => status::of_cluster(archive).await,
        };
        Ok(pb::DescribeArchiveResponse { status: Some(status) })
    })
}

async fn forward<C: LongCall>(archive: &Archive, caller: &Caller, mut request: C) -> Result<C::Response, Error> {
    match C::NEEDS {
        Needs::Describe => caller.check(Operation::Describe, Resource::Cluster)?,
        Needs::Alter => caller.check(Operation::Alter, Resource::Cluster)?,
        Needs::Admin => caller.check_admin()?,
    }
    // A request without an id cannot be repeated, so it is answered only when the work is done.
    let waits = request.request_id().is_empty();
    if waits {
        *request.request_id() = Bytes::copy_from_slice(&archive.env.random().to_be_bytes());
    }
    if request.request_id().len() != REQUEST_ID_BYTES || request.encoded_len() > REQUEST_BYTES_MAX {
        let text = format!("request_id needs {REQUEST_ID_BYTES} bytes, and a request has {REQUEST_BYTES_MAX} at most");
        return Err(Error::new(ErrorCode::InvalidRequest, text));
    }
    check_level(archive)?;
    let encoded = Bytes::from(request.encode_to_vec());
    if C::NEEDS != Needs::Describe && archive.audited.is_new(caller, C::METHOD, &encoded) {
        caller.check_change(Operation::Alter, Resource::Cluster, &request)?;
    }
    loop {
        let mut response = decode(call_controller(&archive.node, C::METHOD, encoded.clone()).await?)?;
        if C::progress(&mut response).is_none() {
            // So that the client's next call to this broker sees the change.
            archive.node.control.caught_up_soon().await;
        } else if waits {
            continue;
        }
        return Ok(response);
    }
}

fn check_level(archive: &Archive) -> Result<(), Error> {
    let level = archive.node.table.with(|table| table.feature_level());
    if level >= feature_level::ARCHIVE.cast_signed() {
        return Ok(());
    }
    let text = format!(
        "the archive needs feature level {}, and the cluster has {level}; upgrade all brokers",
        feature_level::ARCHIVE
    );
    Err(Error::new(ErrorCode::Unsupported, text))
}

async fn follow<C: LongCall>(archive: Arc<Archive>, encoded: Bytes) -> Result<Bytes, Error> {
    archive.check_controller()?;
    let request: C = decode(encoded.clone())?;
    let start = |progress| {
        let (work, mut stops) = (request.run(Arc::clone(&archive), progress), archive.node.stops.clone());
        let archive = Arc::clone(&archive);
        // A restore may be the first to miss a file.
        let note = move |error: &Error| {
            if error.code == ErrorCode::CorruptLog {
                backups::check_soon(&archive);
            }
        };
        async move {
            tokio::select! {
                response = work => Ok(response.inspect_err(note)?.encode_to_vec().into()),
                _ = stops.wait_for(|stops| *stops) => Err(Error::shutting_down()),
            }
        }
        .boxed()
    };
    match archive.jobs.follow(C::METHOD, encoded, start).await? {
        Stage::Ended(response, _) => response,
        Stage::Running(progress) => {
            let mut response = C::Response::default();
            *C::progress(&mut response) = Some(progress);
            Ok(response.encode_to_vec().into())
        }
    }
}

impl FeatureCalls for Archive {
    fn answer(self: Arc<Self>, method: &str, request: Bytes) -> Option<BoxFuture<'static, Result<Bytes, Error>>> {
        match method {
            enable::PROBE => Some(Box::pin(enable::probe(self, request))),
            afresh::LOCAL_RECORDS => Some(Box::pin(async move { Ok(afresh::local_records(&self).await) })),
            status::OF_BROKER => Some(Box::pin(async move { Ok(status::of_broker(&self).encode_to_vec().into()) })),
            status::OF_CLUSTER => Some(Box::pin(async move {
                self.check_controller()?;
                Ok(status::of_cluster(&self).await.encode_to_vec().into())
            })),
            _ => backups::answer(&self, method, request.clone())
                .or_else(|| restores::answer(&self, method, request.clone()))
                .or_else(|| answer_long(self, method, request)),
        }
    }
}
