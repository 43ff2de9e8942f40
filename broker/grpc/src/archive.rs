//! The service `flowstone.v1.Archive`. [`flowstone_broker_archive::calls`] has the functions behind the calls.

use std::sync::Arc;

use flowstone_broker_archive::{Archive as State, calls};
use flowstone_broker_node::metrics::Api;
use flowstone_broker_node::node::Node;
use flowstone_protocol::pb;
use flowstone_protocol::pb::archive_server::Archive;
use prost::Message;
use tonic::{Request, Response, Status};

use crate::{caller, counted};

/// Implements the gRPC service `flowstone.v1.Archive`.
#[derive(Clone, Debug)]
pub(super) struct ArchiveService {
    pub(super) node: Arc<Node>,
    pub(super) archive: Arc<State>,
}

/// Passes each call to the function of its name.
macro_rules! archive_calls {
    ($($name:ident($request:ident) -> $response:ident;)*) => {
        #[tonic::async_trait]
        impl Archive for ArchiveService {
            $(async fn $name(&self, request: Request<pb::$request>) -> Result<Response<pb::$response>, Status> {
                let (caller, request) = (caller(request.extensions()), request.into_inner());
                counted(&self.node, Api::Admin, request.encoded_len(), calls::$name(&self.archive, &caller, request)).await
            })*
        }
    };
}

archive_calls! {
    enable_archive(EnableArchiveRequest) -> EnableArchiveResponse;
    describe_archive(DescribeArchiveRequest) -> DescribeArchiveResponse;
    create_backup(CreateBackupRequest) -> CreateBackupResponse;
    list_backups(ListBackupsRequest) -> ListBackupsResponse;
    verify_backup(VerifyBackupRequest) -> VerifyBackupResponse;
    release_hold(ReleaseHoldRequest) -> ReleaseHoldResponse;
    adopt_cluster(AdoptClusterRequest) -> AdoptClusterResponse;
    restore_topic(RestoreTopicRequest) -> RestoreTopicResponse;
    restore_cluster(RestoreClusterRequest) -> RestoreClusterResponse;
}
