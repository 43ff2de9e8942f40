//! The route `api/v1/session`: tells a visitor who it is, logs it in with a password, and logs it out.

use axum::body::Body;
use flowstone_broker_node::access::{Caller, Mode, Operation, Resource};
use flowstone_broker_node::admin::security::end_login;
use flowstone_broker_node::schemas_routing;
use flowstone_coordination::internal_topics::AUDIT_TOPIC;
use flowstone_protocol::ErrorCode;
use flowstone_security::Secret;
use flowstone_security::session::Session;
use http::{HeaderValue, Method, Response, StatusCode, header};
use hyper::body::Incoming;
use serde_json::{Value, json};

use super::logins::{Login, Visit};
use super::port::Port;
use super::refusal::{Refusal, empty_response, json_response};
use super::request_body::receive;
use super::websites::check_change_by_cookie;

/// Maximum size of a login. It is so small that it needs no buffer space, which anybody could otherwise use up.
const LOGIN_BYTES_MAX: usize = 16 << 10;
const CLUSTER_OPERATIONS: [Operation; 5] =
    [Operation::Create, Operation::Alter, Operation::Describe, Operation::AlterConfigs, Operation::DescribeConfigs];

pub(super) async fn answer(port: &Port, visit: &Visit<'_>, body: &mut Incoming) -> Result<Response<Body>, Refusal> {
    match visit.head.method {
        Method::GET | Method::HEAD => tell(port, visit).await,
        Method::POST => log_in(port, visit, body).await,
        Method::DELETE => log_out(visit).await,
        _ => Ok(wrong_method("GET, HEAD, POST, DELETE")),
    }
}

pub(super) fn wrong_method(allowed: &'static str) -> Response<Body> {
    let refusal = Refusal::invalid(format!("this route takes only {allowed}"));
    let mut response = refusal.with_status(StatusCode::METHOD_NOT_ALLOWED).into_response();
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed));
    response
}

async fn tell(port: &Port, visit: &Visit<'_>) -> Result<Response<Body>, Refusal> {
    Ok(match visit.login().await? {
        Login::Direct(caller) => json_response(StatusCode::OK, &describe(port, visit, &caller)),
        Login::Cookie(caller, session) => with_cookie(port, visit, &caller, &session),
        Login::Ended(why) => {
            let mut described = describe(port, visit, &visit.node.access.caller(&visit.sender.origin)?);
            described["ended"] = why.message.into();
            let mut response = json_response(StatusCode::OK, &described);
            visit.cookie().remove(response.headers_mut());
            response
        }
    })
}

async fn log_in(port: &Port, visit: &Visit<'_>, body: &mut Incoming) -> Result<Response<Body>, Refusal> {
    check_change_by_cookie(visit.website, &visit.head.method)?;
    visit.check_protected()?;
    let (body, _) = receive(body, LOGIN_BYTES_MAX, &port.space, port.config.limits.message_timeout).await?;
    // A parser's error could quote the password.
    let login: Value = serde_json::from_slice(&body).unwrap_or_default();
    let (Some(user), Some(password)) = (login["user"].as_str(), login["password"].as_str()) else {
        return Err(Refusal::invalid(r#"the body must be JSON like {"user":"ann","password":"..."}"#));
    };
    let (access, origin) = (&visit.node.access, &visit.sender.origin);
    let session = access.session_by_password(origin, user, &Secret::new(password)).await?;
    Ok(with_cookie(port, visit, &access.caller_of(origin, &session)?, &session))
}

/// Ends the login of the request's cookie on all brokers, and removes the cookie. The browser keeps it if that fails,
/// so that the user can try again.
async fn log_out(visit: &Visit<'_>) -> Result<Response<Body>, Refusal> {
    check_change_by_cookie(visit.website, &visit.head.method)?;
    if let Some(token) = visit.cookie().read(&visit.head.headers)
        && let Ok((caller, session)) = visit.node.access.with_session(&visit.sender.origin, token).await
    {
        end_login(visit.node, &caller, session.ends_ms).await?;
    }
    let mut response = empty_response(StatusCode::NO_CONTENT);
    visit.cookie().remove(response.headers_mut());
    Ok(response)
}

/// Describes a login by cookie, and gives the browser a new token for it.
fn with_cookie(port: &Port, visit: &Visit<'_>, caller: &Caller, session: &Session) -> Response<Body> {
    let mut described = describe(port, visit, caller);
    described["cookie"] = true.into();
    let mut response = json_response(StatusCode::OK, &described);
    visit.keep(session, response.headers_mut());
    response
}

fn describe(port: &Port, visit: &Visit<'_>, caller: &Caller) -> Value {
    let (node, identity, login_needed) = (visit.node, caller.describe(), caller.must_log_in().is_err());
    let is_enforced = node.access.mode(&visit.sender.origin) == Mode::Enforce;
    let has_passwords = node.access.rules().decoy_key().is_some() || (is_enforced && port.provider.is_none());
    let logins = [("password", has_passwords), ("oidc", port.provider.is_some())];
    let (server, has_audit) = node.table.with(|table| {
        (table.broker(node.id).map(|broker| broker.client_address.clone()), table.topic_named(AUDIT_TOPIC).is_some())
    });
    let name = node.table.with(|table| table.config().name().map(str::to_owned));
    let schemas = match schemas_routing::coordinator_broker(node) {
        Ok(None) => "unused",
        Err(error) if error.code == ErrorCode::Unsupported => "unavailable",
        _ => "used",
    };
    let features = [
        ("history", port.config.history.bytes > 0),
        ("kafka", !port.config.kafka.listen.is_empty()),
        ("audit", has_audit),
        ("other-registry", !port.config.http.registry.is_empty()),
    ];
    let allowed = CLUSTER_OPERATIONS.into_iter().filter(|operation| caller.may(*operation, Resource::Cluster));
    json!({
        "principal": identity.principal,
        "memberships": identity.memberships,
        "method": identity.method,
        "tls": identity.is_tls,
        "access": identity.access,
        "login_needed": login_needed,
        "logins": if visit.sender.is_protected { turned_on(&logins) } else { Vec::new() },
        "cookie": false,
        "ends_at": caller.ends_ms(),
        "ended": null,
        "allowed": allowed.map(|operation| operation.to_string()).collect::<Vec<_>>(),
        "cluster": node.cluster.to_string(),
        "cluster_name": name,
        "broker": node.id.get(),
        "server": server.filter(|_| !login_needed),
        "version": env!("CARGO_PKG_VERSION"),
        "schemas": schemas,
        "features": turned_on(&features),
    })
}

fn turned_on(switches: &[(&'static str, bool)]) -> Vec<&'static str> {
    switches.iter().filter(|(_, is_on)| *is_on).map(|(name, _)| *name).collect()
}
