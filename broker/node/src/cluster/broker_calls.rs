//! How a call between brokers is declared, and the calls of this crate. To add a call:
//!
//! 1. Add a row to the table in the crate's `broker_calls.rs`; see [`broker_calls!`](crate::broker_calls).
//! 2. Implement [`Runs`] for it. The crate does not compile without that.
//! 3. Send it: in this crate with `send` or `ControllerClient::run`, in a feature with
//!    [`feature_calls`](super::feature_calls).
//! 4. Add its name to the test in `broker/src/start/call_names.rs`.
//!
//! Brokers of different releases call each other during a rolling upgrade. So the name of a call never changes, and
//! neither do the meanings of its request and response. A broker answers a name that it does not know with
//! `UNSUPPORTED`.

use std::time::Duration;

use bytes::Bytes;
use flowstone_broker_net::peer::PeerClient;
use flowstone_protocol::internal::{LogoutsChanged, LostRangesChanged, OwedMarkersChanged};
use flowstone_protocol::peer::{
    AddTopicPartitionsRequest, AuditEvents, BrokerHeartbeatRequest, BrokerHeartbeatResponse, CountSpacesRequest,
    CountSpacesResponse, CreateAssignedTopicRequest, DeleteTopicByIdRequest, ForwardRequest, FurthestGroupRequest,
    FurthestGroupResponse, GiveWayRequest, KeptReplicasRequest, KeptReplicasResponse, ReplicaSurvey,
    SurveyReplicaRequest, TokenKeys, TransactionMarker,
};
use flowstone_protocol::{BrokerId, Error, ErrorCode, Offset, PartitionId, pb};
use futures::future::BoxFuture;
use prost::Message;

use crate::access::Caller;
use crate::admin::copy_pace::Paces;

/// Whether a call may be sent again after its response was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Again {
    /// The call may be sent again: repeating it changes nothing, or the controller recognizes the request by its id.
    Harmless,
    /// The call must not be sent again: if the first attempt succeeded, the second one would return an error.
    Harmful,
}

/// A call that one broker can send to another. Only [`broker_calls!`](crate::broker_calls) implements this trait.
pub trait BrokerCall: Clone + Send + Sync + Sized + 'static {
    /// Name that identifies this kind of broker-to-broker call on the wire, sent in [`ForwardRequest::method`].
    const NAME: &'static str;
    /// Whether the call may be sent again after its response was lost.
    const AGAIN: Again;
    type Request: Payload;
    type Response: Payload;

    fn request(&self) -> &Self::Request;

    fn to_message(&self) -> ForwardRequest;

    /// Decodes this call from a message that another broker forwarded. The message's `method` field must equal this
    /// call's `NAME`.
    ///
    /// # Errors
    /// The request is malformed.
    fn from_message(message: ForwardRequest) -> Result<Self, Error>;

    /// Returns the error for a message of this call that cannot be decoded.
    fn malformed(reason: String) -> Error;
}

/// Handler for the broker-to-broker call `C`, on the broker that executes the call.
pub trait Runs<C: BrokerCall> {
    /// Executes `call` on this broker. `caller` is the client on whose behalf the call is made, or the calling broker
    /// if no client is involved.
    fn run<'a>(&'a self, caller: &'a Caller, call: C) -> Running<'a, C>;
}

/// The execution of the call `C`. It is boxed, so that it is not compiled again in the crate of each protocol.
pub type Running<'a, C> = BoxFuture<'a, Result<<C as BrokerCall>::Response, Error>>;

/// The calls of one crate: each name, with the function by which `H` answers it.
pub type Table<H> = Vec<(&'static str, Answer<H>)>;

/// Decodes a call, executes it, and encodes its response.
pub type Answer<H> = for<'a> fn(&'a H, &'a Caller, ForwardRequest) -> BoxFuture<'a, Result<Bytes, Error>>;

/// The [`Answer`] to the call `C`.
pub fn answer<'a, C: BrokerCall, H: Runs<C> + Sync>(
    here: &'a H,
    caller: &'a Caller,
    message: ForwardRequest,
) -> BoxFuture<'a, Result<Bytes, Error>> {
    Box::pin(async move { Ok(here.run(caller, C::from_message(message)?).await?.to_bytes()) })
}

/// The request or the response of a [`BrokerCall`]. Every protobuf message is one.
pub trait Payload: Send + Sized {
    fn to_bytes(&self) -> Bytes;

    /// Decodes a payload. The error says why it is malformed.
    fn from_bytes(bytes: Bytes) -> Result<Self, String>;
}

impl<M: Message + Default> Payload for M {
    fn to_bytes(&self) -> Bytes {
        self.encode_to_vec().into()
    }

    fn from_bytes(bytes: Bytes) -> Result<Self, String> {
        M::decode(bytes).map_err(|error| error.to_string())
    }
}

/// A payload that is sent as it is. It serves crates that do not know the broker, and encode and decode their messages
/// themselves.
#[derive(Clone, Debug)]
pub struct Opaque(pub Bytes);

impl Payload for Opaque {
    fn to_bytes(&self) -> Bytes {
        self.0.clone()
    }

    fn from_bytes(bytes: Bytes) -> Result<Self, String> {
        Ok(Self(bytes))
    }
}

/// Position in the metadata log up to which records are committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetadataPosition {
    /// Id of the last forced recovery of the metadata log; 0 if there was none. Offsets from before and after a
    /// recovery are not comparable.
    pub recovery: i64,
    /// Exclusive end offset of the committed metadata.
    pub end: Offset,
}

/// Encodes a position in the metadata log as two big-endian 64-bit numbers: the field `recovery`, then the field `end`.
impl Payload for MetadataPosition {
    fn to_bytes(&self) -> Bytes {
        [self.recovery.to_be_bytes(), self.end.get().to_be_bytes()].concat().into()
    }

    fn from_bytes(bytes: Bytes) -> Result<Self, String> {
        let both = <[u8; 16]>::try_from(&bytes[..]).map_err(|_| format!("{} bytes rather than 16", bytes.len()))?;
        let both = i128::from_be_bytes(both);
        // Each cast keeps one half of the 16 bytes.
        Ok(Self { recovery: (both >> 64) as i64, end: Offset::new(both as i64) })
    }
}

/// What the transaction coordinators on one broker did about an [`AbortOfProducer`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CoordinatorsAsked {
    Aborted,
    /// The partitions of `__transaction_state` that the broker leads, and that do not have the transaction.
    NotIn(Vec<PartitionId>),
}

/// Encodes `Aborted` as the byte 1, and `NotIn` as the byte 0 followed by big-endian 32-bit numbers.
impl Payload for CoordinatorsAsked {
    fn to_bytes(&self) -> Bytes {
        match self {
            Self::Aborted => Bytes::from_static(&[1]),
            Self::NotIn(partitions) => {
                [0].into_iter().chain(partitions.iter().flat_map(|it| it.get().to_be_bytes())).collect()
            }
        }
    }

    fn from_bytes(bytes: Bytes) -> Result<Self, String> {
        match bytes.split_first().map(|(kind, rest)| (*kind, rest.as_chunks::<4>())) {
            Some((1, ([], []))) => Ok(Self::Aborted),
            Some((0, (numbers, []))) => {
                Ok(Self::NotIn(numbers.iter().map(|it| i32::from_be_bytes(*it).into()).collect()))
            }
            _ => Err(format!("{} bytes that are no list of partitions", bytes.len())),
        }
    }
}

/// Declares the calls of a crate.
///
/// ```text
///   malformed = FUNCTION;
///   Name(Request) -> Response, Harmless, "NameOnTheWire";
/// ```
///
/// The function gets the name of a call and the reason why its message cannot be decoded, and returns the error. Each
/// row becomes a [`BrokerCall`] that wraps its request. The third column is an [`Again`]. An optional last column
/// `id = field` names a field of the request to send also as `ForwardRequest::request_id`. The controller uses that id
/// to recognize a repeated request.
///
/// The macro also defines `CALL_NAMES`, and `table()`, which returns the [`Table`] for a type that [`Runs`] every call.
#[macro_export]
macro_rules! broker_calls {
    (
        malformed = $malformed:path;
        $($(#[$doc:meta])* $name:ident($request:ty) -> $response:ty, $again:ident, $wire:literal $(, id = $id:ident)?;)*
    ) => {
        $crate::broker_calls! {
            @types malformed = $malformed;
            $($(#[$doc])* $name($request) -> $response, $again, $wire $(, id = $id)?;)*
        }

        /// The names on the wire of the calls in this crate's table.
        pub const CALL_NAMES: &[&str] = &[$($wire),*];

        pub(crate) fn table<H>() -> $crate::cluster::broker_calls::Table<H>
        where
            H: Sync $(+ $crate::cluster::broker_calls::Runs<$name>)*,
        {
            use $crate::cluster::broker_calls::{Answer, answer};
            vec![$(($wire, answer::<$name, H> as Answer<H>)),*]
        }
    };
    (
        @types malformed = $malformed:path;
        $($(#[$doc:meta])* $name:ident($request:ty) -> $response:ty, $again:ident, $wire:literal $(, id = $id:ident)?;)*
    ) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug)]
        pub(crate) struct $name(pub(crate) $request);

        impl $crate::cluster::broker_calls::BrokerCall for $name {
            const NAME: &'static str = $wire;
            const AGAIN: $crate::cluster::broker_calls::Again = $crate::cluster::broker_calls::Again::$again;
            type Request = $request;
            type Response = $response;

            fn request(&self) -> &$request {
                &self.0
            }

            fn to_message(&self) -> ::flowstone_protocol::peer::ForwardRequest {
                ::flowstone_protocol::peer::ForwardRequest {
                    method: $wire.to_owned(),
                    request: $crate::cluster::broker_calls::Payload::to_bytes(&self.0),
                    $(request_id: self.0.$id.clone(),)?
                    ..Default::default()
                }
            }

            fn from_message(
                message: ::flowstone_protocol::peer::ForwardRequest,
            ) -> Result<Self, ::flowstone_protocol::Error> {
                let request = <$request as $crate::cluster::broker_calls::Payload>::from_bytes(message.request);
                let request = request.map_err(Self::malformed)?;
                $(let request = { let mut request = request; request.$id = message.request_id; request };)?
                Ok(Self(request))
            }

            fn malformed(reason: String) -> ::flowstone_protocol::Error {
                $malformed($wire, reason)
            }
        }
    )*};
}

// Calls that a broker answers only after it has fully started.
broker_calls! {
    malformed = malformed;
    /// Asks the controller up to which position the metadata is committed.
    MetadataEnd(()) -> MetadataPosition, Harmless, "MetadataEnd";
    /// Creates a topic. The request's field `request_id` must be set; it also becomes the id of the new topic.
    CreateTopic(pb::CreateTopicRequest) -> pb::CreateTopicResponse, Harmless, "CreateTopic", id = request_id;
    /// Creates a coordinator's internal topic, such as `__consumer_offsets`, if it does not exist. Clients cannot call
    /// this.
    EnsureInternalTopic(pb::CreateTopicRequest) -> pb::CreateTopicResponse, Harmless, "EnsureInternalTopic";
    /// Creates a topic whose replica assignment the client has specified.
    CreateAssignedTopic(CreateAssignedTopicRequest) -> pb::TopicDescription, Harmless, "CreateAssignedTopic";
    AddTopicPartitions(AddTopicPartitionsRequest) -> pb::TopicDescription, Harmful, "AddTopicPartitions";
    DeleteTopicById(DeleteTopicByIdRequest) -> (), Harmful, "DeleteTopicById";
    AlterTopic(pb::AlterTopicRequest) -> pb::AlterTopicResponse, Harmful, "AlterTopic";
    DeleteTopic(pb::DeleteTopicRequest) -> pb::DeleteTopicResponse, Harmful, "DeleteTopic";
    /// Brings a deleted topic back. The request must have the topic's id, and its new name.
    UndeleteTopic(pb::UndeleteTopicRequest) -> (), Harmless, "UndeleteTopic";
    PurgeTopic(pb::PurgeTopicRequest) -> pb::PurgeTopicResponse, Harmful, "PurgeTopic";
    /// Has the controller remove deleted topics, because the calling broker's disk runs short.
    GiveWay(GiveWayRequest) -> (), Harmless, "GiveWay";
    /// Asks a broker which files of deleted topics it has.
    KeptReplicas(KeptReplicasRequest) -> KeptReplicasResponse, Harmless, "KeptReplicas";
    /// Has a broker remove the Kafka consumers of a topic's name from their groups. Needs feature level 7.
    RemoveReaders(flowstone_protocol::peer::RemoveReadersRequest) -> flowstone_protocol::peer::RemoveReadersResponse,
        Harmless, "RemoveReaders";
    /// Has the controller store the markers of a transaction for a deleted topic.
    OweMarkers(OwedMarkersChanged) -> (), Harmless, "OweMarkers";
    AlterClusterConfig(pb::AlterClusterConfigRequest) -> pb::AlterClusterConfigResponse, Harmless, "AlterClusterConfig";
    ClusterHealth(pb::ClusterHealthRequest) -> pb::ClusterHealthResponse, Harmless, "ClusterHealth";
    DrainBroker(pb::DrainBrokerRequest) -> pb::DrainBrokerResponse, Harmful, "DrainBroker";
    DecommissionBroker(pb::DecommissionBrokerRequest) -> pb::DecommissionBrokerResponse, Harmful, "DecommissionBroker";
    ReplaceBroker(pb::ReplaceBrokerRequest) -> pb::ReplaceBrokerResponse, Harmful, "ReplaceBroker";
    MovePartition(pb::MovePartitionRequest) -> pb::MovePartitionResponse, Harmful, "MovePartition";
    /// Starts moving a partition to other brokers. Unlike [`MovePartition`], this call does not estimate the bytes to
    /// copy, because an estimate needs a request to every broker.
    BeginMove(pb::MovePartitionRequest) -> (), Harmful, "BeginMove";
    CancelMove(pb::CancelMoveRequest) -> pb::CancelMoveResponse, Harmful, "CancelMove";
    /// Asks a broker how fast its new replicas receive their logs.
    CopyPaces(()) -> Paces, Harmless, "CopyPaces";
    /// Has the controller store a loss that a replica has found. Needs feature level 7.
    NameLoss(LostRangesChanged) -> (), Harmless, "NameLoss";
    Rebalance(pb::RebalanceRequest) -> pb::RebalanceResponse, Harmful, "Rebalance";
    RecoverPartition(pb::RecoverPartitionRequest) -> pb::RecoverPartitionResponse, Harmful, "RecoverPartition";
    AcknowledgeLoss(pb::AcknowledgeLossRequest) -> pb::AcknowledgeLossResponse, Harmless, "AcknowledgeLoss";
    /// Has the controller add lost ranges to a mirror's partition.
    AddLostRanges(LostRangesChanged) -> (), Harmless, "AddLostRanges";
    /// Raises the feature level to the newest that all brokers support.
    FinishUpgrade(()) -> pb::UpgradeStatus, Harmless, "FinishUpgrade";
    /// Asks a broker how far its groups have read a partition.
    FurthestGroup(FurthestGroupRequest) -> FurthestGroupResponse, Harmless, "FurthestGroup";
    /// Asks a broker what a forced recovery would keep of its replica.
    SurveyReplica(SurveyReplicaRequest) -> ReplicaSurvey, Harmless, "SurveyReplica";
    /// Deletes the oldest records of a partition. The called broker must be the partition's leader.
    TrimPartition(pb::TrimPartitionRequest) -> pb::TrimPartitionResponse, Harmful, "TrimPartition";
    /// Looks up offsets in partitions that the called broker leads.
    ListOffsets(pb::ListOffsetsRequest) -> pb::ListOffsetsResponse, Harmless, "ListOffsets";
    /// Long-polling variant of [`ListOffsets`]. The request gives the end offset that the client last saw in each
    /// partition. The call waits until any partition's high watermark differs from that offset, and then returns the
    /// high watermarks.
    ListOffsetsOnceNew(pb::ListOffsetsRequest) -> pb::ListOffsetsResponse, Harmless, "ListOffsetsOnceNew";
    AlterPrincipals(pb::AlterPrincipalsRequest) -> (), Harmful, "AlterPrincipals";
    AlterAcls(pb::AlterAclsRequest) -> (), Harmless, "AlterAcls";
    AlterQuotas(pb::AlterQuotasRequest) -> (), Harmless, "AlterQuotas";
    CopyAccess(pb::CopyAccessRequest) -> pb::CopyAccessResponse, Harmless, "CopyAccess";
    /// Like [`AlterAcls`], for a caller who may change only the ACLs of its spaces.
    AlterOwnAcls(pb::AlterAclsRequest) -> (), Harmless, "AlterOwnAcls";
    CreateSpace(pb::Space) -> (), Harmful, "CreateSpace";
    AlterSpace(pb::AlterSpaceRequest) -> (), Harmful, "AlterSpace";
    DeleteSpace(pb::DeleteSpaceRequest) -> (), Harmful, "DeleteSpace";
    CopySpaces(pb::CopySpacesRequest) -> (), Harmless, "CopySpaces";
    /// Asks a broker what the spaces use in the partitions that it leads.
    CountSpaces(CountSpacesRequest) -> CountSpacesResponse, Harmless, "CountSpaces";
    /// Like [`AlterPrincipals`], for a caller who may change only the users of its spaces. This call and the next need
    /// feature level 7.
    AlterOwnUsers(pb::AlterPrincipalsRequest) -> (), Harmful, "AlterOwnUsers";
    /// Asks a broker for its refusals, slowdowns and rates of a space.
    SpaceActivity(pb::DescribeSpaceRequest) -> pb::SpaceActivity, Harmless, "SpaceActivity";
    /// Asks the controller to add these to the logins from which a user has logged out.
    AddLogouts(LogoutsChanged) -> (), Harmless, "AddLogouts";
    /// Waits until the called broker has applied the newest users, ACLs and quotas.
    ApplyRules(()) -> (), Harmless, "ApplyRules";
    /// Asks a broker to list the client requests that failed its permission checks.
    ListDenials(()) -> pb::ListDenialsResponse, Harmless, "ListDenials";
    /// Asks a broker for the keys with which it signs the tokens that clients get when they log in.
    FetchTokenKeys(()) -> TokenKeys, Harmless, "FetchTokenKeys";
    /// Appends events to the topic `__audit`. The called broker must be the topic's leader.
    AppendAudit(AuditEvents) -> (), Harmful, "AppendAudit";
    /// Asks the transaction coordinators on a broker to abort the transaction that a producer has open in a partition.
    AbortOfProducer(TransactionMarker) -> CoordinatorsAsked, Harmless, "AbortOfProducer";
}

// Calls that a broker answers before it serves clients. There is no `Node` yet, so `PeerService` runs them itself.
broker_calls! {
    @types malformed = malformed;
    /// Relays the heartbeat of a broker that cannot reach the controller directly. The request names the original
    /// sender.
    HandOnHeartbeat(BrokerHeartbeatRequest) -> BrokerHeartbeatResponse, Harmless, "HandOnHeartbeat";
    /// Force-recovers the metadata log after its majority is lost: the called broker's replica becomes the only voter.
    RecoverMetadata(pb::RecoverPartitionRequest) -> pb::RecoverPartitionResponse, Harmful, "RecoverMetadata";
    /// Lets the called broker's replicas go on without a broker that they wait for.
    StopWaiting(pb::StopWaitingRequest) -> pb::StopWaitingResponse, Harmless, "StopWaiting";
}

/// Returns the names of all calls of this crate.
pub fn node_call_names() -> impl Iterator<Item = &'static str> {
    CALL_NAMES.iter().copied().chain([HandOnHeartbeat::NAME, RecoverMetadata::NAME, StopWaiting::NAME])
}

fn malformed(_call: &str, reason: String) -> Error {
    Error::new(ErrorCode::InvalidRequest, format!("the forwarded request is malformed: {reason}"))
}

/// Returns the answer of the broker `me` to a call whose name it does not know.
pub(super) fn unsupported(me: BrokerId, name: &str) -> Error {
    let text = format!("broker {me} does not support the call `{name}`; run one version of Flowstone on all brokers");
    Error::new(ErrorCode::Unsupported, text)
}

/// Sends `call` to the broker `to`, which executes it, and returns the response.
///
/// # Errors
/// The error of the call. `NO_LEADER` if the broker cannot be reached, `TIMED_OUT` if it does not answer in time.
pub(crate) async fn send<C: BrokerCall>(
    peers: &PeerClient,
    to: BrokerId,
    call: &C,
    deadline: Duration,
) -> Result<C::Response, Error> {
    pass_on(peers, to, call.to_message(), deadline).await
}

/// Like [`send`], but sends the call on behalf of the client `caller`. The receiving broker checks that client's
/// permissions again.
pub(crate) async fn send_for<C: BrokerCall>(
    caller: &Caller,
    peers: &PeerClient,
    to: BrokerId,
    call: &C,
    deadline: Duration,
) -> Result<C::Response, Error> {
    pass_on(peers, to, ForwardRequest { client: caller.to_forwarded(), ..call.to_message() }, deadline).await
}

/// Forwards to broker `to` a message that this broker received from another broker. Unlike [`send`], passes the encoded
/// request on unchanged. Decoding and encoding it again would drop fields that this release does not know.
pub(crate) async fn pass_on<R: Payload>(
    peers: &PeerClient,
    to: BrokerId,
    message: ForwardRequest,
    deadline: Duration,
) -> Result<R, Error> {
    let answer = peers.forward(to, message, deadline).await?;
    R::from_bytes(answer.response).map_err(|reason| {
        let text =
            format!("broker {to} sent an invalid answer ({reason}); run the same version of Flowstone on all brokers");
        Error::new(ErrorCode::Internal, text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_id_is_sent_beside_the_request() {
        let id = Bytes::from_static(&[7; 16]);
        let call = CreateTopic(pb::CreateTopicRequest { request_id: id.clone(), ..pb::CreateTopicRequest::default() });
        let message = call.to_message();
        assert_eq!((message.method.as_str(), &message.request_id), ("CreateTopic", &id));
        // The receiver takes the id from this field.
        let message = ForwardRequest { request: Bytes::new(), ..message };
        assert_eq!(CreateTopic::from_message(message).map(|it| it.0), Ok(call.0));
    }

    #[test]
    fn answer_of_coordinators_keeps_its_form_on_the_wire() {
        let searched = CoordinatorsAsked::NotIn(vec![PartitionId::new(1), PartitionId::new(256)]);
        for (answer, bytes) in [(CoordinatorsAsked::Aborted, &[1][..]), (searched, &[0, 0, 0, 0, 1, 0, 0, 1, 0])] {
            assert_eq!(answer.to_bytes(), bytes);
            assert_eq!(CoordinatorsAsked::from_bytes(answer.to_bytes()), Ok(answer));
        }
        for malformed in [&[][..], &[2], &[0, 0], &[1, 0, 0, 0, 0]] {
            assert!(CoordinatorsAsked::from_bytes(Bytes::from_static(malformed)).is_err(), "{malformed:?}");
        }
    }

    #[test]
    fn metadata_position_keeps_its_form_on_the_wire() {
        let position = MetadataPosition { recovery: 2, end: Offset::new(300) };
        let bytes = position.to_bytes();
        assert_eq!(bytes[..], [0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 1, 44]);
        assert_eq!(MetadataPosition::from_bytes(bytes), Ok(position));
        assert!(MetadataPosition::from_bytes(Bytes::from_static(&[0; 15])).is_err());
    }
}
