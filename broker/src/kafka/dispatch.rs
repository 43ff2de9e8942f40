//! Passes each request to the handler of its API.

use flowstone_kafka::{ApiKey, RequestBody};

use super::call::Call;
use super::connection::Handled;
use super::{admin, cluster, groups, membership, records, transactions};

/// Generates a module's `handle` and `serves` functions from a list of `Api => handler` pairs. A handler is an
/// `async fn` that takes a `&Call` and the decoded request, and returns the response.
macro_rules! handlers {
    ($($api:ident => $handler:path,)*) => {
        /// Decodes a request, calls this module's handler for its API, and encodes the response.
        pub(super) async fn handle(
            call: $crate::kafka::call::Call,
            correlation_id: i32,
            body: flowstone_kafka::RequestBody,
        ) -> $crate::kafka::connection::Handled {
            match call.api {
                $(flowstone_kafka::ApiKey::$api => {
                    let request = body.decode()?;
                    // Without the box, each connection would need the memory of the largest handler.
                    let response = futures::FutureExt::boxed($handler(&call, request)).await;
                    Ok(Some(flowstone_kafka::encode_response(call.version, correlation_id, &response)?))
                })*
                other => Err($crate::kafka::connection::Closed::NotServed(other)),
            }
        }

        /// Returns whether this module has a handler for `api`.
        pub(super) fn serves(api: flowstone_kafka::ApiKey) -> bool {
            const SERVED: &[flowstone_kafka::ApiKey] = &[$(flowstone_kafka::ApiKey::$api,)*];
            SERVED.contains(&api)
        }
    };
}

/// Handles one request and encodes its response. The connection handles `Produce` and `ApiVersions` itself.
pub(super) async fn handle(call: Call, correlation_id: i32, body: RequestBody) -> Handled {
    match call.api {
        api if records::serves(api) => records::handle(call, correlation_id, body).await,
        api if cluster::serves(api) => cluster::handle(call, correlation_id, body).await,
        api if groups::serves(api) => groups::handle(call, correlation_id, body).await,
        api if membership::serves(api) => membership::handle(call, correlation_id, body).await,
        api if transactions::serves(api) => transactions::handle(call, correlation_id, body).await,
        _ => admin::handle(call, correlation_id, body).await,
    }
}

/// Returns whether the broker has a handler for this API.
pub(super) fn is_served(api: ApiKey) -> bool {
    matches!(api, ApiKey::Produce | ApiKey::ApiVersions)
        || records::serves(api)
        || cluster::serves(api)
        || groups::serves(api)
        || membership::serves(api)
        || transactions::serves(api)
        || admin::serves(api)
}
