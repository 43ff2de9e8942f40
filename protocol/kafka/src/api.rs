//! The APIs of Kafka's protocol that the broker supports, with their keys, versions and messages.

use std::fmt;
use std::ops::RangeInclusive;

use crate::messages::*;
use crate::wire::Fields;

/// A message that a client sends.
pub trait Request: Fields {
    /// API that the request calls.
    const API: ApiKey;
    /// Type of the broker's response.
    type Response: Response;
}

/// A message that a broker sends.
pub trait Response: Fields {
    /// API that the response belongs to.
    const API: ApiKey;
}

/// Calls the macro `$then` with one line for each supported API:
///
/// `key Name(Request, Response) first-last flexible from+;`
///
/// `key` is the API's number. `first-last` is the range of versions that the broker supports; it includes those that only
/// Kafka 3 serves, except for the ones with record formats before v2. `from` is the first version with the flexible
/// encoding; `flexible from+` is left out if there is no such version.
macro_rules! all_apis {
    ($then:ident) => {
        $then! {
            0 Produce(ProduceRequest, ProduceResponse) 3-13 flexible 9+;
            1 Fetch(FetchRequest, FetchResponse) 4-18 flexible 12+;
            2 ListOffsets(ListOffsetsRequest, ListOffsetsResponse) 0-11 flexible 6+;
            3 Metadata(MetadataRequest, MetadataResponse) 0-13 flexible 9+;
            8 OffsetCommit(OffsetCommitRequest, OffsetCommitResponse) 0-10 flexible 8+;
            9 OffsetFetch(OffsetFetchRequest, OffsetFetchResponse) 0-10 flexible 6+;
            10 FindCoordinator(FindCoordinatorRequest, FindCoordinatorResponse) 0-6 flexible 3+;
            11 JoinGroup(JoinGroupRequest, JoinGroupResponse) 0-9 flexible 6+;
            12 Heartbeat(HeartbeatRequest, HeartbeatResponse) 0-4 flexible 4+;
            13 LeaveGroup(LeaveGroupRequest, LeaveGroupResponse) 0-5 flexible 4+;
            14 SyncGroup(SyncGroupRequest, SyncGroupResponse) 0-5 flexible 4+;
            15 DescribeGroups(DescribeGroupsRequest, DescribeGroupsResponse) 0-6 flexible 5+;
            16 ListGroups(ListGroupsRequest, ListGroupsResponse) 0-5 flexible 3+;
            17 SaslHandshake(SaslHandshakeRequest, SaslHandshakeResponse) 0-1;
            18 ApiVersions(ApiVersionsRequest, ApiVersionsResponse) 0-4 flexible 3+;
            19 CreateTopics(CreateTopicsRequest, CreateTopicsResponse) 0-7 flexible 5+;
            20 DeleteTopics(DeleteTopicsRequest, DeleteTopicsResponse) 0-6 flexible 4+;
            21 DeleteRecords(DeleteRecordsRequest, DeleteRecordsResponse) 0-2 flexible 2+;
            22 InitProducerId(InitProducerIdRequest, InitProducerIdResponse) 0-5 flexible 2+;
            23 OffsetForLeaderEpoch(OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse) 0-4 flexible 4+;
            24 AddPartitionsToTxn(AddPartitionsToTxnRequest, AddPartitionsToTxnResponse) 0-3 flexible 3+;
            25 AddOffsetsToTxn(AddOffsetsToTxnRequest, AddOffsetsToTxnResponse) 0-4 flexible 3+;
            26 EndTxn(EndTxnRequest, EndTxnResponse) 0-5 flexible 3+;
            27 WriteTxnMarkers(WriteTxnMarkersRequest, WriteTxnMarkersResponse) 0-2 flexible 1+;
            28 TxnOffsetCommit(TxnOffsetCommitRequest, TxnOffsetCommitResponse) 0-5 flexible 3+;
            29 DescribeAcls(DescribeAclsRequest, DescribeAclsResponse) 0-3 flexible 2+;
            30 CreateAcls(CreateAclsRequest, CreateAclsResponse) 0-3 flexible 2+;
            31 DeleteAcls(DeleteAclsRequest, DeleteAclsResponse) 0-3 flexible 2+;
            32 DescribeConfigs(DescribeConfigsRequest, DescribeConfigsResponse) 0-4 flexible 4+;
            33 AlterConfigs(AlterConfigsRequest, AlterConfigsResponse) 0-2 flexible 2+;
            34 AlterReplicaLogDirs(AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse) 0-2 flexible 2+;
            35 DescribeLogDirs(DescribeLogDirsRequest, DescribeLogDirsResponse) 0-5 flexible 2+;
            36 SaslAuthenticate(SaslAuthenticateRequest, SaslAuthenticateResponse) 0-2 flexible 2+;
            37 CreatePartitions(CreatePartitionsRequest, CreatePartitionsResponse) 0-3 flexible 2+;
            42 DeleteGroups(DeleteGroupsRequest, DeleteGroupsResponse) 0-2 flexible 2+;
            43 ElectLeaders(ElectLeadersRequest, ElectLeadersResponse) 0-2 flexible 2+;
            44 IncrementalAlterConfigs(IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse) 0-1 flexible 1+;
            45 AlterPartitionReassignments(AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse)
                0-1 flexible 0+;
            46 ListPartitionReassignments(ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse)
                0-0 flexible 0+;
            47 OffsetDelete(OffsetDeleteRequest, OffsetDeleteResponse) 0-0;
            48 DescribeClientQuotas(DescribeClientQuotasRequest, DescribeClientQuotasResponse) 0-1 flexible 1+;
            49 AlterClientQuotas(AlterClientQuotasRequest, AlterClientQuotasResponse) 0-1 flexible 1+;
            50 DescribeUserScramCredentials(DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse)
                0-0 flexible 0+;
            51 AlterUserScramCredentials(AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse)
                0-0 flexible 0+;
            55 DescribeQuorum(DescribeQuorumRequest, DescribeQuorumResponse) 0-2 flexible 0+;
            60 DescribeCluster(DescribeClusterRequest, DescribeClusterResponse) 0-2 flexible 0+;
            61 DescribeProducers(DescribeProducersRequest, DescribeProducersResponse) 0-0 flexible 0+;
            65 DescribeTransactions(DescribeTransactionsRequest, DescribeTransactionsResponse) 0-0 flexible 0+;
            66 ListTransactions(ListTransactionsRequest, ListTransactionsResponse) 0-2 flexible 0+;
            68 ConsumerGroupHeartbeat(ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse) 0-1 flexible 0+;
            69 ConsumerGroupDescribe(ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse) 0-1 flexible 0+;
            74 ListConfigResources(ListConfigResourcesRequest, ListConfigResourcesResponse) 0-1 flexible 0+;
            75 DescribeTopicPartitions(DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse) 0-0 flexible 0+;
            76 ShareGroupHeartbeat(ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse) 1-1 flexible 0+;
            77 ShareGroupDescribe(ShareGroupDescribeRequest, ShareGroupDescribeResponse) 1-1 flexible 0+;
            78 ShareFetch(ShareFetchRequest, ShareFetchResponse) 1-2 flexible 0+;
            79 ShareAcknowledge(ShareAcknowledgeRequest, ShareAcknowledgeResponse) 1-2 flexible 0+;
            90 DescribeShareGroupOffsets(DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse)
                0-1 flexible 0+;
            91 AlterShareGroupOffsets(AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse) 0-0 flexible 0+;
            92 DeleteShareGroupOffsets(DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse)
                0-0 flexible 0+;
        }
    };
}
#[cfg(test)]
pub(crate) use all_apis;

macro_rules! define_apis {
    ($(
        $key:literal $name:ident($request:ident, $response:ident)
            $first:literal - $last:literal $(flexible $flexible:literal +)?;
    )*) => {
        /// An API that the broker supports.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(i16)]
        #[allow(missing_docs)] // The names are Kafka's.
        pub enum ApiKey { $($name = $key,)* }

        impl ApiKey {
            /// All APIs in the order of their keys.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns Kafka's name of the API.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* }
            }

            /// Returns the API with this key; `None` if the broker does not support it.
            pub const fn from_key(key: i16) -> Option<Self> {
                match key {
                    $($key => Some(Self::$name),)*
                    _ => None,
                }
            }

            /// Returns the versions of the API that the broker supports.
            pub const fn versions(self) -> RangeInclusive<i16> {
                match self { $(Self::$name => $first..=$last,)* }
            }

            /// Returns whether this version of the API uses Kafka's flexible encoding, with varint lengths and tagged
            /// fields.
            pub const fn is_flexible(self, version: i16) -> bool {
                match self { $(Self::$name => false $(|| version >= $flexible)?,)* }
            }
        }

        $(
            impl Request for $request {
                const API: ApiKey = ApiKey::$name;
                type Response = $response;
            }

            impl Response for $response {
                const API: ApiKey = ApiKey::$name;
            }
        )*
    };
}

all_apis!(define_apis);

impl ApiKey {
    /// Returns the number that stands for the API in a request.
    pub const fn key(self) -> i16 {
        self as i16
    }
}

impl fmt::Display for ApiKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}
