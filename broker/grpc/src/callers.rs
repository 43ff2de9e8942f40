//! Authenticates each gRPC call before it is routed.
//!
//! The token comes with every call, not once per connection: channels reconnect silently, and an HTTP/2 proxy may put
//! several users on one connection.

use std::time::Duration;

use flowstone_broker_net::sockets::connections::ConnectionCalls;
use flowstone_broker_net::sockets::receiving::PUBLIC;
use flowstone_broker_node::access::{Access, Caller, Usage};
use flowstone_broker_node::cluster::relay::relayed_caller;
use flowstone_protocol::{Error, ErrorCode};
use http::HeaderMap;
use http::header::{AUTHORIZATION, USER_AGENT};
use http::request::Parts;

/// The calls on which a lock, a membership or a transaction depends.
const URGENT: [&str; 4] = [
    "/flowstone.v1.Groups/Session",
    "/flowstone.v1.Groups/CommitOffsets",
    "/flowstone.v1.Queues/Work",
    "/flowstone.v1.Transactions/EndTransaction",
];
/// Longest time for which the request quota delays such a call.
const URGENT_WAIT_MAX: Duration = Duration::from_secs(1);

/// Returns the connection on which a gRPC call arrived, after checking that it uses TLS if required.
///
/// # Errors
/// `UNSUPPORTED` if the connection is unencrypted although the listener requires TLS.
pub(super) fn check_transport(call: &Parts) -> Result<ConnectionCalls, Error> {
    let connection = call.extensions.get::<ConnectionCalls>().cloned();
    let connection =
        connection.ok_or_else(|| Error::new(ErrorCode::Internal, "the call has no connection; report this bug"))?;
    connection.refusal().map_or(Ok(connection), Err)
}

/// Checks that the headers of a gRPC call, without its token, have at most `bytes_max` bytes. The HTTP/2 server cannot
/// check this, because it counts the token too.
///
/// # Errors
/// `MESSAGE_TOO_LARGE` if they have more.
pub(super) fn check_headers(call: &Parts, bytes_max: u32) -> Result<(), Error> {
    /// Bytes that HTTP/2 counts for each header, besides its name and value.
    const OVERHEAD_BYTES: usize = 32;
    let headers = call.headers.iter().filter(|(name, _)| **name != AUTHORIZATION);
    let bytes: usize = headers.map(|(name, value)| name.as_str().len() + value.len() + OVERHEAD_BYTES).sum();
    let bytes = bytes + call.uri.path_and_query().map_or(0, |path| path.as_str().len());
    if bytes <= bytes_max as usize {
        return Ok(());
    }
    let message =
        format!("the call's headers have {bytes} bytes, and `limits.header_bytes` is {bytes_max}; send fewer");
    Err(Error::new(ErrorCode::MessageTooLarge, message))
}

/// Authenticates a gRPC call, and stores the resulting [`Caller`] in the request's extensions. Delays the call if the
/// caller has used up its request quota.
///
/// # Errors
/// The call's credentials are missing or invalid, or its user has too many connections.
pub(super) async fn authenticate(access: &Access, connection: &ConnectionCalls, call: &mut Parts) -> Result<(), Error> {
    // Every other path needs a login, also the path of a future call.
    if PUBLIC.contains(&call.uri.path()) {
        // A token does not count against `limits.header_bytes`, so a call without a login must not keep one in memory.
        call.headers.remove(AUTHORIZATION);
        return Ok(());
    }
    let origin = connection.origin();
    let mut caller = match (connection.relayed(), bearer_token(call)) {
        (Some(client), _) => relayed_caller(access, client)?,
        (None, Some(token)) if access.expects_tokens(&origin) => access.with_token(&origin, token).await?,
        _ => access.caller(&origin)?,
    };
    caller.require_login()?;
    if caller.is_authenticated() {
        // The HTTP port has counted the user's own connection. Relayed ones are the broker's, and outlive the request.
        if connection.relayed().is_none() {
            connection.hold_quota(caller.principal(), || caller.admit_connection())?;
        }
        connection.mark_authenticated();
    }
    caller.set_client_id(client_id(&call.headers).unwrap_or_default());
    let rack = call.headers.get("client-rack").and_then(|rack| str::from_utf8(rack.as_bytes()).ok());
    caller.set_rack(rack.unwrap_or_default());
    let wait = caller.throttle(Usage::Requests, 1);
    if !wait.is_zero() {
        tokio::time::sleep(if URGENT.contains(&call.uri.path()) { wait.min(URGENT_WAIT_MAX) } else { wait }).await;
    }
    call.extensions.insert::<Caller>(caller);
    Ok(())
}

/// Returns the token in the header `authorization: Bearer TOKEN`.
fn bearer_token(call: &Parts) -> Option<&str> {
    let (scheme, token) = call.headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token.trim())
}

/// Returns the id in the header `client-id`, or the one that the Rust client puts into its user agent, in parentheses.
fn client_id(headers: &HeaderMap) -> Option<&str> {
    if let Some(id) = headers.get("client-id") {
        return id.to_str().ok();
    }
    let agent = headers.get(USER_AGENT)?.to_str().ok()?.strip_prefix("flowstone-client/")?;
    Some(agent.split_once('(')?.1.rsplit_once(')')?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_id_is_read_from_its_header_or_from_our_user_agent() {
        for (name, value, expected) in [
            ("client-id", "app", Some("app")),
            ("user-agent", "flowstone-client/0.1.0 (app (2)) tonic/0.14.9", Some("app (2)")),
            ("user-agent", "flowstone-client/0.1.0 tonic/0.14.9", None),
            ("user-agent", "grpc-python/1.70.0 grpc-c/45.0.0 (linux; chttp2)", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(name, http::HeaderValue::from_static(value));
            assert_eq!(client_id(&headers), expected, "{value}");
        }
    }
}
