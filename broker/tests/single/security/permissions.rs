//! Tests permission checks by sending every gRPC call as every kind of principal. The test fails if a method of the API
//! has no test case here.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes};
use flowstone_api::ErrorStatus;
use flowstone_api::FILE_DESCRIPTOR_SET;
use flowstone_api::admin_client::AdminClient;
use flowstone_api::coordinators_client::CoordinatorsClient;
use flowstone_api::copies_client::CopiesClient;
use flowstone_api::mirrors_client::MirrorsClient;
use flowstone_api::queues_client::QueuesClient;
use flowstone_protocol::pb::AclOperation::{self, *};
use flowstone_protocol::pb::ResourceType::{self, Cluster, Group, Subject, Topic, TransactionalId};
use flowstone_protocol::pb::rehearsed_change::Change;
use flowstone_protocol::{
    ClusterId, Compression, Error, ErrorCode, ProducerEpoch, ProducerId, RecordBatchBuilder, Sequence, pb,
};
use futures::{StreamExt, stream};
use prost::Message;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::oidc::{ISSUER, SigningKey};
use crate::single::schemas::{Registry, avro};
use crate::single::secured::*;
use crate::single::world::{batch, build, now, soon, until};

type Permission = (AclOperation, ResourceType);

const OPERATIONS: [AclOperation; 8] = [Read, Write, Create, Delete, Alter, Describe, AlterConfigs, DescribeConfigs];
/// The name of the test's topic, group and transactional id.
const NAME: &str = "guarded";

/// A test case: one gRPC method, a request for it, and the permissions that this request needs.
struct Case {
    path: &'static str,
    request: Bytes,
    needs: Vec<Permission>,
    /// Text that the response contains only if the caller has the needed permissions. `None` if the broker reports a
    /// missing permission as an error, instead of leaving data out of the response.
    hides: Option<&'static str>,
    /// Whether the call also needs the role `admin`, so that no ACL is enough.
    is_for_admins: bool,
}

fn case(path: &'static str, request: impl Message, needs: &[Permission]) -> Case {
    Case { path, request: request.encode_to_vec().into(), needs: needs.to_vec(), hides: None, is_for_admins: false }
}

fn filtered(path: &'static str, request: impl Message, needs: &[Permission]) -> Case {
    Case { hides: Some(NAME), ..case(path, request, needs) }
}

/// Builds a protobuf message from the given fields, with default values for all other fields.
macro_rules! message {
    ($type:ident $(, $field:ident: $value:expr)*) => {{
        #[allow(unused_mut)] // Some messages have no fields.
        let mut message = pb::$type::default();
        $(message.$field = $value.into();)*
        message
    }};
}

/// Returns the test cases for gRPC calls on records, offsets and transactions. `id` is the id of the test's topic.
fn data_cases(id: &Bytes) -> Vec<Case> {
    let produce = message!(ProduceRequest, topic_id: id.clone(), batch: batch(&["x"]));
    let builder = RecordBatchBuilder::new(Compression::None).transactional();
    let builder = builder.producer(ProducerId::new(1), ProducerEpoch::new(0), Sequence::new(0));
    let transactional = build(builder, &["x"], now());
    let in_transaction = message!(ProduceRequest, topic_id: id.clone(), batch: transactional, transactional_id: NAME);
    let position = message!(FetchPartition, topic_id: id.clone(), last_epoch: -1);
    let query = message!(OffsetQuery, topic_id: id.clone(), at: pb::offset_query::At::Timestamp(0));
    let offsets = vec![message!(CommitOffset, topic_id: id.clone(), leader_epoch: -1)];
    let removal = vec![message!(CommitOffset, topic_id: id.clone(), offset: -1)];
    let partitions = vec![message!(TopicPartitions, topic_id: id.clone(), partitions: [0])];
    let transaction = message!(TransactionRef, transactional_id: NAME, producer_id: 1);
    let join = message!(JoinGroup, group: "joined", member_id: "m", topics: [NAME.to_owned()]);
    let find = |kind: pb::CoordinatorKind| message!(FindCoordinatorsRequest, kind: kind, keys: [NAME.to_owned()]);
    let by_key = |call: pb::key_request::Call| message!(KeyRequest, topic_id: id.clone(), call: call);
    let rehearsal = |change: Change| message!(RehearseRequest, changes: [message!(RehearsedChange, change: change)]);
    let reading = [(Read, Group), (Read, Topic)];
    vec![
        case("Log/Produce", produce, &[(Write, Topic)]),
        case("Log/Produce", in_transaction, &[(Write, Topic), (Write, TransactionalId)]),
        case("Log/Fetch", message!(FetchRequest, set: [position], credit_bytes: 1u64), &[(Read, Topic)]),
        case("Log/Metadata", message!(MetadataRequest, topics: [NAME.to_owned()]), &[(Describe, Topic)]),
        case("Log/Metadata", message!(MetadataRequest, topics: ["missing".to_owned()]), &[(Describe, Topic)]),
        filtered("Log/Metadata", (), &[(Describe, Topic)]),
        filtered("Log/WatchMetadata", (), &[(Describe, Topic)]),
        case("Log/ListOffsets", message!(ListOffsetsRequest, queries: [query]), &[(Describe, Topic)]),
        case("Usage/ListTopicClients", message!(ListTopicClientsRequest, topics: [NAME.to_owned()]), &[(Alter, Topic)]),
        filtered("Usage/ListTopicUse", (), &[(Describe, Topic)]),
        filtered("Usage/SumRackTraffic", (), &[(Describe, Topic)]),
        case("Usage/SumSpaceUsage", (), &[]),
        case("Rehearsals/Rehearse", rehearsal(Change::DeleteTopic(NAME.to_owned())), &[(Delete, Topic)]),
        case("Rehearsals/Rehearse", rehearsal(Change::DeleteQueue(NAME.to_owned())), &[(Delete, Group)]),
        case("Rehearsals/Rehearse", rehearsal(Change::AlterAcls(Default::default())), &[(Alter, Cluster)]),
        case("Usage/ListConnections", (), &[]),
        case("Usage/ListConnections", message!(ListConnectionsRequest, principal: "User:x"), &[(Describe, Cluster)]),
        case("Log/InitProducer", (), &[]),
        case("Keys/Exchange", by_key(pb::key_request::Call::Get(Default::default())), &[(Read, Topic)]),
        case("Keys/Exchange", by_key(pb::key_request::Call::History(Default::default())), &[(Read, Topic)]),
        case(
            "Keys/Exchange",
            by_key(pb::key_request::Call::Append(Default::default())),
            &[(Read, Topic), (Write, Topic)],
        ),
        case("Keys/DescribeKeyIndex", message!(DescribeKeyIndexRequest, topic_id: id.clone()), &[(Describe, Topic)]),
        case("Keys/Exchange", by_key(pb::key_request::Call::GetCurrent(Default::default())), &[(Read, Topic)]),
        case("Keys/EraseKey", message!(EraseKeyRequest, topic_id: id.clone()), &[(Delete, Topic)]),
        case("Keys/DescribeErasure", message!(DescribeErasureRequest, topic_id: id.clone()), &[(Delete, Topic)]),
        case("Keys/FindKeys", message!(FindKeysRequest, topic_id: id.clone()), &[(Delete, Topic)]),
        case(
            "Keys/FindKeys",
            message!(FindKeysRequest, topic_id: id.clone(), lists_encoded: true),
            &[(Delete, Topic), (Read, Topic)],
        ),
        case("Keys/EraseKeys", message!(EraseKeysRequest, topic_id: id.clone()), &[(Delete, Topic)]),
        case("Keys/DescribeErasures", message!(DescribeErasuresRequest, topic_id: id.clone()), &[(Delete, Topic)]),
        case("Keys/ListErasures", message!(ListErasuresRequest, topic_id: id.clone()), &[(Describe, Topic)]),
        case("Keys/VerifyKeyIndex", message!(VerifyKeyIndexRequest, topic_id: id.clone()), &[(Read, Topic)]),
        case("Coordinators/FindCoordinators", find(pb::CoordinatorKind::Group), &[(Describe, Group)]),
        case("Coordinators/FindCoordinators", find(pb::CoordinatorKind::Transaction), &[(Describe, TransactionalId)]),
        case(
            "Groups/Session",
            message!(SessionRequest, request: pb::session_request::Request::Join(join)),
            &[(Read, Group), (Describe, Topic)],
        ),
        case("Groups/CommitOffsets", message!(CommitOffsetsRequest, group: NAME, offsets: offsets.clone()), &reading),
        case(
            "Groups/CommitOffsets",
            message!(CommitOffsetsRequest, group: NAME, transaction: transaction.clone()),
            &[(Read, Group), (Write, TransactionalId)],
        ),
        case(
            "Groups/FetchOffsets",
            message!(FetchOffsetsRequest, group: NAME, partitions: partitions),
            &[(Describe, Group), (Describe, Topic)],
        ),
        filtered(
            "Groups/FetchOffsets",
            message!(FetchOffsetsRequest, group: NAME),
            &[(Describe, Group), (Describe, Topic)],
        ),
        filtered("Groups/ListGroups", (), &[(Describe, Group)]),
        filtered(
            "Groups/ListGroups",
            message!(ListGroupsRequest, topic: NAME),
            &[(Describe, Group), (Describe, Topic)],
        ),
        case("Groups/DescribeGroup", message!(DescribeGroupRequest, group: NAME), &[(Describe, Group)]),
        case("Groups/RemoveMembers", message!(RemoveMembersRequest, group: NAME), &[(Read, Group)]),
        case("Groups/DeleteOffsets", message!(DeleteOffsetsRequest, group: NAME), &[(Delete, Group)]),
        case("Groups/DeleteGroup", message!(DeleteGroupRequest, group: "missing"), &[(Delete, Group)]),
        case(
            "Groups/ResetOffsets",
            message!(ResetOffsetsRequest, group: NAME, offsets: offsets, dry_run: true),
            &reading,
        ),
        case(
            "Groups/ResetOffsets",
            message!(ResetOffsetsRequest, group: NAME, offsets: removal, dry_run: true),
            &reading,
        ),
        case(
            "Transactions/InitTransactions",
            message!(InitTransactionsRequest, transactional_id: NAME, timeout_ms: 60_000),
            &[(Write, TransactionalId)],
        ),
        case(
            "Transactions/EndTransaction",
            message!(EndTransactionRequest, transaction: transaction),
            &[(Write, TransactionalId)],
        ),
        filtered("Transactions/ListTransactions", (), &[(Describe, TransactionalId)]),
        case(
            "Transactions/DescribeTransaction",
            message!(DescribeTransactionRequest, transactional_id: NAME),
            &[(Describe, TransactionalId)],
        ),
        case(
            "Transactions/ForgetTransactionalIds",
            message!(ForgetTransactionalIdsRequest, unused_ms: Some(u64::MAX)),
            &[(Alter, Cluster)],
        ),
        case(
            "Transactions/AbortTransaction",
            message!(AbortTransactionRequest, transactional_id: NAME),
            &[(Alter, Cluster)],
        ),
    ]
}

/// Returns the request that creates the test's mirror topic.
fn mirror_creation() -> pb::CreateMirrorTopicRequest {
    let source = message!(MirrorSource, cluster_id: "far", topic: NAME, topic_id: vec![7; 16]);
    message!(CreateMirrorTopicRequest, mirror: NAME, source: source, name: "copy")
}

/// Returns the test cases for the calls about mirrors. `id` is the id of the test's mirror topic.
fn mirror_cases(id: &Bytes) -> Vec<Case> {
    let source = mirror_creation().source;
    let change = message!(ChangeMirrorSourceRequest, topic_id: id.clone(), from: source.clone(), to: source);
    let group = message!(CopiedGroup, group: "copied", offsets: [message!(CopiedOffset, topic_id: id.clone())]);
    let report =
        message!(ReportMirrorRequest, mirror: NAME, topics: [message!(MirrorTopicReport, topic_id: id.clone())]);
    let end = message!(EndMirrorRequest, mirror: NAME, topics: ["copy".to_owned()], validate_only: true);
    let freeze = message!(FreezeTopicsRequest, topics: [NAME.to_owned()], validate_only: true);
    let register = message!(RegisterMirrorRequest, topics: [message!(KnownMirror, topic_id: id.clone())]);
    let repeat = message!(RepeatErasuresRequest, topic_id: id.clone());
    let copying = [(Write, Topic), (Alter, Topic)];
    vec![
        case("Mirrors/CreateMirrorTopic", mirror_creation(), &[(Create, Topic)]),
        case("Mirrors/ChangeMirrorSource", change, &copying),
        case(
            "Mirrors/AppendCopied",
            message!(AppendCopiedRequest, topic_id: id.clone(), expected_offset: -1),
            &copying,
        ),
        case(
            "Mirrors/CopyOffsets",
            message!(CopyOffsetsRequest, groups: [group], read_at_ms: now()),
            &[(Read, Group), (Read, Topic), (Write, Topic), (Alter, Topic)],
        ),
        case("Mirrors/ReportMirror", report, &copying),
        filtered("Mirrors/ListMirrors", (), &[(Describe, Topic)]),
        case("Mirrors/EndMirror", end, &[(Alter, Topic)]),
        case("Mirrors/FreezeTopics", freeze, &[(Alter, Topic)]),
        case("Copies/DescribeCopies", message!(DescribeCopiesRequest, topic_id: id.clone()), &[(Delete, Topic)]),
        case("Copies/MarkDeletedTopics", message!(MarkDeletedTopicsRequest, topic: NAME), &[(Delete, Topic)]),
        // What this list hides is tested with a mirror of a deleted topic.
        case("Copies/ListGoneTopics", (), &[]),
        case("Copies/DescribeCopies", message!(DescribeCopiesRequest, gone_topic: NAME), &[(Delete, Topic)]),
        case("Copies/OrderErasure", message!(OrderErasureRequest, gone_topic: NAME), &[(Delete, Topic)]),
        case("Copies/ReadErasureOrder", message!(ReadErasureOrderRequest, topic_id: id.clone()), &[(Read, Topic)]),
        case("Copies/RegisterMirror", register, &[(Read, Topic)]),
        case("Copies/ForgetMirror", (), &[(Alter, Cluster)]),
        case("Copies/ReadErasures", message!(ReadErasuresRequest, topic_id: id.clone()), &[(Read, Topic)]),
        case("Copies/RepeatErasures", repeat.clone(), &[(Delete, Topic), (Write, Topic), (Alter, Topic)]),
        case("Copies/RepeatErasures", pb::RepeatErasuresRequest { validate_only: true, ..repeat }, &[(Read, Topic)]),
        case(
            "Copies/GetErasureProgress",
            message!(GetErasureProgressRequest, topic_id: id.clone()),
            &[(Describe, Topic)],
        ),
    ]
}

/// Returns the test cases for queues. The queue `mail` reads the test's topic. `copy` is the id of the mirror topic.
fn queue_cases(copy: &Bytes) -> Vec<Case> {
    let topics = [NAME.to_owned()];
    let dead_letters = [message!(ConfigEntry, key: "errors.deadletterqueue.topic.name", value: "dead")];
    let create = message!(CreateQueueRequest, name: "new", topics: topics, validate_only: true);
    let create_copying = pb::CreateQueueRequest { configs: dead_letters.to_vec(), ..create.clone() };
    let alter = message!(AlterQueueRequest, name: "mail", validate_only: true);
    let alter_copying = pb::AlterQueueRequest { set: dead_letters.to_vec(), ..alter.clone() };
    let seeks = [message!(QueueSeek, to: pb::queue_seek::To::Offset(0))];
    let seek = message!(SeekQueueRequest, name: "mail", seeks: seeks, force: true, dry_run: true);
    let copied = message!(CopyQueueRequest, name: "moved", offsets: [message!(CopiedOffset, topic_id: copy.clone())]);
    let hold = vec![message!(ConfigEntry, key: "flowstone.hold.bytes", value: "1GiB")];
    let alter_holding = pb::AlterQueueRequest { set: hold, ..alter.clone() };
    let described = || message!(DescribeQueueRequest, name: "mail");
    let (reading, describing) = ([(Read, Group), (Read, Topic)], [(Describe, Group), (Describe, Topic)]);
    let changing = [(AlterConfigs, Group), (Read, Topic), (Write, Topic)];
    vec![
        case("Queues/Work", message!(WorkRequest, join: message!(JoinQueue, queue: "mail")), &reading),
        case("Queues/CreateQueue", create, &changing[..2]),
        case("Queues/CreateQueue", create_copying, &changing),
        case("Queues/AlterQueue", alter, &changing[..2]),
        case("Queues/AlterQueue", alter_copying, &changing),
        case("Queues/AlterQueue", alter_holding, &[(AlterConfigs, Group), (Read, Topic), (Alter, Topic)]),
        case("Queues/ChangeJob", message!(ChangeJobRequest, name: "mail"), &reading),
        case("Queues/RetryDeadLetters", message!(RetryDeadLettersRequest, name: "mail"), &reading),
        case("Queues/DeleteQueue", message!(DeleteQueueRequest, name: "missing"), &[(Delete, Group)]),
        case("Queues/PurgeQueue", message!(PurgeQueueRequest, name: "missing"), &[(Delete, Group)]),
        case(
            "Queues/UndeleteQueue",
            message!(UndeleteQueueRequest, name: "missing"),
            &[(Read, Group), (AlterConfigs, Group)],
        ),
        // What these two lists hide is tested with the deleted queues and topics.
        case("Queues/ListDeletedQueues", (), &[]),
        case("Admin/ListDeletedTopics", (), &[]),
        case("Queues/SeekQueue", seek, &reading),
        Case { hides: Some("mail"), ..case("Queues/ListQueues", (), &[(Describe, Group)]) },
        filtered("Queues/ListQueues", (), &describing),
        case("Queues/DescribeQueue", described(), &[(Describe, Group)]),
        filtered("Queues/DescribeQueue", described(), &describing),
        Case {
            hides: Some("flowstone.order"),
            ..case("Queues/DescribeQueue", described(), &[(Describe, Group), (DescribeConfigs, Group)])
        },
        case("Queues/GetQueueProgress", message!(GetQueueProgressRequest, name: "mail"), &[(Describe, Group)]),
        case("Mirrors/CopyQueue", copied, &[(Read, Group), (Read, Topic), (Write, Topic), (Alter, Topic)]),
    ]
}

/// Returns the test cases for the schema registry. The test's subject has the schema `"int"`, with the id 1.
fn schema_cases() -> Vec<Case> {
    let (known, new) = (avro(r#""int""#), avro(r#""long""#));
    let register = |source: &pb::SchemaSource| message!(RegisterSchemaRequest, subject: NAME, source: source.clone(), validate_only: true);
    let import = pb::RegisterSchemaRequest { id: Some(9), import: true, ..register(&new) };
    let delete = |permanent: bool| message!(DeleteSchemaVersionsRequest, subject: "missing", permanent: permanent);
    let importing = message!(SchemaSettings, mode: pb::SchemaMode::Import);
    let describing = [(Describe, Subject)];
    vec![
        case(
            "Coordinators/FindCoordinators",
            message!(FindCoordinatorsRequest, kind: pb::CoordinatorKind::Schemas, keys: [String::new()]),
            &[],
        ),
        case("Schemas/RegisterSchema", register(&known), &describing),
        case("Schemas/RegisterSchema", register(&new), &[(Write, Subject)]),
        case("Schemas/RegisterSchema", import, &[(Alter, Cluster)]),
        case("Schemas/LookUpSchema", message!(LookUpSchemaRequest, subject: NAME, source: known), &describing),
        case("Schemas/CheckSchema", message!(CheckSchemaRequest, subject: NAME, source: new), &describing),
        case("Schemas/GetSchema", message!(GetSchemaRequest, id: 1), &describing),
        case("Schemas/GetSchemaVersion", message!(GetSchemaVersionRequest, subject: NAME, version: 1), &describing),
        filtered("Schemas/ListSubjects", (), &describing),
        case("Schemas/DescribeSubject", message!(DescribeSubjectRequest, subject: NAME), &describing),
        case("Schemas/DeleteSchemaVersions", delete(false), &[(Delete, Subject)]),
        case("Schemas/DeleteSchemaVersions", delete(true), &[(Alter, Cluster)]),
        case("Schemas/DescribeSchemaSettings", (), &[]),
        case(
            "Schemas/DescribeSchemaSettings",
            message!(DescribeSchemaSettingsRequest, subject: NAME),
            &[(DescribeConfigs, Subject)],
        ),
        case("Schemas/AlterSchemaSettings", (), &[(AlterConfigs, Cluster)]),
        case(
            "Schemas/AlterSchemaSettings",
            message!(AlterSchemaSettingsRequest, reserve_ids_to: 1),
            &[(Alter, Cluster)],
        ),
        case(
            "Schemas/AlterSchemaSettings",
            message!(AlterSchemaSettingsRequest, subject: NAME),
            &[(AlterConfigs, Subject)],
        ),
        case(
            "Schemas/AlterSchemaSettings",
            message!(AlterSchemaSettingsRequest, subject: NAME, set: importing),
            &[(Alter, Cluster)],
        ),
    ]
}

/// Returns the test cases for administrative gRPC calls. Their requests change nothing, even if they are allowed.
fn admin_cases() -> Vec<Case> {
    let set = vec![message!(ConfigEntry, key: "retention.ms", value: "1d")];
    let described = || message!(DescribeTopicRequest, name: NAME);
    let history = |scope: pb::HistoryScope| message!(ReadHistoryRequest, scope: scope, names: [NAME.to_owned()]);
    let mut cases = vec![
        case("Auth/WhoAmI", (), &[]),
        // Both show only the spaces that the caller may see; `spaces.rs` tests that.
        case("Spaces/ListSpaces", (), &[]),
        case("Spaces/DescribeSpace", (), &[]),
        case("Admin/CreateTopic", message!(CreateTopicRequest, name: "new", validate_only: true), &[(Create, Topic)]),
        filtered("Admin/ListTopics", (), &[(Describe, Topic)]),
        filtered("Admin/ListPartitions", (), &[(Describe, Topic)]),
        case("Admin/ReadHistory", history(pb::HistoryScope::Topics), &[(Describe, Topic)]),
        case("Admin/ReadHistory", history(pb::HistoryScope::Groups), &[(Describe, Group)]),
        case("Admin/DescribeTopic", described(), &[(Describe, Topic)]),
        case(
            "Bundles/Run",
            message!(BundleRequest, path: "/flowstone.v1.Admin/DescribeTopic", requests: vec![Bytes::from(described().encode_to_vec()); 2]),
            &[(Describe, Topic)],
        ),
        Case {
            hides: Some("retention.ms"),
            ..case("Admin/DescribeTopic", described(), &[(Describe, Topic), (DescribeConfigs, Topic)])
        },
        case("Admin/AlterTopic", message!(AlterTopicRequest, name: NAME), &[(Describe, Topic)]),
        case(
            "Admin/AlterTopic",
            message!(AlterTopicRequest, name: NAME, partitions: 2, validate_only: true),
            &[(Alter, Topic)],
        ),
        case(
            "Admin/AlterTopic",
            message!(AlterTopicRequest, name: NAME, set: set, validate_only: true),
            &[(AlterConfigs, Topic)],
        ),
        case("Admin/AcknowledgeLoss", message!(AcknowledgeLossRequest, topic: NAME), &[(Alter, Topic)]),
        case("Admin/DeleteTopic", message!(DeleteTopicRequest, name: "missing"), &[(Delete, Topic)]),
        case("Admin/PurgeTopic", message!(PurgeTopicRequest, name: "missing"), &[(Delete, Topic)]),
        case("Admin/UndeleteTopic", message!(UndeleteTopicRequest, name: "missing"), &[(Read, Topic), (Create, Topic)]),
        case("Admin/TrimPartition", message!(TrimPartitionRequest, topic: NAME), &[(Delete, Topic)]),
    ];
    let on_cluster: [(AclOperation, &[&'static str]); 4] = [
        (
            Describe,
            &[
                "Admin/DescribeCluster",
                "Admin/ClusterHealth",
                "Admin/DescribeUpgrade",
                "Admin/ListMoves",
                "Admin/ReadHistory",
                "Archive/DescribeArchive",
                "Archive/ListBackups",
                "Autopilot/DescribeAutopilot",
                "Security/ListPrincipals",
                "Security/ListAcls",
                "Security/TestAccess",
                "Security/ListDenials",
            ],
        ),
        (DescribeConfigs, &["Admin/DescribeClusterConfig", "Security/ListQuotas"]),
        (AlterConfigs, &["Admin/AlterClusterConfig", "Admin/HoldUpgrade", "Security/AlterQuotas"]),
        (
            Alter,
            &[
                "Admin/FinishUpgrade",
                "Admin/DrainBroker",
                "Admin/DecommissionBroker",
                "Admin/ReplaceBroker",
                "Admin/MovePartition",
                "Admin/CancelMove",
                "Admin/TransferLeader",
                "Admin/Rebalance",
                "Admin/RecoverPartition",
                "Admin/StopWaiting",
                "Archive/CreateBackup",
                "Archive/VerifyBackup",
                "Autopilot/PauseAutopilot",
                "Autopilot/MaintainBroker",
                "Autopilot/UnpinPartitions",
                "Security/AlterPrincipals",
                "Security/AlterAcls",
                "Spaces/CreateSpace",
                "Spaces/AlterSpace",
                "Spaces/DeleteSpace",
            ],
        ),
    ];
    for (operation, paths) in on_cluster {
        cases.extend(paths.iter().map(|path| case(path, (), &[(operation, Cluster)])));
    }
    let for_admins = [
        "Archive/EnableArchive",
        "Archive/ReleaseHold",
        "Archive/AdoptCluster",
        "Archive/RestoreTopic",
        "Archive/RestoreCluster",
        "Security/ReadAccess",
        "Security/CopyAccess",
        "Spaces/CopySpaces",
    ];
    cases.extend(for_admins.map(|path| Case { is_for_admins: true, ..case(path, (), &[(Alter, Cluster)]) }));
    cases
}

/// Returns all permissions except `missing` and those that imply it (as `Read` implies `Describe`).
fn all_but(missing: Permission) -> Vec<Permission> {
    let implies = |(operation, resource): Permission| match missing {
        (Describe, of) if of == resource => matches!(operation, Describe | Read | Write | Delete | Alter),
        (DescribeConfigs, of) if of == resource => matches!(operation, DescribeConfigs | AlterConfigs),
        (Create, Topic) => operation == Create,
        _ => (operation, resource) == missing,
    };
    let all =
        [Topic, Group, TransactionalId, Subject, Cluster].into_iter().flat_map(|of| OPERATIONS.map(|it| (it, of)));
    all.filter(|permission| !implies(*permission)).collect()
}

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Allowed,
    Denied,
    Unauthenticated,
}

/// Sends the request of a test case. Returns whether the broker allowed it, judging by the first response.
async fn call(channel: &Channel, token: Option<&str>, case: &Case) -> Outcome {
    let requests = stream::iter([case.request.clone()]);
    // A session would end before its first answer if the client closed its half of the stream.
    let requests =
        requests.chain(stream::pending().take(usize::from(["Groups/Session", "Queues/Work"].contains(&case.path))));
    let request = match token {
        Some(token) => with_token(token, requests),
        None => Request::new(requests),
    };
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.expect("a connection");
    let path = format!("/flowstone.v1.{}", case.path).parse().expect("a path");
    let answer = soon(case.path, async { client.streaming(request, path, Raw).await?.into_inner().message().await });
    let text = match answer.await {
        Ok(answer) => String::from_utf8_lossy(&answer.expect("an answer")).into_owned(),
        Err(status) => match Error::from_status(&status).expect("an error detail") {
            Error { code: ErrorCode::PermissionDenied, .. } => return Outcome::Denied,
            Error { code: ErrorCode::Unauthenticated, .. } => return Outcome::Unauthenticated,
            _ => String::new(),
        },
    };
    // Errors of single partitions and keys are inside the answer.
    let is_denied = text.contains(" may not ") || case.hides.is_some_and(|hidden| !text.contains(hidden));
    if is_denied { Outcome::Denied } else { Outcome::Allowed }
}

/// Creates a user with exactly these permissions, and returns a gRPC channel authenticated by that user's certificate.
async fn user_with(secured: &Secured, name: String, permissions: &[Permission]) -> Channel {
    let acls = permissions.iter().map(|(operation, resource)| allow(&name, *operation, *resource, "*"));
    secured.add_acls(acls.collect()).await;
    secured.channel(Some(&name)).await
}

#[test]
fn every_call_of_the_api_has_a_case() {
    let files = prost_types::FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).expect("descriptors").file;
    let services = files.iter().flat_map(|file| &file.service);
    let paths = services.flat_map(|of| of.method.iter().map(|method| format!("{}/{}", of.name(), method.name())));
    let cases = data_cases(&Bytes::new())
        .into_iter()
        .chain(mirror_cases(&Bytes::new()))
        .chain(admin_cases())
        .chain(schema_cases())
        .chain(queue_cases(&Bytes::new()))
        .map(|case| case.path);
    // `Login` needs no permission; `logins.rs` tests it.
    let tested: BTreeSet<String> = cases.chain(["Auth/Login"]).map(str::to_owned).collect();
    assert_eq!(paths.collect::<BTreeSet<_>>(), tested);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_call_needs_exactly_its_permissions() {
    let (key, jwks) = (SigningKey::new("only"), tempfile::NamedTempFile::new().expect("a file"));
    std::fs::write(&jwks, key.jwks()).expect("written");
    let secured = Secured::start(&[
        ("cluster.internal_partitions", "1"),
        ("oidc.issuer", ISSUER),
        ("oidc.audience", "flowstone"),
        ("oidc.jwks", jwks.path().to_str().expect("UTF-8")),
        ("oidc.principal", "name"),
    ])
    .await;
    let id = secured.create_topic(NAME).await;
    let created = MirrorsClient::new(secured.local.clone()).create_mirror_topic(mirror_creation()).await;
    let copy = created.expect("created").into_inner().topic.expect("described").topic_id;
    let queue = message!(CreateQueueRequest, name: "mail", topics: [NAME.to_owned()]);
    QueuesClient::new(secured.local.clone()).create_queue(queue).await.expect("created");
    let cases = [data_cases(&id), mirror_cases(&copy), admin_cases(), schema_cases(), queue_cases(&copy)];
    let cases: Vec<Case> = cases.into_iter().flatten().collect();
    Registry::at(secured.local.clone()).await.add(NAME, r#""int""#).await.expect("registered");
    // The first calls create the record, the group and the transactional id that the lists have to show.
    until("coordinators with a group and a transactional id", async || {
        let mut is_ready = true;
        for case in data_cases(&id) {
            is_ready &= call(&secured.local, None, &case).await == Outcome::Allowed;
        }
        is_ready.then_some(())
    })
    .await;

    secured.create_user("root", &["admin"]).await;
    secured.create_user("disabled", &["admin"]).await;
    secured.create_user("renewed", &["admin"]).await;
    let login = async |user| secured.login(user, PASSWORD).await.expect("a token");
    let (root, disabled, outdated) = (login("root").await, login("disabled").await, login("renewed").await);
    secured.disable("disabled").await;
    secured.create_user("renewed", &[]).await;
    secured.create_user("billing", &["admin"]).await;
    let jwt = |seconds_left: i64| key.token_with("exp", (now() / 1000 + seconds_left).into());
    let (fresh, expired) = (jwt(3600), jwt(-3600));
    let anonymous = secured.channel(None).await;
    let (powerless, barred) = (secured.channel(Some("powerless")).await, secured.channel(Some("disabled")).await);

    for (number, case) in cases.iter().enumerate() {
        let expect = async |who: &str, channel: &Channel, token: Option<&str>, expected: Outcome| {
            assert_eq!(call(channel, token, case).await, expected, "case {number}, {}: {who}", case.path);
        };
        expect("anonymous", &anonymous, None, Outcome::Denied).await;
        expect("admin", &anonymous, Some(&root), Outcome::Allowed).await;
        expect("token of a disabled user", &anonymous, Some(&disabled), Outcome::Unauthenticated).await;
        expect("certificate of a disabled user", &barred, None, Outcome::Unauthenticated).await;
        expect("token of an old password", &anonymous, Some(&outdated), Outcome::Unauthenticated).await;
        expect("JWT of an admin", &anonymous, Some(&fresh), Outcome::Allowed).await;
        expect("expired JWT", &anonymous, Some(&expired), Outcome::Unauthenticated).await;
        let unaided = if case.needs.is_empty() { Outcome::Allowed } else { Outcome::Denied };
        expect("no permission", &powerless, None, unaided).await;
        let exact = user_with(&secured, format!("exact-{number}"), &case.needs).await;
        let by_acls = if case.is_for_admins { Outcome::Denied } else { Outcome::Allowed };
        expect("exactly the needed permissions", &exact, None, by_acls).await;
        for (index, missing) in case.needs.iter().enumerate() {
            let others = user_with(&secured, format!("others-{number}-{index}"), &all_but(*missing)).await;
            expect(&format!("all permissions but {missing:?}"), &others, None, Outcome::Denied).await;
        }
    }
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn denied_search_for_a_coordinator_creates_no_internal_topic() {
    let secured = Secured::start(&[]).await;
    let mut coordinators = CoordinatorsClient::new(secured.channel(Some("stranger")).await);
    let describe = async |topic: &str| {
        let request = pb::DescribeTopicRequest { name: topic.to_owned() };
        let described = AdminClient::new(secured.local.clone()).describe_topic(request).await;
        described.map(drop).map_err(|status| Error::from_status(&status).map(|error| error.code))
    };
    for (kind, topic) in
        [(pb::CoordinatorKind::Group, "__consumer_offsets"), (pb::CoordinatorKind::Transaction, "__transaction_state")]
    {
        let request = pb::FindCoordinatorsRequest { kind: kind.into(), keys: vec![NAME.to_owned()] };
        let answer = coordinators.find_coordinators(request.clone()).await.expect("an answer");
        let found = answer.into_inner().coordinators.remove(0);
        assert_eq!((found.error.map(|error| error.code()), found.partition), (Some(ErrorCode::PermissionDenied), -1));
        assert_eq!(describe(topic).await, Err(Some(ErrorCode::UnknownTopic)), "{topic}");

        until("the topic, after a search that is allowed", async || {
            let found = CoordinatorsClient::new(secured.local.clone()).find_coordinators(request.clone()).await;
            found.is_ok() && describe(topic).await.is_ok()
        })
        .await;
    }
    drop(coordinators);
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mirror_shows_only_what_concerns_the_topics_that_a_user_may_describe() {
    let secured = Secured::start(&[]).await;
    let mut root = MirrorsClient::new(secured.local.clone());
    let mut report = message!(ReportMirrorRequest, mirror: NAME, problems: ["`secret` is refused".to_owned()]);
    for (name, lag) in [("open", 1), ("secret", 10)] {
        let created = root.create_mirror_topic(pb::CreateMirrorTopicRequest { name: name.into(), ..mirror_creation() });
        let id = created.await.expect("created").into_inner().topic.expect("described").topic_id;
        let partitions = [message!(MirrorPartition, lag_offsets: lag)];
        report.topics.push(message!(MirrorTopicReport, topic_id: id, partitions: partitions));
    }
    root.report_mirror(report).await.expect("reported");
    secured.add_acls(vec![allow("ann", Describe, Topic, "open")]).await;
    let mut ann = MirrorsClient::new(secured.channel(Some("ann")).await);
    let forged = message!(ReportMirrorRequest, mirror: NAME, problems: ["a".to_owned(), "b".to_owned()]);
    ann.report_mirror(forged).await.expect("without a topic, it changes nothing");
    for (mut client, expected) in [(root, (2, 11, 1)), (ann, (1, 1, 0))] {
        let mirror = client.list_mirrors(pb::ListMirrorsRequest::default()).await.expect("listed").into_inner().mirrors;
        assert_eq!((mirror[0].topics.len(), mirror[0].lag_offsets, mirror[0].problems.len()), expected);
    }
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn gone_topic_is_taken_only_from_this_cluster_and_shown_only_to_those_who_may_describe_it() {
    let secured = Secured::start(&[]).await;
    let described =
        AdminClient::new(secured.local.clone()).describe_cluster(pb::DescribeClusterRequest::default()).await;
    let own = described.expect("described").into_inner().cluster_id;
    let other = ClusterId::new(1).to_string();

    let mut topics = Vec::new();
    for (id, name, source) in [(1, "open", &own), (2, "secret", &own), (3, "foreign", &other)] {
        topics.push(pb::KnownMirror {
            topic_id: vec![id; 16].into(),
            topic: name.to_owned(),
            source_cluster_id: source.clone(),
            cluster_id: other.clone(),
            mirror: NAME.to_owned(),
            mirror_topic: name.to_owned(),
            mirror_topic_id: vec![id; 16].into(),
            ..Default::default()
        });
    }
    let mut root = CopiesClient::new(secured.local.clone());
    root.register_mirror(pb::RegisterMirrorRequest { topics }).await.expect("answered");

    secured.add_acls(vec![allow("ann", Describe, Topic, "open")]).await;
    let ann = CopiesClient::new(secured.channel(Some("ann")).await);
    for (mut client, expected) in [(root, &["open", "secret"][..]), (ann, &["open"])] {
        let listed = client.list_gone_topics(pb::ListGoneTopicsRequest::default()).await.expect("listed").into_inner();
        assert_eq!(Vec::from_iter(listed.topics.iter().map(|topic| topic.name.as_str())), expected);
    }
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hidden_topic_of_a_queue_has_no_name_and_counts_as_unknown() {
    let secured = Secured::start(&[]).await;
    secured.create_topic("open").await;
    secured.create_topic("secret").await;
    let queue = message!(CreateQueueRequest, name: "mail", topics: ["open".to_owned(), "secret".to_owned()]);
    QueuesClient::new(secured.local.clone()).create_queue(queue).await.expect("created");
    secured.add_acls(vec![allow("ann", Describe, Group, "mail"), allow("ann", Describe, Topic, "open")]).await;
    let ann = QueuesClient::new(secured.channel(Some("ann")).await);
    let described = until("the open topic's partition", async || {
        let described = ann.clone().describe_queue(message!(DescribeQueueRequest, name: "mail")).await;
        Some(described.expect("allowed").into_inner()).filter(|it| it.partitions[0].error.is_none())
    })
    .await;
    let listed = ann.clone().list_queues(message!(ListQueuesRequest, with_figures: true)).await;
    let listed = listed.expect("allowed").into_inner().queues.remove(0);
    assert_eq!(described.partitions.len(), 1);
    for (queue, figures) in [(described.queue, described.figures), (listed.queue, listed.figures)] {
        let topics = queue.expect("described").topics;
        assert_eq!((topics[0].name.as_str(), &topics[1..]), ("open", &[pb::QueueTopicName::default()][..]));
        assert_eq!(figures.map(|it| (it.partitions, it.unknown_partitions)), Some((2, 1)));
    }
    secured.stop().await;
}

/// Sends and receives gRPC messages as bytes.
struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Raw;
    type Decoder = Raw;

    fn encoder(&mut self) -> Raw {
        Raw
    }

    fn decoder(&mut self) -> Raw {
        Raw
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
