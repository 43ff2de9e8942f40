//! Messages of the classic group protocol, and messages that list, describe and delete groups of any kind.

use super::*;

messages! {
    /// Joins a group. The broker responds once all members have joined.
    JoinGroupRequest {
        [0+] group_id: ByteString,
        [0+] session_timeout_ms: i32,
        [1+] rebalance_timeout_ms: i32 = -1, // -1: the session timeout
        [0+] member_id: ByteString,
        [5+] group_instance_id: Option<ByteString>,
        [0+] protocol_type: ByteString,
        [0+] protocols: Vec<JoinGroupRequestProtocol>,
        [8+] reason: Option<ByteString>,
    }

    JoinGroupRequestProtocol {
        [0+] name: ByteString,
        [0+] metadata: Bytes,
    }

    JoinGroupResponse {
        [2+]         throttle_time_ms: i32,
        [0+]         error_code: ErrorCode,
        [0+]         generation_id: i32 = -1,
        [7+]         protocol_type: Option<ByteString>,
        [0+ null 7+] protocol_name: Option<ByteString> = Some(ByteString::new()),
        [0+]         leader: ByteString,
        [9+]         skip_assignment: bool,
        [0+]         member_id: ByteString,
        [0+]         members: Vec<JoinGroupResponseMember>,
    }

    JoinGroupResponseMember {
        [0+] member_id: ByteString,
        [5+] group_instance_id: Option<ByteString>,
        [0+] metadata: Bytes,
    }

    /// Requests the member's assignment. The group's leader also sends the assignments of all members.
    SyncGroupRequest {
        [0+] group_id: ByteString,
        [0+] generation_id: i32,
        [0+] member_id: ByteString,
        [3+] group_instance_id: Option<ByteString>,
        [5+] protocol_type: Option<ByteString>,
        [5+] protocol_name: Option<ByteString>,
        [0+] assignments: Vec<SyncGroupRequestAssignment>,
    }

    SyncGroupRequestAssignment {
        [0+] member_id: ByteString,
        [0+] assignment: Bytes,
    }

    SyncGroupResponse {
        [1+] throttle_time_ms: i32,
        [0+] error_code: ErrorCode,
        [5+] protocol_type: Option<ByteString>,
        [5+] protocol_name: Option<ByteString>,
        [0+] assignment: Bytes,
    }

    /// Sends a heartbeat, which keeps a member in its group.
    HeartbeatRequest {
        [0+] group_id: ByteString,
        [0+] generation_id: i32,
        [0+] member_id: ByteString,
        [3+] group_instance_id: Option<ByteString>,
    }

    HeartbeatResponse {
        [1+] throttle_time_ms: i32,
        [0+] error_code: ErrorCode,
    }

    /// Removes members from a group.
    LeaveGroupRequest {
        [0+]  group_id: ByteString,
        [0-2] member_id: ByteString,
        [3+]  members: Vec<LeaveGroupMember>,
    }

    LeaveGroupMember {
        [3+] member_id: ByteString,
        [3+] group_instance_id: Option<ByteString>,
        [5+] reason: Option<ByteString>,
    }

    LeaveGroupResponse {
        [1+] throttle_time_ms: i32,
        [0+] error_code: ErrorCode,
        [3+] members: Vec<LeaveGroupMemberResponse>,
    }

    LeaveGroupMemberResponse {
        [3+] member_id: ByteString,
        [3+] group_instance_id: Option<ByteString>,
        [3+] error_code: ErrorCode,
    }

    /// Requests the members of groups, and their assignments.
    DescribeGroupsRequest {
        [0+] groups: Vec<ByteString>,
        [3+] include_authorized_operations: bool,
    }

    DescribeGroupsResponse {
        [1+] throttle_time_ms: i32,
        [0+] groups: Vec<DescribedGroup>,
    }

    DescribedGroup {
        [0+] error_code: ErrorCode,
        [6+] error_message: Option<ByteString>,
        [0+] group_id: ByteString,
        [0+] group_state: ByteString,
        [0+] protocol_type: ByteString,
        [0+] protocol_data: ByteString,
        [0+] members: Vec<DescribedGroupMember>,
        [3+] authorized_operations: i32 = i32::MIN, // a bit for each operation of ACLs
    }

    DescribedGroupMember {
        [0+] member_id: ByteString,
        [4+] group_instance_id: Option<ByteString>,
        [0+] client_id: ByteString,
        [0+] client_host: ByteString,
        [0+] member_metadata: Bytes,
        [0+] member_assignment: Bytes,
    }

    /// Lists the groups that the broker coordinates.
    ListGroupsRequest {
        [4+] states_filter: Vec<ByteString>,
        [5+] types_filter: Vec<ByteString>,
    }

    ListGroupsResponse {
        [1+] throttle_time_ms: i32,
        [0+] error_code: ErrorCode,
        [0+] groups: Vec<ListedGroup>,
    }

    ListedGroup {
        [0+] group_id: ByteString,
        [0+] protocol_type: ByteString,
        [4+] group_state: ByteString,
        [5+] group_type: ByteString,
    }

    /// Deletes groups without members.
    DeleteGroupsRequest {
        [0+] groups_names: Vec<ByteString>,
    }

    DeleteGroupsResponse {
        [0+] throttle_time_ms: i32,
        [0+] results: Vec<DeletableGroupResult>,
    }

    DeletableGroupResult {
        [0+] group_id: ByteString,
        [0+] error_code: ErrorCode,
    }
}
