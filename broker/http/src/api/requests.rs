//! Takes one request through the port's checks to the site, and adds the headers that every answer has.

use axum::body::Body;
use flowstone_broker_net::sockets::acceptor::Acceptor;
use flowstone_broker_net::sockets::connections::ConnectionCalls;
use flowstone_broker_node::access::{Caller, Mode, Origin, is_due_for_renewal};
use flowstone_protocol::ErrorCode;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use hyper::body::Incoming;

use super::logins::{Login, Visit};
use super::port::{Port, Started};
use super::refusal::Refusal;
use super::request_body::{discard, receive};
use super::sender::{Sender, is_local};
use super::visitor::Visitor;
use super::websites::{self, Website};
use super::{oidc_login, session};

const API: &str = "/api/v1/";
const CONTRACT: &str = "/api/v1/openapi.json";
const SESSION: &str = "/api/v1/session";

/// Headers of every answer. Pages load nothing from other sites, run no script that was built from text, and appear in
/// no frame.
const DEFAULT_HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         frame-ancestors 'none'; base-uri 'none'; form-action 'none'; require-trusted-types-for 'script'",
    ),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
    // Keeps nginx from holding back the events of a stream.
    ("x-accel-buffering", "no"),
];

pub(super) async fn answer(port: &Port, connection: &ConnectionCalls, request: Request<Incoming>) -> Response<Body> {
    let (head, mut body) = request.into_parts();
    let registry = port.site.as_ref().filter(|site| (site.is_of_registry)(&head));
    let needs_login = match registry {
        Some(site) => !(site.is_public_in_registry)(&head),
        None => head.uri.path().starts_with(API) && head.uri.path() != CONTRACT,
    };
    let refuse = if registry.is_some() { Refusal::into_registry_response } else { Refusal::into_response };
    let mut response = admit(port, connection, &head, &mut body, needs_login).await.unwrap_or_else(refuse);
    // With `Expect`, the client has not begun to send, and reading would invite it to.
    if !head.headers.contains_key(header::EXPECT) {
        discard(body);
    }
    let is_unauthorized = response.status() == StatusCode::UNAUTHORIZED;
    let headers = response.headers_mut();
    for (name, value) in DEFAULT_HEADERS {
        headers.entry(name).or_insert(HeaderValue::from_static(value));
    }
    if is_unauthorized {
        add_challenges(&head.headers, headers);
    }
    if !port.config.http.allowed_origins.is_empty() {
        headers.append(header::VARY, HeaderValue::from_static("Origin"));
    }
    if let Some(origin) = websites::allowed_origin(port, &head.headers) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
        headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));
    }
    response
}

async fn admit(
    port: &Port,
    connection: &ConnectionCalls,
    head: &Parts,
    body: &mut Incoming,
    needs_login: bool,
) -> Result<Response<Body>, Refusal> {
    let mut sender = Sender::new(connection.origin(), &head.headers, &port.config.http.trusted_proxies)?;
    // A proxy makes even a listener on loopback reachable from other machines.
    sender.origin.is_exposed |= port.enforces_for_remote && !is_local(&sender.origin);
    if !sender.is_protected && port.tls.as_ref().is_some_and(Acceptor::requires_tls) {
        return Err(Refusal::new(ErrorCode::Unsupported, "this listener requires TLS; use https://"));
    }
    let website = websites::check_origin(port, &sender, head)?;
    if let Some(response) = websites::preflight(website, head) {
        return Ok(response);
    }
    if website == Website::Allowed {
        // The browser shows its certificate by itself, whichever website asks.
        sender.origin.certificate_user = None;
    }
    let started = port.started()?;
    if started.node.access.mode(&sender.origin) != Mode::Enforce {
        websites::check_host(port, &sender, head)?;
    }
    let visit = Visit { node: &started.node, sender, website, head };
    match head.uri.path() {
        SESSION => session::answer(port, &visit, body).await,
        oidc_login::PATH => oidc_login::answer(port, &visit).await,
        _ if needs_login => call(port, started, connection, &visit, body).await,
        _ => {
            let anonymous = started.node.access.caller(&Origin { certificate_user: None, ..visit.sender.origin })?;
            pass_on(port, started, anonymous, head, Body::empty()).await
        }
    }
}

/// Answers a request of the API as its user. The calls that the site makes for it count against the request quota.
async fn call(
    port: &Port,
    started: &Started,
    connection: &ConnectionCalls,
    visit: &Visit<'_>,
    body: &mut Incoming,
) -> Result<Response<Body>, Refusal> {
    let (caller, session) = match visit.login().await? {
        Login::Direct(caller) => (caller, None),
        Login::Cookie(caller, session) => (caller, Some(session)),
        Login::Ended(why) => return Err(why),
    };
    caller.require_login().map_err(|_| {
        let why = "this cluster serves only clients that have logged in; send a password (Basic), a token (Bearer) or \
                   a client certificate";
        Refusal::new(ErrorCode::Unauthenticated, why)
    })?;
    if caller.is_authenticated() {
        connection.hold_quota(caller.principal(), || caller.admit_connection())?;
        connection.mark_authenticated();
    }
    let limits = &port.config.limits;
    let (body, _reserved) = receive(body, limits.request_bytes, &port.space, limits.message_timeout).await?;
    let mut response = pass_on(port, started, caller, visit.head, body.into()).await?;
    if let Some(session) = session.filter(is_due_for_renewal) {
        visit.keep(&session, response.headers_mut());
    }
    Ok(response)
}

async fn pass_on(
    port: &Port,
    started: &Started,
    caller: Caller,
    head: &Parts,
    body: Body,
) -> Result<Response<Body>, Refusal> {
    let site = port.site.as_ref().ok_or_else(|| {
        let refusal = Refusal::new(ErrorCode::Unsupported, "the program that runs this broker has no HTTP API");
        refusal.with_status(StatusCode::NOT_FOUND)
    })?;
    let mut request = Request::from_parts(head.clone(), body);
    for secret in [header::AUTHORIZATION, header::COOKIE] {
        request.headers_mut().remove(secret);
    }
    let (relay, feature_level) = (started.relay.clone(), started.node.table.with(|table| table.feature_level()));
    let visitor = Visitor { caller, relay, feature_level, schemas: started.schemas.clone(), drain: port.drain.clone() };
    Ok((site.answer)(visitor, request).await)
}

/// Tells the client of a 401 how to log in. A browser is not offered `Basic`: it would show its own dialog, and then
/// send the password with the requests of any website.
fn add_challenges(request: &HeaderMap, answer: &mut HeaderMap) {
    if !request.contains_key("sec-fetch-mode") && !request.contains_key(header::REFERER) {
        let basic = HeaderValue::from_static("Basic realm=\"Flowstone\", charset=\"UTF-8\"");
        answer.append(header::WWW_AUTHENTICATE, basic);
    }
    answer.append(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"Flowstone\""));
}
