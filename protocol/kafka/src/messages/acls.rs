//! Messages about access control lists.

use super::*;

messages! {
    /// Lists the access rules that match a filter.
    DescribeAclsRequest {
        [0+] resource_type_filter: i8, // 1: any, 2: topic, 3: group, 4: cluster, 5: transactional id, 6: token, 7: user
        [0+] resource_name_filter: Option<ByteString>,
        [1+] pattern_type_filter: i8 = 3, // 1: any, 2: all that apply to the name, 3: literal, 4: prefix
        [0+] principal_filter: Option<ByteString>,
        [0+] host_filter: Option<ByteString>,
        [0+] operation: i8,
        [0+] permission_type: i8, // 1: any, 2: deny, 3: allow
    }

    DescribeAclsResponse {
        [0+] throttle_time_ms: i32,
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [0+] resources: Vec<DescribeAclsResource>,
    }

    DescribeAclsResource {
        [0+] resource_type: i8, // as `resource_type_filter`, without 1
        [0+] resource_name: ByteString,
        [1+] pattern_type: i8 = 3,
        [0+] acls: Vec<AclDescription>,
    }

    AclDescription {
        [0+] principal: ByteString,
        [0+] host: ByteString,
        [0+] operation: i8,
        [0+] permission_type: i8,
    }

    /// Adds access rules.
    CreateAclsRequest {
        [0+] creations: Vec<AclCreation>,
    }

    AclCreation {
        [0+] resource_type: i8,
        [0+] resource_name: ByteString,
        [1+] resource_pattern_type: i8 = 3,
        [0+] principal: ByteString,
        [0+] host: ByteString,
        [0+] operation: i8,
        [0+] permission_type: i8,
    }

    CreateAclsResponse {
        [0+] throttle_time_ms: i32,
        [0+] results: Vec<AclCreationResult>,
    }

    AclCreationResult {
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
    }

    /// Deletes the access rules that match filters.
    DeleteAclsRequest {
        [0+] filters: Vec<DeleteAclsFilter>,
    }

    DeleteAclsFilter {
        [0+] resource_type_filter: i8,
        [0+] resource_name_filter: Option<ByteString>,
        [1+] pattern_type_filter: i8 = 3,
        [0+] principal_filter: Option<ByteString>,
        [0+] host_filter: Option<ByteString>,
        [0+] operation: i8,
        [0+] permission_type: i8,
    }

    DeleteAclsResponse {
        [0+] throttle_time_ms: i32,
        [0+] filter_results: Vec<DeleteAclsFilterResult>,
    }

    DeleteAclsFilterResult {
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [0+] matching_acls: Vec<DeleteAclsMatchingAcl>,
    }

    DeleteAclsMatchingAcl {
        [0+] error_code: ErrorCode,
        [0+] error_message: Option<ByteString>,
        [0+] resource_type: i8,
        [0+] resource_name: ByteString,
        [1+] pattern_type: i8 = 3,
        [0+] principal: ByteString,
        [0+] host: ByteString,
        [0+] operation: i8,
        [0+] permission_type: i8,
    }
}
