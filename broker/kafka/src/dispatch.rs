//! Passes each request to the handler of its API.

use flowstone_kafka::{ApiKey, Frame, RequestBody};

use super::call::Call;
use super::closed::Closed;
use super::throttle::Throttle;
use super::{admin, cluster, groups, membership, records, share_groups, transactions};

/// Result of handling a Kafka request: the encoded response, if any, and the quota throttling.
pub(super) struct Answer {
    /// Encoded response; `None` if the client expects no response.
    pub(super) response: Option<Frame>,
    /// Quota throttling that the response reports to the client in `throttle_time_ms`.
    pub(super) throttle: Throttle,
}

impl From<Option<Frame>> for Answer {
    fn from(response: Option<Frame>) -> Self {
        Self { response, throttle: Throttle::default() }
    }
}

/// Result of handling a Kafka request: either an answer for the client, or the reason to close the connection.
pub(super) type Handled = Result<Answer, Closed>;

/// Sets a response's `throttle_time_ms`. Evaluates to the response, and the pause that its handler has charged.
macro_rules! with_throttle_time {
    ($call:ident, $response:ident) => {{
        let mut response = $response;
        let throttle = $crate::throttle::Throttle::from_ms(response.throttle_time_ms);
        response.throttle_time_ms = response.throttle_time_ms.max($call.throttle.ms());
        (response, throttle)
    }};
    ($call:ident, $response:ident, no_throttle_time) => {
        ($response, $crate::throttle::Throttle::default())
    };
}

/// Generates a module's `handle` and `serves` functions from a list of `Api => handler` pairs. A handler is an
/// `async fn` that takes a `&Call` and the decoded request, and returns the response.
///
/// The generated code sets the response's `throttle_time_ms` from `call.throttle`, the pause that quotas imposed when
/// the request started. A handler sets that field itself only if it charges a further quota, such as for the bytes of
/// the response. `Api(no_throttle_time)` marks an API whose response lacks the field.
macro_rules! handlers {
    ($($api:ident $(($mark:ident))? => $handler:path,)*) => {
        /// Decodes a request, calls this module's handler for its API, and encodes the response.
        pub(super) async fn handle(
            call: $crate::call::Call,
            correlation_id: i32,
            body: flowstone_kafka::RequestBody,
        ) -> $crate::dispatch::Handled {
            match call.api {
                $(flowstone_kafka::ApiKey::$api => {
                    let request = body.decode()?;
                    // Without the box, each connection would need the memory of the largest handler.
                    let response = futures::FutureExt::boxed($handler(&call, request)).await;
                    let (response, throttle) = with_throttle_time!(call, response $(, $mark)?);
                    let response = Some(flowstone_kafka::encode_response(call.version, correlation_id, &response)?);
                    Ok($crate::dispatch::Answer { response, throttle })
                })*
                other => Err($crate::closed::Closed::NotServed(other)),
            }
        }

        /// Returns whether this module has a handler for `api`.
        pub(super) fn serves(api: flowstone_kafka::ApiKey) -> bool {
            const SERVED: &[flowstone_kafka::ApiKey] = &[$(flowstone_kafka::ApiKey::$api,)*];
            SERVED.contains(&api)
        }
    };
}

/// Handles one Kafka request and encodes its response. `Produce`, `ApiVersions` and login requests do not get here: the
/// connection's own code handles them.
pub(super) async fn handle(call: Call, correlation_id: i32, body: RequestBody) -> Handled {
    match call.api {
        api if records::serves(api) => records::handle(call, correlation_id, body).await,
        api if cluster::serves(api) => cluster::handle(call, correlation_id, body).await,
        api if groups::serves(api) => groups::handle(call, correlation_id, body).await,
        api if membership::serves(api) => membership::handle(call, correlation_id, body).await,
        api if share_groups::serves(api) => share_groups::handle(call, correlation_id, body).await,
        api if transactions::serves(api) => transactions::handle(call, correlation_id, body).await,
        _ => admin::handle(call, correlation_id, body).await,
    }
}

/// Returns whether the broker has a handler for this API.
pub(super) fn is_served(api: ApiKey) -> bool {
    matches!(api, ApiKey::Produce | ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate)
        || records::serves(api)
        || cluster::serves(api)
        || groups::serves(api)
        || membership::serves(api)
        || share_groups::serves(api)
        || transactions::serves(api)
        || admin::serves(api)
}
