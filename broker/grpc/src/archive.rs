//! The service `flowstone.v1.Archive`. [`flowstone_broker_archive::calls`] has the functions behind the calls.

use flowstone_broker_archive::calls;
use flowstone_broker_node::metrics::Api;

use crate::calls::{Call, unary_calls};

pub(crate) const CALLS: &[Call] = unary_calls! {
    Api::Admin, archive:
    EnableArchiveRequest => calls::enable_archive,
    DescribeArchiveRequest => calls::describe_archive,
    CreateBackupRequest => calls::create_backup,
    ListBackupsRequest => calls::list_backups,
    VerifyBackupRequest => calls::verify_backup,
    ReleaseHoldRequest => calls::release_hold,
    AdoptClusterRequest => calls::adopt_cluster,
    RestoreTopicRequest => calls::restore_topic,
    RestoreClusterRequest => calls::restore_cluster,
};
