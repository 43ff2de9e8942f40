//! The context that every Kafka API handler receives along with its request.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytestring::ByteString;
use flowstone_broker_node::access::Caller;
use flowstone_broker_node::groups::calls::members::NAME_BYTES_MAX;
use flowstone_broker_node::names::repeated;
use flowstone_broker_node::node::Node;
use flowstone_coordination::transactions::commands::is_other_producer;
use flowstone_kafka::{ApiKey, ErrorCode};
use flowstone_protocol::{Error, ErrorCode as Cause};
use parking_lot::Mutex;

use super::errors::code;
use super::fetch_sessions::FetchSessions;
use super::share::{ShareConnection, Shares};
use super::throttle::{ReadPace, Throttle};

/// The errors with which requests are refused at a limit. Their messages name the limit, and Kafka's codes do not.
const AT_A_LIMIT: [Cause; 9] = [
    Cause::BatchTooLarge,
    Cause::GroupFull,
    Cause::InvalidGroup,
    Cause::InvalidRequest,
    Cause::InvalidTransactionTimeout,
    Cause::InvalidTransactionalId,
    Cause::MessageTooLarge,
    Cause::OffsetMetadataTooLarge,
    Cause::Overloaded,
];
/// Minimum time between two warnings about refused requests. A refused client may try again without a pause.
const WARN_EVERY: Duration = Duration::from_secs(1);
/// When the last warning about a refused request was logged.
static WARNED: Mutex<Option<Instant>> = Mutex::new(None);

/// Context of one Kafka request: who sent it, through which listener, and for which API and version.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) node: Arc<Node>,
    pub(super) caller: Caller,
    pub(super) api: ApiKey,
    /// Version of the request and of its response.
    pub(super) version: i16,
    /// The client's `client.id`; empty if it sent none.
    pub(super) client_id: ByteString,
    /// Name of the listener through which the client connected. Responses to this client contain the broker addresses
    /// that are advertised for that listener name.
    pub(super) listener: Arc<str>,
    pub(super) fetch_sessions: Arc<FetchSessions>,
    pub(super) share_connection: Arc<ShareConnection>,
    /// How long the client must be throttled because this request exceeded its quotas.
    pub(super) throttle: Throttle,
    pub(super) reads: Arc<ReadPace>,
}

impl Call {
    /// Runs one change of this request, so that the audit log has its outcome.
    pub(super) async fn audited<T>(&self, change: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        self.node.access.audit.with_outcome(change).await
    }

    pub(super) fn shares(&self) -> &Shares {
        &self.share_connection.shares
    }

    /// Returns the request's `client.id`, truncated and with control characters replaced. An unsuitable id is cleaned
    /// up instead of being rejected, because Kafka accepts any id.
    pub(super) fn shown_client_id(&self) -> String {
        self.client_id[..self.client_id.floor_char_boundary(NAME_BYTES_MAX)].replace(char::is_control, "_")
    }

    /// Converts a Flowstone error to the Kafka error code that clients expect for this API and version. Logs the
    /// message of a refusal at a limit.
    pub(super) fn code(&self, error: &Error) -> ErrorCode {
        if AT_A_LIMIT.contains(&error.code) {
            self.log_refusal(&error.message);
        }
        if is_other_producer(error) && self.api != ApiKey::InitProducerId {
            return ErrorCode::INVALID_PRODUCER_ID_MAPPING;
        }
        code(self.api, self.version, error)
    }

    /// Logs why this request, or a part of it, is refused. Most of Kafka's responses have no field for the reason.
    pub(super) fn log_refusal(&self, reason: &str) {
        let (api, client) = (self.api, repeated(&self.client_id));
        let mut warned = WARNED.lock();
        if warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            *warned = Some(Instant::now());
            tracing::warn!(%api, ?client, ?reason, "refused a Kafka client's request");
        } else {
            tracing::debug!(%api, ?client, ?reason, "refused a Kafka client's request");
        }
    }
}
