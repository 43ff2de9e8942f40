//! `DeleteGroups`: deletes empty groups with their committed offsets, and empty share groups.

use bytestring::ByteString;
use flowstone_broker_node::groups::calls::delete;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::{DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse};
use flowstone_protocol::ErrorCode;

use crate::call::Call;
use crate::each_group::each_group;
use crate::share_groups::coordinator::{self, find_queue};

pub(super) async fn delete_groups(call: &Call, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let results = each_group(request.groups_names, ByteString::clone, |name| deleted(call, name)).await;
    DeleteGroupsResponse { results, ..DeleteGroupsResponse::default() }
}

async fn deleted(call: &Call, group_id: ByteString) -> DeletableGroupResult {
    let error_code = match call.audited(delete(&call.node, &call.caller, &group_id)).await {
        Ok(()) => Code::NONE,
        // An open transaction has offsets of the group. Clients repeat the request after this code.
        Err(error) if error.code == ErrorCode::ConcurrentTransactions => Code::COORDINATOR_LOAD_IN_PROGRESS,
        Err(error) if error.code == ErrorCode::UnknownGroup && find_queue(&call.node, &group_id).await.is_some() => {
            coordinator::delete(call, &group_id).await.err().unwrap_or_default().code
        }
        Err(error) => call.code(&error),
    };
    DeletableGroupResult { group_id, error_code }
}
